//! No gRPC call bypasses the broker's access control, even though the proxy's own settings enable none.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message as _;
use raptormq_auth::PlainAcl;
use raptormq_grpc as pb;
use raptormq_grpc::telemetry_command::Command;
use raptormq_protocol::code::RequestCode;
use raptormq_proxy::access::{Access, AskBrokers, Checks, Origin};
use raptormq_remoting::Request;
use raptormq_testkit::{Peer, grpc_signature, rejections, request_table};

use crate::receiving::{ack, receive, receive_request, take};
use crate::support::{Client, Fixture, Mode, Queues, call, code, consumer, plain, producer, until};
use crate::transport::{Raw, data, prefixed};

pub(crate) const ACCOUNTS: &str = "
accounts:
- {accessKey: operator, secretKey: '12345678', admin: true}
- {accessKey: outsider, secretKey: '12345678', defaultTopicPerm: DENY, defaultGroupPerm: DENY}
- accessKey: shopping
  secretKey: '12345678'
  defaultTopicPerm: DENY
  defaultGroupPerm: DENY
  topicPerms: ['T=PUB|SUB']
  groupPerms: ['G=SUB']
";
/// Clients send their local time here.
static DATE: LazyLock<String> = LazyLock::new(|| grpc_signature::date(14));
pub(crate) const PASSWORD: &str = "12345678";

pub(crate) fn signed(client: &Client, user: &str, password: &str) -> Client {
    client.with("x-mq-date-time", &DATE).with("authorization", &authorization(user, password))
}

fn authorization(user: &str, password: &str) -> String {
    grpc_signature::authorization(&DATE, user, password)
}

/// The code of a unary call with these fields.
macro_rules! code_of {
    ($client:ident.$rpc:ident($request:ident { $($field:ident),* })) => {
        code(call!($client.$rpc(pb::$request { $($field: $field.clone(),)* ..Default::default() })).status)
    };
}

async fn settings_code(client: &Client, settings: pb::Settings) -> i32 {
    let mut stream = client.telemetry().await;
    stream.send(Command::Settings(settings));
    code(stream.next().await.unwrap().unwrap().status)
}

async fn topic_calls(client: &Client, name: &str) -> [i32; 4] {
    let topic = pb::resource(name);
    [
        code(client.send([plain(name, "id")]).await.status),
        code_of!(client.end_transaction(EndTransactionRequest { topic })),
        code_of!(client.recall_message(RecallMessageRequest { topic })),
        settings_code(client, producer(name)).await,
    ]
}

async fn consumer_calls(client: &Client, group_name: &str, topic_name: &str) -> [i32; 7] {
    let (group, topic) = (pb::resource(group_name), pb::resource(topic_name));
    [
        client.receive(group_name, topic_name).await.0,
        code_of!(client.query_assignment(QueryAssignmentRequest { group, topic })),
        code_of!(client.ack_message(AckMessageRequest { group, topic })),
        code_of!(client.change_invisible_duration(ChangeInvisibleDurationRequest { group, topic })),
        code_of!(client.forward_message_to_dead_letter_queue(ForwardMessageToDeadLetterQueueRequest { group, topic })),
        code_of!(client.sync_lite_subscription(SyncLiteSubscriptionRequest { group, topic })),
        settings_code(client, consumer(group_name, topic_name, "*")).await,
    ]
}

