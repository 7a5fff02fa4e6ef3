//! Under SYNC_FLUSH, consumers see only what is on disk and would survive a power loss.

use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_config::{BrokerSettings, FlushDiskType};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::*;
use raptormq_remoting::Response;
use raptormq_store::disk::Disk;
use raptormq_store::disk::faulty::FaultyDisk;
use raptormq_store::disk::memory::{Fate, Fault, MemoryDisk};
use tempfile::TempDir;
use tokio::task::JoinHandle;

use crate::support::*;

/// A broker on a disk whose syncs can be made to hang.
fn hanging() -> (Rig, FaultyDisk, MemoryDisk) {
    hanging_with(|_| ())
}

fn hanging_with(change: impl FnOnce(&mut BrokerSettings)) -> (Rig, FaultyDisk, MemoryDisk) {
    let directory = TempDir::new().unwrap();
    let mut settings = settings(&directory);
    change(&mut settings);
    with_default_flush(&mut settings);
    // Effectively disable the periodic flushes; no test waits for them.
    settings.store.flush_interval_commit_log = 3_600_000;
    settings.store.flush_interval_consume_queue = 3_600_000;
    let memory = MemoryDisk::default();
    let disk = FaultyDisk::new(memory.clone(), None);
    (Rig::on(settings, Arc::new(disk.clone())), disk, memory)
}

async fn max_offset(peer: &Peer, topic: &str) -> i64 {
    let header = GetMaxOffsetRequestHeader { topic, queue_id: 0, committed: true };
    offset(&peer.get(RequestCode::GET_MAX_OFFSET, &header).await)
}

/// Sends until a message is flushed within `syncFlushTimeout`. A busy machine may miss a short timeout.
async fn send_in_time(peer: &Peer) {
    until("a send succeeds", async || peer.try_send("T", "old").await.code == ResponseCode::SUCCESS).await;
}

fn without_waiting(topic: &str) -> Message {
    Message::new(topic).property("WAIT", "false")
}

/// Waits until the commit log has unflushed data.
async fn appended(peer: &Peer) {
    until("something is appended", async || peer.runtime().await["remainHowManyDataToFlush"] != "0 B").await;
}

#[tokio::test]
async fn a_suspended_pull_gets_its_message_when_that_is_on_disk_and_not_before() {
    let (rig, disk, memory) = hanging();
    let (consumer, producer, other) = (rig.peer(), rig.peer(), rig.peer());
    assert_eq!(producer.try_send("T", "old").await.code, ResponseCode::SUCCESS);
    disk.hang(true);
    let held = consumer.try_pull(Pull::new("T", 1).waiting(60_000));
    let sent = async {
        other.wait_for_suspended(1).await;
        producer.try_send("T", "n3west").await
    };
    let watched = async {
        appended(&other).await;
        // For every kind of request, the queue ends before the unflushed message.
        assert_eq!(max_offset(&other, "T").await, 1);
        let pulled = other.try_pull(Pull::new("T", 0)).await;
        assert_eq!(bodies(&pulled), ["old"]);
        assert_eq!(pulled.header::<PullMessageResponseHeader>().unwrap().max_offset, 1);
        assert_rejected(&other.try_pull(Pull::new("T", 1)).await, ResponseCode::PULL_NOT_FOUND, "OFFSET_OVERFLOW_ONE");
        // A pull that arrives now does not see it either: one with a short timeout expires, and one with a long timeout
        // waits.
        let ended = other.try_pull(Pull::new("T", 1).waiting(20)).await;
        assert_rejected(&ended, ResponseCode::PULL_NOT_FOUND, "OFFSET_OVERFLOW_ONE");
        let (late, ()) = tokio::join!(other.try_pull(Pull::new("T", 1).waiting(60_000)), async {
            let watcher = rig.peer();
            watcher.wait_for_suspended(2).await;
            let crashed = memory.after_crash(|_, _| Fate::Lost);
            disk.hang(false);
            assert!(!crashed.files().values().any(|file| file.windows(6).any(|bytes| bytes == b"n3west")));
        });
        late
    };
    let (pulled, sent, late) = tokio::join!(held, sent, watched);
    assert_eq!(sent.code, ResponseCode::SUCCESS);
    assert_eq!((bodies(&pulled), bodies(&late)), (vec!["n3west".to_owned()], vec!["n3west".to_owned()]));
    assert_eq!(max_offset(&other, "T").await, 2);
    // Every message that a consumer has seen survives the crash.
    let crashed = memory.after_crash(|_, _| Fate::Lost);
    assert!(crashed.files().values().any(|file| file.windows(6).any(|bytes| bytes == b"n3west")));
}

