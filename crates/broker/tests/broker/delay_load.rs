//! Delayed messages under load: none is early, all are delivered, and sends continue meanwhile.

use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_protocol::body::QueryConsumeQueueResponseBody;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::*;
use raptormq_protocol::json;

use crate::support::*;

const BACKLOG: usize = 10_000;
/// The number of sends in flight.
const DEPTH: usize = 64;
const QUEUES: i32 = 4;

#[tokio::test]
async fn delayed_messages_all_arrive_in_order_and_never_early() {
    let rig = Rig::new();
    let peer = rig.peer();
    let count = 500;
    for number in 0..count {
        let message = Message::new("T").property("DELAY", "1");
        assert_eq!(peer.call(message.request(&number.to_string())).await.code, ResponseCode::SUCCESS);
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let due = due_times(&peer, count).await;
    let (mut next, begin) = (0, Instant::now());
    while next < count {
        assert!(begin.elapsed() < LONG, "only {next} of {count} messages arrived");
        let pulled = peer.try_pull(Pull::new("T", next as i64).waiting(1000)).await;
        for (message, body) in messages(&pulled).iter().zip(bodies(&pulled)) {
            assert_eq!(body, next.to_string());
            let early_ms = due[next] - message.store_timestamp_ms;
            assert!(early_ms <= 0, "message {next} arrived {early_ms} ms early");
            next += 1;
        }
    }
}

/// The due times of the messages of the first delay level.
async fn due_times(peer: &Peer, count: usize) -> Vec<i64> {
    let header = QueryConsumeQueueRequestHeader {
        topic: Some("SCHEDULE_TOPIC_XXXX"),
        queue_id: Some(0),
        index: Some(0),
        count: Some(count as i32),
        consumer_group: None,
    };
    let response = peer.get(RequestCode::QUERY_CONSUME_QUEUE, &header).await;
    let body: QueryConsumeQueueResponseBody = json::from_slice(&response.body).unwrap();
    body.queue_data.unwrap().iter().map(|entry| entry.tags_code).collect()
}

#[tokio::test]
async fn a_backlog_is_delivered_completely_while_sends_continue() {
    let clock = still_clock();
    let mut rig = Rig::with_clock(clock.clone(), |settings| {
        settings.store.mapped_file_size_commit_log = 256 << 20;
    });
    send_delayed(&rig, BACKLOG).await;
    assert_eq!(delivered(&rig.peer()).await, 0, "messages were delivered before they were due");
    rig.stop().await;
    clock.advance(1_000);
    rig.start();
    let (peer, begin) = (rig.peer(), Instant::now());
    loop {
        assert_eq!(peer.try_send("U", "m").await.code, ResponseCode::SUCCESS);
        let count = delivered(&peer).await;
        if count >= BACKLOG as i64 {
            assert_eq!(count, BACKLOG as i64, "messages were duplicated");
            break;
        }
        assert!(begin.elapsed() < LONG * 4, "only {count} of {BACKLOG} messages arrived");
    }
}

async fn send_delayed(rig: &Rig, count: usize) {
    let peer = Arc::new(rig.peer());
    let mut senders = tokio::task::JoinSet::new();
    for sender in 0..DEPTH {
        let peer = Arc::clone(&peer);
        senders.spawn(async move {
            for number in (sender..count).step_by(DEPTH) {
                let message = Message::new("T").queue(number as i32 % QUEUES).property("DELAY", "1");
                assert_eq!(peer.call(message.request(&"x".repeat(100))).await.code, ResponseCode::SUCCESS);
            }
        });
    }
    while let Some(ended) = senders.join_next().await {
        ended.unwrap();
    }
}

/// Messages that have reached their topic.
async fn delivered(peer: &Peer) -> i64 {
    let mut sum = 0;
    for queue_id in 0..QUEUES {
        let header = GetMaxOffsetRequestHeader { topic: "T", queue_id, committed: true };
        sum += offset(&peer.get(RequestCode::GET_MAX_OFFSET, &header).await);
    }
    sum
}
