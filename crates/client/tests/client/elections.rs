//! Keys and queue locks during a change of master. Like RocketMQ's name server, the fake one reports no outages.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use raptormq_client::{Client, ErrorKind, Message, Producer};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::key_placement::KEY_WAIT;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::consumer::{Seen, builder, collecting};
use crate::support::*;

/// With three brokers, this key belongs on broker-0.
const KEY_OF_FIRST: &str = "a";
/// With three brokers, this key belongs on broker-1. Without broker-0, the key would move to broker-2.
const KEY_OF_SECOND: &str = "b";

async fn producer_of(cluster: &Cluster) -> Producer {
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    client.producer("p").topics(["T"]).timeout(WAIT_TIMEOUT).start().await.unwrap()
}

async fn broker_of(producer: &Producer, key: &str) -> String {
    producer.send(Message::new("T", "x")).ordering_key(key).await.unwrap().queue.broker_name
}

/// Takes broker-0 out of the routes, and lets the producer find that out through a failed send.
async fn lose_first_broker(cluster: &Cluster, producer: &Producer) {
    cluster.state.lock().addresses.remove("broker-0");
    fail_at_first_broker(cluster, producer).await;
}

/// Makes the producer refresh its route, in which broker-0 must no longer be writable.
async fn fail_at_first_broker(cluster: &Cluster, producer: &Producer) {
    cluster.script_responses(0, RequestCode::SEND_MESSAGE_V2, &[ResponseCode::SERVICE_NOT_AVAILABLE]);
    producer.send(Message::new("T", "x")).ordering_key(KEY_OF_FIRST).await.unwrap_err();
    until("the shorter route", async || producer.queues("T").await.unwrap().len() == 4).await;
}

#[tokio::test]
async fn keys_stay_in_their_queues_until_a_master_has_a_new_address() {
    let cluster = Cluster::start(4).with_topics(&["T"]);
    let successor = cluster.state.lock().addresses.remove("broker-3").unwrap();
    let producer = producer_of(&cluster).await;
    lose_first_broker(&cluster, &producer).await;

    assert_eq!(broker_of(&producer, KEY_OF_SECOND).await, "broker-1");
    let hasty = producer.send(Message::new("T", "x")).ordering_key(KEY_OF_FIRST).timeout(Duration::from_millis(400));
    assert_eq!(hasty.await.unwrap_err().kind(), ErrorKind::NoRoute);

    cluster.state.lock().addresses.insert("broker-0".to_owned(), successor);
    assert_eq!(broker_of(&producer, KEY_OF_FIRST).await, "broker-0");
}

#[tokio::test]
async fn keys_stay_while_a_slave_acts_as_master() {
    let cluster = Cluster::start(4).with_topics(&["T"]);
    let slave = cluster.state.lock().addresses.remove("broker-3").unwrap();
    let producer = producer_of(&cluster).await;

    let master = cluster.state.lock().addresses.insert("broker-0".to_owned(), slave).unwrap();
    cluster.state.lock().read_only = Some("broker-0");
    fail_at_first_broker(&cluster, &producer).await;
    let hasty = producer.send(Message::new("T", "x")).ordering_key(KEY_OF_FIRST).timeout(Duration::from_millis(600));
    assert_eq!(hasty.await.unwrap_err().kind(), ErrorKind::NoRoute);

    cluster.state.lock().addresses.insert("broker-0".to_owned(), master);
    cluster.state.lock().read_only = None;
    assert_eq!(broker_of(&producer, KEY_OF_FIRST).await, "broker-0");
}

#[tokio::test]
async fn keys_do_not_wait_for_a_drained_master() {
    let cluster = Cluster::start(3).with_topics(&["T"]);
    let producer = producer_of(&cluster).await;

    cluster.state.lock().read_only = Some("broker-0");
    fail_at_first_broker(&cluster, &producer).await;

    let sent = producer.send(Message::new("T", "x")).ordering_key(KEY_OF_FIRST).timeout(KEY_WAIT / 2).await;
    assert_eq!(sent.unwrap().queue.broker_name, "broker-1");
}

