//! Resending stored messages to a chosen topic.

use std::io::Read;
use std::time::Duration;

use raptormq_client::{Client, ConsumeFrom, Message, Retry};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::SendMessageRequestHeaderV2;
use raptormq_remoting::Request;
use raptormq_testkit::peer::send_header;
use raptormq_testkit::{Peer, until};
use serde_json::{Value, json};

use crate::safety::{basic, guarded};
use crate::support::{Caller, column, row, with_topic};

/// Waits until a topic has `count` messages, and returns them oldest first.
async fn stored(caller: &Caller, topic: &str, count: usize) -> Value {
    let path = format!("messages/search?topic={topic}&order=oldest");
    caller.until(&path, |found| column(&found["messages"], "id").len() == count).await["messages"].clone()
}

async fn create_topic(caller: &Caller, topic: &str) {
    caller.done("topic/save", json!({ "topic": topic, "readQueues": 8, "writeQueues": 8, "perm": 6 })).await;
    caller.until(&format!("topic?topic={topic}"), |detail| detail["queues"].is_array()).await;
}

fn resend(messages: &Value, topic: &str) -> Value {
    json!({ "messages": messages, "via": "topic", "topic": topic })
}

#[tokio::test]
async fn a_copy_has_the_same_bytes_keys_tag_and_properties() {
    let (cluster, _site, caller) = with_topic().await;
    let peer = Peer::new(cluster.broker_addr());
    peer.create_topic("U", 1).await;
    caller.until("topic?topic=U", |detail| detail["queues"].is_array()).await;

    let mut gzip = Vec::new();
    flate2::read::GzEncoder::new(&b"hello"[..], flate2::Compression::fast()).read_to_end(&mut gzip).unwrap();
    // The producer compresses the last body.
    let bodies = [vec![0, 0xff, 0x80], gzip, vec![0xfe; 20_000]];
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let producer = client.producer("p").start().await.unwrap();
    let mut locations = Vec::new();
    for body in &bodies {
        let message = Message::new("T", body.clone()).tag("paid").key("k1").key("k2").property("city", "杭州");
        let sent = producer.send(message).await.unwrap();
        let queue = sent.queue;
        locations.push(
            json!({ "topic": "T", "broker": queue.broker_name, "queueId": queue.queue_id, "offset": sent.queue_offset }),
        );
    }

    caller.done("message/resend", resend(&locations.into(), "U")).await;

    let copies = stored(&caller, "U", bodies.len()).await;
    assert_eq!(column(&copies, "bodyBytes"), [3, "hello".len(), 20_000]);
    assert_eq!(column(&copies, "compression"), [Value::Null, json!("gzip"), Value::Null]);
    assert_eq!([&copies[0]["body"], &copies[1]["body"]], ["00ff80", "hello"]);
    assert_eq!(caller.get(&location_path(&copies[2])).await["message"]["body"], "fe".repeat(20_000));
    for copy in copies.as_array().unwrap() {
        assert_eq!([&copy["tag"], &copy["keys"], &copy["properties"]["city"]], ["paid", "k1 k2", "杭州"]);
    }
}

fn location_path(message: &Value) -> String {
    let topic = message["topic"].as_str().unwrap();
    let broker = message["broker"].as_str().unwrap();
    format!("message?topic={topic}&broker={broker}&queueId={}&offset={}", message["queueId"], message["offset"])
}

#[tokio::test]
async fn a_copy_is_neither_delayed_nor_in_a_transaction() {
    let (_cluster, _site, caller) = with_topic().await;
    create_topic(&caller, "U").await;
    caller.done("message/send", json!({ "topic": "T", "body": "late", "delayLevel": 1 })).await;
    caller.done("message/send", json!({ "topic": "T", "body": "kept", "transaction": "commit" })).await;

    caller.done("message/resend", resend(&stored(&caller, "T", 2).await, "U")).await;

    for properties in column(&stored(&caller, "U", 2).await, "properties") {
        for name in ["DELAY", "TRAN_MSG", "PGROUP", "REAL_TOPIC", "REAL_QID"] {
            assert!(properties[name].is_null(), "{properties}");
        }
    }
}

#[tokio::test]
async fn a_copy_joins_its_message_group_or_the_queue_of_its_original() {
    let (_cluster, _site, caller) = with_topic().await;
    create_topic(&caller, "U").await;
    let grouped = |topic| json!({ "topic": topic, "body": "x", "orderKey": "a", "orderHash": "grpc" });
    caller.done("message/send", grouped("T")).await;
    caller.done("message/send", grouped("U")).await;

    caller.done("message/resend", resend(&stored(&caller, "T", 1).await, "U")).await;
    let both = stored(&caller, "U", 2).await;
    assert_eq!(both[1]["queueId"], both[0]["queueId"]);
    assert_eq!(both[1]["properties"]["__SHARDINGKEY"], "a");

    // A remoting producer stores no key with an ordered message.
    create_topic(&caller, "V").await;
    let sent = caller.done("message/send", json!({ "topic": "V", "body": "x", "orderKey": "a", "copies": 3 })).await;
    caller.done("message/resend", resend(&sent["rows"], "V")).await;
    assert_eq!(column(&stored(&caller, "V", 6).await, "queueId"), vec![sent["rows"][0]["queueId"].clone(); 6]);
}

