//! Large messages and the budgets of a small memory limit.

use futures_util::future::join_all;
use raptormq_protocol::pop_space;
use raptormq_testkit::Raw;
use raptormq_testkit::raw::Outcome;

use super::pulls::{encoded, receive_for_each_pull, suspend_pulls};
use super::*;

const MIB: usize = 1 << 20;

#[tokio::test]
async fn concurrent_sends_beyond_the_budget_wait_and_are_stored() {
    const PRODUCER_COUNT: usize = 40;
    let (cluster, proxy) = started(&[("frameBytesMax", "2MiB"), ("unfinishedBytesMax", "4MiB")]).await;
    let producers = Vec::from_iter((0..PRODUCER_COUNT).map(|_| client(&proxy)));
    // The first size has to wait for the memory of its frame, and the second does not.
    for bytes in [MIB / 2, MIB / 10] {
        let request = send("T").field("n", "broker-a").body(vec![7; bytes]);
        join_all(producers.iter().flat_map(|producer| [(); 2].map(|()| producer.ok(request.clone())))).await;
    }
    assert_eq!(Peer::new(cluster.broker_addr()).max_offset("T", 0).await, 4 * PRODUCER_COUNT as i64);
}

#[tokio::test]
async fn a_broker_names_the_space_that_a_pull_needs_and_sends_no_more_than_is_reserved() {
    let (cluster, _proxy) = started(&[]).await;
    let broker = Peer::new(cluster.broker_addr());
    let reserving = |bytes: &str| long_poll().field(pop_space::FIELD, bytes);
    let send = async {
        broker.wait_for_suspended(1).await;
        broker.send("T", 0, vec![7; MIB]).await;
    };
    let (woken, ()) = tokio::join!(broker.call(reserving("1000")), send);

    for response in [woken, broker.call(reserving("1000")).await] {
        assert_eq!((response.code, response.body.len()), (ResponseCode::PULL_RETRY_IMMEDIATELY, 0));
        assert_eq!(response.fields.get("nextBeginOffset"), Some("0"));
        let needed = response.fields.get(pop_space::NEEDED_FIELD).unwrap();
        assert_eq!(broker.ok(reserving(needed)).await.body.len().to_string(), needed);
    }
}

#[tokio::test]
async fn pulls_that_a_broker_wakes_together_keep_their_connection() {
    const PULL_COUNT: usize = 40;
    let cluster = Cluster::builder().set("outboxBytesMax", "1MiB").start().await.unwrap();
    let broker = Peer::new(cluster.broker_addr());
    broker.create_topic("T", 1).await;
    let mut consumer = Raw::connect(cluster.broker_addr()).await.unwrap();
    suspend_pulls(&mut consumer, &broker, PULL_COUNT).await;
    broker.send("T", 0, vec![7; MIB]).await;

    receive_for_each_pull(&mut consumer, PULL_COUNT).await;
}

#[tokio::test]
async fn slow_consumers_that_wait_at_a_broker_share_one_copy_of_a_message() {
    // A copy for each would exceed the budget for unread responses, and the broker would close connections.
    const CONSUMER_COUNT: usize = 80;
    let cluster = Cluster::builder().set("outboxBytesMax", "4MiB").start().await.unwrap();
    let broker = Peer::new(cluster.broker_addr());
    broker.create_topic("T", 1).await;
    let mut consumers = Vec::new();
    for _ in 0..CONSUMER_COUNT {
        let mut consumer = Raw::connect(cluster.broker_addr()).await.unwrap();
        consumer.say(&encoded(&long_poll(), 0)).await;
        consumers.push(consumer);
    }
    broker.wait_for_suspended(CONSUMER_COUNT).await;
    broker.send("T", 0, vec![7; 4 * MIB - 1000]).await;

    for mut consumer in consumers {
        let outcome = consumer.outcome().await;
        assert!(matches!(outcome, Outcome::Answered(ResponseCode::SUCCESS, _)), "{outcome:?}");
    }
}

#[tokio::test]
async fn consumers_that_wait_for_more_than_the_whole_budget_all_get_their_message() {
    const CONSUMER_COUNT: usize = 40;
    let budgets = [("outboxBytesMax", "1MiB"), ("unfinishedBytesMax", "4MiB"), ("grpcMaxInboundMessageSize", "4MiB")];
    let (cluster, proxy) = started(&budgets).await;
    let broker = Peer::new(cluster.broker_addr());
    let consume = async |consumer: Peer| loop {
        let response = consumer.call(long_poll()).await;
        if response.code != ResponseCode::PULL_RETRY_IMMEDIATELY {
            return assert!(response.body.len() > MIB, "{:?} {:?}", response.code, response.remark);
        }
    };
    let send = async {
        broker.wait_for_suspended(CONSUMER_COUNT).await;
        broker.send("T", 0, vec![7; MIB]).await;
    };
    tokio::join!(join_all((0..CONSUMER_COUNT).map(|_| consume(client(&proxy)))), send);
}