#[tokio::test]
async fn keys_stay_while_brokers_register_with_a_name_server_that_restarted_empty() {
    let cluster = Cluster::start(3).with_topics(&["T"]);
    let producer = producer_of(&cluster).await;
    let addresses = cluster.state.lock().addresses.clone();

    cluster.state.lock().topics.clear();
    let request_count = cluster.count(RequestCode::GET_ROUTEINFO_BY_TOPIC);
    skip(Duration::from_secs(30)).await;
    until("a refresh", async || cluster.count(RequestCode::GET_ROUTEINFO_BY_TOPIC) > request_count).await;
    assert_eq!(broker_of(&producer, KEY_OF_FIRST).await, "broker-0");

    cluster.state.lock().topics.insert("T".to_owned());
    lose_first_broker(&cluster, &producer).await;
    assert_eq!(broker_of(&producer, KEY_OF_SECOND).await, "broker-1");

    cluster.state.lock().addresses = addresses;
    assert_eq!(broker_of(&producer, KEY_OF_FIRST).await, "broker-0");
}

#[tokio::test]
async fn without_the_type_lite_only_the_lite_topics_of_the_lost_broker_move() {
    let cluster = Cluster::start(3).with_topics(&["T"]);
    let producer = producer_of(&cluster).await;
    let mut before = Vec::new();
    for number in 0..20 {
        let message = Message::new("T", "x").lite_topic(format!("session-{number}"));
        before.push((message.clone(), producer.send(message).await.unwrap().queue));
    }

    lose_first_broker(&cluster, &producer).await;
    skip(KEY_WAIT).await;

    assert_eq!(broker_of(&producer, KEY_OF_FIRST).await, "broker-1");
    for (message, queue) in before {
        let has_moved = producer.send(message).await.unwrap().queue != queue;
        assert_eq!(has_moved, queue.broker_name == "broker-0", "{queue}");
    }
}

#[tokio::test]
async fn an_ordered_consumer_locks_its_queues_at_a_new_master_before_the_next_interval() {
    let cluster = Cluster::start(2).with_topics(&["T"]);
    let successor = cluster.state.lock().addresses.remove("broker-1").unwrap();
    let began = Instant::now();
    let consumer = collecting(builder(&cluster).await.orderly(), &Seen::default()).await;
    until("both pulls", async || cluster.count(RequestCode::PULL_MESSAGE) >= 2).await;

    // Pulls fail once, and then succeed at a slave.
    cluster.state.lock().broker_id = 1;
    cluster.state.lock().members["g"].values().for_each(|connection| connection.close("the master has crashed"));
    until("pulls at the slave", async || cluster.count(RequestCode::PULL_MESSAGE) >= 4).await;

    cluster.state.lock().addresses.insert("broker-0".to_owned(), successor);
    cluster.state.lock().broker_id = 0;
    let renewal = ("broker-1".to_owned(), RequestCode::LOCK_BATCH_MQ);
    until("a renewal at the successor", async || cluster.state.lock().requests.contains(&renewal)).await;
    assert!(began.elapsed() < Duration::from_secs(20));
    assert_eq!(consumer.queues().len(), 2);
}

#[tokio::test]
async fn a_queue_that_is_locked_again_waits_for_the_running_handler_call() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.put("T", 0, &["consumed", "slow"]);
    cluster.state.lock().offsets.insert(("g".to_owned(), queue("T", 0)), 1);
    let call_count = Arc::new(AtomicUsize::new(0));
    let gate = Arc::new(Semaphore::new(0));
    let handler = {
        let call_count = call_count.clone();
        let gate = gate.clone();
        move |_| {
            call_count.fetch_add(1, Ordering::Relaxed);
            let gate = gate.clone();
            async move {
                gate.acquire().await.unwrap().forget();
                Ok(())
            }
        }
    };
    let _consumer = builder(&cluster).await.orderly().concurrency(4).start(handler).await.unwrap();
    until("the first call", async || call_count.load(Ordering::Relaxed) == 1).await;
    until("both long polls", async || cluster.count(RequestCode::PULL_MESSAGE) >= 3).await;

    // The lock expires, so the consumer drops the queue and takes it again. Its pull of the message carries no offset, but
    // the pull after that commits one. By then, the message has been passed on for handling.
    let query_count = cluster.count(RequestCode::QUERY_CONSUMER_OFFSET);
    skip(Duration::from_secs(31)).await;
    until("the new assignment", async || cluster.count(RequestCode::QUERY_CONSUMER_OFFSET) >= query_count + 2).await;
    for _ in 0..2 {
        cluster.state.lock().offsets.clear();
        cluster.put("T", 0, &["later"]);
        until("a commit", async || crate::consumer::offset(&cluster, 0).is_some()).await;
    }
    assert_eq!(call_count.load(Ordering::Relaxed), 1);

    gate.add_permits(1);
    until("the next call", async || call_count.load(Ordering::Relaxed) == 2).await;
}
