//! Read requests: responses compared with RocketMQ 5.3.3, and reads of messages that are not cached.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::ConsumerSendMsgBackRequestHeader;
use raptormq_remoting::{Request, Response};
use raptormq_store::disk::memory::MemoryDisk;
use serde_json::{Value, json};

use crate::support::*;

/// The fields of a recorded step as a request.
fn request(code: i64, fields: &Value) -> Request {
    let request = Request::new(RequestCode(i32::try_from(code).unwrap()));
    let fields = fields.as_object().unwrap().iter();
    fields.fold(request, |request, (key, value)| request.field(key, value.as_str().unwrap()))
}

/// The response in the recorder's format, without values that vary between runs.
fn recorded_response(code: i64, response: &Response) -> Value {
    let kept = |key: &str| !(key.contains("imestamp") || code == 12 && key == "indexLastUpdatePhyoffset");
    let fields: BTreeMap<&str, &str> = response.fields.iter().filter(|(key, _)| kept(key)).collect();
    let remark = response.remark.clone().unwrap_or_default();
    let remark = match remark.split_once("127.0.0.1:") {
        Some((before, after)) => format!("{before}ADDRESS{}", after.trim_start_matches(|c: char| c.is_ascii_digit())),
        None => remark,
    };
    let mut recorded = json!({"code": response.code.0, "remark": remark, "fields": fields});
    if code == 32 {
        recorded["is_minus_one"] = json!(response.fields.get("timestamp") == Some("-1"));
    }
    if response.body.is_empty() {
        return recorded;
    } else if code == 321 {
        let mut body: Value = serde_json::from_slice(&response.body).unwrap();
        for entry in body["queueData"].as_array_mut().unwrap() {
            let entry = entry.as_object_mut().unwrap();
            assert!(entry.remove("physicOffset").is_some() && entry.remove("physicSize").is_some());
        }
        recorded["body"] = body;
    } else {
        let found: Vec<_> = messages(response).iter().map(|found| (found.queue_id, found.queue_offset)).collect();
        recorded["messages"] = json!(found);
    }
    recorded
}

#[tokio::test]
async fn responses_match_java() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../golden/vectors/reading.json");
    let Value::Array(steps) = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap() else { panic!() };
    let rig = Rig::new();
    let peer = rig.peer();
    let mut differing = Vec::new();
    for step in &steps {
        if let Some(sent) = step.get("send") {
            let body = vec![b'x'; step["bytes"].as_u64().unwrap() as usize];
            for _ in 0..step["times"].as_u64().unwrap() {
                let response = peer.call(request(10, sent).body(body.clone())).await;
                assert_eq!(response.code, ResponseCode::SUCCESS, "{:?}", response.remark);
            }
            continue;
        }
        let code = step["code"].as_i64().unwrap();
        let ours = recorded_response(code, &peer.call(request(code, &step["fields"])).await);
        if ours != step["answer"] {
            differing.push(format!("{code} {}\n  Java: {}\n  ours: {ours}", step["fields"], step["answer"]));
        }
    }
    assert!(steps.len() > 100 && differing.is_empty(), "{}", differing.join("\n"));
}

#[tokio::test]
async fn uncached_messages_read_the_same_as_cached_ones() {
    let directory = tempfile::TempDir::new().unwrap();
    let disk = MemoryDisk::default();
    let mut rig = Rig::on(settings(&directory), Arc::new(disk.clone()));
    let peer = rig.peer();
    for number in 0..20 {
        peer.call(Message::new("T").property("KEYS", "k").request(&format!("message {number}"))).await;
    }
    let warm = peer.try_pull(Pull::new("T", 3)).await;
    assert_eq!(bodies(&warm).len(), 17);
    rig.restart().await;
    disk.set_cold(true);
    let peer = rig.peer();
    let cold = peer.try_pull(Pull::new("T", 3)).await;
    assert_eq!((cold.code, &cold.body, &cold.remark), (warm.code, &warm.body, &warm.remark));
    // A long poll is suspended only if there is no message.
    assert_eq!(peer.try_pull(Pull::new("T", 19).waiting(60_000)).await.code, ResponseCode::SUCCESS);
    let ended = peer.try_pull(Pull::new("T", 20).waiting(50)).await;
    assert_rejected(&ended, ResponseCode::PULL_NOT_FOUND, "OFFSET_OVERFLOW_ONE");
    // No message has these tags, and the consume queue entries are not cached either.
    let unmatched = peer.try_pull(Pull { expression: "Other", ..Pull::new("T", 0) }).await;
    assert_rejected(&unmatched, ResponseCode::PULL_RETRY_IMMEDIATELY, "NO_MATCHED_MESSAGE");
    // A send-back also reads from disk, and a missing message gets the same remark.
    let back = |offset| ConsumerSendMsgBackRequestHeader {
        offset,
        group: "g",
        delay_level: -1,
        ..ConsumerSendMsgBackRequestHeader::default()
    };
    let offset = messages(&cold)[0].commit_log_offset;
    assert_eq!(peer.get(RequestCode::CONSUMER_SEND_MSG_BACK, &back(offset)).await.code, ResponseCode::SUCCESS);
    let dead = peer.try_pull(Pull::new("%DLQ%g", 0)).await;
    assert_eq!(bodies(&dead), ["message 3"]);
    let missed = peer.get(RequestCode::CONSUMER_SEND_MSG_BACK, &back(offset + 1)).await;
    assert_rejected(&missed, ResponseCode::SYSTEM_ERROR, &format!("look message by offset failed, {}", offset + 1));
    rig.stop().await;
}

#[tokio::test]
async fn a_pull_that_cannot_be_read_is_an_error_and_keeps_its_offset() {
    let mut rig = Rig::new();
    rig.peer().try_send("T", "kept").await;
    rig.restart().await;
    let file = rig.directory.path().join("store/consumequeue/T/0/00000000000000000000");
    let aside = rig.directory.path().join("aside");
    std::fs::rename(&file, &aside).unwrap();
    std::fs::create_dir(&file).unwrap();
    let failed = rig.peer().try_pull(Pull::new("T", 0).waiting(60_000)).await;
    assert_eq!((failed.code, failed.fields.get("nextBeginOffset")), (ResponseCode::SYSTEM_ERROR, Some("0")));
    std::fs::remove_dir(&file).unwrap();
    std::fs::rename(&aside, &file).unwrap();
    assert_eq!(bodies(&rig.peer().try_pull(Pull::new("T", 0)).await), ["kept"]);
}
