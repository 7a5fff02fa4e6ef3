//! The rules that every change obeys, checked for each operation at two real broker groups.

use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_client::{Admin, Client};
use raptormq_operations::definitions::{Consent, Tool};
use raptormq_protocol::code::RequestCode;
use raptormq_testkit::{Cluster, Peer, until};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::support::{Caller, TestConsole, column, row};

const PROVIDER: &str = "org.apache.rocketmq.auth.authentication.provider.LocalAuthenticationMetadataProvider";

/// A route, its arguments, and the request that makes its change at a broker.
type Change = (&'static str, Value, RequestCode);

/// Each change needs those before it, and none after it.
fn changes() -> Vec<Change> {
    let topic = json!({ "topic": "New", "mode": "create", "readQueues": 1, "writeQueues": 1, "perm": 6 });
    let policy = json!({ "subject": "User:app", "resource": "Topic:T", "actions": ["Pub"], "decision": "Allow" });
    let limit = json!({ "scope": "topic", "name": "T", "rates": { "sendMessages": "5000" } });
    vec![
        ("topic/save", topic, RequestCode::UPDATE_AND_CREATE_TOPIC),
        ("topic/save", json!({ "topic": "T", "mode": "edit", "readQueues": 2 }), RequestCode::UPDATE_AND_CREATE_TOPIC),
        ("topic/retention/save", json!({ "topic": "T", "hours": 5 }), RequestCode::UPDATE_AND_CREATE_TOPIC),
        ("group/save", json!({ "group": "h", "mode": "create" }), RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP),
        ("group/mode", json!({ "group": "g", "topic": "T", "mode": "POP" }), RequestCode::SET_MESSAGE_REQUEST_MODE),
        ("group/clone", json!({ "group": "h", "from": "g" }), RequestCode::CLONE_GROUP_OFFSET),
        ("group/reset", json!({ "group": "g", "topic": "T", "time": -1 }), RequestCode::INVOKE_BROKER_TO_RESET_OFFSET),
        ("group/coldreads", json!({ "group": "g", "threshold": 9 }), RequestCode::UPDATE_COLD_DATA_FLOW_CTR_CONFIG),
        ("limits/save", limit, RequestCode::UPDATE_BROKER_CONFIG),
        ("acl/user/save", json!({ "username": "app", "password": "secret" }), RequestCode::AUTH_CREATE_USER),
        ("acl/policy/save", policy, RequestCode::AUTH_UPDATE_ACL),
        ("acl/policy/delete", json!({ "subject": "User:app" }), RequestCode::AUTH_DELETE_ACL),
        ("acl/user/delete", json!({ "username": "app" }), RequestCode::AUTH_DELETE_USER),
        ("topic/purge", json!({ "topic": "T", "id": 7 }), RequestCode::PURGE_TOPIC),
        ("group/delete", json!({ "groups": ["g"] }), RequestCode::DELETE_SUBSCRIPTIONGROUP),
        ("topic/delete", json!({ "topics": ["T"] }), RequestCode::DELETE_TOPIC_IN_BROKER),
    ]
}

/// The brokers `near` and `far`. Each has the topic T with one message, which the group g has not consumed.
struct Site {
    near: Cluster,
    far: Cluster,
    admin: Admin,
    caller: Caller,
    /// The next request to `far` with this code is carried out, and then its connection is cut.
    lost: Arc<Mutex<Option<RequestCode>>>,
    _console: TestConsole,
}

impl Site {
    async fn start() -> Site {
        let broker = |name| {
            let builder = Cluster::builder().set("brokerName", name).set("enableTopicReserveTime", "true");
            builder.set("authenticationMetadataProvider", PROVIDER)
        };
        let near = broker("near").start().await.unwrap();
        let far = broker("far").set("namesrvAddr", near.namesrv_addr()).set("brokerIP1", "127.0.0.2");
        let far = far.start().await.unwrap();

        let lost = Arc::default();
        let listener = TcpListener::bind(far.broker_addr().replace("127.0.0.1", "127.0.0.2")).await.unwrap();
        tokio::spawn(relay(listener, far.broker_addr().to_owned(), Arc::clone(&lost)));

        let admin = Client::builder().namesrv(near.namesrv_addr()).connect().await.unwrap().admin();
        let console = TestConsole::start(&near, |options| options.collects = false);
        let site = Site { near, far, admin, caller: console.caller(), lost, _console: console };
        for cluster in [&site.near, &site.far] {
            let peer = Peer::new(cluster.broker_addr());
            peer.create_topic("T", 1).await;
            peer.send("T", 0, "x").await;
        }
        site.caller.until("topic?topic=T", |topic| topic["queues"].as_array().is_some_and(|all| all.len() == 2)).await;

        site.caller.done("group/save", json!({ "group": "g" })).await;
        site.caller.done("group/reset", json!({ "group": "g", "topic": "T", "time": 0 })).await;
        site
    }

    /// The read queues and the permission of T at `near` and at `far`.
    async fn settings(&self) -> Vec<(i32, i32)> {
        let mut all = Vec::new();
        for cluster in [&self.near, &self.far] {
            let config = self.admin.topic_config(cluster.broker_addr(), "T").await.unwrap();
            all.push((config.read_queue_nums, config.perm));
        }
        all
    }

    async fn messages(&self, topic: &str) -> Value {
        self.caller.get(&format!("messages/search?topic={topic}")).await["messages"].clone()
    }
}

async fn relay(listener: TcpListener, broker: String, lost: Arc<Mutex<Option<RequestCode>>>) {
    while let Ok((client, _)) = listener.accept().await {
        tokio::spawn(pass(client, broker.clone(), Arc::clone(&lost)));
    }
}

async fn pass(client: TcpStream, address: String, lost: Arc<Mutex<Option<RequestCode>>>) -> std::io::Result<()> {
    let (mut requests, mut to_client) = client.into_split();
    let (mut responses, mut to_broker) = TcpStream::connect(&address).await?.into_split();
    let forward = async {
        loop {
            let length = requests.read_u32().await?;
            let mut frame = vec![0; length as usize];
            requests.read_exact(&mut frame).await?;

            let is_dry_run = String::from_utf8_lossy(&frame).contains("dryRun");
            let is_lost = !is_dry_run && lost.lock().take_if(|code| *code == code_of(&frame)).is_some();
            let frame = [&length.to_be_bytes()[..], &frame].concat();
            if is_lost {
                let mut private = TcpStream::connect(&address).await?;
                private.write_all(&frame).await?;
                return private.read_u32().await.map(drop);
            }
            to_broker.write_all(&frame).await?;
        }
    };

    tokio::select! {
        forwarded = forward => forwarded,
        copied = tokio::io::copy(&mut responses, &mut to_client) => copied.map(drop),
    }
}

fn code_of(frame: &[u8]) -> RequestCode {
    if frame[0] == 1 {
        return RequestCode(i16::from_be_bytes([frame[4], frame[5]]).into());
    }
    let header: Value = serde_json::Deserializer::from_slice(&frame[4..]).into_iter().next().unwrap().unwrap();
    RequestCode(header["code"].as_i64().unwrap() as i32)
}

/// Everything in a response that keeps it from being "done".
fn failures(response: &Value) -> String {
    let failed = response["results"].as_array().into_iter().flatten().filter(|result| result["ok"] == false);
    let errors = response["errors"].as_array().into_iter().flatten();
    failed.chain(errors).chain(response.get("error")).map(Value::to_string).collect()
}

#[tokio::test]
async fn a_change_names_the_broker_that_it_has_missed_and_is_not_done() {
    for has_seen_the_broker in [true, false] {
        let mut site = Site::start().await;
        site.far.stop_broker().await;
        site.caller.until("brokers", |all| row(all, "far")["registered"] == false).await;

        let new_console = TestConsole::start(&site.near, |_| {});
        let caller = if has_seen_the_broker { site.caller.clone() } else { new_console.caller() };
        for (route, arguments, _) in changes() {
            let response = caller.post(route, arguments).await;
            assert!(failures(&response).contains("far"), "{route}, {has_seen_the_broker}: {response}");
        }

        let limits = caller.get("acl/user/limits?name=app").await;
        assert_eq!(column(&limits["errors"], "broker"), ["far"]);
    }
}

#[tokio::test]
async fn a_lost_response_is_unknown_and_the_change_can_be_repeated() {
    let site = Site::start().await;
    for (route, arguments, code) in changes() {
        *site.lost.lock() = Some(code);
        let response = site.caller.post(route, arguments.clone()).await;
        assert!(failures(&response).contains("unknown"), "{route}: {response}");

        // This message came after the first attempt, so a repeated purge must keep it.
        Peer::new(site.far.broker_addr()).send("T", 0, "later").await;
        let response = site.caller.post(route, arguments).await;
        if route == "acl/policy/delete" {
            assert!(failures(&response).contains("The acl is not exist"), "{response}");
            continue;
        }
        assert_eq!(failures(&response), "", "{route}");
        if route == "topic/purge" {
            assert_eq!(column(&site.messages("T").await, "body"), ["later"]);
        }
    }
}

#[tokio::test]
async fn a_creation_overwrites_nothing() {
    let site = Site::start().await;
    site.caller.done("group/save", json!({ "group": "g", "config": { "retryMaxTimes": 3 } })).await;
    site.caller.done("acl/user/save", json!({ "username": "root", "password": "secret", "userType": "Super" })).await;

    for (route, mut arguments) in [
        ("topic/save", json!({ "topic": "T", "readQueues": 4, "writeQueues": 4, "perm": 6 })),
        ("group/save", json!({ "group": "g" })),
        ("acl/user/save", json!({ "username": "root", "password": "other", "userType": "Normal" })),
    ] {
        arguments["mode"] = "create".into();
        assert_eq!(site.caller.post(route, arguments).await["error"]["code"], "exists", "{route}");
    }
    assert_eq!(site.settings().await, [(1, 6); 2]);
    assert_eq!(site.caller.get("group?group=g").await["configs"][0]["config"]["retryMaxTimes"], 3);

    for action in ["Pub", "Sub"] {
        let entry = json!({
            "subject": "User:root", "resource": "Topic:T", "actions": [action], "decision": "Allow", "mode": "create",
        });
        site.caller.done("acl/policy/save", entry).await;
    }
    let acl = &site.caller.get("acl").await["v2"];
    assert_eq!(column(&acl["users"], "userType"), ["Super"]);
    assert_eq!(acl["policies"][0]["actions"].as_array().unwrap().len(), 2, "{acl}");
}

#[tokio::test]
async fn an_edit_changes_only_what_it_names_and_creates_nothing() {
    let site = Site::start().await;
    site.caller.done("topic/save", json!({ "topic": "T", "mode": "edit", "perm": 4, "brokers": ["far"] })).await;
    site.caller.done("topic/save", json!({ "topic": "T", "mode": "edit", "readQueues": 3, "writeQueues": 3 })).await;
    assert_eq!(site.settings().await, [(3, 6), (3, 4)]);

    for (route, arguments) in [
        ("topic/save", json!({ "topic": "Other", "mode": "edit", "readQueues": 1, "writeQueues": 1, "perm": 6 })),
        ("group/save", json!({ "group": "other", "mode": "edit" })),
        ("acl/user/save", json!({ "username": "other", "mode": "edit", "password": "secret" })),
    ] {
        assert_eq!(site.caller.post(route, arguments).await["error"]["code"], "notFound", "{route}");
    }
}

#[tokio::test]
async fn a_selection_means_the_messages_that_were_shown_and_is_resent_once() {
    let site = Site::start().await;
    site.caller.done("topic/save", json!({ "topic": "U", "readQueues": 1, "writeQueues": 1, "perm": 6 })).await;
    site.caller.until("topic?topic=U", |topic| topic["queues"].as_array().is_some_and(|all| all.len() == 2)).await;
    let shown = site.messages("T").await;

    let resend = json!({ "messages": shown, "via": "topic", "topic": "U", "unlessResentAfter": 0 });
    site.caller.done("message/resend", resend.clone()).await;
    assert_eq!(column(&site.caller.post("message/resend", resend).await["results"], "reason"), ["alreadyResent"; 2]);

    site.caller.done("topic/purge", json!({ "topic": "T", "id": 7 })).await;
    Peer::new(site.near.broker_addr()).send("T", 0, "new").await;
    let resent = site.caller.post("message/resend", json!({ "messages": shown, "via": "topic", "topic": "U" })).await;
    assert_eq!(column(&resent["results"], "ok"), [false; 2]);
    let export = site.caller.post("messages/export", json!({ "messages": shown, "format": "json" })).await;
    assert_eq!(export["error"]["code"], "notFound");
    assert_eq!(column(&site.messages("U").await, "body"), ["x"; 2]);
}

#[tokio::test]
async fn a_preview_equals_its_effect() {
    let site = Site::start().await;
    let skip = |is_dry_run| json!({ "group": "g", "topic": "T", "time": -1, "dryRun": is_dry_run });
    let preview = site.caller.post("group/reset", skip(true)).await;
    assert_eq!([&preview["skipped"], &preview["repeated"]], [2, 0]);
    assert_eq!(site.caller.post("group/reset", skip(false)).await, preview);
}

#[tokio::test]
async fn a_topic_that_is_deleted_from_one_broker_is_sent_to_the_other() {
    let site = Site::start().await;
    site.caller.done("topic/delete", json!({ "topics": ["T"], "brokers": ["far"] })).await;

    let queues = [site.admin.publish_queues("T").await.unwrap(), site.admin.subscribe_queues("T").await.unwrap()];
    assert_eq!(Vec::from_iter(queues.iter().flatten().map(|(queue, _)| &queue.broker_name)), ["near"; 2]);
}

#[tokio::test]
async fn a_new_topic_names_the_limit_that_its_name_still_has() {
    let site = Site::start().await;
    site.caller.done("limits/save", json!({ "scope": "topic", "name": "T", "rates": { "sendMessages": "5" } })).await;
    site.caller.done("topic/delete", json!({ "topics": ["T"] })).await;

    let created =
        site.caller.done("topic/save", json!({ "topic": "T", "readQueues": 1, "writeQueues": 1, "perm": 6 })).await;
    assert!(created["results"][0]["detail"].as_str().unwrap().contains("has a limit for this name"), "{created}");
}

#[tokio::test]
async fn the_dashboard_names_a_broker_that_alone_enforces_no_permissions() {
    let enforcing = Cluster::builder().set("authenticationEnabled", "true").set("authorizationEnabled", "true");
    let enforcing = enforcing.set("initAuthenticationUser", r#"{"username":"root","password":"hush-root"}"#);
    let enforcing = enforcing.set("authenticationMetadataProvider", PROVIDER).start().await.unwrap();
    let open = Cluster::builder().set("brokerName", "open").set("namesrvAddr", enforcing.namesrv_addr());
    let _open = open.start().await.unwrap();

    let site = TestConsole::start(&enforcing, |options| {
        options.access_key = "root".into();
        options.secret_key = "hush-root".into();
    });
    until("the finding", async || {
        let findings = site.caller().get("overview").await["findings"].as_array()?.clone();
        findings.into_iter().find(|one| one["kind"] == "permissionsNotEnforced" && one["subject"] == "open")
    })
    .await;
}

#[tokio::test]
async fn a_fifo_topic_reaches_another_broker_only_without_a_backlog() {
    let site = Site::start().await;
    let topic = json!({
        "topic": "F", "readQueues": 1, "writeQueues": 1, "perm": 6, "messageType": "FIFO", "brokers": ["near"],
    });
    site.caller.done("topic/save", topic).await;

    let file = b"version: 1\ntopics:\n  F:\n    queues: 1\n    message.type: FIFO\n";
    let report = Tool::new(&site.admin).diff(file, &Consent::default()).await.unwrap();
    assert!(report.differs && report.warnings.is_empty(), "{:?}", report.warnings);

    let route = site.admin.topic_route("F").await.unwrap();
    raptormq_testkit::Peer::new(&route.broker_datas[0].broker_addrs[&0]).send("F", 0, "created").await;
    let error = Tool::new(&site.admin).diff(file, &Consent::default()).await.err().unwrap();
    assert!(error.to_string().contains("would move the keys of the FIFO or lite topic F"), "{error}");

    let extended = json!({ "topic": "F", "readQueues": 1, "writeQueues": 1, "perm": 6, "messageType": "FIFO" });
    assert!(!(200..300).contains(&site.caller.request("topic/save", Some(extended)).await.status_code));
    assert_eq!(site.admin.topic_route("F").await.unwrap(), route);
}

#[tokio::test]
async fn a_broker_that_has_deleted_a_topic_keeps_no_other_change_from_it() {
    let site = Site::start().await;
    site.admin.put_kv_config("ORDER_TOPIC_CONFIG", "T", "near:1;far:1").await.unwrap();
    site.caller.done("topic/delete", json!({ "topics": ["T"], "brokers": ["far"] })).await;
    assert_eq!(site.admin.kv_config("ORDER_TOPIC_CONFIG", "T").await.unwrap(), "near:1;far:0");

    site.caller.done("topic/retention/save", json!({ "topic": "T", "hours": 5 })).await;
    let moves = site.caller.post("group/reset", json!({ "group": "g", "topic": "T", "time": -1 })).await;
    assert_eq!(failures(&moves), "");
    assert_eq!(moves["skipped"], 1);
}

#[tokio::test]
async fn a_reset_gives_the_group_to_a_broker_that_lacks_it() {
    let site = Site::start().await;
    site.caller
        .done("group/save", json!({ "group": "h", "config": { "retryMaxTimes": 3 }, "brokers": ["near"] }))
        .await;

    let moves = site.caller.post("group/reset", json!({ "group": "h", "topic": "T", "time": -1 })).await;
    assert_eq!(failures(&moves), "");
    let config = site.admin.group_config(site.far.broker_addr(), "h").await.unwrap();
    assert_eq!(config.unwrap().retry_max_times, 3);
}

#[tokio::test]
async fn a_search_in_a_queue_that_does_not_exist_says_so() {
    let site = Site::start().await;
    for place in ["broker=typo", "broker=far&queueId=7"] {
        let response = site.caller.get(&format!("messages/search?topic=T&offset=0&{place}")).await;
        assert_eq!(response["error"]["code"], "notFound", "{place}: {response}");
    }
}
