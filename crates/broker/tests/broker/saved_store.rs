//! An operator has a slave that cannot follow save its whole store, and copy its master's.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raptormq_config::{BrokerRole, BrokerSettings};
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::{Offline, StoreOptions};
use raptormq_testkit::Cluster;

use crate::compaction::replicas::name_server;
use crate::group::{Group, Mode};
use crate::support::*;
use crate::{metrics, users};

/// A master and its slave, which both have the message `first`.
async fn pair() -> (Cluster, Rig, Rig) {
    let names = name_server().await;
    let [master, slave] = [(0, BrokerRole::AsyncMaster), (1, BrokerRole::Slave)].map(|role| {
        Rig::with(|settings| {
            small_log(settings);
            settings.broker.namesrv_addr = names.namesrv_addr().into();
            settings.broker.broker_ip1 = "127.0.0.1".into();
            settings.broker.broker_ip2 = "127.0.0.1".into();
            (settings.broker.broker_id, settings.store.broker_role) = role;
        })
    });
    master.peer().send("T", 0, "first").await;
    serves(&slave, "T", &["first"]).await;
    (names, master, slave)
}

fn small_log(settings: &mut BrokerSettings) {
    metrics::serve(settings);
    settings.broker.slave_read_enable = true;
    settings.store.mapped_file_size_commit_log = 256 << 10;
    settings.store.max_message_size = 64 << 10;
    settings.store.mapped_file_size_consume_queue = 2000;
}

async fn serves(rig: &Rig, topic: &str, expected: &[&str]) {
    until("it serves the messages", async || rig.peer().pull(topic, 0, 0).await.texts() == expected).await;
}

/// Waits for this reason, and ends the wait. Returns the saved store.
async fn resume(slave: &mut Rig, reason: &str) -> PathBuf {
    metrics::probe(slave, "/readyz", 503, reason).await;
    let request = Request::new(RequestCode::RESUME_REPLICA);
    let shown = slave.peer().ok(request.clone()).await;
    assert!(shown.fields.get("loss").is_some_and(|loss| loss.contains("whole store")), "{shown:?}");
    slave.peer().ok(request.field("force", "true")).await;
    slave.start_over().await;
    metrics::probe(slave, "/readyz", 200, "").await;
    fs::read_dir(slave.store_path("raptormq.saved")).unwrap().next().unwrap().unwrap().path()
}

/// The number of messages in the first queue of a topic, in a store that passes its check.
fn saved_count(store: &Path, topic: &str) -> i64 {
    let mut options = StoreOptions::new(store);
    options.commit_log_folders.push(store.join("commitlog-2"));
    options.index_slots = 1000;
    let store = Offline::open(options, Arc::new(RealDisk)).unwrap();
    store.check(&mut |finding| panic!("{finding}")).unwrap();
    store.queues_of(topic)[0].max_offset()
}

#[tokio::test]
async fn a_foreign_log_is_saved_but_not_for_an_empty_master() {
    let (_names, mut master, mut slave) = pair().await;
    slave.stop().await;
    master.stop().await;
    fs::remove_dir_all(master.store_path("")).unwrap();
    master.start();
    slave.start();
    metrics::probe(&slave, "/readyz", 503, "has lost its store").await;
    let forced = slave.peer().ok(Request::new(RequestCode::RESUME_REPLICA).field("force", "true")).await;
    assert!(forced.fields.get("reason").is_some() && forced.fields.get("loss").is_none(), "{forced:?}");

    master.peer().send("T", 0, "other").await;
    let saved = resume(&mut slave, "raptormq replicas resume").await;
    serves(&slave, "T", &["other"]).await;
    assert_eq!(saved_count(&saved, "T"), 1);
}

#[tokio::test]
async fn a_topic_that_was_deleted_only_in_the_tail_is_copied_again() {
    let (_names, mut master, mut slave) = pair().await;
    master.stop().await;
    let promoted = promote(&slave).await;
    promoted.send("U", 0, "tail").await;
    promoted.ok(Request::new(RequestCode::DELETE_TOPIC_IN_BROKER).field("topic", "T")).await;
    slave.stop().await;
    master.start();
    master.peer().send("T", 0, "second").await;
    slave.start();
    let saved = resume(&mut slave, "has deleted the messages of a topic").await;
    serves(&slave, "T", &["first", "second"]).await;
    assert_eq!(saved_count(&saved, "U"), 1);
}

