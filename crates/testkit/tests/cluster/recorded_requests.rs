//! Replays valid and invalid requests of producers, consumers and tools, and compares our responses with those of
//! RocketMQ 5.3.3 (`golden/recorder/serving.py`). They are equal, except where the recording marks a difference.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use raptormq_protocol::code::RequestCode;
use raptormq_testkit::raw::{batch_of, frame};
use raptormq_testkit::{Cluster, TIMEOUT, until_blocking};
use serde_json::{Value, json};

/// Clients of the recorder.
const CLIENTS: usize = 4;

/// Replays each part of a recorded file, with the steps that follow it, through `differing`.
pub(super) async fn compare(file: &str, replay: impl AsyncFn(&Value, &[Value], &mut Comparison)) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../golden/vectors").join(file);
    let Value::Array(all) = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap() else { panic!("a list") };
    let mut comparison = Comparison::default();
    let mut steps = 0;
    for part in all.chunk_by(|_, next| next.get("part").is_none()) {
        replay(&part[0], &part[1..], &mut comparison).await;
        steps += part.len() - 1;
    }
    assert!(steps > 60, "only {steps} steps");
    comparison.finish(file);
}

/// Collects the differences between our responses and the recorded ones.
#[derive(Default)]
pub(super) struct Comparison {
    /// Steps that differ although the recording does not mark them, or the reverse.
    unexpected: Vec<String>,
    /// Our responses to the steps that differ on purpose.
    intended: Vec<String>,
}

impl Comparison {
    pub(super) fn add(&mut self, part: &Value, step: &Value, java: &Value, ours: &Value) {
        if (ours != java) != step.get("differs").is_some() {
            let mut request = step.clone();
            request.as_object_mut().unwrap().remove("answer");
            self.unexpected.push(format!("{}: {request:.600}\n  Java: {java}\n  ours: {ours}", part["part"]));
        } else if ours != java {
            self.add_intended(part, step, ours);
        }
    }

    /// Records our response to a step at which RocketMQ's is no reference. The wording of our remark is free to change.
    pub(super) fn add_intended(&mut self, part: &Value, step: &Value, ours: &Value) {
        let mut ours = ours.clone();
        ours.as_object_mut().unwrap().remove("remark");
        self.intended.push(format!("{} {} {:.120}\n  {ours}", part["part"], step["code"], step["fields"].to_string()));
    }

    /// Fails on an unexpected difference, and unless the intended ones equal their snapshot in `snapshots/`.
    fn finish(self, file: &str) {
        assert!(self.unexpected.is_empty(), "{} steps differ\n{}", self.unexpected.len(), self.unexpected.join("\n"));
        insta::assert_snapshot!(file.trim_end_matches(".json"), self.intended.join("\n"));
    }
}

/// One connection that replays recorded requests.
pub(super) struct Client {
    stream: TcpStream,
    opaque: i64,
    /// The groups for which it has received change notifications.
    notices: Vec<String>,
}

impl Client {
    pub(super) fn new(address: &str) -> Client {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Client { stream, opaque: 0, notices: Vec::new() }
    }

    /// Sends a step's request and reads its response.
    pub(super) fn call(&mut self, step: &Value, saved: &BTreeMap<String, i64>) -> (Value, Vec<u8>) {
        self.send(step, saved);
        self.receive()
    }

    fn send(&mut self, step: &Value, saved: &BTreeMap<String, i64>) {
        self.opaque += 1;
        let fill = |value: &Value| match value.as_str().unwrap().strip_prefix('$') {
            Some(name) => json!(saved[name].to_string()),
            None => value.clone(),
        };
        let fields: BTreeMap<_, _> =
            step["fields"].as_object().unwrap().iter().map(|(key, value)| (key, fill(value))).collect();
        let head = json!({
            "code": step["code"], "language": step.get("language").unwrap_or(&json!("JAVA")),
            "version": step.get("version").unwrap_or(&json!(479)), "opaque": self.opaque, "flag": 0, "extFields": fields,
        });
        self.stream.write_all(&frame(head.to_string().as_bytes(), &body_of(step))).unwrap();
    }

    /// Reads until the response to the latest request.
    fn receive(&mut self) -> (Value, Vec<u8>) {
        loop {
            let (head, body) = self.read();
            if head["opaque"] == self.opaque && head["flag"].as_i64().unwrap() & 1 == 1 {
                return (head, body);
            }
        }
    }