async fn every_call_is_checked(mode: Mode, switches: &[&str]) {
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join("conf")).unwrap();
    std::fs::write(home.path().join("conf/plain_acl.yml"), ACCOUNTS).unwrap();
    let mut keys = vec![("rocketmqHome", home.path().to_str().unwrap())];
    keys.extend(switches.iter().map(|switch| (*switch, "true")));
    let inner = [
        ("innerClientAuthenticationCredentials", r#"{"accessKey":"operator","secretKey":"12345678"}"#),
        ("grpcClientConsumerMaxLongPollingTimeoutMillis", "600000"),
    ];
    let fixture = Fixture::with(mode, &keys, if mode == Mode::Cluster { &inner } else { &inner[1..] }).await;
    fixture.topic("Secret", "MIXED", Queues { read: 1, write: 1, perm: 6 }).await;

    let unsigned = fixture.client("client").with("x-mq-authorization-ak", "operator");
    let shopping = signed(&unsigned, "shopping", PASSWORD);
    let allowed = [&topic_calls(&shopping, "T").await[..], &consumer_calls(&shopping, "G", "T").await].concat();
    assert!(allowed[0] == 20000 && allowed.iter().all(|code| *code != 40100), "{allowed:?}");

    assert_eq!(topic_calls(&shopping, "Secret").await, [40100; 4]);
    for (group, topic) in [("G", "Secret"), ("Other", "T"), ("G", "%RETRY%Other"), ("G", "%DLQ%Other")] {
        assert_eq!(consumer_calls(&shopping, group, topic).await, [40100; 7], "{group} {topic}");
    }
    assert_eq!(topic_calls(&unsigned, "T").await, [40100; 4]);
    assert_eq!(consumer_calls(&unsigned, "G", "T").await, [40100; 7]);

    // With plain_acl.yml, any account may query any route.
    let topic = pb::resource("Secret");
    assert_eq!(code_of!(shopping.query_route(QueryRouteRequest { topic })) == 40100, switches != ["aclEnable"]);
    assert_eq!(code_of!(unsigned.query_route(QueryRouteRequest { topic })), 40100);

    // A cancelled receive is withdrawn, although consumers may not send that request.
    let polling = [("consumerGroup", "G"), ("topic", "T"), ("queueId", "-1")];
    let polling =
        polling.iter().fold(Request::new(RequestCode::POLLING_INFO), |request, (key, value)| request.field(key, value));
    let wait_for_pops = async |count| {
        until("the expected number of waiting pops", async || {
            fixture.admin(polling.clone()).await.fields.get("pollingNum") == Some(count)
        })
        .await;
    };
    tokio::select! {
        got = receive(&shopping, receive_request(|_| ())) => panic!("{}", got.code),
        () = wait_for_pops("1") => {}
    }
    wait_for_pops("0").await;

    // Another user cannot take over the session by claiming its client id.
    let _session = shopping.exchange_settings(consumer("G", "T", "*")).await;
    for other in [signed(&unsigned, "outsider", PASSWORD), signed(&unsigned, "shopping", &"0".repeat(40)), unsigned] {
        assert_eq!(
            [other.heartbeat().await, other.terminate().await, settings_code(&other, producer("")).await],
            [40100; 3]
        );
    }
    assert_eq!([shopping.heartbeat().await, shopping.terminate().await], [20000; 2]);
}

#[tokio::test]
async fn with_plain_acl() {
    for mode in [Mode::Local, Mode::Cluster] {
        every_call_is_checked(mode, &["aclEnable"]).await;
    }
}

#[tokio::test]
async fn with_users_and_policies() {
    for mode in [Mode::Local, Mode::Cluster] {
        every_call_is_checked(mode, &["authenticationEnabled", "authorizationEnabled", "migrateAuthFromV1Enabled"])
            .await;
    }
}

/// A request of this call that names the topic `T` and the group `G`, if it can. `None` if the proxy does not serve it.
fn any_request(method: &str) -> Option<Vec<u8>> {
    let (group, topic) = (pb::resource("G"), pb::resource("T"));
    macro_rules! of {
        ($request:ident { $($field:ident $(: $value:expr)?),* }) => {{
            #[allow(clippy::needless_update, reason = "some requests have no other field")]
            prefixed(&pb::$request { $($field $(: $value)?,)* ..Default::default() })
        }};
    }
    Some(match method {
        "SendMessage" => of!(SendMessageRequest { messages: vec![plain("T", "id")] }),
        "ReceiveMessage" => prefixed(&receive_request(|request| request.batch_size = 0)),
        "AckMessage" => of!(AckMessageRequest { group, topic }),
        "ChangeInvisibleDuration" => of!(ChangeInvisibleDurationRequest { group, topic }),
        "ForwardMessageToDeadLetterQueue" => of!(ForwardMessageToDeadLetterQueueRequest { group, topic }),
        "EndTransaction" => of!(EndTransactionRequest { topic }),
        "RecallMessage" => of!(RecallMessageRequest { topic }),
        "QueryRoute" => of!(QueryRouteRequest { topic }),
        "QueryAssignment" => of!(QueryAssignmentRequest { group, topic }),
        "SyncLiteSubscription" => of!(SyncLiteSubscriptionRequest { group, topic }),
        "Heartbeat" => of!(HeartbeatRequest { group, client_type: pb::ClientType::PushConsumer.into() }),
        "NotifyClientTermination" => of!(NotifyClientTerminationRequest { group }),
        "Telemetry" => of!(TelemetryCommand { command: Some(Command::Settings(consumer("G", "T", "*"))) }),
        _ => return None,
    })
}

