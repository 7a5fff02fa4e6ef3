//! Rate limits and cold-read thresholds.

use serde_json::json;

use crate::support::with_topic;

#[tokio::test]
async fn a_rate_limit_is_set_hit_and_removed_without_touching_other_names() {
    let (_cluster, _site, caller) = with_topic().await;
    let limit = |name: &str, rates| json!({ "scope": "topic", "name": name, "rates": rates });
    caller.done("limits/save", limit("*", json!({ "consumeBytes": "1MiB" }))).await;
    caller.done("limits/save", limit("T", json!({ "sendBytes": "1" }))).await;
    for bad in [
        limit("T", json!({ "sendBytes": "0" })),
        limit("T", json!({ "send": "1" })),
        limit("T", json!({ "sendBytes": "1;U:sendBytes=1" })),
        limit("U:sendBytes=1;T", json!({})),
    ] {
        assert_eq!(caller.request("limits/save", Some(bad)).await.status_code, 400);
    }
    let row = caller.get("topic/limits?name=T").await["rows"][0].clone();
    assert_eq!(row["rates"], json!({ "sendBytes": "1" }));
    assert_eq!(row["effective"], json!({ "sendBytes": 1, "consumeBytes": 1 << 20 }));

    // The first message uses up the limit for more than an hour.
    caller.post("message/send", json!({ "topic": "T", "body": "x".repeat(4000), "copies": 2 })).await;
    caller.until("topic/limits?name=T", |all| all["rows"][0]["hits"][0]["rejected"].as_u64() > Some(0)).await;

    caller.done("limits/save", limit("T", json!({}))).await;
    assert_eq!(caller.get("topic/limits?name=T").await["rows"][0]["effective"], json!({ "consumeBytes": 1 << 20 }));
    caller.done("limits/save", limit("*", json!({}))).await;
    assert_eq!(caller.get("topic/limits?name=T").await["rows"][0]["effective"], json!({}));
}

#[tokio::test]
async fn a_cold_read_threshold_is_set_and_removed() {
    let (_cluster, _site, caller) = with_topic().await;
    caller.done("group/save", json!({ "group": "g" })).await;
    for threshold in [json!(1000), json!(null)] {
        caller.done("group/coldreads", json!({ "group": "g", "threshold": threshold })).await;
        let expected = json!({ "enabled": false, "threshold": threshold, "defaultThreshold": 3 << 20 });
        caller.until("group/limits?name=g", |all| all["rows"][0]["coldReads"] == expected).await;
    }
}
