//! No gRPC call bypasses the broker's access control, even though the proxy's own settings enable none.

use raptormq_auth::PlainAcl;
use raptormq_grpc::unstable as pb;
use raptormq_grpc::unstable::telemetry_command::Command;
use raptormq_protocol::code::RequestCode;
use raptormq_proxy::access::{Access, Checks, Origin};
use raptormq_remoting::Request;
use raptormq_testkit::{Peer, rejections};

use crate::receiving::{receive, receive_request};
use crate::support::{Client, Fixture, Mode, Queues, call, code, consumer, plain, producer, until};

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
/// Clients send their local time here, so an old date must be accepted.
const DATE: &str = "20200101T000000Z";
/// `printf %s $DATE | openssl dgst -sha1 -hmac 12345678`
pub(crate) const SIGNATURE: &str = "3f1acbcd1b305be1bb21a1c4686f6415e450b68d";

pub(crate) fn signed(client: &Client, user: &str, signature: &str) -> Client {
    client.with("x-mq-date-time", DATE).with("authorization", &authorization(user, signature))
}

fn authorization(user: &str, signature: &str) -> String {
    format!("MQv2-HMAC-SHA1 Credential={user}//Rocketmq, SignedHeaders=x-mq-date-time, Signature={signature}")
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
    let shopping = signed(&unsigned, "shopping", SIGNATURE);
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
    for other in [signed(&unsigned, "outsider", SIGNATURE), signed(&unsigned, "shopping", &"0".repeat(40)), unsigned] {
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
        access.grpc("HeartbeatRequest", Some(&authorization(user, SIGNATURE)), Some(DATE), from).await.is_ok()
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
    assert_eq!(code(signed(&client, "audited", SIGNATURE).send([plain("T", "id")]).await.status), 40100);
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