/// Makes the disk hang in the first I/O thread's own sync, and returns the send of that turn.
async fn hang_inline(producer: &Arc<Peer>, disk: &FaultyDisk) -> JoinHandle<Response> {
    let begun = Instant::now();
    loop {
        assert!(begun.elapsed() < LONG, "the I/O thread never syncs itself");
        // The I/O thread syncs inline after fast syncs. The in-memory disk is fast unless the machine is very busy.
        for _ in 0..8 {
            producer.try_send("T", "old").await;
        }
        disk.hang(true);
        let sent = producer.clone();
        let sent = tokio::spawn(async move { sent.try_send("T", "hung").await });
        // The flusher may be syncing the checkpoint right now, which would then be the longest-running sync.
        until("a sync hangs", async || !disk.hanging().is_empty()).await;
        if disk.hanging()[0] == "broker-io-0" {
            return sent;
        }
        disk.hang(false);
        sent.await.unwrap();
    }
}

/// Returns a client that connected while a thread hung and is being served. A connection assigned to a thread that has
/// just begun to hang has to wait.
async fn late_client(rig: &Rig) -> Peer {
    let begun = Instant::now();
    loop {
        assert!(begun.elapsed() < LONG, "no new client is served");
        let peer = rig.peer();
        if tokio::time::timeout(Duration::from_millis(200), peer.runtime()).await.is_ok() {
            return peer;
        }
    }
}

/// The number of readable messages, and all their bodies other than "old".
async fn readable(peer: &Peer) -> (i64, Vec<String>) {
    let end = max_offset(peer, "T").await;
    let mut found = Vec::new();
    repeat_until("all messages are read", async || {
        found.extend(bodies(&peer.try_pull(Pull::new("T", found.len() as i64)).await));
        found.len() as i64 >= end
    })
    .await;
    found.retain(|body| body != "old");
    (end, found)
}

#[tokio::test]
async fn a_disk_that_hangs_in_the_only_io_threads_sync_leaves_newcomers_served() {
    let (rig, disk, _) = hanging_with(|settings| {
        settings.server.io_threads = 1;
        settings.store.sync_flush_timeout = 300;
    });
    let producer = Arc::new(rig.peer());
    let sent = hang_inline(&producer, &disk).await;
    let peer = late_client(&rig).await;
    let (end, others) = readable(&peer).await;
    assert!(end >= 8 && others.iter().all(|body| body == "hung"), "{others:?}");
    assert_eq!(peer.try_send("T", "later").await.code, ResponseCode::FLUSH_DISK_TIMEOUT);
    assert_rejected(&peer.try_pull(Pull::new("T", end)).await, ResponseCode::PULL_NOT_FOUND, "OFFSET_OVERFLOW_ONE");
    // The broker reports the running sync.
    until("the sync counts as long", async || peer.runtime().await.contains_key("storeSyncing")).await;
    let syncing = &peer.runtime().await["storeSyncing"];
    // That is the longest one, which may be another thread's.
    let is_only_sync = disk.hanging().len() == 1;
    assert!(syncing.contains(if is_only_sync { "/commitlog/" } else { "/store" }), "{syncing}");
    assert!(syncing.ends_with(" ms"), "{syncing}");
    assert!(!disk.hanging().contains(&"broker-io-spare".to_owned()), "{:?}", disk.hanging());
    assert!(!sent.is_finished());
    disk.hang(false);
    // The message is on disk now, but after the timeout. RocketMQ gives the same response, only earlier.
    assert_eq!(sent.await.unwrap().code, ResponseCode::FLUSH_DISK_TIMEOUT);
    until("both are on disk", async || max_offset(&peer, "T").await >= end + 2).await;
    assert!(readable(&peer).await.1.ends_with(&["hung".to_owned(), "later".to_owned()]));
    send_in_time(&producer).await;
    // The flusher may have hung too, and continues a moment later.
    until("no sync hangs", async || !peer.runtime().await.contains_key("storeSyncing")).await;
}

