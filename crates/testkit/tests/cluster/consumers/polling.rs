//! Consumers that are polled.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use raptormq_client::{ErrorKind, PullConsumer};
use raptormq_testkit::Impostor;

use super::*;

const SOON: Duration = Duration::from_millis(300);

/// Polls until at least `count` messages have arrived.
async fn poll(consumer: &PullConsumer, count: usize) -> Vec<String> {
    let deadline = Instant::now() + TIMEOUT;
    let mut polled = Vec::new();
    while polled.len() < count {
        assert!(Instant::now() < deadline, "only {polled:?}");
        polled.extend(consumer.poll(Duration::from_secs(1)).await.unwrap().iter().map(text));
    }
    polled
}

async fn is_empty(consumer: &PullConsumer) -> bool {
    consumer.poll(SOON).await.unwrap().is_empty()
}

#[tokio::test]
async fn members_share_queues_and_resume_from_committed_offsets() {
    let (cluster, peer) = cluster(4).await;
    for number in 0..20 {
        peer.send(TOPIC, number % 4, number.to_string()).await;
    }
    let start = async || {
        let builder = client(&cluster).await.pull_consumer(GROUP).subscribe(TOPIC, "*").from(ConsumeFrom::First);
        builder.manual_commit().start().await.unwrap()
    };
    let (one, two) = (start().await, start().await);
    until("two queues each", async || (one.assignment().len(), two.assignment().len()) == (2, 2)).await;
    let mut all: Vec<String> = Vec::new();
    let deadline = Instant::now() + TIMEOUT;
    while all.iter().collect::<BTreeSet<_>>().len() < 20 {
        assert!(Instant::now() < deadline, "only {all:?}");
        for consumer in [&one, &two] {
            all.extend(consumer.poll(SOON).await.unwrap().iter().map(text));
        }
    }
    one.commit().await.unwrap();
    let queue = one.assignment().remove(0);
    assert_eq!((one.committed(&queue).await.unwrap(), one.position(&queue)), (Some(5), Some(5)));
    // The messages that the other member did not commit are delivered again.
    two.shutdown().await;
    until("all queues", async || one.assignment().len() == 4).await;
    assert_eq!(poll(&one, 10).await.len(), 10);
    one.commit().await.unwrap();
    assert!(is_empty(&one).await);
    one.shutdown().await;
    assert_eq!(one.poll(SOON).await.unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test]
async fn assigned_queues_support_seek_pause_and_resume() {
    let (cluster, peer) = cluster(2).await;
    for number in 0..5 {
        peer.send(TOPIC, 0, format!("a{number}")).await;
        peer.send(TOPIC, 1, format!("b{number}")).await;
    }
    let consumer = client(&cluster).await.pull_consumer(GROUP).from(ConsumeFrom::First).start().await.unwrap();
    let queues = consumer.queues(TOPIC).await.unwrap();
    consumer.assign([queues[0].clone()]).await.unwrap();
    assert_eq!(consumer.assignment(), [queues[0].clone()]);
    assert_eq!(poll(&consumer, 5).await, ["a0", "a1", "a2", "a3", "a4"]);

    consumer.seek(&queues[0], 3).await.unwrap();
    assert_eq!(poll(&consumer, 2).await, ["a3", "a4"]);
    consumer.seek_to_begin(&queues[0]).await.unwrap();
    assert_eq!(poll(&consumer, 5).await.len(), 5);
    consumer.seek_to_end(&queues[0]).await.unwrap();
    assert!(is_empty(&consumer).await);
    let error = consumer.seek(&queues[0], 6).await.unwrap_err();
    assert_eq!(error.to_string(), "Seek offset illegal, seek offset = 6, min offset = 0, max offset = 5");
    assert!(consumer.seek(&queues[1], 0).await.is_err());

    consumer.assign(queues.clone()).await.unwrap();
    assert_eq!(poll(&consumer, 5).await, ["b0", "b1", "b2", "b3", "b4"]);
    consumer.pause([&queues[0]]);
    peer.send(TOPIC, 0, "a5").await;
    peer.send(TOPIC, 1, "b5").await;
    assert_eq!(poll(&consumer, 1).await, ["b5"]);
    assert!(is_empty(&consumer).await);
    consumer.resume([&queues[0]]);
    assert_eq!(poll(&consumer, 1).await, ["a5"]);
    consumer.shutdown().await;
    assert_eq!(peer.consumer_offset(GROUP, TOPIC, 1).await, Some(6));
}

#[tokio::test]
async fn subscribing_and_assigning_exclude_each_other_and_both_filter_by_tag() {
    let (cluster, _peer) = cluster(1).await;
    let client = client(&cluster).await;
    let producer = client.producer("producers").start().await.unwrap();
    for tag in ["A", "B", "A"] {
        producer.send(raptormq_client::Message::new(TOPIC, tag).tag(tag)).await.unwrap();
    }
    let subscribed = client.pull_consumer("one").subscribe(TOPIC, "A").from(ConsumeFrom::First).start().await.unwrap();
    assert_eq!(subscribed.assign([]).await.unwrap_err().kind(), ErrorKind::InvalidArgument);
    assert_eq!(poll(&subscribed, 2).await, ["A", "A"]);
    subscribed.shutdown().await;
    let named = client.pull_consumer("two").assigned_tags("B").from(ConsumeFrom::First).start().await.unwrap();
    named.assign(named.queues(TOPIC).await.unwrap()).await.unwrap();
    assert_eq!(poll(&named, 1).await, ["B"]);
    named.shutdown().await;
    producer.shutdown().await;
}

#[tokio::test]
async fn offsets_do_not_reach_another_broker_at_the_address_of_the_route() {
    let (cluster, other) = (Cluster::start().await.unwrap(), Cluster::start().await.unwrap());
    let peer = Peer::new(other.broker_addr());
    peer.create_topic("T", 1).await;
    peer.send("T", 0, "of another broker").await;
    let relay = Impostor::start(other.broker_addr(), |_| None);
    relay.register(cluster.namesrv_addr(), "moved").await;

    let client = client(&cluster).await;
    let consumer = client.pull_consumer(GROUP).manual_commit().start().await.unwrap();
    let queue = consumer.queues("T").await.unwrap().remove(0);
    let search = consumer.offset_for_time(&queue, SystemTime::now()).await.unwrap_err();
    let of_admin = client.admin().commit_offset(other.broker_addr(), GROUP, &queue, 1).await.unwrap_err();
    let commit = consumer.commit_offsets([(queue, 1)]).await.unwrap_err();
    for error in [search, of_admin, commit] {
        assert!(error.to_string().contains("another broker has this address"), "{error}");
    }
    assert_ne!(peer.consumer_offset(GROUP, "T", 0).await, Some(1));
}