#[tokio::test]
async fn the_manual_lists_the_permission_and_the_limit_of_every_call() {
    /// Accounts with their permissions on the topic and the group, and how the manual describes those.
    const USERS: [[&str; 4]; 5] = [
        ["with-none", "DENY", "DENY", "any user"],
        ["with-pub", "PUB", "DENY", "Pub on the topic"],
        ["with-sub", "SUB", "DENY", "Sub on the topic"],
        ["with-group", "DENY", "SUB", "Sub on the group"],
        ["with-both", "SUB", "SUB", "Sub on the group and the topic"],
    ];
    let account = |[name, topic, group, _]: [&str; 4]| {
        format!("- {{accessKey: {name}, secretKey: '12345678', topicPerms: [T={topic}], groupPerms: [G={group}]}}\n")
    };
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join("conf")).unwrap();
    std::fs::write(home.path().join("conf/plain_acl.yml"), ACCOUNTS.to_owned() + &USERS.map(account).concat()).unwrap();
    let switches =
        ["authenticationEnabled", "authorizationEnabled", "migrateAuthFromV1Enabled"].map(|key| (key, "true"));
    let keys = [&switches[..], &[("rocketmqHome", home.path().to_str().unwrap())]].concat();
    let fixture = Fixture::with(Mode::Local, &keys, &[]).await;
    let raw = Raw::connect(&fixture).await;
    let call = async |method: &str, user: &str, request: &[u8]| {
        let authorization = authorization(user, PASSWORD);
        let headers = [("x-mq-date-time", DATE.as_str()), ("authorization", &authorization), ("x-mq-client-id", user)];
        raw.call(method, &headers, &[request]).await
    };
    // Every response has its status in the same field.
    let is_denied = async |method: &str, user: &str, request: &[u8]| {
        let first = data(call(method, user, request).await.body_mut()).await;
        let length = u32::from_be_bytes(*first[1..].first_chunk().unwrap()) as usize;
        code(pb::HeartbeatResponse::decode(&first[5..5 + length]).unwrap().status) == 40100
    };
    let files = prost_types::FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET).unwrap().file;
    let (mut permissions, mut limits) = (Vec::new(), Vec::new());
    for method in files.iter().flat_map(|file| &file.service).flat_map(|service| &service.method).map(|one| one.name())
    {
        let Some(request) = any_request(method) else {
            assert_eq!(call(method, "operator", &[0; 5]).await.headers()["grpc-status"], "12", "{method}");
            continue;
        };
        // The rejection needs nothing but the headers.
        assert!(is_denied(method, "unknown", b"\xff").await, "{method}");
        let mut enough = Vec::new();
        for [user, .., text] in USERS {
            if !is_denied(method, user, &request).await && (user != "with-both" || enough.is_empty()) {
                enough.push(text);
            }
        }
        permissions.push((format!("`{method}`"), enough.join(", or ")));
        let (head, mut body) = call(method, "operator", &[0, 0, 0x40, 0, 1]).await.into_parts();
        let status = body.trailers().await.unwrap().unwrap_or(head.headers);
        let limit = if status["grpc-status"] == "8" { "4 MiB" } else { "`grpcMaxInboundMessageSize`" };
        limits.push((format!("`{method}`"), limit.to_owned()));
    }
    request_table::check("Call", "Permission", permissions);
    request_table::check("Call", "Message", limits);
}

