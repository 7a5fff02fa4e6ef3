//! Offset commits.

use std::time::Duration;

use raptormq_client::{Client, ConsumeFrom, PullConsumer, PullConsumerBuilder};

use crate::consumer::{Seen, builder, collecting, offset};
use crate::support::*;

async fn polled(cluster: &Cluster) -> PullConsumerBuilder {
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    client.pull_consumer("g").subscribe("T", "*").from(ConsumeFrom::First)
}

/// The number of messages that the next poll returns.
async fn poll(consumer: &PullConsumer) -> usize {
    in_time(consumer.poll(Duration::MAX)).await.unwrap().len()
}

#[tokio::test]
async fn with_manual_commits_neither_a_rebalance_nor_a_moved_offset_commits() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.state.lock().first_offsets.insert(queue("T", 0), 100);
    cluster.put("T", 0, &["a", "b"]);
    cluster.put("T", 1, &["c", "d"]);
    let first = polled(&cluster).await.manual_commit().start().await.unwrap();
    assert_eq!(poll(&first).await + poll(&first).await, 4);
    assert!(first.poll(Duration::ZERO).await.unwrap().is_empty());
    let second = polled(&cluster).await.manual_commit().start().await.unwrap();
    until("one queue each", async || (first.assignment().len(), second.assignment().len()) == (1, 1)).await;
    first.shutdown().await;
    assert_eq!((offset(&cluster, 0), offset(&cluster, 1)), (None, None));
    assert_eq!(poll(&second).await + poll(&second).await, 4);
    second.commit().await.unwrap();
    assert_eq!((offset(&cluster, 0), offset(&cluster, 1)), (Some(102), Some(2)));
}

#[tokio::test]
async fn a_queue_that_moves_before_the_first_manual_commit_loses_nothing() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.put("T", 0, &["old"]);
    let start = async || polled(&cluster).await.from(ConsumeFrom::Last).manual_commit().start().await.unwrap();
    let first = start().await;
    until("both queues", async || first.assignment().len() == 2).await;
    cluster.put("T", 0, &["a", "b"]);
    first.shutdown().await;
    assert_eq!(poll(&start().await).await, 2);
}

#[tokio::test]
async fn a_shutdown_commits_the_last_batch_and_an_abort_does_not() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let first = polled(&cluster).await.start().await.unwrap();
    for body in ["done", "failed"] {
        cluster.put("T", 0, &[body]);
        assert_eq!(poll(&first).await, 1);
    }
    first.abort().await;
    assert_eq!(offset(&cluster, 0), Some(1));
    let second = polled(&cluster).await.start().await.unwrap();
    assert_eq!(poll(&second).await, 1);
    second.shutdown().await;
    assert_eq!(offset(&cluster, 0), Some(2));
}

#[tokio::test]
async fn without_a_master_offsets_go_to_a_slave() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.state.lock().broker_id = 1;
    cluster.put("T", 0, &["a", "b"]);
    let seen = Seen::default();
    let consumer = collecting(builder(&cluster).await, &seen).await;
    until("both", async || seen.lock().len() == 2).await;
    consumer.shutdown().await;
    assert_eq!(offset(&cluster, 0), Some(2));

    let consumer = polled(&cluster).await.manual_commit().start().await.unwrap();
    consumer.commit_offsets([(queue("T", 0), 1)]).await.unwrap();
    assert_eq!(consumer.committed(&queue("T", 0)).await.unwrap(), Some(1));
}

#[tokio::test]
async fn a_commit_that_a_crash_has_lost_is_repeated_even_for_a_paused_queue() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.put("T", 0, &["a", "b"]);
    let consumer = polled(&cluster).await.commit_interval(Duration::from_millis(100)).start().await.unwrap();
    assert_eq!(poll(&consumer).await, 2);
    consumer.commit().await.unwrap();
    consumer.pause(&[queue("T", 0)]);

    // The first crash ends the pull that was in flight. During the second crash, the queue has no pull that could fail.
    for _ in 0..2 {
        until("a heartbeat", async || cluster.state.lock().members.contains_key("g")).await;
        let members = cluster.state.lock().members.remove("g").unwrap();
        cluster.state.lock().offsets.clear();
        members.values().for_each(|connection| connection.close("the broker has crashed"));
        until("the repeated commit", async || offset(&cluster, 0) == Some(2)).await;
    }
}
