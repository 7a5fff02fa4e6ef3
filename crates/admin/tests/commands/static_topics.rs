//! Static topics on two brokers, with the commands and the Rust client.

use std::collections::BTreeMap;
use std::time::Duration;

use raptormq_client::{Client, ConsumeFrom, Message, MessageView, Producer, Retry};
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use raptormq_testkit::peer::send_header;
use raptormq_testkit::{Cluster, Peer, TIMEOUT, until};
use tempfile::TempDir;

use crate::cluster::{call, call_with, ok, rejected};

pub(crate) async fn two_brokers() -> (Cluster, Cluster) {
    let first = Cluster::builder().set_namesrv("orderMessageEnable", "true").start().await.unwrap();
    let second = Cluster::builder().set("namesrvAddr", first.namesrv_addr()).set("brokerName", "broker-b");
    let second = second.start().await.unwrap();
    until("both brokers are registered", async || ok(&first, "clusterList").await.contains("broker-b")).await;
    (first, second)
}

/// Runs a command and waits until the route shows its result. Returns the path of its `.after` file.
async fn change(cluster: &Cluster, files: &TempDir, topic: &str, line: &str) -> String {
    let properties = BTreeMap::from([("java.io.tmpdir".to_owned(), files.path().display().to_string())]);
    let outcome = call_with(cluster, &format!("{line} -t {topic}"), properties).await;
    assert_eq!(outcome.status, 0, "{line}: {outcome:?}");
    let after = outcome.out.split_whitespace().last().unwrap().to_owned();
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
    let files = TempDir::new().unwrap();
    change(&cluster, &files, "Moving", "updateStaticTopic -c DefaultCluster -qn 2").await;
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let producer = client.producer("writers").timeout(TIMEOUT).start().await.unwrap();
    let (sender, mut received) = tokio::sync::mpsc::unbounded_channel();
    let handler = move |message: MessageView| {
        sender.send((message.queue_id(), message.body().to_vec(), message.queue_offset())).unwrap();
        std::future::ready(Ok::<(), Retry>(()))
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
            change(&cluster, &files, "Moving", &format!("remappingStaticTopic -b {broker}")).await;
        }
    }
    consumer.shutdown().await;

    send_round(&producer, "Moving", 3).await;
    change(&cluster, &files, "Moving", "remappingStaticTopic -b broker-b").await;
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

/// Deletes a topic while `broker-b` is down, which deletes it elsewhere and fails.
async fn delete_during_outage(cluster: &Cluster, topic: &str) {
    let outcome = call(cluster, &format!("deleteTopic -c DefaultCluster -t {topic}")).await;
    assert!(outcome.status == 1 && outcome.errors.contains("broker-b has been down"), "{outcome:?}");
}

#[tokio::test]
async fn a_static_topic_grows_follows_files_and_is_deleted() {
    let (cluster, mut second) = two_brokers().await;
    let files = TempDir::new().unwrap();
    let created = change(&cluster, &files, "Growing", "updateStaticTopic -b broker-a -qn 2").await;
    let moved = change(&cluster, &files, "Growing", "remappingStaticTopic -b broker-b").await;
    change(&cluster, &files, "Growing", &format!("remappingStaticTopic -b broker-b -mf {moved}")).await;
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

    change(&cluster, &files, "Growing", &format!("remappingStaticTopic -b broker-a -mf {created} -fr true")).await;
    change(&cluster, &files, "Growing", "updateStaticTopic -c DefaultCluster -qn 5").await;
    assert_eq!(ok(&cluster, "topicStatus -t Growing").await.matches("__syslo__global__").count(), 5);

    second.stop_broker().await;
    until("broker-b is gone", async || {
        !call(&cluster, "topicRoute -t Growing").await.out.contains(second.broker_addr())
    })
    .await;
    assert!(rejected(&cluster, "remappingStaticTopic -t Growing -b broker-a").await.contains("start its broker"));
    delete_during_outage(&cluster, "Growing").await;
    assert!(rejected(&cluster, "remappingStaticTopic -t Growing -b broker-a").await.contains("does not exist"));
}

