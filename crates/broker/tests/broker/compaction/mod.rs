//! Compacted topics, as clients see them.

mod consuming;
mod incomplete;
mod operating;
mod redelivery;
pub(crate) mod replicas;
mod rocketmq_files;
mod sending;

use std::path::PathBuf;
use std::sync::Arc;

use raptormq_config::BrokerSettings;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::*;
use raptormq_remoting::{Request, Response};
use raptormq_store::clock::ManualClock;

use crate::backlog::site;
use crate::group::{about, log_offset};
use crate::support::*;
use crate::tables::probes;

const FILE_BYTES: i64 = 16 << 10;
const HOUR_MS: i64 = 3_600_000;
const COMPACTION: &str = "+cleanup.policy=COMPACTION";

/// The messages of most tests, and what remains of them: the offset and the body of each message.
const HISTORY: [&str; 8] = ["a=1", "b=1", "a=2", "c=1", "b=2", "b=3", "d=1", "b=4"];
const LATEST: &str = "2:a=2 3:c=1 6:d=1 7:b=4";

/// Makes a broker compact at once, and delete its full log files on request.
fn configure(settings: &mut BrokerSettings) {
    crate::pop::quick(settings);
    let store = &mut settings.store;
    (store.compaction_schedule_internal, store.compaction_min_dirty_percent) = (100, 0);
    (store.mapped_file_size_commit_log, store.max_message_size) = (FILE_BYTES as u64, 1024);
    (store.file_reserved_time, store.delete_when, store.clean_file_forcibly_enable) = (0, String::new(), false);
    (store.delete_commit_log_files_interval, store.delete_consume_queue_files_interval) = (0, 0);
    (store.timer_flush_interval_ms, store.max_offset_map_size) = (10, 1 << 20);
}

/// A broker with the compacted topic T.
struct Compacted {
    rig: Rig,
    peer: Peer,
    clock: Arc<ManualClock>,
}

impl Compacted {
    async fn new(change: impl FnOnce(&mut BrokerSettings)) -> Compacted {
        // By this clock every log file is old enough to be deleted.
        let clock = still_clock();
        clock.advance(HOUR_MS);
        let rig = Rig::with_clock(clock.clone(), |settings| {
            configure(settings);
            change(settings);
        });
        let peer = rig.peer();
        ok(&peer, create(COMPACTION)).await;
        Compacted { rig, peer, clock }
    }

    /// A broker that has [`LATEST`] only in its compacted log.
    async fn with_history(change: impl FnOnce(&mut BrokerSettings)) -> Compacted {
        let broker = Compacted::new(change).await;
        broker.send(&HISTORY).await;
        broker.rig.settle().await;
        assert_eq!(content(&broker.peer).await, LATEST);
        broker.expire().await;
        broker
    }

    /// Sends the messages one second apart.
    async fn send(&self, bodies: &[&str]) {
        for body in bodies {
            self.clock.advance(1000);
            ok(&self.peer, put(body)).await;
        }
    }

    /// Waits until the log files with all earlier messages are deleted.
    async fn expire(&self) {
        let end = (log_offset(&ok(&self.peer, filler()).await) / FILE_BYTES + 1) * FILE_BYTES;
        while log_offset(&ok(&self.peer, filler()).await) < end {}
        repeat_until("the log files are deleted", async || {
            self.clock.advance(2);
            ok(&self.peer, Request::new(RequestCode::DELETE_EXPIRED_COMMITLOG)).await;
            log_start(&self.peer).await >= end
        })
        .await;
    }

    fn path(&self, name: &str) -> PathBuf {
        self.rig.directory.path().join("store").join(name)
    }

    fn start(&mut self) {
        self.rig.start();
        self.peer = self.rig.peer();
    }

    async fn restart(&mut self) {
        self.rig.stop().await;
        self.start();
    }
}

pub(crate) fn create(attributes: &str) -> Request {
    Request::new(RequestCode::UPDATE_AND_CREATE_TOPIC).header(&CreateTopicRequestHeader {
        topic: "T",
        default_topic: "TBW102",
        read_queue_nums: 2,
        write_queue_nums: 2,
        perm: 6,
        topic_filter_type: "SINGLE_TAG",
        attributes: Some(attributes),
        ..CreateTopicRequestHeader::default()
    })
}

/// A message of T with the body `KEY=VALUE`. Its tag is its key too.
fn keyed(body: &str) -> Message {
    let key = body.split('=').next().unwrap();
    Message::new("T").property("KEYS", key).property("TAGS", key)
}

fn put(body: &str) -> Request {
    keyed(body).request(body)
}

fn filler() -> Request {
    Message::new("Filler").request(&"x".repeat(700))
}

async fn ok(peer: &Peer, request: Request) -> Response {
    let response = peer.call(request).await;
    assert!(response.is_success(), "{response:?}");
    response
}

async fn log_start(peer: &Peer) -> i64 {
    peer.runtime().await["commitLogMinOffset"].parse().unwrap()
}