    /// Reads the next frame, and records it if it is a notification.
    fn read(&mut self) -> (Value, Vec<u8>) {
        let mut word = || {
            let mut bytes = [0; 4];
            self.stream.read_exact(&mut bytes).unwrap();
            u32::from_be_bytes(bytes)
        };
        let (length, head_length) = (word() as usize, word() as usize & 0xff_ffff);
        let mut bytes = vec![0; length - 4];
        self.stream.read_exact(&mut bytes).unwrap();
        let body = bytes.split_off(head_length);
        let head: Value = serde_json::from_slice(&bytes).unwrap();
        if head["flag"].as_i64().unwrap() & 1 == 0 && head["code"] == RequestCode::NOTIFY_CONSUMER_IDS_CHANGED.0 {
            self.notices.push(head["extFields"]["consumerGroup"].as_str().unwrap().to_owned());
        }
        (head, body)
    }

    /// Waits for `count` notifications, and returns all that have arrived.
    fn notifications(&mut self, count: usize) -> Vec<String> {
        let deadline = Instant::now() + TIMEOUT;
        while self.notices.len() < count && Instant::now() < deadline {
            // Poll with requests, because a plain read would block.
            self.round_trip();
            std::thread::sleep(Duration::from_millis(1));
        }
        // Surplus notifications arrive before the response to the next request.
        self.round_trip();
        std::mem::take(&mut self.notices)
    }

    /// Waits until the broker has suspended a pull.
    fn wait_for_suspended_pull(&mut self) {
        let info = json!({"code": RequestCode::GET_BROKER_RUNTIME_INFO.0, "fields": {}});
        until_blocking("a pull is suspended", || {
            let (_, body) = self.call(&info, &BTreeMap::new());
            serde_json::from_slice::<Value>(&body).unwrap()["table"]["pullRequestsHeld"] == "1"
        });
    }

    fn round_trip(&mut self) {
        let code = RequestCode::GET_CONSUMER_LIST_BY_GROUP.0;
        self.call(&json!({"code": code, "fields": {"consumerGroup": "nobody"}}), &BTreeMap::new());
    }
}

/// Sends a step's request. While the broker has it suspended, other clients send the requests in `meanwhile`.
fn call(clients: &mut [Client], step: &Value, saved: &BTreeMap<String, i64>) -> (Value, Vec<u8>) {
    let index_of = |step: &Value| step["client"].as_u64().unwrap() as usize;
    let sender = index_of(step);
    clients[sender].send(step, saved);
    if let Some(meanwhile) = step.get("meanwhile") {
        clients[index_of(&meanwhile[0])].wait_for_suspended_pull();
        for other in meanwhile.as_array().unwrap() {
            let (head, _) = clients[index_of(other)].call(other, saved);
            assert_eq!(head["code"], 0, "{other}: {head}");
        }
    }
    clients[sender].receive()
}

fn body_of(step: &Value) -> Vec<u8> {
    if let Some(body) = step.get("json") {
        return body.to_string().into_bytes();
    }
    if let Some(bodies) = step.get("inner") {
        return batch_of(bodies.as_array().unwrap().iter().map(|body| body.as_str().unwrap()));
    }
    match step.get("text") {
        Some(text) => text.as_str().unwrap().as_bytes().to_vec(),
        None => vec![b'x'; step.get("bytes").map_or(0, |count| count.as_u64().unwrap() as usize)],
    }
}

/// A JSON body in a form in which equal content is equal: what changes is masked, sets are sorted.
pub(super) fn content(text: &[u8]) -> Value {
    fn mask(value: &mut Value) {
        match value {
            // A JSON text within.
            Value::String(text) if text.starts_with('{') => *text = without_times(text),
            Value::Object(members) => {
                for (name, member) in members.iter_mut() {
                    match &**name {
                        "timestamp" | "lastUpdateTimestamp" | "counter" | "stateVersion" | "physicOffset" => {
                            *member = json!(0)
                        }
                        "clientAddr" => *member = json!("ADDRESS"),
                        _ => mask(member),
                    }
                }
            }
            Value::Array(elements) => {
                elements.iter_mut().for_each(mask);
                elements.sort_by_key(Value::to_string);
            }
            _ => {}
        }
    }
    let mut value = raptormq_protocol::json::parse_value(text).unwrap();
    mask(&mut value);
    value
}

