//! Timeouts and cancellation.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use parking_lot::Mutex;
use raptormq_client::{Client, ConsumeFrom, Message};
use raptormq_protocol::code::{RequestCode, ResponseCode};

use crate::consumer::{Seen, builder, collecting, offset};
use crate::support::*;

const SEND: RequestCode = RequestCode::SEND_MESSAGE_V2;

#[tokio::test]
async fn a_cancelled_start_leaves_the_group_and_can_be_retried() {
    let cluster = Cluster::start(2).with_topics(&["T"]);
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let seen = Seen::default();
    let start = || collecting(client.consumer("g").subscribe("T", "*").from(ConsumeFrom::First), &seen);
    let members = || cluster.state.lock().members.get("g").map_or(0, |members| members.len());
    let give_up = async || {
        cluster.state.lock().hung.insert("broker-1".to_owned());
        tokio::select! {
            consumer = start() => consumer.shutdown().await,
            () = until("a member", async || members() == 1) => {}
        }
        cluster.state.lock().hung.clear();
    };
    give_up().await;
    until("no member", async || members() == 0).await;
    give_up().await;
    let consumer = start().await;
    until("a member with all queues", async || members() == 1 && consumer.queues().len() == 4).await;
}

#[tokio::test]
async fn a_cancelled_shutdown_completes() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let producer = client.producer("p").start().await.unwrap();
    let seen = Seen::default();
    let consumer = collecting(builder(&cluster).await, &seen).await;
    let _ack = producer.send(Message::new("T", "x")).to_queue(queue("T", 0)).enqueue().await.unwrap();
    assert!(producer.shutdown().now_or_never().is_none());
    until("the producer leaves", async || cluster.state.lock().left == ["p"]).await;
    until("the message", async || seen.lock().len() == 1).await;
    assert!(consumer.shutdown().now_or_never().is_none());
    // A second call waits for the same shutdown.
    consumer.shutdown().await;
    assert_eq!(offset(&cluster, 0), Some(1));
    assert_eq!(cluster.state.lock().left, ["p", "g"]);
}

#[tokio::test]
async fn a_shutdown_drops_traces_that_cannot_be_sent() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let producer = client.producer("p").topics(["T"]).timeout(WAIT_TIMEOUT).trace().start().await.unwrap();
    // Each batch of a hundred traces waits 3 s for its route.
    cluster.state.lock().silent.insert(RequestCode::GET_ROUTEINFO_BY_TOPIC);
    for _ in 0..2000 {
        drop(producer.enqueue(Message::new("T", "x")).await.unwrap());
    }
    producer.flush().await;
    tokio::time::timeout(Duration::from_secs(30), producer.shutdown()).await.unwrap();
    assert!(cluster.state.lock().left.contains(&"p".to_owned()));
}

#[tokio::test]
async fn a_burst_larger_than_the_write_buffer_waits() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    // Script the responses, so that the broker does not store the bodies.
    cluster.script_responses(0, SEND, &[ResponseCode::SUCCESS; 24]);
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let builder = client.producer("p").topics(["T"]).timeout(WAIT_TIMEOUT).retries(0).compress_from(usize::MAX);
    let producer = builder.start().await.unwrap();
    let body = Bytes::from(vec![7; 4 << 20]);
    for receipt in join_all((0..24).map(|_| producer.send(Message::new("T", body.clone())).into_future())).await {
        receipt.unwrap();
    }
    assert_eq!(cluster.count(SEND), 24);
}

#[tokio::test]
async fn sends_and_requests_may_wait_without_a_limit() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let producer = client.producer("p").timeout(Duration::MAX).start().await.unwrap();
    in_time(producer.send(Message::new("T", "x"))).await.unwrap();
    in_time(producer.send_oneway(Message::new("T", "x"))).await.unwrap();
    tokio::select! {
        reply = producer.request(Message::new("T", "x"), Duration::MAX) => panic!("nobody replies: {:?}", reply.err()),
        () = until("all three", async || cluster.count(SEND) == 3) => {}
    }
}

#[tokio::test]
async fn a_handler_that_blocks_lets_other_tasks_run_between_messages() {
    for is_ordered in [false, true] {
        let cluster = Cluster::start(1).with_topics(&["T"]);
        cluster.put("T", 0, &["x"; 20]);
        // Each call spawns a task, and records how many earlier tasks have not run yet.
        let (waiting, noted) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(Vec::new())));
        let notes = noted.clone();
        let handle = move |_| {
            let waiting = waiting.clone();
            notes.lock().push(waiting.fetch_add(1, Ordering::Relaxed));
            tokio::spawn(async move { waiting.fetch_sub(1, Ordering::Relaxed) });
            let began = std::time::Instant::now();
            while began.elapsed() < Duration::from_millis(2) {
                std::hint::spin_loop();
            }
            async { Ok(()) }
        };
        let builder = builder(&cluster).await.concurrency(1);
        let builder = if is_ordered { builder.orderly() } else { builder };
        let _consumer = builder.start(handle).await.unwrap();
        until("all", async || noted.lock().len() == 20).await;
        assert_eq!(*noted.lock(), [0; 20]);
    }
}