/// The offset and body of each message that a consumer pulls, up to the end of the queue or an error.
async fn pulled(peer: &Peer, mut pull: Pull<'_>) -> String {
    let mut all = Vec::new();
    loop {
        let response = peer.try_pull(pull).await;
        match response.header::<PullMessageResponseHeader>() {
            Ok(header) if header.next_begin_offset > pull.offset => pull.offset = header.next_begin_offset,
            _ => return all.join(" "),
        }
        let offsets = messages(&response).into_iter().map(|message| message.queue_offset);
        all.extend(offsets.zip(bodies(&response)).map(|(offset, body)| format!("{offset}:{body}")));
    }
}

async fn content(peer: &Peer) -> String {
    pulled(peer, Pull::new("T", 0)).await
}

async fn wait_for(peer: &Peer, expected: &str) {
    until(&format!("T has {expected}"), async || content(peer).await == expected).await;
}

#[tokio::test]
async fn the_last_message_of_each_key_outlives_the_log_and_a_restart() {
    let mut broker = Compacted::with_history(|_| ()).await;
    assert_eq!(content(&broker.peer).await, LATEST);
    broker.restart().await;
    assert_eq!(content(&broker.peer).await, LATEST);
    broker.send(&["c=2"]).await;
    wait_for(&broker.peer, "2:a=2 6:d=1 7:b=4 8:c=2").await;

    let status = broker.peer.runtime().await;
    let fields = ["compactionRecords", "compactionIncompleteQueues", "compactionErrors"];
    assert_eq!(fields.map(|field| &*status[field]), ["4", "0", "0"]);
}

#[tokio::test]
async fn without_periodic_compaction_the_messages_are_still_saved_before_the_log_expires() {
    let mut broker = Compacted::new(|settings| settings.store.enable_compaction = false).await;
    broker.send(&HISTORY).await;
    broker.restart().await;
    assert_eq!(content(&broker.peer).await.split(' ').count(), HISTORY.len());
    broker.expire().await;
    // The log is deleted once it is copied, which may be before the copy is cleaned.
    broker.rig.settle().await;
    assert_eq!(content(&broker.peer).await, LATEST);
}

#[tokio::test]
async fn a_tombstone_removes_its_key_and_later_itself() {
    let broker = Compacted::with_history(|settings| settings.store.compaction_delete_retention_ms = HOUR_MS).await;
    ok(&broker.peer, keyed("a").property("TOMBSTONE", "true").request("deleted")).await;
    wait_for(&broker.peer, "3:c=1 6:d=1 7:b=4 8:deleted").await;
    repeat_until("the tombstone is gone", async || {
        broker.clock.advance(HOUR_MS);
        content(&broker.peer).await == "3:c=1 6:d=1 7:b=4"
    })
    .await;
    // A consumer still reaches the end of the queue.
    let response = broker.peer.try_pull(Pull::new("T", 8)).await;
    assert_eq!(response.header::<PullMessageResponseHeader>().unwrap().next_begin_offset, 9);
}

/// A consumer that was stopped for a weekend kept a deleted key for ever.
#[tokio::test]
async fn a_tombstone_waits_for_a_group_that_lags_unless_its_retention_is_written() {
    let change_retention = Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("compactionDeleteRetentionMs=86400000");
    let commit = |offset| site::commit("table", "T", offset);
    for release in [commit(2), change_retention] {
        let broker = Compacted::new(|settings| settings.store.clean_resource_interval = 100).await;
        ok(&broker.peer, probes::request(r#"200 body={"groupName":"table"}"#)).await;
        broker.send(&["a=1"]).await;
        ok(&broker.peer, commit(1)).await;
        ok(&broker.peer, keyed("a").property("TOMBSTONE", "true").request("deleted")).await;
        wait_for(&broker.peer, "1:deleted").await;

        // The second survey has begun after the commit.
        for _ in 0..2 {
            let before_ms = site::report(&broker.peer).await.measured_ms;
            broker.clock.advance(1);
            until("a new survey", async || site::report(&broker.peer).await.measured_ms > before_ms).await;
        }
        for _ in 0..2 {
            broker.clock.advance(48 * HOUR_MS);
            broker.rig.settle().await;
        }
        assert_eq!(content(&broker.peer).await, "1:deleted");

        ok(&broker.peer, release).await;
        wait_for(&broker.peer, "").await;
    }
}

#[tokio::test]
async fn a_recreated_topic_starts_empty_and_has_its_new_policy() {
    let mut broker = Compacted::with_history(|_| ()).await;
    let delete = || Request::new(RequestCode::DELETE_TOPIC_IN_BROKER).field("topic", "T");
    for request in [delete(), create(COMPACTION), put("x=1"), put("x=2")] {
        ok(&broker.peer, request).await;
    }
    wait_for(&broker.peer, "9:x=2").await;
    assert_eq!(broker.peer.runtime().await["compactionIncompleteQueues"], "0");
    for request in [delete(), create("+cleanup.policy=DELETE"), put("y=1"), put("y=2")] {
        ok(&broker.peer, request).await;
    }
    broker.restart().await;
    assert_eq!(content(&broker.peer).await, "10:y=1 11:y=2");
    assert!(!broker.path("compacted/T").exists());
    assert!(!broker.peer.runtime().await.contains_key("compactionQueues"));
    broker.expire().await;
    assert_eq!(content(&broker.peer).await, "");
}
