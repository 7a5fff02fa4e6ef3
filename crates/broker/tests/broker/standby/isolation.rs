//! A standby changes nothing at its source, and nothing there waits for it.

use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::Request;
use raptormq_store::Clock as _;
use raptormq_store::disk::Usage;
use raptormq_store::disk::faulty::FaultyDisk;
use raptormq_store::disk::memory::MemoryDisk;
use raptormq_store::disk::real::RealDisk;
use raptormq_testkit::request_table;

use super::sides::{EAST, MODES, Mode, Sides, WEST, bodies_at, report, until_caught_up, until_report};
use crate::denied::any_request;
use crate::group::{commit, create};
use crate::support::*;
use crate::tables::probes::{body, request};

/// All that a request could change at a master.
async fn snapshot(address: &str) -> Vec<String> {
    let master = Peer::new(address);
    let mut parts = vec![report(address).await["position"].to_string()];
    for code in [
        RequestCode::GET_ALL_TOPIC_CONFIG,
        RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG,
        RequestCode::GET_ALL_CONSUMER_OFFSET,
        RequestCode::GET_ALL_MESSAGE_REQUEST_MODE,
        RequestCode::GET_BROKER_CONFIG,
    ] {
        parts.push(body(&master.ok(Request::new(code)).await));
    }
    parts
}

/// The start of what a broker has appended at this offset of its first log file.
fn record_at(rig: &Rig, log_offset: u64) -> String {
    let mut bytes = [0; 512];
    let file = std::fs::File::open(rig.store_path("commitlog/00000000000000000000")).unwrap();
    file.read_at(&mut bytes, log_offset).unwrap();
    String::from_utf8_lossy(&bytes).replace('\0', "")
}

/// In controller mode, a record can be read only after the confirm offset has followed it.
async fn until_served(standby: &str, bodies: &[&str]) {
    until("the standby serves all messages", async || bodies_at(&Peer::new(standby)).await == bodies).await;
}

#[tokio::test]
async fn no_request_at_a_standby_changes_its_source() {
    for mode in MODES {
        let sides =
            Sides::start_with(mode, Arc::new(RealDisk), |settings| settings.broker.slave_read_enable = true).await;
        let source = &sides.groups[EAST].rigs[sides.master_index(EAST).await];
        for body in ["first", "second", "third"] {
            source.peer().send("T", 0, body).await;
        }
        source.peer().ok(commit(1)).await;
        source.settle().await;
        // Its response waits until all changed offsets are in an elected master's log.
        source.peer().ok(create("Last")).await;

        let standby = sides.groups[WEST].rigs[0].addr();
        until_caught_up(&standby, &source.addr()).await;
        until_served(&standby, &["first", "second", "third"]).await;
        let before = snapshot(&source.addr()).await;
        let log_end = report(&source.addr()).await["position"]["logEnd"].as_u64().unwrap();

        let peer = Peer::new(&standby);
        let mut specific = vec![commit(3), Message::new("T").request("at the standby"), crate::group::send_back(0)];
        specific.extend(crate::tables::requests());
        specific.push(request("11 consumerGroup=g topic=T queueId=0 queueOffset=2 maxMsgNums=1 sysFlag=5 commitOffset=2 suspendTimeoutMillis=0 subscription=* subVersion=0"));
        let generic = request_table::codes().map(|(code, _)| request(&any_request(code.0, "T", 0)));
        for request in specific.into_iter().chain(generic) {
            // A one-way request gets no response.
            let _ = tokio::time::timeout(Duration::from_millis(500), peer.try_call(request)).await;
        }

        // The standby has had the chance to pass anything on once it has compared itself with its source again.
        sides.groups[EAST].clock.advance(1);
        let asked_ms = sides.groups[EAST].clock.now_ms();
        until_report(&standby, "a new look", |report| report["completeUntilMs"].as_i64() >= Some(asked_ms)).await;
        source.settle().await;
        assert_eq!(record_at(source, log_end), "", "{mode:?}");
        assert_eq!(snapshot(&source.addr()).await, before, "{mode:?}");

        source.peer().send("T", 0, "fourth").await;
        until_caught_up(&standby, &source.addr()).await;
        until_served(&standby, &["first", "second", "third", "fourth"]).await;
        sides.end().await;
    }
}

#[tokio::test]
async fn a_standby_does_not_satisfy_a_sync_master() {
    let mut sides = Sides::start(Mode::Configured).await;
    sides.groups[EAST].rigs[1].stop().await;

    let master = &sides.groups[EAST].rigs[0];
    until("sends lack their replica", async || {
        let code = master.peer().try_send("T", "x").await.code;
        assert_ne!(code, ResponseCode::SUCCESS);
        code == ResponseCode::SLAVE_NOT_AVAILABLE
    })
    .await;
    until_caught_up(&sides.groups[WEST].rigs[0].addr(), &master.addr()).await;
    sides.end().await;
}

/// Sends more than the sockets hold, changes a topic, and recovers from a crash.
async fn exercise_source(sides: &mut Sides, mode: Mode) {
    let master = sides.master(EAST).await;
    for _ in 0..24 {
        master.send("T", 0, "x".repeat(512 << 10)).await;
    }
    master.ok(create("Another")).await;

    if mode == Mode::Controller {
        sides.groups[EAST].settled().await;
    }
    let former = sides.master_index(EAST).await;
    sides.groups[EAST].rigs[former].kill();
    sides.groups[EAST].rigs[former].start();
    sides.master(EAST).await.send("T", 0, "after the crash").await;
}

#[tokio::test]
async fn nothing_at_the_source_waits_for_a_hung_standby() {
    for mode in MODES {
        let disk = FaultyDisk::new(MemoryDisk::default(), None);
        let mut sides = Sides::start_with(mode, Arc::new(disk.clone()), |_| ()).await;
        sides.caught_up(EAST).await;

        disk.hang(true);
        exercise_source(&mut sides, mode).await;
        assert!(!disk.hanging().is_empty());

        disk.hang(false);
        sides.caught_up(EAST).await;
        sides.end().await;
    }
}

#[tokio::test]
async fn nothing_at_the_source_waits_for_a_standby_with_a_full_disk() {
    for mode in MODES {
        let disk = MemoryDisk::default();
        let mut sides = Sides::start_with(mode, Arc::new(disk.clone()), |_| ()).await;
        sides.caught_up(EAST).await;
        let standby = sides.groups[WEST].rigs[0].addr();
        let root = sides.groups[WEST].rigs[0].store_path("");
        let set_used = |used_bytes| {
            disk.set_usage(&root, Usage { total_bytes: 100 << 30, used_bytes, free_bytes: (100 << 30) - used_bytes });
        };

        set_used(99 << 30);
        until_report(&standby, "the disk", |report| report["problem"].to_string().contains("disk is full")).await;
        exercise_source(&mut sides, mode).await;

        set_used(1 << 30);
        sides.caught_up(EAST).await;
        sides.end().await;
    }
}
