//! Topics with a deduplication window.

use raptormq_client::{Client, Message, MessageQueue};
use serde_json::json;

use crate::support::with_topic;

#[tokio::test]
async fn a_window_is_set_and_removed_and_a_resend_is_no_duplicate() {
    let (cluster, _site, caller) = with_topic().await;
    let save =
        |seconds| json!({ "topic": "T", "readQueues": 3, "writeQueues": 3, "perm": 6, "dedupWindowSeconds": seconds });
    assert_eq!(caller.request("topic/save", Some(save(86_401))).await.status_code, 400);
    caller.done("topic/save", save(0)).await;
    caller.done("topic/save", save(3600)).await;
    assert_eq!(caller.get("topic?topic=T").await["brokers"][0]["dedupWindowSeconds"], 3600);

    let admin = Client::builder().namesrv(cluster.namesrv_addr()).connect().await.unwrap().admin();
    let queue = MessageQueue { topic: "T".into(), broker_name: cluster.broker_name().into(), queue_id: 0 };
    admin.send_to(cluster.broker_addr(), &queue, "p", &Message::new("T", "x")).await.unwrap();
    let location = json!({ "topic": "T", "broker": cluster.broker_name(), "queueId": 0, "offset": 0 });
    for _ in 0..2 {
        caller.done("message/resend", json!({ "messages": [location], "via": "topic" })).await;
    }
    caller.until("topic?topic=T", |detail| detail["topic"]["messages"] == 3).await;

    caller.done("topic/save", save(0)).await;
    assert!(caller.get("topic?topic=T").await["brokers"][0]["dedupWindowSeconds"].is_null());
}