#[tokio::test]
async fn a_dead_letter_whose_original_has_expired_joins_its_message_group() {
    let (cluster, _site, caller) = with_topic().await;
    create_topic(&caller, "U").await;
    let peer = Peer::new(cluster.broker_addr());
    peer.create_topic("%DLQ%g", 1).await;
    caller.until("topic?topic=%25DLQ%25g", |detail| detail["queues"].is_array()).await;
    for key in ["a", "b", "c"] {
        caller.done("message/send", json!({ "topic": "U", "body": "x", "orderKey": key, "orderHash": "grpc" })).await;
        let properties = format!("RETRY_TOPIC\u{1}U\u{2}__SHARDINGKEY\u{1}{key}\u{2}UNIQ_KEY\u{1}id-{key}\u{2}");
        let header = SendMessageRequestHeaderV2 { properties: Some(&properties), ..send_header("p", "%DLQ%g") };
        peer.ok(Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body("x")).await;
    }

    let dead = stored(&caller, "%25DLQ%25g", 3).await;
    caller.done("message/resend", json!({ "messages": dead, "via": "topic" })).await;

    let queue_ids = column(&stored(&caller, "U", 6).await, "queueId");
    assert_eq!(queue_ids[3..], queue_ids[..3]);
}

#[tokio::test]
async fn a_dead_letter_stays_open_and_its_copy_is_no_retry() {
    let (cluster, _site, caller) = with_topic().await;
    create_topic(&caller, "U").await;
    caller.done("message/send", json!({ "topic": "T", "body": "x" })).await;
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let consumer = client.consumer("g").subscribe("T", "*").from(ConsumeFrom::First);
    let consumer = consumer.start(|_| async { Err(Retry::DeadLetter) }).await.unwrap();
    caller.until("groups", |groups| row(groups, "g")["deadLetters"] == 1).await;
    consumer.shutdown().await;

    caller.done("message/resend", resend(&stored(&caller, "%25DLQ%25g", 1).await, "U")).await;

    let copy = &stored(&caller, "U", 1).await[0];
    assert!(copy["reconsumeTimes"] == 0 && copy["properties"]["RETRY_TOPIC"].is_null(), "{copy}");
    assert_eq!(caller.get("deadletters?group=g").await["counts"]["open"], 1);
}

/// It named the first topic, which its group does not consume, and a copy for that topic counted as resent.
#[tokio::test]
async fn the_dead_letter_of_a_reader_of_dead_letters_is_resent_to_that_reader() {
    let (cluster, _site, caller) = with_topic().await;
    caller.done("message/send", json!({ "topic": "T", "body": "x" })).await;
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let mut consumers = Vec::new();
    for (group, topic) in [("g", "T"), ("audit", "%DLQ%g")] {
        let consumer = client.simple_consumer(group).from(ConsumeFrom::First).subscribe(topic, "*");
        let consumer = consumer.start().await.unwrap();
        let receive = async || consumer.receive(1, Duration::from_millis(200)).await.unwrap().pop();
        until("the message", receive).await.dead_letter().await.unwrap();
        caller.until("groups", |groups| row(groups, group)["deadLetters"] == 1).await;
        consumers.push(consumer);
    }
    let dead = stored(&caller, "%25DLQ%25audit", 1).await;

    let response = caller.post("message/resend", json!({ "messages": dead, "via": "topic" })).await;
    assert_eq!(column(&response["results"], "ok"), [false], "{response}");

    caller.done("message/resend", json!({ "messages": dead, "via": "retry", "group": "audit" })).await;
    let receive = async || consumers[1].receive(1, Duration::from_millis(200)).await.unwrap().pop();
    assert_eq!(until("the copy", receive).await.topic(), "%DLQ%g");
}

#[tokio::test]
async fn a_bad_topic_rejects_the_call_and_a_missing_message_fails_alone() {
    let (_cluster, _site, caller) = with_topic().await;
    let sent = caller.done("message/send", json!({ "topic": "T", "body": "x" })).await["rows"][0].clone();
    let mut missing = sent.clone();
    missing["offset"] = 9.into();
    let messages = json!([missing, sent]);

    assert_eq!(caller.post("message/resend", resend(&messages, "Typo")).await["error"]["code"], "notFound");
    let retry = json!({ "messages": messages, "via": "retry", "group": "g", "topic": "T" });
    assert_eq!(caller.post("message/resend", retry).await["error"]["code"], "invalid");

    let response = caller.post("message/resend", resend(&messages, "T")).await;
    assert_eq!(column(&response["results"], "ok"), [false, true], "{response}");
}