#[tokio::test]
async fn a_broker_that_has_lost_its_segments_gets_the_mapping_only_by_force() {
    let (cluster, _second) = two_brokers().await;
    let files = TempDir::new().unwrap();
    change(&cluster, &files, "Lost", "updateStaticTopic -b broker-a -qn 1").await;
    change(&cluster, &files, "Lost", "remappingStaticTopic -b broker-b").await;
    Peer::new(cluster.broker_addr()).ok(Request::new(RequestCode::DELETE_TOPIC_IN_BROKER).field("topic", "Lost")).await;
    for command in ["remappingStaticTopic", "updateStaticTopic -qn 2"] {
        let error = rejected(&cluster, &format!("{command} -t Lost -b broker-b")).await;
        assert!(error.contains("broker-a has segments of topic Lost"), "{error}");
    }
    change(&cluster, &files, "Lost", "updateStaticTopic -b broker-b -qn 1 -fr true").await;
    change(&cluster, &files, "Lost", "remappingStaticTopic -b broker-b").await;
}

#[tokio::test]
async fn a_broker_that_joins_gets_the_attributes() {
    let (cluster, files) = (Cluster::start().await.unwrap(), TempDir::new().unwrap());
    let properties = BTreeMap::from([("java.io.tmpdir".to_owned(), files.path().display().to_string())]);
    assert_eq!(call_with(&cluster, "updateStaticTopic -t Joined -b broker-a -qn 1", properties).await.status, 0);
    until("the topic has a route", async || ok(&cluster, "topicList").await.contains("Joined")).await;
    ok(&cluster, "updateTopic -t Joined -c DefaultCluster -a +dedup.window.seconds=60").await;
    let second = Cluster::builder().set("namesrvAddr", cluster.namesrv_addr()).set("brokerName", "broker-b");
    let second = second.start().await.unwrap();
    until("both brokers are registered", async || ok(&cluster, "clusterList").await.contains("broker-b")).await;
    change(&cluster, &files, "Joined", "remappingStaticTopic -b broker-b").await;
    let admin = Client::connect(cluster.namesrv_addr()).await.unwrap().admin();
    for address in [cluster.broker_addr(), second.broker_addr()] {
        assert_eq!(
            admin.topic_mapping(address, "Joined").await.unwrap().topic.attributes["dedup.window.seconds"],
            "60"
        );
    }
}

/// The steps are those of RocketMQ's tool, and of ours: the new leader first, or the old one.
#[tokio::test]
async fn a_move_that_was_interrupted_after_any_request_is_completed() {
    let (cluster, second) = two_brokers().await;
    let files = TempDir::new().unwrap();
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let (admin, producer) = (client.admin(), client.producer("writers").timeout(TIMEOUT).start().await.unwrap());
    let (old, new) = (cluster.broker_addr(), second.broker_addr());
    let cases: [&[(&str, i64)]; 5] =
        [&[(old, -1)], &[(old, -1), (new, 10_000)], &[(new, -1)], &[(new, -1), (old, -1)], &[(new, 10_000)]];
    for (number, steps) in cases.into_iter().enumerate() {
        let topic = &format!("Interrupted{number}");
        change(&cluster, &files, topic, "updateStaticTopic -b broker-a -qn 1").await;
        send_round(&producer, topic, 0).await;
        let mut moving = admin.topic_mapping(old, topic).await.unwrap();
        for &(address, logic_offset) in steps {
            let mapping = moving.mapping_detail.as_mut().unwrap();
            let chain = mapping.hosted_queues.get_mut(&0).unwrap();
            chain.resize(2, chain[0].clone());
            (chain[1].generation, chain[1].bname, chain[1].logic_offset) = (1, Some("broker-b".into()), logic_offset);
            mapping.bname = Some(if address == old { "broker-a" } else { "broker-b" }.into());
            mapping.epoch += 1;
            admin.put_static_topic(address, &moving, false).await.unwrap();
        }
        let target = ["broker-b", "broker-a"][number % 2];
        change(&cluster, &files, topic, &format!("remappingStaticTopic -b {target}")).await;
        send_round(&producer, topic, 1).await;
        assert_eq!(ok(&cluster, &format!("printMsg -t {topic}")).await.matches("MSGID: ").count(), 2, "{topic}");
    }
}

#[tokio::test]
async fn a_consumer_of_a_moved_queue_chooses_its_retries_and_dead_letters() {
    let (cluster, second) = two_brokers().await;
    let files = TempDir::new().unwrap();
    change(&cluster, &files, "Failing", "updateStaticTopic -b broker-a -qn 1").await;
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    send_round(&client.producer("writers").timeout(TIMEOUT).start().await.unwrap(), "Failing", 0).await;
    change(&cluster, &files, "Failing", "remappingStaticTopic -b broker-b").await;
    let handler = |message: MessageView| {
        let is_first = message.ext().reconsume_times == 0;
        std::future::ready(Err::<(), _>(if is_first {
            Retry::After(Duration::from_secs(1))
        } else {
            Retry::DeadLetter
        }))
    };
    // The producer's client has the route from before the move.
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let consumer = client.consumer("readers").subscribe("Failing", "*").from(ConsumeFrom::First);
    let consumer = consumer.start(handler).await.unwrap();
    let peers = [cluster.broker_addr(), second.broker_addr()].map(Peer::new);
    let count = async |topic: &str| peers[0].max_offset(topic, 0).await + peers[1].max_offset(topic, 0).await;
    until("the message is a dead letter", async || count("%DLQ%readers").await > 0).await;
    assert!(count("SCHEDULE_TOPIC_XXXX").await > 0, "the retry has the first delay level");
    consumer.shutdown().await;
}