#[tokio::test]
async fn other_io_threads_do_not_wait_for_one_whose_sync_hangs() {
    let (rig, disk, _) = hanging_with(|settings| {
        settings.server.io_threads = 2;
        settings.store.sync_flush_timeout = 300;
    });
    let (producer, other) = (Arc::new(rig.peer()), rig.peer());
    // Connections are assigned round-robin.
    send_in_time(&producer).await;
    let (end, _) = readable(&other).await;
    assert!(end >= 1);
    let sent = hang_inline(&producer, &disk).await;
    let end = max_offset(&other, "T").await;
    // Sends wait for the flushed watermark, while other requests are served, even on the same connection.
    for _ in 0..3 {
        let (late, ()) = tokio::join!(other.try_send("T", "later"), async {
            for _ in 0..20 {
                assert_eq!(bodies(&other.try_pull(Pull::new("T", 0)).await)[0], "old");
                let hastily = other.call(without_waiting("T").request("hasty")).await;
                assert_eq!(hastily.code, ResponseCode::SUCCESS);
            }
        });
        assert_eq!(late.code, ResponseCode::FLUSH_DISK_TIMEOUT);
    }
    assert_eq!(max_offset(&other, "T").await, end);
    let newcomer = late_client(&rig).await;
    assert_eq!(max_offset(&newcomer, "T").await, end);
    assert!(!disk.hanging().contains(&"broker-io-1".to_owned()), "{:?}", disk.hanging());
    disk.hang(false);
    assert_eq!(sent.await.unwrap().code, ResponseCode::FLUSH_DISK_TIMEOUT);
    until("all are on disk", async || max_offset(&other, "T").await >= end + 64).await;
    send_in_time(&other).await;
}

/// Data written before a failed sync may be lost even if later syncs succeed.
#[tokio::test]
async fn a_failed_sync_is_reported_and_reads_continue_until_the_next_start() {
    // After a restart, such a short log file is not prefilled. A sync for prefilling would consume the failure meant
    // for the sender.
    let (mut rig, _, memory) = hanging_with(|settings| settings.store.mapped_file_size_commit_log = 8 << 20);
    assert_eq!(rig.peer().try_send("T", "old").await.code, ResponseCode::SUCCESS);
    rig.restart().await;
    let peer = rig.peer();
    assert!(!peer.runtime().await.contains_key("storeFailure"));
    // After this, the next sync is a sender's.
    rig.settle().await;
    memory.fail_next(Fault::Sync);
    assert_ne!(peer.try_send("T", "unsure").await.code, ResponseCode::SUCCESS);
    for _ in 0..2 {
        let rejected = peer.try_send("T", "refused").await;
        assert_eq!(rejected.code, ResponseCode::SERVICE_NOT_AVAILABLE);
        let remark = rejected.remark.unwrap();
        assert!(remark.contains("The disk has failed and the broker must be restarted: "), "{remark}");
    }
    let failure = peer.runtime().await["storeFailure"].clone();
    assert!(failure.ends_with("; writes are rejected until the broker is restarted"), "{failure}");
    assert_eq!(bodies(&peer.try_pull(Pull::new("T", 0)).await), ["old"]);
    rig.restart().await;
    let peer = rig.peer();
    assert_eq!(peer.try_send("T", "new").await.code, ResponseCode::SUCCESS);
    assert!(!peer.runtime().await.contains_key("storeFailure"));
}

/// The sends of one turn share a wait, but each gets the result of its own message.
#[tokio::test]
async fn pipelined_sends_all_complete_when_the_disk_recovers_or_times_out() {
    let (mut rig, disk, _) = hanging();
    let producer = rig.peer();
    assert_eq!(producer.try_send("T", "first").await.code, ResponseCode::SUCCESS);
    disk.hang(true);
    let (responses, ()) = tokio::join!(producer.send_together("T", 100), async {
        appended(&rig.peer()).await;
        disk.hang(false);
    });
    let mut offsets: Vec<i64> = responses
        .iter()
        .map(|response| {
            assert_eq!(response.code, ResponseCode::SUCCESS);
            response.header::<SendMessageResponseHeader>().unwrap().queue_offset
        })
        .collect();
    offsets.sort_unstable();
    assert_eq!(offsets, Vec::from_iter(1..101));

    rig.settings.store.sync_flush_timeout = 50;
    rig.restart().await;
    let producer = rig.peer();
    send_in_time(&producer).await;
    disk.hang(true);
    let responses = producer.send_together("T", 100).await;
    disk.hang(false);
    assert!(responses.iter().all(|response| response.code == ResponseCode::FLUSH_DISK_TIMEOUT));
}