#[tokio::test]
async fn an_ack_on_the_white_list_needs_no_permission_at_the_broker() {
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join("conf")).unwrap();
    std::fs::write(home.path().join("conf/plain_acl.yml"), ACCOUNTS).unwrap();
    let switches =
        ["authenticationEnabled", "authorizationEnabled", "migrateAuthFromV1Enabled"].map(|key| (key, "true"));
    let more = [
        ("rocketmqHome", home.path().to_str().unwrap()),
        ("authorizationWhitelist", "apache.rocketmq.v2.AckMessageRequest"),
    ];
    let fixture = Fixture::with(Mode::Local, &[&switches[..], &more].concat(), &[]).await;
    let [shopping, outsider] = ["shopping", "outsider"].map(|user| signed(&fixture.client(user), user, PASSWORD));
    shopping.sent(plain("T", "a")).await;
    let handle = take(&shopping, receive_request(|_| ())).await.handles.remove(0);
    assert_eq!(ack(&outsider, "G", &[&handle]).await, 20000);
}

#[tokio::test]
async fn the_proxy_follows_changes_of_its_own_accounts() {
    let (fixture, home) = (Fixture::start().await, tempfile::tempdir().unwrap());
    let path = home.path().join("plain_acl.yml");
    std::fs::write(&path, ACCOUNTS).unwrap();
    let own = Checks { plain: Some(PlainAcl::open(home.path(), &path, 0).unwrap()), ..Checks::default() };
    let access = Access::local(fixture.cluster.broker().unwrap().access_control(), own);
    access.refresh().await;
    let is_admitted = async |user| {
        let from = Origin { peer: [127, 0, 0, 1].into(), client: [127, 0, 0, 1].into() };
        access.grpc("HeartbeatRequest", Some(&authorization(user, PASSWORD)), Some(&DATE), from).await.is_ok()
    };
    assert!(is_admitted("shopping").await && !is_admitted("checkout-2").await);

    std::fs::write(&path, ACCOUNTS.replace("shopping", "checkout-2")).unwrap();
    until("the new account", async || is_admitted("checkout-2").await).await;
    assert!(!is_admitted("shopping").await);
}

#[tokio::test]
async fn rejections_at_both_ports_are_logged_without_the_signature() {
    assert_eq!(rejections("audited"), [""; 0]);
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join("conf")).unwrap();
    std::fs::write(home.path().join("conf/plain_acl.yml"), ACCOUNTS.replace("outsider", "audited")).unwrap();
    let fixture =
        Fixture::with(Mode::Local, &[("rocketmqHome", home.path().to_str().unwrap()), ("aclEnable", "true")], &[])
            .await;
    let client = fixture.client("client");
    assert_eq!(signed(&client, "audited", &"0".repeat(40)).heartbeat().await, 40100);
    assert_eq!(code(signed(&client, "audited", PASSWORD).send([plain("T", "id")]).await.status), 40100);
    let route = Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).field("topic", "T").field("AccessKey", "audited");
    Peer::new(fixture.proxy.remoting_address().unwrap().to_string()).rejected(route).await;

    let lines = rejections(r#"user="audited" client=127.0.0.1"#);
    let expected =
        [["HeartbeatRequest", "signature"], ["SendMessageRequest", "topic:T"], ["GET_ROUTEINFO_BY_TOPIC", "signature"]];
    assert_eq!(lines.len(), expected.len(), "{lines:?}");
    for (line, parts) in lines.iter().zip(expected) {
        assert!(parts.iter().all(|part| line.contains(part)) && !line.contains("Signature="), "{line}");
    }
}

/// The password of the user `shopping` at each broker that is running, by address.
struct Passwords(Mutex<BTreeMap<&'static str, &'static str>>);