#[tokio::test]
async fn a_group_begins_added_queues_at_their_start_also_on_a_new_broker() {
    let (cluster, second) = two_brokers().await;
    let files = TempDir::new().unwrap();
    change(&cluster, &files, "Growing", "updateStaticTopic -b broker-a -qn 1").await;
    ok(&cluster, &format!("updateSubGroup -b {} -g g", cluster.broker_addr())).await;
    let about =
        |code, id: &str| Request::new(code).field("consumerGroup", "g").field("topic", "Growing").field("queueId", id);
    Peer::new(cluster.broker_addr())
        .ok(about(RequestCode::UPDATE_CONSUMER_OFFSET, "0").field("commitOffset", "0"))
        .await;
    let after = change(&cluster, &files, "Growing", "updateStaticTopic -b broker-b -qn 2").await;
    let query = about(RequestCode::QUERY_CONSUMER_OFFSET, "1").field("setZeroIfNotFound", "false");
    let leader = Peer::new(second.broker_addr());
    assert_eq!(leader.offset(query.clone()).await, Some(0));

    // This is the state after an interruption between the mapping and the offsets.
    leader
        .ok(Request::new(RequestCode::DELETE_SUBSCRIPTIONGROUP).field("groupName", "g").field("cleanOffset", "true"))
        .await;
    assert_eq!(leader.offset(query.clone()).await, None);
    change(&cluster, &files, "Growing", &format!("updateStaticTopic -b broker-b -qn 2 -mf {after}")).await;
    assert_eq!(leader.offset(query).await, Some(0));
}

#[tokio::test]
async fn the_lag_of_a_group_that_pops_includes_the_earlier_segments() {
    let (cluster, second) = two_brokers().await;
    let files = TempDir::new().unwrap();
    change(&cluster, &files, "Popped", "updateStaticTopic -b broker-a -qn 1").await;
    ok(&cluster, "updateSubGroup -c DefaultCluster -g g").await;
    let send_and_pop_one = async |broker: &Cluster| {
        let peer = Peer::new(broker.broker_addr());
        for _ in 0..3 {
            peer.send("Popped", 0, "x").await;
        }
        let fields = [("consumerGroup", "g"), ("topic", "Popped"), ("queueId", "-1"), ("maxMsgNums", "1")];
        let more = [("invisibleTime", "600000"), ("pollTime", "0"), ("bornTime", "9000000000000"), ("initMode", "0")];
        let pop = Request::new(RequestCode::POP_MESSAGE);
        peer.ok(fields.iter().chain(&more).fold(pop, |pop, (key, value)| pop.field(key, value))).await;
    };
    send_and_pop_one(&cluster).await;
    change(&cluster, &files, "Popped", "remappingStaticTopic -b broker-b").await;
    send_and_pop_one(&second).await;
    let progress = ok(&cluster, "consumerProgress -g g -t Popped").await;
    assert!(progress.contains("Diff Total: 6\n"), "{progress}");
}

