//! The mapping itself: its validation, its file and its replication; and what a static topic rejects.

use raptormq_config::BrokerRole;
use raptormq_protocol::body::{QueryAssignmentRequestBody, QueryAssignmentResponseBody};
use raptormq_protocol::heartbeat::MessageModel;

use super::*;
use crate::failover::in_both_modes;
use crate::group::{Group, Mode, create};

in_both_modes! {
    the_next_master_has_the_mapping,
}

async fn the_next_master_has_the_mapping(mode: Mode) {
    let mut group = Group::in_mode(mode, 3, |_| ());
    let mut items = vec![item(0, B, 0, 0), item(1, A, 0, 500)];
    group.ok(update(&detail(A, &items))).await;
    let master = group.settled().await;
    group.rigs[master].kill();
    let sent = group.ok(message().request("x")).await;
    assert!(sent.header::<SendMessageResponseHeader<'_>>().unwrap().queue_offset >= 500);

    group.rigs[master].start();
    items.push(item(2, B, 1, -1));
    let master = group.settled().await;
    group.ok(update(&detail(A, &items))).await;
    group.rigs[master].kill();
    group.response_with(ResponseCode::NOT_LEADER_FOR_QUEUE, message().request("x")).await;

    group.rigs[master].start();
    group.ok(about(RequestCode::DELETE_TOPIC_IN_BROKER)).await;
    group.ok(create(TOPIC)).await;
    for rig in &group.rigs {
        let peer = rig.peer();
        until("each member has an ordinary topic", async || {
            peer.call(about(RequestCode::GET_TOPIC_CONFIG)).await.is_success() && mapping_at(&peer).await.is_none()
        })
        .await;
    }
}

#[tokio::test]
async fn a_slave_copies_the_mapping_and_uses_it_when_promoted() {
    let mut pair = Pair::new().await;
    pair.fill_and_move().await;
    let slave = Rig::with(|settings| {
        in_cluster(settings, &pair.names, NAMES[B]);
        (settings.store.broker_role, settings.broker.broker_id) = (BrokerRole::Slave, 1);
    });
    let peer = slave.peer();
    until("the slave has it", async || mapping_at(&peer).await == Some(detail(B, &pair.items))).await;
    assert_eq!(peer.call(update(&detail(B, &pair.items))).await.code, ResponseCode::SYSTEM_ERROR);
    pair.send("new").await;
    ok(&pair.peers[B], commit(10_000)).await;
    let query = about(RequestCode::QUERY_CONSUMER_OFFSET);
    until("the slave has the offset", async || peer.call(query.clone()).await.fields.get("offset") == Some("10000"))
        .await;
    let end = about(RequestCode::GET_MAX_OFFSET);
    until("the slave has the message", async || offset(&peer.call(end.clone()).await) == 10_001).await;
    ok(&peer, commit(10_001)).await;
    until("the master has the slave's commit", async || offset(&pair.at_leader(query.clone()).await) == 10_001).await;

    pair.rigs[B].stop().await;
    ok(&peer, Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("brokerRole=ASYNC_MASTER\nbrokerId=0")).await;
    until("it is the master", async || peer.runtime().await["brokerActive"] == "true").await;
    assert_eq!(ok(&peer, message().request("x")).await.fields.get("queueOffset"), Some("10001"));
    assert_eq!(bodies(&peer.try_pull(pull(2)).await), ["0.2"]);
}

#[tokio::test]
async fn the_file_has_the_format_of_rocketmq_and_loses_a_deleted_topic() {
    let mut rig = Rig::new();
    ok(&rig.peer(), create(TOPIC)).await;
    rig.stop().await;
    assert_eq!(rig.persisted("topicQueueMapping.json"), "");
    let text = r#"{"dataVersion":{"counter":2,"stateVersion":0,"timestamp":1700000000000},"topicQueueMappingInfoMap":{
        "S":{"bname":"broker-a","currIdMap":{},"dirty":false,"epoch":7,"hostedQueues":{1:[{"bname":"broker-a",
        "endOffset":-1,"gen":1,"logicOffset":10000,"queueId":2,"startOffset":0,"timeOfEnd":-1,"timeOfStart":-1}]},
        "scope":"__global__","topic":"S","totalQueues":2}}}"#;
    std::fs::write(rig.directory.path().join("store/config/topicQueueMapping.json"), text).unwrap();
    rig.start();
    let peer = rig.peer();
    assert_eq!(ok(&peer, message().request("x")).await.fields.get("queueOffset"), Some("10000"));
    assert!(!String::from_utf8_lossy(&ok(&peer, about(RequestCode::GET_TOPIC_CONFIG)).await.body).contains("mapping"));

    let next = TopicQueueMappingDetail { epoch: 8, ..mapping_at(&peer).await.unwrap() };
    ok(&peer, update(&next).field("readQueueNums", "3").field("writeQueueNums", "3")).await;
    let compact = |text: &str| text.split_whitespace().collect::<String>();
    let mappings = |text: &str| compact(text).split_once("topicQueueMappingInfoMap").unwrap().1.to_owned();
    assert_eq!(mappings(&rig.persisted("topicQueueMapping.json")), mappings(&text.replace(":7,", ":8,")));

    ok(&peer, about(RequestCode::DELETE_TOPIC_IN_BROKER)).await;
    assert_eq!(mappings(&rig.persisted("topicQueueMapping.json")), "\":{}}");
    assert_eq!(ok(&peer, message().request("x")).await.fields.get("queueOffset"), Some("0"));
}

