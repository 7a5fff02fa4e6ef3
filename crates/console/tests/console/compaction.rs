//! Compacted topics.

use raptormq_client::{Client, Message, MessageQueue};
use raptormq_testkit::{Cluster, until};
use serde_json::json;

use crate::support::{TestConsole, column, row, with_topic};

#[tokio::test]
async fn a_compacted_topic_is_created_scanned_across_its_gaps_and_loses_a_deleted_key() {
    let cluster = Cluster::builder().set("compactionScheduleInternal", "100").set("compactionMinDirtyPercent", "0");
    let cluster = cluster.start().await.unwrap();
    let site = TestConsole::start(&cluster, |_| {});
    let caller = site.caller();
    let topic = json!({ "topic": "C", "readQueues": 1, "writeQueues": 1, "perm": 6, "compacted": true });
    caller.done("topic/save", topic.clone()).await;
    caller.done("topic/save", topic).await;
    caller.until("topics", |all| row(all, "C")["compacted"] == true).await;
    caller.until("topic?topic=C", |detail| detail["queues"].is_array()).await;
    for (key, copies) in [("a", 1), ("b", 1), ("c", 200), ("d", 100)] {
        caller.done("message/send", json!({ "topic": "C", "body": "x", "keys": key, "copies": copies })).await;
    }
    let search = async |query: &str, offsets: &[i64]| {
        caller
            .until(&format!("messages/search?topic=C&{query}"), |found| column(&found["messages"], "offset") == offsets)
            .await
    };
    search("order=newest", &[301, 201, 1, 0]).await;
    search("order=oldest", &[0, 1, 201, 301]).await;
    search("key=c", &[201]).await;
    caller.until("topic?topic=C", |detail| detail["brokers"][0]["compaction"]["records"] == 4).await;

    let message = json!({ "topic": "C", "broker": cluster.broker_name(), "queueId": 0, "offset": 1 });
    caller.done("message/tombstone", json!({ "message": message })).await;
    let found = search("key=b", &[302]).await;
    assert_eq!(found["messages"][0]["properties"]["TOMBSTONE"], "true");
}

#[tokio::test]
async fn an_ordinary_topic_gets_no_tombstone_and_cannot_become_compacted() {
    let (_cluster, _site, caller) = with_topic().await;
    let sent = caller.done("message/send", json!({ "topic": "T", "body": "x", "keys": "k" })).await["rows"][0].clone();
    let message = json!({ "topic": "T", "broker": sent["broker"], "queueId": sent["queueId"], "offset": 0 });
    let response = caller.post("message/tombstone", json!({ "message": message })).await;
    assert!(response.to_string().contains("T is not a compacted topic"), "{response}");
    let topic = json!({ "topic": "T", "readQueues": 3, "writeQueues": 3, "perm": 6, "compacted": true });
    assert!(caller.post("topic/save/preview", topic.clone()).await["rows"][0]["rejection"].is_string());
    assert!(caller.post("topic/save", topic).await["results"][0].to_string().contains("cleanup.policy"));
    assert!(caller.get("topic?topic=T").await["topic"]["compacted"].is_null());
}

#[tokio::test]
async fn a_key_is_sent_to_its_queue_and_the_queues_cannot_change() {
    let (cluster, _site, caller) = with_topic().await;
    let save = |count| json!({ "topic": "C", "readQueues": count, "writeQueues": count, "perm": 6, "compacted": true });
    caller.done("topic/save", save(8)).await;
    caller.until("topic?topic=C", |detail| detail["queues"].is_array()).await;
    assert!(caller.post("topic/save", save(9)).await.to_string().contains("would move its keys"));

    let admin = Client::connect(cluster.namesrv_addr()).await.unwrap().admin();
    let queue = MessageQueue { topic: "C".into(), broker_name: cluster.broker_name().into(), queue_id: 5 };
    admin.send_to(cluster.broker_addr(), &queue, "p", &Message::new("C", "x").key("order-2")).await.unwrap();
    // The proxy sends order-1 to queue 3, and order-2 to queue 2.
    for (key, mode, value, queue_id) in [
        ("order-1", "orderKey", "order-1", 3),
        ("order-2", "orderKey", "order-2", 5),
        ("order-2", "transaction", "commit", 5),
        ("order-2", "tag", "t", 5),
    ] {
        let sent = caller.done("message/send", json!({ "topic": "C", "body": "x", "keys": key, mode: value })).await;
        assert_eq!(sent["rows"][0]["queueId"], queue_id, "{key} with {mode}");
    }
}

#[tokio::test]
async fn a_compacted_topic_is_not_extended_to_another_broker() {
    let (mut cluster, _site, caller) = with_topic().await;
    let mut topic = json!({ "topic": "C", "readQueues": 1, "writeQueues": 1, "perm": 6, "compacted": true });
    caller.done("topic/save", topic.clone()).await;
    caller.until("topic?topic=C", |detail| detail["queues"].is_array()).await;
    let _other = cluster.slave(0, &[("brokerRole", "ASYNC_MASTER"), ("brokerName", "broker-b")]).await.unwrap();
    topic["brokers"] = json!(["broker-b"]);
    let save = async || caller.post("topic/save", topic.clone()).await.to_string();
    until("the change is rejected", async || save().await.contains("would move its keys")).await;
    cluster.stop_broker().await;
    let admin = Client::connect(cluster.namesrv_addr()).await.unwrap().admin();
    until("the topic has no route", async || admin.topic_route("C").await.is_err()).await;
    assert!(save().await.contains("whose brokers are down"));
}
