//! The Rust client behind a proxy. Its topic is on two brokers, so each request must name one.

use std::collections::BTreeSet;
use std::time::Duration;

use raptormq_client::{Client, ConsumeFrom, Message, TransactionState};
use raptormq_proxy::RunningProxy;
use raptormq_remoting::Response;
use raptormq_testkit::{Cluster, Peer, Slave, TIMEOUT, until};

use super::{call_until, client, route, second_broker, started};

const TOPIC: &str = "Spread";
const HOUR: Duration = Duration::from_secs(3600);

async fn connected() -> (Cluster, Slave, RunningProxy, Client) {
    let keys = [("enableTopicMessageTypeCheck", "false"), ("topicRouteServiceCacheRefreshSeconds", "1")];
    let (cluster, proxy) = started(&keys).await;
    let other = second_broker(&cluster, &proxy, &[("recallMessageEnable", "true")]).await;
    for broker in [Peer::new(cluster.broker_addr()), Peer::new(other.addr())] {
        broker.create_topic(TOPIC, 1).await;
    }
    let has_both = |response: &Response| {
        ["broker-a", "broker-b"].into_iter().all(|name| String::from_utf8_lossy(&response.body).contains(name))
    };
    call_until(&client(&proxy), route(TOPIC), has_both).await;
    let address = proxy.remoting_address().unwrap().to_string();
    let client = until("a connection", async || Client::connect(address.clone()).await).await;
    (cluster, other, proxy, client)
}

#[tokio::test]
async fn a_simple_consumer_receives_and_acknowledges_at_each_broker() {
    let (cluster, other, _proxy, client) = connected().await;
    Peer::new(cluster.broker_addr()).send(TOPIC, 0, "a").await;
    Peer::new(other.addr()).send(TOPIC, 0, "b").await;
    let consumer = client.simple_consumer("G").subscribe(TOPIC, "*").from(ConsumeFrom::First).start().await.unwrap();
    let mut acknowledged = BTreeSet::new();
    until("both messages", async || {
        for delivery in consumer.receive(2, Duration::from_secs(1)).await.unwrap_or_default() {
            delivery.ack().await.unwrap();
            acknowledged.insert(delivery.body().to_vec());
        }
        acknowledged.len() == 2
    })
    .await;
}

#[tokio::test]
async fn a_commit_and_a_recall_reach_the_broker_of_their_message() {
    let (_cluster, other, _proxy, client) = connected().await;
    let builder = client.producer("P").topics([TOPIC]).timeout(TIMEOUT);
    let transactional = builder.start_transactional(|_| async { TransactionState::Unknown }).await.unwrap();
    let producer = transactional.producer();
    let queues = producer.queues(TOPIC).await.unwrap();
    let queue = queues.into_iter().find(|queue| queue.broker_name == "broker-b").unwrap();

    let transaction = transactional.begin_in(Message::new(TOPIC, "paid"), Some(queue.clone())).await.unwrap();
    transaction.commit().await.unwrap();
    let broker = Peer::new(other.addr());
    until("the committed message", async || broker.max_offset(TOPIC, 0).await == 1).await;

    let receipt = producer.send(Message::new(TOPIC, "later").deliver_after(HOUR)).to_queue(queue).await.unwrap();
    producer.recall(&receipt.recall_handle.unwrap()).await.unwrap();
}

#[tokio::test]
async fn a_send_that_its_broker_does_not_respond_to_is_retryable_and_may_be_stored() {
    let (_cluster, mut other, _proxy, client) = connected().await;
    let producer = client.producer("P").timeout(TIMEOUT).start().await.unwrap();
    let queues = producer.queues(TOPIC).await.unwrap();
    let queue = queues.into_iter().find(|queue| queue.broker_name == "broker-b").unwrap();
    other.stop().await;
    let error = producer.send(Message::new(TOPIC, "text")).to_queue(queue).await.unwrap_err();
    assert!(error.is_retryable() && error.outcome_unknown(), "{error}");
}
