//! Priority topics and lite topics.

use serde_json::json;

use crate::support::{column, with_topic};

#[tokio::test]
async fn a_message_goes_to_the_queue_of_its_priority() {
    let (_cluster, _site, caller) = with_topic().await;
    let topic = json!({ "topic": "T", "readQueues": 3, "writeQueues": 3, "perm": 6, "messageType": "PRIORITY" });
    caller.done("topic/save", topic).await;
    caller.until("topic?topic=T", |detail| detail["topic"]["type"] == "PRIORITY").await;
    let sent = caller.done("message/send", json!({ "topic": "T", "body": "x", "priority": 1, "copies": 3 })).await;
    assert_eq!(column(&sent["rows"], "queueId"), [1, 1, 1]);
}

#[tokio::test]
async fn lite_topics_are_counted_looked_up_and_ranked_by_lag() {
    let (_cluster, _site, caller) = with_topic().await;
    let topic = json!({
        "topic": "T", "readQueues": 3, "writeQueues": 3, "perm": 6, "messageType": "LITE", "liteExpirationMinutes": 90,
    });
    caller.done("topic/save", topic).await;
    let attributes = json!({ "+lite.bind.topic": "T", "+lite.sub.wildcard": "true" });
    caller.done("group/save", json!({ "group": "g", "config": { "attributes": attributes } })).await;
    let mut sent = json!(null);
    for (name, copies) in [("few", 1), ("many", 3)] {
        let message = json!({ "topic": "T", "body": "x", "liteTopic": name, "copies": copies });
        sent = caller.done("message/send", message).await["rows"][0].clone();
    }
    assert_eq!(caller.get("topic?topic=T").await["brokers"][0]["liteExpirationMinutes"], 90);
    let parent = caller.get("topic/lite?topic=T&liteTopic=many").await;
    assert_eq!(
        [&parent["count"], &parent["groups"], &parent["found"][0]["maxOffset"]],
        [&json!(2), &json!(["g"]), &json!(3)]
    );
    assert_eq!(caller.request("topic/lite?topic=T&liteTopic=a.b", None).await.status_code, 400);
    let lag = caller.until("group/lite?group=g", |lag| lag["lag"] == 4).await;
    assert_eq!(column(&lag["rows"], "liteTopic"), ["many", "few"]);
    let group = caller.until("group?group=g", |detail| detail["queues"][0]["lag"] == 4).await;
    assert_eq!(group["diagnosis"]["heads"], json!([]));

    let location =
        json!({ "topic": "T", "broker": sent["broker"], "queueId": sent["queueId"], "offset": sent["offset"] });
    let resend = async |via| {
        caller.post("message/resend", json!({ "messages": [location], "via": via, "group": "g" })).await["results"][0]
            .clone()
    };
    assert_eq!(resend("retry").await["reason"], "retriesNotRead");
    assert_eq!(resend("topic").await["ok"], true);
    caller.until("topic/lite?topic=T&liteTopic=many", |parent| parent["found"][0]["maxOffset"] == 4).await;
}
