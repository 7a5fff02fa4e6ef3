//! Limits on pulling and on concurrent transaction checks.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use raptormq_client::{Client, ConsumeFrom, MessageView, TransactionState};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::CheckTransactionStateRequestHeader;
use raptormq_remoting::Request;
use tokio::sync::Semaphore;

use crate::consumer::{Seen, collecting};
use crate::support::*;

/// Completes a round trip to the broker, so that requests which either side had already sent have been processed.
async fn round_trip(cluster: &Cluster, client: &Client) {
    let address = cluster.state.lock().addresses["broker-0"].to_string();
    in_time(client.admin().max_offset(&address, &queue("T", 0))).await.unwrap();
}

#[tokio::test]
async fn max_span_pauses_pulls_until_the_first_message_is_done() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.put("T", 0, &["slow", "b", "slow"]);
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let (gate, started) = (Arc::new(Semaphore::new(0)), Arc::new(AtomicUsize::new(0)));
    let shared = (gate.clone(), started.clone());
    let handle = move |message: MessageView| {
        let (gate, started) = shared.clone();
        async move {
            started.fetch_add(1, Ordering::Relaxed);
            if message.body() == "slow" {
                gate.acquire().await?.forget();
            }
            Ok(())
        }
    };
    let consumer = client.consumer("g").subscribe("T", "*").from(ConsumeFrom::First).max_span(1);
    let consumer = consumer.start(handle).await.unwrap();
    until("the first pull", async || started.load(Ordering::Relaxed) == 3).await;
    round_trip(&cluster, &client).await;
    assert_eq!(cluster.count(RequestCode::PULL_MESSAGE), 2, "each queue is pulled only once");

    cluster.put("T", 0, &["d"]);
    gate.add_permits(2);
    until("the next pull", async || started.load(Ordering::Relaxed) == 4).await;
    consumer.shutdown().await;
}

#[tokio::test]
async fn max_cached_of_all_pauses_pulls_until_the_next_poll() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.put("T", 0, &["a", "b"]);
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let consumer = client.pull_consumer("g").from(ConsumeFrom::First).max_cached_of_all(2).start().await.unwrap();
    consumer.assign([queue("T", 0)]).await.unwrap();
    until("the first pull", async || consumer.position(&queue("T", 0)).is_some()).await;
    round_trip(&cluster, &client).await;
    assert_eq!(cluster.count(RequestCode::PULL_MESSAGE), 1, "the buffer is full");

    assert_eq!(consumer.poll(Duration::ZERO).await.unwrap().len(), 2);
    until("the next pull", async || cluster.count(RequestCode::PULL_MESSAGE) == 2).await;
    consumer.shutdown().await;
}

#[tokio::test]
async fn checks_at_once_limits_concurrent_transaction_checks() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let (gate, started) = (Arc::new(Semaphore::new(0)), Arc::new(AtomicUsize::new(0)));
    let shared = (gate.clone(), started.clone());
    let check = move |_| {
        let (gate, started) = shared.clone();
        async move {
            started.fetch_add(1, Ordering::Relaxed);
            gate.acquire().await.unwrap().forget();
            TransactionState::Commit
        }
    };
    let producer = client.producer("p").checks_at_once(2).start_transactional(check).await.unwrap();
    // The fake broker records only the connections of consumers.
    let consumer = collecting(client.consumer("g").subscribe("T", "*"), &Seen::default()).await;
    {
        let mut state = cluster.state.lock();
        let half = StoredMessage { body: b"x", properties: "PGROUP\u{1}p\u{2}", ..StoredMessage::default() };
        state.append(&queue("Half", 0), half);
        let request = Request::new(RequestCode::CHECK_TRANSACTION_STATE)
            .header(&CheckTransactionStateRequestHeader::default())
            .body(state.queues[&queue("Half", 0)][0].clone());
        for _ in 0..5 {
            state.members["g"][client.id()].oneway(&request).unwrap();
        }
    }
    until("the first checks", async || started.load(Ordering::Relaxed) >= 2).await;
    round_trip(&cluster, &client).await;
    assert_eq!(started.load(Ordering::Relaxed), 2);

    gate.add_permits(5);
    until("all five results", async || cluster.count(RequestCode::END_TRANSACTION) == 5).await;
    consumer.shutdown().await;
    producer.shutdown().await;
}

#[tokio::test]
async fn pull_interval_delays_the_next_pull_and_pull_bytes_is_sent_to_the_broker() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.put("T", 0, &["a"]);
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let (seen, interval) = (Seen::default(), Duration::from_secs(20));
    let builder = client.consumer("g").subscribe("T", "*").from(ConsumeFrom::First);
    let consumer = collecting(builder.pull_interval(interval).pull_bytes(1234), &seen).await;
    until("the first message", async || seen.lock().len() == 1).await;
    round_trip(&cluster, &client).await;
    assert_eq!(cluster.state.lock().pull_bytes, [Some(1234); 2], "each queue is pulled only once");

    cluster.put("T", 0, &["b"]);
    skip(interval).await;
    until("the second message", async || seen.lock().len() == 2).await;
    consumer.shutdown().await;
}
