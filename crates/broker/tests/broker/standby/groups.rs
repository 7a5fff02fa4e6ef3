//! Several groups of one broker each, and a bucket that both sides share.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raptormq_broker::switchover::Procedure;
use raptormq_config::BrokerSettings;
use raptormq_store::disk::real::RealDisk;
use raptormq_testkit::Cluster;

use super::operator::{self, Outcome, SWITCH, Tool};
use super::sides::{EAST, WEST, add_standbys, report, until_caught_up, until_report};
use crate::compaction::replicas::name_server;
use crate::group::Group;
use crate::support::*;

/// Starts a master in the east and its standby in the west, and waits until the west lists that master.
pub(crate) async fn pair(names: &[Cluster; 2], change: impl FnOnce(&mut BrokerSettings)) -> [Rig; 2] {
    let clock = still_clock();
    let master = Rig::with_clock(clock.clone(), |settings| {
        settings.broker.namesrv_addr = names[EAST].namesrv_addr().into();
        settings.broker.broker_ip1 = "127.0.0.1".into();
        settings.broker.broker_ip2 = "127.0.0.1".into();
        change(settings);
    });
    until("the master serves", async || master.peer().try_send("T", "first").await.is_success()).await;

    let mut east = Group { rigs: vec![master], clock, controllers: None };
    let mut west = add_standbys(&mut east, names[WEST].namesrv_addr(), Arc::new(RealDisk), |_| ()).await;
    let rigs = [east.rigs.remove(0), west.rigs.remove(0)];

    until_caught_up(&rigs[WEST].addr(), &rigs[EAST].addr()).await;
    until_report(&rigs[EAST].addr(), "it has found its standby", |report| report["registersAtPeer"] == true).await;
    rigs
}

#[tokio::test]
async fn all_groups_switch_or_none_unless_one_is_selected() {
    let names = [name_server().await, name_server().await];
    let west = names[WEST].namesrv_addr();
    let mut first = pair(&names, |_| ()).await;
    let mut second = pair(&names, |settings| settings.broker.broker_name = "broker-b".into()).await;

    for (selected, procedure, words) in [
        ("broker-a", Procedure::Detach, "also list the production master of broker-b"),
        ("broker-c", SWITCH, "no broker group broker-c is registered (there are: broker-a, broker-b)"),
    ] {
        let outcome = Tool::for_group(selected).run(west, procedure, false).await;
        assert!(matches!(&outcome, Outcome::Stopped(reason) if reason.contains(words)), "{outcome:?}");
    }

    second[WEST].stop().await;
    let outcome = Tool::default().run(west, SWITCH, false).await;
    assert!(matches!(&outcome, Outcome::Stopped(reason) if reason.contains("broker-b: no standby")), "{outcome:?}");
    assert_eq!(report(&first[EAST].addr()).await["acceptsSends"], true);

    let tool = Tool::for_group("broker-a");
    assert_eq!(operator::supervised(first.iter_mut(), tool.run(west, SWITCH, false)).await, Outcome::Done);
    assert_eq!(report(&second[EAST].addr()).await["acceptsSends"], true);

    second[WEST].start();
    operator::supervised(first.iter_mut().chain(&mut second), operator::complete(west, SWITCH)).await;
    for rigs in [&first, &second] {
        assert_eq!(rigs[WEST].peer().send("T", 0, "second").await, 1);
    }
    for names in names {
        names.shutdown().await;
    }
}

#[tokio::test]
async fn a_group_whose_standby_is_down_fails_the_status_and_the_failover() {
    let names = [name_server().await, name_server().await];
    let west = names[WEST].namesrv_addr();
    let mut first = pair(&names, |_| ()).await;
    let mut second = pair(&names, |settings| settings.broker.broker_name = "broker-b".into()).await;

    second[WEST].stop().await;
    let problems = operator::problems(west).await;
    assert!(problems.iter().any(|problem| problem.contains("has no running standby")), "{problems:?}");

    first[EAST].kill();
    second[EAST].kill();
    let tool = Tool::default();
    let outcome = operator::supervised(first.iter_mut(), tool.run(west, Procedure::Failover, false)).await;
    assert!(matches!(&outcome, Outcome::Stopped(reason) if reason.starts_with("broker-b: no standby")), "{outcome:?}");
    assert_eq!(first[WEST].peer().send("T", 0, "second").await, 1);
    for names in names {
        names.shutdown().await;
    }
}

#[tokio::test]
async fn a_standby_that_has_first_started_without_its_key_is_not_taken_for_production() {
    let names = [name_server().await, name_server().await];
    let west = names[WEST].namesrv_addr();
    let mut rigs = pair(&names, |_| ()).await;

    rigs[WEST].stop().await;
    rigs[EAST].stop().await;
    std::fs::remove_dir_all(&rigs[WEST].settings.store.store_path_root_dir).unwrap();
    let peer = std::mem::take(&mut rigs[WEST].settings.broker.peer_namesrv_addr);
    rigs[WEST].start();
    until("it serves", async || rigs[WEST].peer().try_send("T", "stray").await.is_success()).await;
    rigs[WEST].settings.broker.peer_namesrv_addr = peer;
    rigs[WEST].restart().await;
    rigs[EAST].start();

    let is_reported = async || operator::problems(west).await.iter().any(|problem| problem.contains("active masters"));
    until("the status shows both masters", is_reported).await;
    for procedure in [SWITCH, Procedure::Failover, Procedure::Rejoin] {
        let outcome = Tool::default().run(west, procedure, false).await;
        let is_explained = |reason: &str| reason.contains("active masters") || reason.contains("another group");
        assert!(matches!(&outcome, Outcome::Stopped(reason) if is_explained(reason)), "{outcome:?}");
    }
    for names in names {
        names.shutdown().await;
    }
}

fn files_in(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.append(&mut files_in(&path));
        } else {
            files.insert(path.clone(), std::fs::read(path).unwrap());
        }
    }
    files
}

#[tokio::test]
async fn a_detached_copy_leaves_the_bucket_to_production() {
    let names = [name_server().await, name_server().await];
    let west = names[WEST].namesrv_addr();
    let bucket = tempfile::tempdir().unwrap();
    let mut rigs = pair(&names, |settings| settings.tier.url = format!("file://{}", bucket.path().display())).await;
    rigs[EAST].settle().await;
    rigs[EAST].stop().await;
    let uploaded = files_in(bucket.path());
    assert!(!uploaded.is_empty());

    operator::supervised(rigs.iter_mut(), operator::complete(west, Procedure::Detach)).await;
    rigs[WEST].peer().send("T", 0, "a trial's message").await;
    rigs[WEST].settle().await;
    rigs[WEST].restart().await;
    rigs[WEST].settle().await;
    assert!(files_in(bucket.path()) == uploaded);

    rigs[EAST].start();
    until("production serves", async || rigs[EAST].peer().try_send("T", "second").await.is_success()).await;
    operator::supervised(rigs.iter_mut(), operator::complete(west, Procedure::Rejoin)).await;
    operator::supervised(rigs.iter_mut(), operator::complete(west, SWITCH)).await;
    assert_eq!(rigs[WEST].peer().pull("T", 0, 0).await.texts(), ["first", "second"]);
    for names in names {
        names.shutdown().await;
    }
}