impl AskBrokers for Passwords {
    fn addresses(&self) -> BoxFuture<'_, Result<Vec<String>, String>> {
        Box::pin(async { Ok(self.0.lock().keys().map(|address| (*address).to_owned()).collect()) })
    }

    fn ask<'a>(&'a self, address: &'a str, code: RequestCode) -> BoxFuture<'a, Result<Option<Bytes>, String>> {
        let password = self.0.lock().get(address).copied().unwrap_or_default();
        let user = |name| format!(r#"{{"username":"{name}","password":"{password}"}}"#);
        let body = match code {
            RequestCode::GET_BROKER_CONFIG => "authenticationEnabled=true".to_owned(),
            _ => format!("[{}]", ["admin", "servers", "shopping"].map(user).join(",")),
        };
        Box::pin(async move { Ok(Some(body.into())) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_broker_that_has_missed_a_change_of_users_does_not_take_over_from_one_that_restarts() {
    const CURRENT: &str = "12345678";
    let brokers = Arc::new(Passwords(Mutex::default()));
    let access = Access::cluster(brokers.clone(), Checks::default());
    let is_admitted_with = async |running: &[(&'static str, &'static str)]| {
        *brokers.0.lock() = running.iter().copied().collect();
        access.refresh().await;
        let from = Origin { peer: [127, 0, 0, 1].into(), client: [127, 0, 0, 1].into() };
        access.grpc("HeartbeatRequest", Some(&authorization("shopping", PASSWORD)), Some(&DATE), from).await.is_ok()
    };
    assert!(is_admitted_with(&[("a", CURRENT), ("b", "old")]).await);
    assert!(!is_admitted_with(&[("b", "old")]).await);
    assert!(is_admitted_with(&[("a", CURRENT), ("b", "old")]).await);
    // A broker with the same users takes over, and stays when the first returns without a later change.
    assert!(is_admitted_with(&[("b", "old"), ("c", CURRENT)]).await);
    assert!(!is_admitted_with(&[("a", CURRENT), ("c", "newer")]).await);
}

/// The start time and the users of each broker, by address.
struct Tables(Mutex<BTreeMap<&'static str, (i64, &'static [&'static str])>>);

impl AskBrokers for Tables {
    fn addresses(&self) -> BoxFuture<'_, Result<Vec<String>, String>> {
        Box::pin(async { Ok(self.0.lock().keys().map(|address| (*address).to_owned()).collect()) })
    }

    fn ask<'a>(&'a self, address: &'a str, code: RequestCode) -> BoxFuture<'a, Result<Option<Bytes>, String>> {
        let (started_ms, users) = self.0.lock()[address];
        let users: Vec<_> =
            users.iter().map(|name| format!(r#"{{"username":"{name}","password":"12345678"}}"#)).collect();
        let body = match code {
            RequestCode::GET_BROKER_CONFIG => "authenticationEnabled=true".to_owned(),
            RequestCode::GET_BROKER_RUNTIME_INFO => format!(r#"{{"table":{{"bootTimestamp":"{started_ms}"}}}}"#),
            _ => format!("[{}]", users.join(",")),
        };
        Box::pin(async move { Ok(Some(body.into())) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_user_that_was_deleted_while_a_broker_was_down_is_not_taken_from_that_broker() {
    const ALL: &[&str] = &["admin", "servers", "shopping", "deleted"];
    let brokers = Arc::new(Tables(Mutex::new([("a", (2, ALL))].into())));
    let access = Access::cluster(brokers.clone(), Checks::default());
    // The proxy starts, the last application is deleted, and the source restarts.
    for (started_ms, user_count) in [(1, 3), (1, 2), (3, 2)] {
        brokers.0.lock().insert("b", (started_ms, &ALL[..user_count]));
        access.refresh().await;
        for (index, user) in ALL.iter().enumerate() {
            let from = Origin { peer: [127, 0, 0, 1].into(), client: [127, 0, 0, 1].into() };
            let result = access.grpc("HeartbeatRequest", Some(&authorization(user, PASSWORD)), Some(&DATE), from).await;
            assert_eq!(result.is_ok(), index < user_count, "{user} of {user_count}");
        }
    }
}
