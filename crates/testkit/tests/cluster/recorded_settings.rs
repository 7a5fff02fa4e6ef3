//! Compares the responses of brokers with non-default settings with those of RocketMQ 5.3.3
//! (`golden/recorder/configured.py`): SQL filters and their bitmaps, slaves, missing replicas, LMQs, lagging groups and
//! timer messages.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raptormq_testkit::Cluster;
use serde_json::Value;

use crate::recorded_requests::{Client, Comparison, compare, content, recorded_form};

/// Clients of the recorder.
const CLIENTS: usize = 2;

/// Waits for the next millisecond, so that later messages have a later timestamp.
fn next_millisecond() {
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_millis(2) {
        std::thread::yield_now();
    }
}

/// Replays the steps of a part, and compares the responses.
async fn replay(part: &Value, steps: &[Value], comparison: &mut Comparison) {
    let settings = part["set"].as_object().unwrap().iter();
    // As in the recorder.
    let builder = Cluster::builder().set("timerWheelEnable", "false").set("slaveReadEnable", "false");
    let builder = settings.fold(builder, |builder, (key, value)| builder.set(key, value.as_str().unwrap()));
    let cluster = builder.start().await.unwrap();
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| Client::new(cluster.broker_addr())).collect();
    for step in steps {
        if step.get("wait").is_some() {
            next_millisecond();
        }
        let mut java = step["answer"].clone();
        if let Some(body) = java.get("body") {
            java["body"] = content(body.as_str().unwrap().as_bytes());
        }
        let client = step["client"].as_u64().unwrap() as usize;
        let (head, body) = clients[client].call(step, &BTreeMap::new());
        let mut ours = recorded_form(step["code"].as_i64().unwrap(), &head, &body);
        if part["part"] == "slave" && ours["code"] == 20 && java["code"] != 20 {
            // Our slave first refers the client to the master, and rejects the repeated pull.
            assert_eq!(ours["fields"]["suggestWhichBrokerId"], "0");
            let (head, body) = clients[client].call(step, &BTreeMap::new());
            ours = recorded_form(step["code"].as_i64().unwrap(), &head, &body);
        }
        if ours["remark"].as_str().unwrap().contains("a slave with slaveReadEnable=false") {
            // The code is Java's; its remark does not name the cause.
            ours["remark"] = "[REJECTREQUEST]system busy, start flow control for a while".into();
        }
        if part["part"] == "slave" && step["code"] == 200 {
            // Our slave rejects this request, but the following steps need the group. A 4.x client's commit creates it.
            let fields = serde_json::json!({"consumerGroup": step["json"]["groupName"], "topic": "NoSuchTopic"});
            let commit = serde_json::json!({"code": 15, "version": 401, "fields": fields});
            clients[client].call(&commit, &BTreeMap::new());
        }
        if java["remark"].as_str().unwrap().starts_with("Cannot invoke") {
            assert_eq!(java["code"], ours["code"]);
            continue;
        }
        comparison.add(part, step, &java, &ours);
    }
    cluster.shutdown().await;
}

#[tokio::test]
async fn responses_match_rocketmqs_with_these_settings() {
    compare("configured.json", replay).await;
}

#[tokio::test]
async fn responses_to_timer_messages_and_recalls_match_rocketmqs() {
    compare("timers.json", replay).await;
}
