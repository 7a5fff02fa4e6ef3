//! Clients keep using the other brokers while one is down or hung.

use std::time::{Duration, Instant};

use raptormq_client::{Client, Message, TransactionState};
use raptormq_protocol::code::RequestCode;

use crate::consumer::{Seen, builder, collecting};
use crate::support::*;

#[tokio::test]
async fn an_unreachable_broker_does_not_block_the_others() {
    let cluster = Cluster::start(2).with_topics(&["T"]);
    let (_socket, closed) = closed_port();
    cluster.state.lock().addresses.insert("broker-0".to_owned(), closed);
    // Use a filter that a broker must validate.
    let consumer = collecting(builder(&cluster).await.subscribe_sql("T", "a > 1"), &Seen::default()).await;
    until("the queues of the other", async || consumer.queues().len() == 2).await;
    assert!(consumer.queues().iter().all(|queue| queue.broker_name == "broker-1"));
}

#[tokio::test]
async fn a_broker_that_hangs_gets_only_heartbeats_until_it_is_back() {
    let cluster = Cluster::start(2).with_topics(&["T"]);
    cluster.state.lock().hung.insert("broker-0".to_owned());
    let consumer = collecting(builder(&cluster).await.orderly(), &Seen::default()).await;
    until("the queues of the other", async || consumer.queues().len() == 2).await;
    assert!(!cluster.state.lock().requests.contains(&("broker-0".to_owned(), RequestCode::LOCK_BATCH_MQ)));
    cluster.state.lock().hung.clear();
    until("all queues", async || consumer.queues().len() == 4).await;
}

#[tokio::test]
async fn locks_are_renewed_while_a_rebalance_waits_for_a_broker() {
    // Enough topics that a rebalance which waits for each of them exceeds the test timeout.
    let topics: Vec<String> = (0..40).map(|number| format!("T{number}")).collect();
    let cluster = Cluster::start(1);
    cluster.state.lock().topics.extend(topics.clone());
    let subscribed = topics.iter().fold(builder(&cluster).await, |builder, topic| builder.subscribe(topic, "*"));
    let consumer = collecting(subscribed.orderly(), &Seen::default()).await;
    until("all queues", async || consumer.queues().len() == 80).await;
    cluster.state.lock().silent.insert(RequestCode::GET_CONSUMER_LIST_BY_GROUP);
    until("a rebalance that waits", async || !cluster.state.lock().pending.is_empty()).await;
    let before = cluster.count(RequestCode::LOCK_BATCH_MQ);
    skip(Duration::from_secs(20)).await;
    until("a renewal", async || cluster.count(RequestCode::LOCK_BATCH_MQ) > before).await;
}

#[tokio::test]
async fn a_member_that_is_listed_twice_counts_once() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.state.lock().lists_twice = true;
    let consumer = collecting(builder(&cluster).await, &Seen::default()).await;
    until("all queues", async || consumer.queues().len() == 2).await;
}

#[tokio::test]
async fn only_the_failed_route_is_refreshed() {
    let began = Instant::now();
    let cluster = Cluster::start(1).with_topics(&["T", "Other"]);
    let (_socket, closed) = closed_port();
    cluster.state.lock().addresses.insert("broker-0".to_owned(), closed);
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let producer = client.producer("p").topics(["T", "Other"]).timeout(WAIT_TIMEOUT).start().await.unwrap();
    let requests = |topic: &str| cluster.state.lock().route_requests.iter().filter(|one| *one == topic).count() as u64;
    producer.send(Message::new("T", "x")).await.unwrap_err();
    until("another route request", async || requests("T") > 1).await;
    assert!(requests("Other") <= 1 + began.elapsed().as_secs() / 30);
}

#[tokio::test]
async fn a_transactional_producer_is_known_to_its_brokers_before_it_sends() {
    for topics in [&[][..], &["T"], &["Absent"]] {
        let cluster = Cluster::start(2).with_topics(&["T"]);
        let builder = Client::connect(cluster.namesrv()).await.unwrap().producer("p").topics(topics);
        let _producer = builder.start_transactional(|_| async { TransactionState::Commit }).await.unwrap();
        let is_registered =
            |name: &str| cluster.state.lock().requests.contains(&(name.to_owned(), RequestCode::HEART_BEAT));
        until("heartbeats to both", async || is_registered("broker-0") && is_registered("broker-1")).await;
    }
}

/// Sends a message to brokers that never respond to a send, and returns the broker of each attempt.
async fn unanswered_attempts(cluster: &Cluster, after_first: impl FnOnce(&mut State, &str)) -> Vec<String> {
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let producer = client.producer("p").retries(4).timeout(WAIT_TIMEOUT).try_timeout(Duration::from_millis(200));
    let producer = producer.start().await.unwrap();
    cluster.state.lock().requests.clear();
    cluster.state.lock().silent.insert(RequestCode::SEND_MESSAGE_V2);
    let attempts = || {
        let state = cluster.state.lock();
        let sends = state.requests.iter().filter(|(_, code)| *code == RequestCode::SEND_MESSAGE_V2);
        Vec::from_iter(sends.map(|(broker, _)| broker.clone()))
    };
    let ack = producer.enqueue(Message::new("T", "x")).await.unwrap();
    until("the first attempt", async || !attempts().is_empty()).await;
    let first = attempts().remove(0);
    after_first(&mut cluster.state.lock(), &first);
    ack.await.unwrap_err();
    attempts()
}

#[tokio::test]
async fn a_retry_stays_at_a_reachable_broker_only_if_the_topic_has_a_dedup_window() {
    // A stalled machine can make any step time out, so each expectation gets several chances.
    let expect = async |has_window, moves_broker: bool, is_expected: fn(&[String]) -> bool| loop {
        let (cluster, (_socket, closed)) = (Cluster::start(2).with_topics(&["T"]), closed_port());
        cluster.state.lock().has_dedup_window = has_window;
        let change = |state: &mut State, first: &str| {
            state.addresses.extend(moves_broker.then(|| (first.to_owned(), closed)));
        };
        if is_expected(&unanswered_attempts(&cluster, change).await) {
            break;
        }
    };
    in_time(expect(false, false, |to| matches!(to, [first, second, ..] if first != second))).await;
    in_time(expect(true, false, |to| to.len() == 5 && to.iter().all(|one| *one == to[0]))).await;
    in_time(expect(true, true, |to| to.iter().any(|one| *one != to[0]))).await;
}