/// A JSON text in which all times are 0.
fn without_times(text: &str) -> String {
    let mut masked = text.to_owned();
    for name in ["\"msgStoreTime\":", "\"bornTime\":", "\"deadTime\":"] {
        if let Some((before, after)) = masked.split_once(name) {
            masked = format!("{before}{name}0{}", after.trim_start_matches(|c: char| c.is_ascii_digit()));
        }
    }
    masked
}

/// A response in the recorder's format.
pub(super) fn recorded_form(code: i64, head: &Value, body: &[u8]) -> Value {
    let mut fields = BTreeMap::new();
    for (key, value) in head["extFields"].as_object().into_iter().flatten().filter(|(key, _)| !key.contains("imestamp"))
    {
        let is_id = key == "msgId" || value.as_str().is_some_and(|value| value.len() >= 32);
        fields.insert(key, if is_id { json!("ID") } else { value.clone() });
    }
    // The recordings omit these, because only some of RocketMQ's rejections have them. All of ours must.
    let is_rejected_send = matches!(code, 10 | 310 | 320) && !matches!(head["code"].as_i64(), Some(0 | 10..=12));
    if is_rejected_send {
        for name in ["MSG_REGION", "TRACE_ON"] {
            assert!(fields.remove(&name.to_owned()).is_some(), "{head}");
        }
    }
    let remark = head["remark"].as_str().unwrap_or_default();
    let remark = match remark.split_once("127.0.0.1:") {
        Some((before, after)) => format!("{before}ADDRESS{}", after.trim_start_matches(|c: char| c.is_ascii_digit())),
        None => remark.to_owned(),
    };
    let mut response = json!({"code": head["code"], "remark": remark, "fields": fields});
    let is_pull =
        [RequestCode::PULL_MESSAGE, RequestCode::LITE_PULL_MESSAGE].iter().any(|pull| i64::from(pull.0) == code);
    if is_pull && !body.is_empty() {
        let found = raptormq_protocol::message::MessageExt::decode_all(body, 8 << 20).unwrap();
        let found: Vec<_> = found.iter().map(|message| (message.queue_id, message.queue_offset)).collect();
        response["messages"] = json!(found);
    } else if !body.is_empty() {
        response["body"] = content(body);
    }
    response
}

#[tokio::test]
async fn responses_match_rocketmqs() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../golden/vectors/serving.json");
    let Value::Array(steps) = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap() else { panic!("a list") };
    let cluster = Cluster::start().await.unwrap();
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| Client::new(cluster.broker_addr())).collect();
    let (mut saved, mut part, mut comparison) = (BTreeMap::new(), &Value::Null, Comparison::default());
    for step in &steps {
        if step.get("part").is_some() {
            part = step;
            continue;
        }
        let code = step["code"].as_i64().unwrap();
        let mut java = step["answer"].clone();
        if let Some(body) = java.get("body") {
            java["body"] = content(body.as_str().unwrap().as_bytes());
        }
        let deadline = Instant::now() + TIMEOUT;
        let mut ours;
        loop {
            let (head, body) = call(&mut clients, step, &saved);
            if let Some(name) = step.get("save") {
                let id = head["extFields"]["msgId"].as_str().unwrap();
                saved.insert(name.as_str().unwrap().to_owned(), i64::from_str_radix(&id[16..], 16).unwrap());
            }
            ours = recorded_form(code, &head, &body);
            if ours == java || step.get("until").is_none() || Instant::now() > deadline {
                break;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        if let Some(changed) = step.get("changed") {
            let changed = changed.as_object().unwrap();
            java["changed"] = json!(changed);
            let notifications = |(client, groups): (&String, &Value)| {
                let count = if step.get("differs").is_some() { 0 } else { groups.as_array().unwrap().len() };
                let notifications = clients[client.parse::<usize>().unwrap()].notifications(count);
                (client.clone(), notifications)
            };
            ours["changed"] = json!(changed.iter().map(notifications).collect::<BTreeMap<_, _>>());
        }
        // A response that quotes an uncaught exception is a bug in RocketMQ, which we do not reproduce.
        let remark = java["remark"].as_str().unwrap();
        if ["Exception", "Cannot invoke", "Index "].iter().any(|text| remark.contains(text)) {
            assert_ne!(java["code"], 0);
            comparison.add_intended(part, step, &ours);
        } else {
            comparison.add(part, step, &java, &ours);
        }
    }
    assert!(steps.len() > 500, "only {} steps", steps.len());
    comparison.finish("serving.json");
    cluster.shutdown().await;
}
