//! The states of messages that the index, the offsets or the reconsume times alone would misreport. The conformance test
//! of the proxy checks every state for every topic type and way of consuming.

use std::time::{Duration, SystemTime};

use raptormq_client::state::MessageSearch;
use raptormq_client::{Admin, Client, Message, MessageQueue};
use raptormq_protocol::body::{SubscriptionGroupConfig, TopicConfig, TopicConfigAndQueueMapping};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{PullMessageRequestHeader, SendMessageRequestHeaderV2, SendMessageResponseHeader};
use raptormq_protocol::message::properties;
use raptormq_protocol::route::{LogicQueueMappingItem, TopicQueueMappingDetail};
use raptormq_remoting::{Request, Response};
use raptormq_testkit::peer::{Pulled, pull_header, send_header};
use raptormq_testkit::{Cluster, Impostor, Peer, TIMEOUT, until};
use serde_json::{Value, json};

use crate::support::{Caller, TestConsole, column};

const LOG_FILE_BYTES: usize = 256 << 10;

/// A broker, and its console.
struct Scene {
    caller: Caller,
    peer: Peer,
    admin: Admin,
    _site: TestConsole,
    cluster: Cluster,
}

impl Scene {
    async fn start(keys: &[(&str, &str)]) -> Scene {
        let cluster = keys.iter().fold(Cluster::builder(), |all, (key, value)| all.set(key, value));
        let cluster = cluster.start().await.unwrap();
        let site = TestConsole::start(&cluster, |_| {});
        let admin = Client::connect(cluster.namesrv_addr()).await.unwrap().admin().with_timeout(TIMEOUT);
        Scene { caller: site.caller(), peer: Peer::new(cluster.broker_addr()), admin, _site: site, cluster }
    }

    /// Creates a topic of one queue, with these fields.
    async fn topic(&self, name: &str, mut fields: Value) {
        let usual = json!({ "topic": name, "readQueues": 1, "writeQueues": 1, "perm": 6 });
        fields.as_object_mut().unwrap().extend(usual.as_object().unwrap().clone());
        self.caller.done("topic/save", fields).await;
        self.caller.until(&format!("topic?topic={name}"), |detail| detail["queues"].is_array()).await;
    }

    /// Returns the recall handle, if the message has one.
    async fn send(&self, topic: &str, id: &str, more: &[(&str, &str)]) -> Option<String> {
        let text = properties::encode([("UNIQ_KEY", id)].into_iter().chain(more.iter().copied()));
        let header = SendMessageRequestHeaderV2 { properties: Some(&text), ..send_header("p", topic) };
        let response = self.peer.ok(Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body("x")).await;
        response.header::<SendMessageResponseHeader<'_>>().unwrap().recall_handle.map(str::to_owned)
    }

    /// Pulls a queue from its start, commits its end, and returns the ids that were received.
    async fn consume(&self, group: &str, topic: &str) -> Vec<String> {
        self.peer.join("client", group, topic, "*").await;
        let (mut ids, mut queue_offset) = (Vec::new(), 0);
        while queue_offset < self.peer.max_offset(topic, 0).await {
            let header = PullMessageRequestHeader { queue_offset, ..pull_header(group, topic) };
            let pulled = Pulled::of(self.peer.call(Request::new(RequestCode::PULL_MESSAGE).header(&header)).await);
            ids.extend(pulled.messages.iter().map(|message| message.unique_key().unwrap().to_owned()));
            queue_offset = pulled.header.next_begin_offset;
        }
        self.admin.commit_offset(self.cluster.broker_addr(), group, &queue(topic), queue_offset).await.unwrap();
        ids
    }

    /// Needs commit log files of `LOG_FILE_BYTES`.
    async fn expire_first_file(&self) {
        self.peer.create_topic("Filler", 1).await;
        for _ in 0..2 {
            self.peer.send("Filler", 0, vec![0; LOG_FILE_BYTES / 2]).await;
        }
        let first = self.cluster.store_directory().join("commitlog").join("0".repeat(20));
        std::fs::File::open(&first).unwrap().set_modified(SystemTime::now() - Duration::from_secs(100 * 3600)).unwrap();
        until("the first file expires", async || {
            self.peer.ok(Request::new(RequestCode::DELETE_EXPIRED_COMMITLOG)).await;
            !first.exists()
        })
        .await;
    }