#[tokio::test]
async fn a_send_without_wait_is_readable_after_the_next_flush() {
    let (rig, disk, _) = hanging();
    let (consumer, producer) = (rig.peer(), rig.peer());
    assert_eq!(producer.try_send("T", "old").await.code, ResponseCode::SUCCESS);
    disk.hang(true);
    for body in ["one", "two"] {
        assert_eq!(producer.call(without_waiting("T").request(body)).await.code, ResponseCode::SUCCESS);
    }
    assert_eq!(max_offset(&producer, "T").await, 1);
    let (pulled, ()) = tokio::join!(consumer.try_pull(Pull::new("T", 1).waiting(60_000)), async {
        producer.wait_for_suspended(1).await;
        disk.hang(false);
    });
    assert_eq!(bodies(&pulled)[0], "one");
    let rest = consumer.try_pull(Pull::new("T", 2).waiting(60_000)).await;
    assert_eq!(bodies(&rest), ["two"]);
    // With a healthy disk, they also wake a suspended pull.
    let (pulled, _) = tokio::join!(consumer.try_pull(Pull::new("T", 3).waiting(60_000)), async {
        producer.wait_for_suspended(1).await;
        producer.call(without_waiting("T").request("three")).await
    });
    assert_eq!(bodies(&pulled), ["three"]);
}

#[tokio::test]
async fn delayed_messages_and_suspended_pulls_continue_under_sync_flush() {
    let rig = Rig::with(|settings| {
        settings.store.flush_disk_type = FlushDiskType::SyncFlush;
        settings.store.flush_interval_commit_log = 3_600_000;
        settings.store.message_delay_level = "1s".into();
    });
    let (consumer, producer) = (rig.peer(), rig.peer());
    assert_eq!(producer.try_send("T", "old").await.code, ResponseCode::SUCCESS);
    let sent = producer.call(Message::new("T").property("DELAY", "1").request("late")).await;
    assert_eq!(sent.code, ResponseCode::SUCCESS);
    assert_eq!(bodies(&consumer.try_pull(Pull::new("T", 1).waiting(60_000)).await), ["late"]);
    // Many turns, flushed inline and by the other thread: none leaves a suspended pull waiting.
    for number in 2..60 {
        let (pulled, _) =
            tokio::join!(consumer.try_pull(Pull::new("T", number).waiting(60_000)), producer.try_send("T", "x"));
        assert_eq!(bodies(&pulled), ["x"]);
    }
}

#[tokio::test]
async fn after_a_crash_no_offset_is_beyond_the_end_of_its_queue() {
    let directory = TempDir::new().unwrap();
    let settings = settings(&directory);
    let config = std::path::Path::new(&settings.store.store_path_root_dir).join("config");
    let disk = MemoryDisk::default();
    let mut rig = Rig::on(settings.clone(), Arc::new(disk.clone()));
    let peer = rig.peer();
    for body in ["0", "1", "2"] {
        peer.try_send("T", body).await;
    }
    let crashed = disk.after_kill();
    rig.stop().await;
    crashed.create_folder(&config).unwrap();
    // Simulate a power loss that has removed messages that a group had consumed.
    let text = r#"{"offsetTable":{"T@ahead":{0:9,1:4},"T@within":{0:2}}}"#;
    crashed.replace(&config.join("consumerOffset.json"), text.as_bytes()).unwrap();
    crashed.replace(&config.join("delayOffset.json"), br#"{"offsetTable":{3:7}}"#).unwrap();
    let kept = |disk: &MemoryDisk, name: &str| {
        String::from_utf8(disk.read(&config.join(name), 1 << 20).unwrap()).unwrap().replace(char::is_whitespace, "")
    };
    let rig = Rig::on(settings, Arc::new(crashed.clone()));
    // The files are corrected before any send; otherwise another crash would restore the old offsets.
    let offsets = kept(&crashed, "consumerOffset.json");
    assert!(offsets.contains(r#""T@ahead":{0:3,1:0}"#) && offsets.contains(r#""T@within":{0:2}"#), "{offsets}");
    let delays = kept(&crashed, "delayOffset.json");
    assert!(delays.contains(r#"{3:0}"#), "{delays}");
    let peer = rig.peer();
    peer.try_send("T", "again").await;
    for (group, expected) in [("ahead", 3), ("within", 2)] {
        let header = QueryConsumerOffsetRequestHeader {
            consumer_group: group,
            topic: "T",
            queue_id: 0,
            set_zero_if_not_found: Some(false),
        };
        assert_eq!(offset(&peer.get(RequestCode::QUERY_CONSUMER_OFFSET, &header).await), expected);
    }
    assert_eq!(bodies(&peer.try_pull(Pull { group: "ahead", ..Pull::new("T", 3) }).await), ["again"]);
}