#[tokio::test]
async fn a_member_with_the_log_of_another_group_joins() {
    for (mode, count, foreign_count) in [(Mode::Controller, 2, 1), (Mode::Dledger, 3, 1), (Mode::Dledger, 3, 9)] {
        let mut other = Group::in_mode(mode, 1, small_log);
        for _ in 0..foreign_count {
            other.ok(Message::new("U").request(&"x".repeat(20_000))).await;
        }
        other.rigs[0].stop().await;
        let mut group = Group::in_mode(mode, count, small_log);
        group.ok(Message::new("T").request(&"y".repeat(60_000))).await;
        let index = (group.settled().await + 1) % count;
        let slave = &mut group.rigs[index];
        slave.stop().await;
        let identity = fs::read(slave.store_path("brokerIdentity"));
        fs::remove_dir_all(slave.store_path("")).unwrap();
        fs::rename(other.rigs[0].store_path(""), slave.store_path("")).unwrap();
        match identity {
            Ok(identity) => fs::write(slave.store_path("brokerIdentity"), identity).unwrap(),
            Err(_) => fs::remove_file(slave.store_path("raptormq.group")).unwrap(),
        }
        slave.start();
        let saved = resume(slave, "raptormq replicas resume").await;
        assert!(saved_count(&saved, "U") >= foreign_count);
        group.settled().await;
        assert!(group.rigs[index].peer().max_offset("T", 0).await > 0);
    }
}

#[tokio::test]
async fn a_member_that_was_away_while_its_group_was_created_again_joins() {
    let mut group = Group::new(3, small_log);
    group.ok(Message::new("U").request("old")).await;
    let index = group.settled().await;
    let aside = tempfile::tempdir_in(group.rigs[index].store_path("..").canonicalize().unwrap()).unwrap();
    for rig in &mut group.rigs {
        rig.stop().await;
    }
    fs::rename(group.rigs[index].store_path(""), &aside).unwrap();
    for rig in &mut group.rigs {
        let _ = fs::remove_dir_all(rig.store_path(""));
        rig.start();
    }
    group.ok(Message::new("T").request("new")).await;
    group.settled().await;
    let member = &mut group.rigs[index];
    member.stop().await;
    fs::remove_dir_all(member.store_path("")).unwrap();
    fs::rename(&aside, member.store_path("")).unwrap();
    member.start();
    let saved = resume(member, "created without this broker's log").await;
    assert!(saved_count(&saved, "U") > 0);
    group.settled().await;
    assert!(group.rigs[index].peer().max_offset("T", 0).await > 0);
}

/// A file in the way stops the move at several points, as a crash would.
#[tokio::test]
async fn an_interrupted_move_continues_on_all_disks_and_keeps_the_users() {
    // On Linux, at least one of them is on another file system than the store.
    let disks = ["/dev/shm", env!("CARGO_TARGET_TMPDIR")]
        .map(|parent| tempfile::tempdir_in(parent).or_else(|_| tempfile::tempdir()).unwrap());
    let mut rig = Rig::with(|settings| {
        small_log(settings);
        users::checking(settings);
        settings.store.store_path_commit_log = format!("{},{}", disks[0].path().display(), disks[1].path().display());
    });
    let send = format!("{}{} b=T", users::SEND, "x".repeat(60_000));
    for _ in 0..10 {
        users::ok(&rig.peer(), users::ROOT, &send).await;
    }
    rig.stop().await;
    rig.settings.auth.init_authentication_user = Default::default();
    rig.settings.broker.broker_config_path = rig.store_path("config/broker.conf").to_str().unwrap().into();
    let operators_files = ["config/broker.conf", "notes"].map(|name| rig.store_path(name));
    operators_files.iter().for_each(|path| fs::write(path, "").unwrap());

    for name in ["commitlog-2", "checkpoint", "config/topics.json", "consumequeue/T", "../store-1"] {
        let obstacle = rig.store_path("raptormq.saved/store-1.unfinished").join(name);
        fs::create_dir_all(obstacle.parent().unwrap()).unwrap();
        fs::write(&obstacle, "").unwrap();
        let error = raptormq_broker::start(rig.settings.clone()).err().unwrap().to_string();
        assert!(error.contains("cannot save it"), "{name}: {error}");
        fs::remove_file(obstacle).unwrap();
    }
    rig.start();
    assert_eq!(saved_count(&rig.store_path("raptormq.saved/store-1"), "T"), 10);
    assert!(operators_files.iter().all(|path| path.exists()));
    assert!(users::ok(&rig.peer(), users::ROOT, "28").await.contains(r#""commitLogMaxOffset":"0""#));
    users::rejected(&rig.peer(), "- -", "28", "username").await;
}
