//! A topic is deleted and recreated while its consumers run. Its queues continue, so they receive every new message.

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::*;
use raptormq_remoting::Request;
use raptormq_store::Clock as _;

use crate::batch_queues::{create_batch_topic, inner_batch, unpacked_bodies};
use crate::group::{about, commit, create};
use crate::support::*;
use crate::tables::probes::request;

const DAY_MS: i64 = 86_400_000;

/// The group reads a topic of five messages to its end.
async fn read_five(peer: &Peer) {
    peer.send_together("T", 5).await;
    assert_eq!(read(peer, 0).await, [0, 1, 2, 3, 4]);
}

/// The offsets of the messages that a pull gets.
async fn read(peer: &Peer, offset: i64) -> Vec<i64> {
    messages(&peer.try_pull(Pull::new("T", offset)).await).iter().map(|message| message.queue_offset).collect()
}

async fn recreate(peer: &Peer, count: usize) {
    peer.ok(about(RequestCode::DELETE_TOPIC_IN_BROKER, "T")).await;
    peer.send_together("T", count).await;
}

/// Polls for changes as a slave of release 1.0.0 does.
async fn outdated_slave(rig: &Rig) -> Peer {
    let slave = rig.peer();
    slave.ok(request(r#"29030 body={"table":"version"}"#)).await;
    slave
}

#[tokio::test]
async fn every_old_position_gets_all_new_messages_however_late_it_returns() {
    let clock = still_clock();
    let mut rig = Rig::with_clock(clock.clone(), |_| ());
    read_five(&rig.peer()).await;
    recreate(&rig.peer(), 8).await;
    rig.restart().await;
    clock.advance(30 * DAY_MS);

    for old_position in 0..=5 {
        assert_eq!(read(&rig.peer(), old_position).await, Vec::from_iter(5..13), "from {old_position}");
    }
}

#[tokio::test]
async fn a_tool_learns_that_the_message_at_an_old_offset_is_gone() {
    let rig = Rig::new();
    let peer = rig.peer();
    read_five(&peer).await;
    recreate(&peer, 2).await;

    let response = peer.try_pull(Pull { group: "TOOLS_CONSUMER", ..Pull::new("T", 3) }).await;
    assert_eq!(response.code, ResponseCode::PULL_OFFSET_MOVED);
    assert_eq!(response.header::<PullMessageResponseHeader>().unwrap().next_begin_offset, 5);
}

#[tokio::test]
async fn a_pull_that_waited_through_the_deletion_gets_the_first_new_message() {
    let rig = Rig::new();
    let peer = rig.peer();
    read_five(&peer).await;

    let recreating = async {
        peer.wait_for_suspended(1).await;
        recreate(&peer, 1).await;
    };
    let (waited, ()) = tokio::join!(peer.try_pull(Pull::new("T", 5).waiting(600_000)), recreating);
    assert_eq!(messages(&waited)[0].queue_offset, 5);
}

#[tokio::test]
async fn an_old_commit_counts_as_the_start() {
    let rig = Rig::new();
    let peer = rig.peer();
    read_five(&peer).await;
    recreate(&peer, 2).await;

    for (committed, expected) in [(3, 5), (5, 5), (6, 6)] {
        peer.ok(commit(committed)).await;
        assert_eq!(peer.consumer_offset("g", "T", 0).await, Some(expected), "after a commit of {committed}");
    }
}

#[tokio::test]
async fn a_former_reader_starts_at_the_first_new_message_until_it_is_deleted() {
    let mut rig = Rig::with(|settings| settings.store.access_message_in_memory_max_ratio = 0);
    read_five(&rig.peer()).await;
    recreate(&rig.peer(), 2).await;
    recreate(&rig.peer(), 2).await;
    rig.restart().await;

    let peer = rig.peer();
    let start = async |group: &str| peer.offset(request(&format!("14 consumerGroup={group} topic=T queueId=0"))).await;
    assert_eq!([start("g").await, start("other").await], [Some(7), None]);
    peer.ok(request("207 groupName=g cleanOffset=true")).await;
    assert_eq!(start("g").await, None);
}

#[tokio::test]
async fn a_reader_that_the_last_release_has_awaited_starts_at_the_first_message() {
    let clock = still_clock();
    let mut rig = Rig::with_clock(clock.clone(), |settings| settings.store.access_message_in_memory_max_ratio = 0);
    rig.peer().send_together("T", 2).await;
    rig.stop().await;
    let file = r#"{"T":{"timestamp":NOW,"groups":{"g":{0:{"clientIds":[],"maxOffset":5}}},"queueEnds":{0:5}}}"#;
    let file = file.replace("NOW", &clock.now_ms().to_string());
    std::fs::write(rig.store_path("config/deletedTopics.json"), file).unwrap();

    for (later_ms, expected) in [(DAY_MS, Some(0)), (2 * DAY_MS, None)] {
        clock.advance(later_ms);
        rig.start();
        let peer = rig.peer();
        for (group, expected) in [("g", expected), ("other", None)] {
            let start = peer.offset(request(&format!("14 consumerGroup={group} topic=T queueId=0"))).await;
            assert_eq!(start, expected, "{group}");
        }
        rig.stop().await;
    }
}

#[tokio::test]
async fn a_cleanup_keeps_the_queue_files_while_the_deletion_is_in_the_log() {
    let mut rig = Rig::new();
    read_five(&rig.peer()).await;
    for _ in 0..2 {
        rig.peer().ok(about(RequestCode::DELETE_TOPIC_IN_BROKER, "T")).await;
        rig.peer().ok(Request::new(RequestCode::CLEAN_UNUSED_TOPIC)).await;
        rig.restart().await;
        assert!(rig.store_path("consumequeue/T").exists(), "RocketMQ misreads a queue that begins with blank entries");
    }

    rig.peer().send_together("T", 2).await;
    rig.kill();
    rig.start();
    assert_eq!(read(&rig.peer(), 0).await, [5, 6]);
}

#[tokio::test]
async fn the_offsets_continue_in_queues_of_the_other_type() {
    let mut rig = Rig::new();
    let mut end = 0;
    for is_batch_topic in [false, true, true, false] {
        let peer = rig.peer();
        peer.ok(about(RequestCode::DELETE_TOPIC_IN_BROKER, "T")).await;
        if is_batch_topic {
            peer.ok(create_batch_topic("T")).await;
            peer.ok(inner_batch("T", &["a", "b"])).await;
        } else {
            peer.ok(create("T")).await;
            peer.ok(Message::new("T").request("a")).await;
            peer.ok(Message::new("T").request("b")).await;
        }
        end += 2;

        rig.kill();
        rig.start();
        let peer = rig.peer();
        assert_eq!(unpacked_bodies(&peer.try_pull(Pull::new("T", 0)).await), ["a", "b"], "up to {end}");
        assert_eq!(peer.max_offset("T", 0).await, end);
    }
}

#[tokio::test]
async fn recovery_accepts_a_start_that_only_batches_could_reach() {
    const END: i64 = 70_000;
    let mut rig = Rig::new();
    let peer = rig.peer();
    peer.ok(create_batch_topic("T")).await;
    for _ in 0..END / 1_000 {
        peer.ok(inner_batch("T", &["x"; 1_000])).await;
    }
    rig.restart().await;

    let peer = rig.peer();
    peer.ok(about(RequestCode::DELETE_TOPIC_IN_BROKER, "T")).await;
    peer.ok(create("T")).await;
    peer.send_together("T", 2).await;
    rig.kill();
    rig.start();

    let peer = rig.peer();
    assert_eq!(read(&peer, 0).await, [END, END + 1]);
    assert_eq!(peer.send("T", 0, "next").await, END + 2);
}

#[tokio::test]
async fn a_slave_that_ran_1_0_0_prevents_purges_until_it_returns_upgraded() {
    let rig = Rig::new();
    let peer = rig.peer();
    read_five(&peer).await;
    let poll = || request(r#"29030 body={"table":"version","continuesQueues":true}"#);
    let purge = || request("29011 topic=T dryRun=true");
    let upgraded = rig.peer();
    upgraded.ok(poll()).await;

    let slave = outdated_slave(&rig).await;
    slave.disconnect();
    upgraded.ok(poll()).await;
    let (_, remark) = peer.rejected(purge()).await;
    assert!(remark.contains("runs RaptorMQ 1.0.0"), "{remark}");

    // The broker may see the new connection before the end of the old one.
    until("purges are possible", async || {
        slave.disconnect();
        slave.ok(poll()).await;
        peer.call(purge()).await.is_success()
    })
    .await;
}

#[tokio::test]
async fn while_a_slave_runs_1_0_0_a_topic_is_not_deleted_under_a_consumer_that_pulls() {
    let rig = Rig::new();
    let peer = rig.peer();
    let consumer = rig.peer();
    read_five(&consumer).await;
    consumer.join("member", "g", "T", "*").await;
    let _slave = outdated_slave(&rig).await;

    let deletion = || about(RequestCode::DELETE_TOPIC_IN_BROKER, "T");
    let (_, remark) = peer.rejected(deletion()).await;
    assert!(remark.contains("the running consumers of group g"), "{remark}");

    consumer.disconnect();
    until("the topic is deleted", async || peer.call(deletion()).await.is_success()).await;
}

#[tokio::test]
async fn while_a_slave_runs_1_0_0_a_purge_is_rejected_and_a_deletion_restarts_the_queues() {
    let mut rig = Rig::new();
    let peer = rig.peer();
    read_five(&peer).await;
    recreate(&peer, 1).await;

    let _slave = outdated_slave(&rig).await;
    for fields in ["dryRun=true", "purgeId=1 groupCount=1"] {
        let (_, remark) = peer.rejected(request(&format!("29011 topic=T {fields}"))).await;
        assert!(remark.contains("runs RaptorMQ 1.0.0"), "{remark}");
    }
    recreate(&peer, 2).await;
    assert_eq!(read(&peer, 0).await, [0, 1]);

    rig.restart().await;
    let peer = rig.peer();
    assert_eq!(read(&peer, 0).await, [0, 1]);
    peer.ok(request("29011 topic=T purgeId=1 groupCount=1")).await;
    assert_eq!(peer.send("T", 0, "new").await, 2);
}