#[tokio::test]
async fn a_group_keeps_its_place_when_a_file_omits_the_segment_with_its_offset() {
    let (cluster, second) = two_brokers().await;
    let files = TempDir::new().unwrap();
    change(&cluster, &files, "Cut", "updateStaticTopic -b broker-a -qn 1").await;
    let (old, new) = (Peer::new(cluster.broker_addr()), Peer::new(second.broker_addr()));
    let about =
        |code, group| Request::new(code).field("consumerGroup", group).field("topic", "Cut").field("queueId", "0");
    ok(&cluster, &format!("updateSubGroup -b {} -g behind", cluster.broker_addr())).await;
    old.ok(about(RequestCode::UPDATE_CONSUMER_OFFSET, "behind").field("commitOffset", "0")).await;
    change(&cluster, &files, "Cut", "remappingStaticTopic -b broker-b").await;
    new.send("Cut", 0, "x").await;
    ok(&cluster, "updateSubGroup -c DefaultCluster -g ahead").await;
    new.ok(about(RequestCode::UPDATE_CONSUMER_OFFSET, "ahead").field("commitOffset", "10001")).await;

    let path = change(&cluster, &files, "Cut", "remappingStaticTopic -b broker-b").await;
    let mut file: serde_json::Value = raptormq_protocol::json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    for copy in file["brokerConfigMap"].as_object_mut().unwrap().values_mut() {
        copy["mappingDetail"]["hostedQueues"]["0"].as_array_mut().unwrap().remove(0);
    }
    std::fs::write(&path, file.to_string()).unwrap();
    change(&cluster, &files, "Cut", &format!("remappingStaticTopic -b broker-b -mf {path} -fr true")).await;
    for (group, offset) in [("behind", 10_000), ("ahead", 10_001)] {
        let query = about(RequestCode::QUERY_CONSUMER_OFFSET, group).field("setZeroIfNotFound", "false");
        assert_eq!(new.offset(query).await, Some(offset), "{group}");
    }
}

/// A restore from tiered storage moves the end of a physical queue that far.
#[tokio::test]
async fn a_segment_that_ends_after_the_start_of_the_next_adds_no_lag() {
    let (cluster, second) = two_brokers().await;
    let files = TempDir::new().unwrap();
    change(&cluster, &files, "Long", "updateStaticTopic -b broker-a -qn 1").await;
    let (old, new) = (cluster.broker_addr(), second.broker_addr());
    for _ in 0..3 {
        Peer::new(old).send("Long", 0, "x").await;
    }
    let admin = Client::connect(cluster.namesrv_addr()).await.unwrap().admin();
    let mut moved = admin.topic_mapping(old, "Long").await.unwrap();
    for (name, address) in [("broker-a", old), ("broker-b", new)] {
        let mapping = moved.mapping_detail.as_mut().unwrap();
        let chain = mapping.hosted_queues.get_mut(&0).unwrap();
        chain.resize(2, chain[0].clone());
        (chain[1].generation, chain[1].bname, chain[1].logic_offset) = (1, Some("broker-b".into()), 1);
        (mapping.bname, mapping.epoch) = (Some(name.into()), mapping.epoch + 1);
        admin.put_static_topic(address, &moved, false).await.unwrap();
    }
    ok(&cluster, "updateSubGroup -c DefaultCluster -g g").await;
    let commit = Request::new(RequestCode::UPDATE_CONSUMER_OFFSET).field("consumerGroup", "g").field("topic", "Long");
    Peer::new(new).ok(commit.field("queueId", "0").field("commitOffset", "1")).await;
    let progress = ok(&cluster, "consumerProgress -g g -t Long").await;
    assert!(progress.contains("__syslo__global__") && progress.contains("Diff Total: 0\n"), "{progress}");
}

#[tokio::test]
async fn a_reset_needs_the_group_only_at_brokers_with_queues() {
    let (cluster, _second) = two_brokers().await;
    let files = TempDir::new().unwrap();
    change(&cluster, &files, "Narrow", "updateStaticTopic -b broker-a -qn 1").await;
    assert!(rejected(&cluster, "resetOffsetByTime -g g -t Narrow -s 1").await.contains("Group g does not exist"));
    ok(&cluster, &format!("updateSubGroup -b {} -g g", cluster.broker_addr())).await;
    assert!(ok(&cluster, "resetOffsetByTime -g g -t Narrow -s 1").await.contains("broker-a"));
}

#[tokio::test]
async fn a_send_does_not_create_a_lost_static_topic_while_its_other_brokers_are_down() {
    let (mut cluster, second) = two_brokers().await;
    let files = TempDir::new().unwrap();
    for topic in ["Lost", "Deleted"] {
        change(&cluster, &files, topic, "updateStaticTopic -c DefaultCluster -qn 2").await;
    }
    second.shutdown().await;
    delete_during_outage(&cluster, "Deleted").await;
    cluster.stop_broker().await;
    cluster.stop_name_server().await;
    std::fs::remove_dir_all(cluster.store_directory()).unwrap();
    cluster.start_name_server().await.unwrap();
    cluster.restart_broker().await.unwrap();

    let broker = Peer::new(cluster.broker_addr());
    let send = |topic| Request::new(RequestCode::SEND_MESSAGE_V2).header(&send_header("p", topic)).body("x");
    let (_, remark) = broker.rejected(send("Lost")).await;
    assert!(remark.contains("compacted or static"), "{remark}");
    broker.ok(send("Deleted")).await;
}