    /// The state of a message, requested as the page "Where is my message?" does.
    async fn state(&self, id: &str) -> Value {
        let found = self.caller.until(&format!("messages/find?query={id}"), |found| found["rows"][0].is_object()).await;
        let row = &found["rows"][0];
        let location = row["location"].as_object().into_iter().flatten().filter(|(key, _)| *key != "topic");
        let location: String = location.map(|(key, value)| format!("&{key}={}", text(value))).collect();
        self.caller.get(&format!("message/state?topic={}&id={id}{location}", text(&row["topic"]))).await
    }

    /// Each group with its state and its reason.
    async fn groups(&self, id: &str) -> Value {
        let state = self.state(id).await;
        let groups = state["groups"].as_array().unwrap_or_else(|| panic!("{state}"));
        groups.iter().map(|group| (text(&group["group"]), json!([group["state"], group["reason"]]))).collect()
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn queue(topic: &str) -> MessageQueue {
    MessageQueue { topic: topic.into(), broker_name: "broker-a".into(), queue_id: 0 }
}

#[tokio::test]
async fn a_compacted_topic_is_found_as_its_consumers_receive_it() {
    let scene = Scene::start(&[
        ("mappedFileSizeCommitLog", &LOG_FILE_BYTES.to_string()),
        ("compactionScheduleInternal", "100"),
        ("compactionMinDirtyPercent", "0"),
        ("cleanResourceInterval", "100"),
        ("flushIntervalCommitLog", "50"),
    ])
    .await;
    scene.topic("Prices", json!({ "compacted": true })).await;
    scene.send("Prices", "milk1", &[("KEYS", "milk")]).await;
    assert_eq!(scene.consume("early", "Prices").await, ["milk1"]);
    scene.send("Prices", "bread1", &[("KEYS", "bread")]).await;
    scene.send("Prices", "bread2", &[("KEYS", "bread")]).await;
    until("the first price is replaced", async || {
        let pulled = scene.peer.pull("Prices", 0, 0).await;
        pulled.messages.iter().map(|message| message.unique_key().unwrap()).eq(["milk1", "bread2"])
    })
    .await;
    assert_eq!(scene.consume("later", "Prices").await, ["milk1", "bread2"]);
    let groups = scene.groups("bread1").await;
    assert_eq!([&groups["early"][1], &groups["later"]], [&json!("compacted"), &json!(["unknown", "compacted"])]);

    scene.expire_first_file().await;
    assert_eq!(scene.consume("new", "Prices").await, ["milk1", "bread2"]);
    for query in ["bread", "bread&topic=Prices", "bread2"] {
        let found = scene.caller.get(&format!("messages/find?query={query}")).await;
        assert_eq!((column(&found["rows"], "id"), &found["truncated"]), (vec![json!("bread2")], &json!(false)));
        assert_eq!(found["rows"][0]["message"]["body"], "x");
    }
    let groups = scene.groups("milk1").await;
    assert_eq!([&groups["new"], &groups["early"]], [&json!(["consumed", null]), &json!(["unknown", "retriesExpired"])]);
}

#[tokio::test]
async fn a_backlog_that_has_outlived_the_index_is_found_by_key_and_by_id() {
    let file_bytes = LOG_FILE_BYTES.to_string();
    let keys = [
        ("mappedFileSizeCommitLog", file_bytes.as_str()),
        ("cleanResourceInterval", "100"),
        ("flushIntervalCommitLog", "50"),
    ];
    let scene = Scene::start(&keys).await;
    scene.topic("Orders", json!({})).await;
    assert!(scene.consume("late", "Orders").await.is_empty());
    scene.send("Orders", "old", &[("KEYS", "order-1")]).await;
    scene.expire_first_file().await;
    scene.send("Orders", "new", &[("KEYS", "order-1")]).await;

    assert_eq!(scene.groups("old").await["late"][0], "waiting");
    scene.caller.until("messages/find?query=order-1", |found| column(&found["rows"], "id").len() == 2).await;
    let search = async |query: &str, ids: &[&str]| {
        let path = format!("messages/search?topic=Orders&{query}");
        scene.caller.until(&path, |page| column(&page["messages"], "id") == ids).await;
    };
    search("key=order-1", &["new", "old"]).await;
    search("id=old", &["old"]).await;
}

#[tokio::test]
async fn the_outdated_offset_of_a_queue_that_has_moved_does_not_make_a_message_wait() {
    let scene = Scene::start(&[]).await;
    let items = [(0, "broker-a", 0), (1, "broker-b", 100)].map(|(generation, name, logic_offset)| {
        LogicQueueMappingItem { bname: Some(name.into()), generation, logic_offset, queue_id: 0, ..Default::default() }
    });
    let map = async |item_count: usize| {
        let mapping = TopicQueueMappingDetail {
            bname: Some("broker-a".into()),
            topic: Some("S".into()),
            epoch: item_count as i64,
            total_queues: 1,
            hosted_queues: [(0, items[..item_count].to_vec())].into(),
            ..Default::default()
        };
        let topic =
            TopicConfig { topic_name: "S".into(), read_queue_nums: 1, write_queue_nums: 1, ..Default::default() };
        let topic = TopicConfigAndQueueMapping { mapping_detail: Some(mapping), topic };
        scene.admin.put_static_topic(scene.cluster.broker_addr(), &topic, false).await.unwrap();
    };
    map(1).await;
    scene.send("S", "read", &[]).await;
    assert_eq!(scene.consume("g", "S").await, ["read"]);
    scene.send("S", "left", &[]).await;
    assert_eq!(scene.groups("left").await["g"][0], "waiting");
    map(2).await;
    assert_eq!(scene.groups("read").await["g"], json!(["consumed", null]));
    assert_eq!(scene.groups("left").await["g"], json!(["unknown", "queueMoved"]));
}

#[tokio::test]
async fn a_waiting_message_has_the_cause_of_its_groups_page() {
    let scene = Scene::start(&[]).await;
    scene.topic("T", json!({})).await;
    let groups = [("absent", true, "noConsumer"), ("disabled", false, "disabled")];
    for (group, is_enabled, _) in groups {
        scene.caller.done("group/save", json!({ "group": group, "config": { "consumeEnable": is_enabled } })).await;
        scene.admin.commit_offset(scene.cluster.broker_addr(), group, &queue("T"), 0).await.unwrap();
    }
    scene.send("T", "m", &[]).await;
    assert_eq!(scene.consume("reading", "T").await, ["m"]);
    for (index, (group, _, code)) in groups.into_iter().enumerate() {
        let page = scene
            .caller
            .until(&format!("group?group={group}"), |page| page["diagnosis"]["cause"]["code"] == code)
            .await;
        assert_eq!(scene.state("m").await["groups"][index]["cause"], page["diagnosis"]["cause"]);
    }
    let reading = &scene.state("m").await["groups"][2];
    assert_eq!([&reading["state"], &reading["cause"]], [&json!("consumed"), &Value::Null]);
}

#[tokio::test]
async fn a_timer_message_that_is_recalled_and_resent_has_the_state_of_the_second_send() {
    let scene = Scene::start(&[("recallMessageEnable", "true")]).await;
    scene.topic("T", json!({})).await;
    let due_ms = (jiff::Timestamp::now().as_second() + 1800) * 1000;
    let [due, later] = [due_ms, due_ms + 60_000].map(|time_ms| time_ms.to_string());
    for (id, again, status, due_time, events) in [
        ("kept", None, "recalled", json!(due_ms), &["sent", "recalled"][..]),
        ("same", Some(&[("TIMER_DELIVER_MS", &*due)][..]), "scheduled", json!(due_ms), &["sent", "recalled", "resent"]),
        (
            "later",
            Some(&[("TIMER_DELIVER_MS", &*later)]),
            "scheduled",
            json!(due_ms + 60_000),
            &["sent", "recalled", "resent"],
        ),
        ("now", Some(&[]), "stored", json!(null), &["sent", "recalled", "resent"]),
        ("soon", Some(&[("TIMER_DELAY_MS", "2000")]), "stored", json!("any"), &["sent", "recalled", "resent", "due"]),
    ] {
        let handle = scene.send("T", id, &[("TIMER_DELIVER_MS", &due)]).await.unwrap();
        scene
            .peer
            .ok(Request::new(RequestCode::RECALL_MESSAGE).field("topic", "T").field("recallHandle", &handle))
            .await;
        if let Some(properties) = again {
            scene.send("T", id, properties).await;
        }
        let state = until(id, async || Some(scene.state(id).await).filter(|state| state["status"] == status)).await;
        assert_eq!(column(&state["events"], "kind"), events, "{id}");
        assert!(due_time == "any" || state["dueTime"] == due_time, "{id}: {state}");
    }
    assert_eq!(scene.consume("g", "T").await, ["now", "soon"]);
    assert_eq!(scene.groups("soon").await, json!({ "g": ["consumed", null] }));
}

#[tokio::test]
async fn a_dead_letter_has_the_attempts_that_the_application_saw() {
    let scene = Scene::start(&[("reviveInterval", "20")]).await;
    scene.topic("T", json!({})).await;
    let client = Client::connect(scene.cluster.namesrv_addr()).await.unwrap();
    for (group, is_ordered) in [("popping", false), ("ordered", true)] {
        let config = json!({ "retryMaxTimes": 1, "consumeMessageOrderly": is_ordered });
        scene.caller.done("group/save", json!({ "group": group, "config": config })).await;
    }
    scene.send("T", "failing", &[]).await;
    let check = async |group: &str| {
        let consumer = client.simple_consumer(group).subscribe("T", "*").invisible_time(TIMEOUT).start().await.unwrap();
        let (mut received, path) = (0, format!("deadletters?group={group}"));
        let letters = until("a dead letter", async || {
            for delivery in consumer.receive(1, Duration::from_millis(200)).await.unwrap() {
                received += 1;
                delivery.change_invisible_time(Duration::from_millis(100)).await.unwrap();
            }
            Some(scene.caller.get(&path).await).filter(|letters| letters["rows"][0].is_object())
        })
        .await;
        assert_eq!((received, &letters["rows"][0]["message"]["attempts"]), (2, &json!(2)), "{group}");
    };
    tokio::join!(check("popping"), check("ordered"));
}

#[tokio::test]
async fn only_the_routes_that_reach_a_group_are_offered_for_a_resend() {
    let scene = Scene::start(&[]).await;
    scene.topic("T", json!({ "messageType": "LITE" })).await;
    let attributes = json!({ "+lite.bind.topic": "T" });
    scene.caller.done("group/save", json!({ "group": "lite", "config": { "attributes": attributes } })).await;
    let offline = SubscriptionGroupConfig { group_name: "offline".into(), ..SubscriptionGroupConfig::default() };
    scene.admin.put_group(scene.cluster.broker_addr(), &offline).await.unwrap();
    scene.admin.commit_offset(scene.cluster.broker_addr(), "offline", &queue("T"), 0).await.unwrap();
    scene
        .admin
        .send_to(scene.cluster.broker_addr(), &queue("T"), "p", &Message::new("T", "x").lite_topic("a"))
        .await
        .unwrap();
    scene.peer.join("client", "push", "T", "*").await;
    scene.peer.join("client", "elsewhere", "Other", "*").await;
    for (group, routes) in [
        ("lite", &["topic"][..]),
        ("elsewhere", &["topic", "direct"]),
        ("offline", &["retry", "topic"]),
        ("push", &["retry", "topic", "direct"]),
    ] {
        let path = format!("message/routes?group={}&topic=T&broker=broker-a&queueId=0&offset=0", group);
        assert_eq!(scene.caller.get(&path).await["routes"], json!(routes), "{group}");
    }
}

#[tokio::test]
async fn a_resend_that_would_miss_the_lmq_of_a_group_is_neither_offered_nor_settles_its_dead_letter() {
    let scene = Scene::start(&[("enableLmq", "true"), ("enableMultiDispatch", "true")]).await;
    scene.topic("T", json!({})).await;
    scene.send("T", "m", &[("INNER_MULTI_DISPATCH", "%LMQ%a")]).await;
    until("the LMQ has it", async || scene.peer.max_offset("%LMQ%a", 0).await == 1).await;
    for (group, topic, routes) in [("light", "%LMQ%a", &[][..]), ("plain", "T", &["retry", "topic"])] {
        scene.caller.done("group/save", json!({ "group": group, "config": {} })).await;
        scene.admin.commit_offset(scene.cluster.broker_addr(), group, &queue(topic), 1).await.unwrap();
        let log_offset = scene.peer.pull("T", 0, 0).await.messages[0].commit_log_offset.to_string();
        let send_back = Request::new(RequestCode::CONSUMER_SEND_MSG_BACK).field("offset", &log_offset);
        scene.peer.ok(send_back.field("group", group).field("delayLevel", "-1")).await;
        let path = format!("message/routes?group={group}&topic=%25DLQ%25{group}&broker=broker-a&queueId=0&offset=0");
        scene.caller.until(&path, |offered| offered["routes"] == json!(routes)).await;
        for via in ["retry", "topic"] {
            let letter = json!({ "topic": format!("%DLQ%{group}"), "broker": "broker-a", "queueId": 0, "offset": 0 });
            let request = json!({ "group": group, "via": via, "messages": [letter] });
            let result = &scene.caller.post("message/resend", request).await["results"][0];
            let expected = if routes.is_empty() { json!([false, "lmqConsumer"]) } else { json!([true, null]) };
            assert_eq!(json!([result["ok"], result["reason"]]), expected, "{group} via {via}: {result}");
        }
    }
}

#[tokio::test]
async fn a_miss_is_incomplete_if_a_broker_has_searched_a_compacted_topic_only_by_its_index() {
    let scene = Scene::start(&[]).await;
    scene.topic("Prices", json!({ "compacted": true })).await;
    scene.topic("T", json!({})).await;
    let old_report = r#"{"copies":[],"groups":{},"isTruncated":false,"isUnindexed":false}"#;
    for (name, code) in [("earlier", ResponseCode::SUCCESS), ("java", ResponseCode::REQUEST_CODE_NOT_SUPPORTED)] {
        let respond = move |request: &Request| {
            (request.code == RequestCode::FIND_MESSAGES).then(|| Response::new(code).body(old_report))
        };
        let other = Impostor::start(scene.cluster.broker_addr(), respond);
        other.register(scene.cluster.namesrv_addr(), name).await;
        for topics in [&[][..], &["Prices"], &["Prices", "T"], &["T"]] {
            let mut search = MessageSearch::new("bread");
            search.topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
            let failures = scene.admin.find_messages(&search).await.unwrap().failures;
            let error_of = |broker| failures.iter().find(|own| own.broker == broker).map(|own| own.error.to_string());
            assert_eq!(error_of(name).map(|text| text.contains("Prices")), (topics != ["T"]).then_some(true));
            assert_eq!(error_of("broker-a"), None);
        }
    }
}

#[tokio::test]
async fn a_lite_message_in_the_bucket_waits_or_is_unknown_with_a_reason() {
    let bucket = tempfile::tempdir().unwrap();
    let scene = Scene::start(&[
        ("tieredStoreUrl", &format!("file://{}", bucket.path().display())),
        ("tieredStoreUploadInterval", "1"),
        ("mappedFileSizeCommitLog", &LOG_FILE_BYTES.to_string()),
        ("cleanResourceInterval", "100"),
        ("flushIntervalCommitLog", "50"),
        ("liteTtlCheckInterval", "1000"),
        ("minLiteTTl", "0"),
    ])
    .await;
    scene.topic("T", json!({ "messageType": "LITE" })).await;
    let config = json!({ "attributes": { "+lite.bind.topic": "T" } });
    scene.caller.done("group/save", json!({ "group": "g", "config": config })).await;
    scene.send("T", "passed", &[("__LITE_TOPIC", "a")]).await;
    assert_eq!(scene.groups("passed").await["g"], json!(["waiting", null]));
    let skip = Request::new(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET).field("topic", "T").field("group", "g");
    scene.peer.ok(skip.field("timestamp", "-1").field("isForce", "true")).await;
    assert_eq!(scene.groups("passed").await["g"], json!(["unknown", "untracked"]));
    scene.send("T", "pending", &[("__LITE_TOPIC", "b")]).await;
    scene.expire_first_file().await;
    until("the entry is dropped", async || scene.groups("passed").await["g"] == json!(["unknown", "queueExpired"]))
        .await;
    assert_eq!(scene.groups("pending").await["g"], json!(["waiting", null]));
}
