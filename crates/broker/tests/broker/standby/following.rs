//! A standby follows its source, and says why it does not.

use std::sync::Arc;

use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use raptormq_store::disk::real::RealDisk;

use super::operator::{self, SWITCH};
use super::sides::{EAST, MODES, Mode, Sides, WEST, bodies_at, report, until_caught_up, until_report};
use crate::compaction::replicas::name_server;
use crate::group::Group;
use crate::support::*;

async fn until_problem(address: &str, words: &str) {
    until_report(address, words, |report| report["problem"].as_str().is_some_and(|text| text.contains(words))).await;
}

#[tokio::test]
async fn a_standby_follows_the_next_master_of_its_source() {
    for mode in MODES {
        let mut sides = Sides::start(mode).await;
        sides.master(EAST).await.send("T", 0, "first master").await;
        sides.caught_up(EAST).await;
        if mode == Mode::Controller {
            sides.groups[EAST].settled().await;
        }

        let former = sides.master_index(EAST).await;
        sides.groups[EAST].rigs[former].kill();
        if mode == Mode::Configured {
            promote(&sides.groups[EAST].rigs[1]).await;
        }
        sides.master(EAST).await.send("T", 0, "second master").await;
        sides.caught_up(EAST).await;

        sides.complete(WEST, SWITCH).await;
        assert_eq!(bodies_at(&sides.master(WEST).await).await, ["first master", "second master"]);
        sides.end().await;
    }
}

#[tokio::test]
async fn the_lag_and_the_age_of_the_offsets_grow_while_the_source_is_gone() {
    for mode in MODES {
        let mut sides = Sides::start(mode).await;
        let standby = sides.groups[WEST].rigs[0].addr();
        until_report(&standby, "no lag", |report| report["lagMs"] == 0 && report["offsetsAgeMs"].is_number()).await;

        sides.groups[EAST].rigs.iter_mut().for_each(Rig::kill);
        until_report(&standby, "a problem", |report| report["problem"].is_string()).await;
        sides.groups[EAST].clock.advance(60_000);

        let report = until_report(&standby, "a lag", |report| report["lagMs"].as_u64() >= Some(60_000)).await;
        assert!(report["offsetsAgeMs"].as_u64() >= Some(60_000), "{report}");
        sides.end().await;
    }
}

#[tokio::test]
async fn a_throttled_standby_lags_until_its_limit_is_lifted() {
    for mode in MODES {
        let throttle = |settings: &mut raptormq_config::BrokerSettings| settings.broker.standby_bytes_per_second = 2000;
        let sides = Sides::start_with(mode, Arc::new(RealDisk), throttle).await;
        let [throttled, unthrottled] = [0, 1].map(|index| sides.groups[WEST].rigs[index].addr());
        let master = sides.groups[EAST].rigs[sides.master_index(EAST).await].addr();

        for _ in 0..100 {
            Peer::new(&master).send("T", 0, "x".repeat(10_000)).await;
        }
        until_caught_up(&unthrottled, &master).await;
        until_report(&throttled, "a lag", |report| report["lagBytes"].as_u64() > Some(500_000)).await;

        Peer::new(&throttled).ok(Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("standbyBytesPerSecond=0")).await;
        until_caught_up(&throttled, &master).await;
        sides.end().await;
    }
}

#[tokio::test]
async fn differing_settings_are_shown_and_another_file_size_prevents_following() {
    let mut sides = Sides::start_with(Mode::Configured, Arc::new(RealDisk), |settings| {
        settings.store.message_delay_level = "1s 2s".into();
        settings.store.mapped_file_size_commit_log = 8 << 20;
    })
    .await;
    let standby = sides.groups[WEST].rigs[0].addr();
    until_problem(&standby, "mappedFileSizeCommitLog is 8388608 at the standby and 16777216 at the source").await;
    assert_eq!(report(&standby).await["position"]["logEnd"], 0);

    sides.groups[WEST].rigs[0].settings.store.mapped_file_size_commit_log = 16 << 20;
    sides.groups[WEST].rigs[0].restart().await;
    sides.caught_up(EAST).await;
    assert!(
        sides.complete(WEST, SWITCH).await.contains("warning: broker-a: messageDelayLevel is 1s 2s at the standby")
    );
    sides.end().await;
}

#[tokio::test]
async fn a_dledger_group_gets_no_standby() {
    let names = [name_server().await, name_server().await];
    let _source = Group::new(1, |settings| {
        settings.broker.namesrv_addr = names[EAST].namesrv_addr().into();
        settings.broker.broker_ip1 = "127.0.0.1".into();
    });
    let standby = Rig::with(|settings| {
        settings.broker.namesrv_addr = names[WEST].namesrv_addr().into();
        settings.broker.peer_namesrv_addr = names[EAST].namesrv_addr().into();
    });
    until_problem(&standby.addr(), "is a DLedger group, which cannot have a standby; use `raptormq copy`").await;

    let mut settings = standby.settings.clone();
    settings.store.enable_dleger_commit_log = true;
    settings.store.dleger_self_id = "n0".into();
    settings.store.dleger_group = "a".into();
    settings.store.dleger_peers = "n0-127.0.0.1:40911".into();
    assert!(settings.settle().unwrap_err().to_string().contains("raptormq copy"));

    // The file of RocketMQ's master in controller mode, without its addresses.
    let mut settings = standby.settings.clone();
    settings.broker.enable_controller_mode = true;
    assert!(settings.settle().unwrap_err().to_string().contains("raptormq copy"));

    for names in names {
        names.shutdown().await;
    }
}

/// With the peer key on both sides from the beginning, an empty store cannot tell whether its group exists elsewhere.
#[tokio::test]
async fn a_new_group_is_founded_by_an_operator() {
    let names = [name_server().await, name_server().await];
    let mut rigs = [EAST, WEST].map(|side| {
        Rig::with(|settings| {
            settings.broker.namesrv_addr = names[side].namesrv_addr().into();
            settings.broker.peer_namesrv_addr = names[1 - side].namesrv_addr().into();
            settings.broker.broker_ip1 = "127.0.0.1".into();
            settings.broker.broker_ip2 = "127.0.0.1".into();
        })
    });
    let [east, west] = [EAST, WEST].map(|side| rigs[side].addr());
    until_problem(&east, "list no master with this brokerName").await;

    Peer::new(&east).ok(Request::new(RequestCode::RESUME_REPLICA).field("force", "true")).await;
    let serving = until_report(&east, "it serves", |report| report["acceptsSends"] == true);
    operator::supervised(rigs.iter_mut(), serving).await;

    Peer::new(&east).send("T", 0, "first").await;
    until_caught_up(&west, &east).await;
    assert_eq!(report(&west).await["state"], "standby");
    for names in names {
        names.shutdown().await;
    }
}