#[tokio::test]
async fn a_rejected_change_changes_nothing() {
    let rig = Rig::new();
    let (peer, items) = (rig.peer(), [item(0, B, 0, 0), item(1, A, 0, 500)]);
    let good = detail(A, &items);
    ok(&peer, update(&good)).await;
    let before = ok(&peer, about(RequestCode::GET_TOPIC_CONFIG).field("lo", "true")).await.body;
    let older = TopicQueueMappingDetail { epoch: 1, ..good.clone() };
    for (request, reason) in [
        (update(&older).field("perm", "4"), "Can't accept data with small epoch 1 < 2"),
        (update(&detail(B, &items)), r#"the mapping's bname is "broker-b"; expected "broker-a""#),
        (update(&good).field("readQueueNums", "0"), "readQueueNums is 0; the mapping needs 1 to"),
        (update(&good).field("topic", "%RETRY%g"), "it cannot be static"),
        (update(&good).field("attributes", "+message.type=LITE"), "a static topic cannot have"),
        (update(&good).body("{"), "body"),
        (create(TOPIC), "S is a static topic with 1 read and 1 write queues"),
    ] {
        let response = peer.call(request).await;
        assert!(!response.is_success() && response.remark.as_ref().unwrap().contains(reason), "{response:?}");
        assert_eq!(ok(&peer, about(RequestCode::GET_TOPIC_CONFIG).field("lo", "true")).await.body, before);
    }
    ok(&peer, update(&older).field("force", "true")).await;
    ok(&peer, create(TOPIC).field("readQueueNums", "1").field("writeQueueNums", "1")).await;
    assert_eq!(mapping_at(&peer).await, Some(older));
}

#[tokio::test]
async fn deferred_messages_and_orderly_pops_are_rejected_and_other_pops_read_each_broker() {
    let mut pair = Pair::new().await;
    assert_eq!(pair.peers[B].call(pop(false)).await.code, ResponseCode::POLLING_TIMEOUT);
    pair.fill_and_move().await;
    for (name, value) in [("DELAY", "1"), ("TIMER_DELAY_SEC", "5"), ("TRAN_MSG", "true")] {
        let response = pair.at_leader(message().property(name, value).request("x")).await;
        assert_eq!(response.code, ResponseCode::MESSAGE_ILLEGAL, "{name}");
        assert!(response.remark.unwrap().contains("send them to an ordinary topic"));
    }
    pair.send("new").await;
    assert!(pair.at_leader(pop(true)).await.remark.unwrap().contains("cannot be popped in order"));
    assert_eq!(bodies(&pair.peers[A].call(pop(false)).await), ["0.0", "0.1", "0.2"]);
    assert_eq!(bodies(&pair.peers[B].call(pop(false)).await), ["new"]);
}

#[tokio::test]
async fn a_group_that_pulls_is_assigned_logical_queues_and_one_that_pops_physical_ones() {
    let pair = Pair::new().await;
    let assigned = async || {
        let body = QueryAssignmentRequestBody {
            client_id: "c".into(),
            consumer_group: "g".into(),
            message_model: MessageModel::Broadcasting,
            strategy_name: "AVG".into(),
            topic: TOPIC.into(),
        };
        let response =
            pair.at_leader(Request::new(RequestCode::QUERY_ASSIGNMENT).body(json::to_vec(&body).unwrap())).await;
        let body: QueryAssignmentResponseBody = json::from_slice(&response.body).unwrap();
        let queues = body.message_queue_assignments.into_iter().flatten().filter_map(|share| share.message_queue);
        queues.map(|queue| format!("{}:{}", queue.broker_name, queue.queue_id)).collect::<Vec<_>>()
    };
    assert_eq!(assigned().await, ["__syslo__global__:0", "__syslo__global__:1"]);
    let mode = r#"{"topic":"S","consumerGroup":"g","mode":"POP"}"#;
    ok(&pair.peers[A], Request::new(RequestCode::SET_MESSAGE_REQUEST_MODE).body(mode)).await;
    assert_eq!(assigned().await, ["broker-a:0"]);
}