#[tokio::test]
async fn a_confined_user_needs_both_topics_and_the_resend_is_audited() {
    let (_cluster, site) = guarded().await;
    let root = basic(&site, "root:pw");
    let pay = basic(&site, "pay:pw");
    create_topic(&root, "payments").await;
    create_topic(&root, "other").await;
    let own = root.done("message/send", json!({ "topic": "payments", "body": "x" })).await["rows"].clone();
    let foreign = root.done("message/send", json!({ "topic": "other", "body": "x" })).await["rows"].clone();

    assert_eq!(pay.post("message/resend", resend(&own, "other")).await["error"]["code"], "forbidden");
    let response = pay.post("message/resend", resend(&foreign, "payments")).await;
    assert!(response["results"][0]["detail"].as_str().unwrap().starts_with("permission denied"), "{response}");

    pay.done("message/resend", resend(&own, "payments")).await;
    let entry = &root.get("audit").await["rows"][0];
    assert_eq!([&entry["user"], &entry["arguments"]["topic"]], ["pay", "payments"]);
    assert_eq!(entry["ok"], true);
}

#[tokio::test]
async fn a_topic_that_cannot_take_the_copy_is_rejected() {
    let (_cluster, _site, caller) = with_topic().await;
    let sent = caller.done("message/send", json!({ "topic": "T", "body": "x" })).await["rows"].clone();
    let fifo = json!({ "topic": "F", "readQueues": 1, "writeQueues": 1, "perm": 6, "messageType": "FIFO" });
    caller.done("topic/save", fifo).await;
    caller.until("topic?topic=F", |detail| detail["queues"].is_array()).await;

    assert_eq!(caller.post("message/resend", resend(&sent, "RMQ_SYS_TRACE_TOPIC")).await["error"]["code"], "invalid");
    let response = caller.post("message/resend", resend(&sent, "F")).await;
    assert!(response["results"][0]["detail"].as_str().unwrap().contains("no message group"), "{response}");
}

#[tokio::test]
async fn a_copy_whose_tag_its_popping_group_does_not_subscribe_to_is_rejected() {
    let (cluster, _site, caller) = with_topic().await;
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let consumer = client.simple_consumer("g").from(ConsumeFrom::First).subscribe("T", "paid").start().await.unwrap();
    let sent = caller.done("message/send", json!({ "topic": "T", "body": "x", "tag": "paid" })).await["rows"].clone();
    let receive = async || {
        let delivery = consumer.receive(1, Duration::from_millis(200)).await.unwrap().pop()?;
        delivery.ack().await.unwrap();
        Some(())
    };
    until("the message", &receive).await;

    let retry = |tag| json!({ "messages": sent, "via": "retry", "group": "g", "edit": { "tag": tag } });
    assert_eq!(column(&caller.post("message/resend", retry("other")).await["results"], "reason"), ["filtered"]);
    caller.done("message/resend", retry("paid")).await;
    until("the copy", &receive).await;
}

#[tokio::test]
async fn the_sql_filter_of_a_stopped_group_decides_whether_a_copy_is_rejected() {
    let (cluster, _site, caller) = with_topic().await;
    let enable = Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("enablePropertyFilter=true");
    Peer::new(cluster.broker_addr()).ok(enable).await;
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let consumer = client.simple_consumer("g").from(ConsumeFrom::First).subscribe_sql("T", "version = 2");
    let consumer = consumer.start().await.unwrap();
    let message = json!({ "topic": "T", "body": "x", "properties": { "version": "2" } });
    let sent = caller.done("message/send", message).await["rows"].clone();
    let receive = async || consumer.receive(1, Duration::from_millis(200)).await.unwrap().pop();
    until("the message", receive).await.ack().await.unwrap();
    consumer.shutdown().await;

    let retry = |version| json!({ "messages": sent, "via": "retry", "group": "g", "edit": { "properties": { "version": version } } });
    assert_eq!(column(&caller.post("message/resend", retry("1")).await["results"], "reason"), ["filtered"]);
    caller.done("message/resend", retry("2")).await;
}

#[tokio::test]
async fn many_copies_for_one_group_keep_their_order() {
    let (cluster, _site, caller) = with_topic().await;
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let consumer = client.consumer("g").subscribe("T", "*").start(|_| async { Ok::<_, Retry>(()) }).await.unwrap();
    let peer = Peer::new(cluster.broker_addr());
    for number in 0..70 {
        peer.send("T", 0, number.to_string()).await;
    }
    let messages = stored(&caller, "T", 70).await;

    caller.done("message/resend", json!({ "messages": messages, "via": "retry", "group": "g" })).await;
    assert_eq!(column(&stored(&caller, "%25RETRY%25g", 70).await, "body"), column(&messages, "body"));
    consumer.shutdown().await;
}
