//! Static topics on two brokers, with the commands and the Rust client.

use std::collections::BTreeMap;

use raptormq_client::{Client, ConsumeFrom, Message, MessageView, Producer};
use raptormq_testkit::{Cluster, TIMEOUT, until};

use crate::cluster::{ok, rejected};

async fn two_brokers() -> (Cluster, Cluster) {
    let first = Cluster::start().await.unwrap();
    let second = Cluster::builder().set("namesrvAddr", first.namesrv_addr()).set("brokerName", "broker-b");
    let second = second.start().await.unwrap();
    until("both brokers are registered", async || ok(&first, "clusterList").await.contains("broker-b")).await;
    (first, second)
}

/// Runs a command and waits until the route shows its result. Returns the path of its `.after` file.
async fn change(cluster: &Cluster, topic: &str, line: &str) -> String {
    let output = ok(cluster, &format!("{line} -t {topic}")).await;
    let after = output.split_whitespace().last().unwrap().to_owned();
    let epoch = after.rsplit(['-', '.']).nth(1).unwrap();
    let route = format!("topicRoute -t {topic}");
    until("the route is current", async || crate::cluster::call(cluster, &route).await.out.matches(epoch).count() == 2)
        .await;
    after
}

/// Sends a numbered message to each of two queues, and retries while the route is outdated.
async fn send_round(producer: &Producer, topic: &str, round: u8) {
    for queue in producer.queues(topic).await.unwrap() {
        let message = Message::new(topic, vec![queue.queue_id as u8, round]);
        until("the message is stored", async || match producer.send(message.clone()).to_queue(queue.clone()).await {
            Err(error) if error.is_retryable() && !error.outcome_unknown() => false,
            receipt => receipt.unwrap().queue == queue,
        })
        .await;
    }
}

#[tokio::test]
async fn the_rust_client_follows_moving_queues() {
    let (cluster, _second) = two_brokers().await;
    change(&cluster, "Moving", "updateStaticTopic -c DefaultCluster -qn 2").await;
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let producer = client.producer("writers").start().await.unwrap();
    let (sender, mut received) = tokio::sync::mpsc::unbounded_channel();
    let handler = move |message: MessageView| {
        sender.send((message.queue_id(), message.body().to_vec(), message.queue_offset())).unwrap();
        std::future::ready(Ok::<(), raptormq_client::Retry>(()))
    };
    let consumer = client.consumer("readers").subscribe("Moving", "*").from(ConsumeFrom::First).orderly();
    let consumer = consumer.start(handler).await.unwrap();
    // Queue 0 begins on broker-a, and queue 1 on broker-b.
    for (round, (broker, offsets)) in
        [("broker-b", [0, 0]), ("broker-a", [10_000, 1]), ("", [20_000, 10_000])].iter().enumerate()
    {
        send_round(&producer, "Moving", round as u8).await;
        let mut seen = BTreeMap::new();
        for _ in 0..2 {
            let (id, body, offset) = tokio::time::timeout(TIMEOUT, received.recv()).await.unwrap().unwrap();
            assert_eq!(body, [id as u8, round as u8]);
            seen.insert(id, offset);
        }
        assert_eq!(seen.into_values().collect::<Vec<_>>(), offsets);
        if !broker.is_empty() {
            change(&cluster, "Moving", &format!("remappingStaticTopic -b {broker}")).await;
        }
    }
    consumer.shutdown().await;

    send_round(&producer, "Moving", 3).await;
    change(&cluster, "Moving", "remappingStaticTopic -b broker-b").await;
    send_round(&producer, "Moving", 4).await;
    ok(&cluster, "updateSubGroup -c DefaultCluster -g heirs").await;
    ok(&cluster, "cloneGroupOffset -s readers -d heirs -t Moving").await;
    for group in ["readers", "heirs"] {
        let progress = ok(&cluster, &format!("consumerProgress -g {group} -t Moving")).await;
        assert!(
            progress.matches("__syslo__global__").count() == 2 && progress.contains("Diff Total: 4\n"),
            "{progress}"
        );
    }
    let status = ok(&cluster, "topicStatus -t Moving").await;
    let rows: Vec<Vec<&str>> = status.lines().map(|row| row.split_whitespace().take(4).collect()).collect();
    assert!(rows.contains(&vec!["__syslo__global__", "0", "0", "30001"]), "{status}");
    assert!(rows.contains(&vec!["broker-b", "0", "0", "2"]), "{status}");
    assert_eq!(ok(&cluster, "printMsg -t Moving").await.matches("MSGID: ").count(), 10);
    // With a broker's real name, the queue is physical, even though that broker leads nothing.
    ok(&cluster, "queryMsgByOffset -t Moving -b broker-a -i 0 -o 0").await;
}

#[tokio::test]
async fn a_static_topic_grows_follows_files_and_is_deleted() {
    let (cluster, mut second) = two_brokers().await;
    let created = change(&cluster, "Growing", "updateStaticTopic -b broker-a -qn 2").await;
    let moved = change(&cluster, "Growing", "remappingStaticTopic -b broker-b").await;
    change(&cluster, "Growing", &format!("remappingStaticTopic -b broker-b -mf {moved}")).await;
    ok(&cluster, "updateTopic -c DefaultCluster -t Plain").await;
    let before = ok(&cluster, "topicRoute -t Growing").await;
    for (line, hint) in [
        ("updateStaticTopic -t Growing -b broker-a -qn 1".to_owned(), "cannot shrink"),
        ("updateStaticTopic -t Growing -b broker-x -qn 3".to_owned(), "unknown broker broker-x"),
        ("updateStaticTopic -t Plain -b broker-a -qn 3".to_owned(), "ordinary topic"),
        ("updateStaticTopic -t ../x -b broker-a -qn 3".to_owned(), "-t ../x: expected"),
        ("remappingStaticTopic -t Nothing -b broker-a".to_owned(), "does not exist"),
        (format!("remappingStaticTopic -t Growing -b broker-a -mf {created}"), "-fr true"),
        (format!("remappingStaticTopic -t Plain -b broker-a -mf {created}"), "its topic is \"Growing\""),
        ("updateTopic -t Growing -c DefaultCluster -w 8".to_owned(), "static topic"),
    ] {
        let output = rejected(&cluster, &line).await;
        assert!(output.contains(hint), "{line}: {output}");
    }
    ok(&cluster, "updateTopic -t Growing -c DefaultCluster -a +message.type=FIFO").await;
    assert_eq!(ok(&cluster, "topicRoute -t Growing").await, before);

    change(&cluster, "Growing", &format!("remappingStaticTopic -b broker-a -mf {created} -fr true")).await;
    change(&cluster, "Growing", "updateStaticTopic -c DefaultCluster -qn 5").await;
    assert_eq!(ok(&cluster, "topicStatus -t Growing").await.matches("__syslo__global__").count(), 5);

    second.stop_broker().await;
    until("broker-b is gone", async || !ok(&cluster, "topicRoute -t Growing").await.contains(second.broker_addr()))
        .await;
    assert!(rejected(&cluster, "remappingStaticTopic -t Growing -b broker-a").await.contains("start its broker"));
    ok(&cluster, "deleteTopic -t Growing -c DefaultCluster").await;
    assert!(rejected(&cluster, "remappingStaticTopic -t Growing -b broker-a").await.contains("does not exist"));
}
