//! Topics that their first send creates.

use futures_util::future::join_all;
use raptormq_grpc as pb;
use raptormq_protocol::body::{KVTable, TopicConfig};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::json;
use raptormq_remoting::Request;
use raptormq_testkit::{Peer, Slave};

use crate::permissions::{PASSWORD, signed};
use crate::receiving::{receive, receive_request};
use crate::routes::{endpoints, route};
use crate::support::*;

const ENABLED: (&str, &str) = ("grpcAutoCreateTopicEnable", "true");
const TYPES: [&str; 4] = ["NORMAL", "FIFO", "DELAY", "TRANSACTION"];

fn typed(topic: &str, kind: &str) -> pb::Message {
    message(topic, kind, |system| match kind {
        "FIFO" => system.message_group = Some("group".to_owned()),
        "DELAY" => system.delivery_timestamp = Some(pb::timestamp(now_ms() + 3_600_000)),
        "TRANSACTION" => system.set_message_type(pb::MessageType::Transaction),
        _ => {}
    })
}

async fn send(client: &Client, topic: &str, kind: &str) -> pb::Status {
    client.send([typed(topic, kind)]).await.status.unwrap()
}

fn config_request(topic: &str) -> Request {
    Request::new(RequestCode::GET_TOPIC_CONFIG).field("topic", topic)
}

async fn config(broker: &Peer, topic: &str) -> Option<TopicConfig> {
    let response = broker.call(config_request(topic)).await;
    response.is_success().then(|| json::from_slice(&response.body).unwrap())
}

async fn type_of(broker: &Peer, topic: &str) -> Option<String> {
    config(broker, topic).await.map(|config| config.attributes["message.type"].clone())
}

/// Starts `broker-b`, and waits until the proxy has stored its name.
async fn second_broker(fixture: &Fixture) -> (Slave, Peer) {
    let broker = fixture.cluster.slave(0, &[("brokerRole", "ASYNC_MASTER"), ("brokerName", "broker-b")]).await.unwrap();
    let name_server = Peer::new(fixture.cluster.namesrv_addr());
    until("the roster", async || name_server.call(roster_request(RequestCode::GET_KV_CONFIG)).await.is_success()).await;
    let client = fixture.client("probe");
    until("both brokers", async || route(&client, "Probe").await.message_queues.len() == 16).await;
    let peer = Peer::new(broker.addr());
    (broker, peer)
}

fn roster_request(code: RequestCode) -> Request {
    Request::new(code).field("namespace", "RAPTORMQ_BROKERS").field("key", "broker-b")
}

#[tokio::test]
async fn the_first_send_creates_its_topic_with_its_type() {
    for mode in [Mode::Local, Mode::Cluster] {
        let fixture = Fixture::with(mode, &[], &[ENABLED, ("grpcAutoCreateTopicQueueNums", "2")]).await;
        let client = fixture.client("producer");
        for (index, kind) in TYPES.into_iter().enumerate() {
            let mut planned = route(&client, kind).await.message_queues;
            assert_eq!(planned[0].accept_message_types, [1, 2, 3, 4, 5, 6]);
            assert_eq!(config(&fixture.broker, kind).await, None);

            assert_eq!(send(&client, kind, kind).await, pb::Status::ok());
            assert_eq!(type_of(&fixture.broker, kind).await.unwrap(), kind);
            planned.iter_mut().for_each(|queue| queue.accept_message_types = vec![index as i32 + 1]);
            assert_eq!((planned.len(), route(&client, kind).await.message_queues), (2, planned));
            assert_eq!(send(&client, kind, TYPES[(index + 1) % 4]).await.code, 40014);
        }
    }
}

#[tokio::test]
async fn a_rejected_send_creates_nothing() {
    let fixture = Fixture::with(Mode::Local, &[], &[ENABLED, ("grpcAutoCreateTopicsMax", "3")]).await;
    let client = fixture.client("producer");
    for (topic, expected) in [
        ("%RETRY%G", 40402),
        ("%DLQ%G", 40402),
        ("%LMQ%queue", 40402),
        ("Other_REPLY_TOPIC", 40402),
        ("RMQ_SYS_OTHER", 40402),
        ("RMQ_SYS_TRACE_TOPIC", 40002),
        ("rmq_sys_other", 40002),
        ("a b", 40002),
    ] {
        assert_eq!(
            [code(route(&client, topic).await.status), send(&client, topic, "NORMAL").await.code],
            [expected; 2]
        );
        assert_eq!(config(&fixture.broker, topic).await, None);
    }
    assert_eq!(code(client.send([typed("New", "NORMAL"), typed("New", "FIFO")]).await.status), 40014);
    assert_ne!(code(client.send([pb::Message { body: Default::default(), ..plain("New", "id") }]).await.status), 20000);
    let disabled = proxy(&fixture.cluster, Mode::Local, &[]);
    assert_eq!(send(&Client::new(&disabled, "producer"), "New", "NORMAL").await.code, 40402);
    assert_eq!(config(&fixture.broker, "New").await, None);

    // `T` exists, so the limit leaves room for two.
    let topics = ["A", "B", "C", "D"];
    let statuses = join_all(topics.map(|topic| send(&client, topic, "NORMAL"))).await;
    for (topic, status) in topics.iter().zip(&statuses) {
        let is_created = config(&fixture.broker, topic).await.is_some();
        assert_eq!(status.code, if is_created { 20000 } else { 40300 }, "{status:?}");
    }
    assert_eq!(statuses.iter().filter(|status| status.message.contains("grpcAutoCreateTopicsMax is 3")).count(), 2);
}

#[tokio::test]
async fn a_consumer_that_starts_first_creates_nothing_and_gets_the_first_messages() {
    // With this key, a new group would otherwise begin at the last message.
    let from_end = [("initPopOffsetByCheckMsgInMem", "false")];
    let keys = [ENABLED, ("grpcAutoCreateTopicQueueNums", "1"), ("grpcClientConsumerMinLongPollingTimeoutMillis", "0")];
    let fixture = Fixture::with(Mode::Local, &from_end, &keys).await;
    let other = proxy(&fixture.cluster, Mode::Cluster, &keys);
    let consumer = fixture.client("consumer");
    for (topic, producer) in [("Here", fixture.client("producer")), ("Elsewhere", Client::new(&other, "producer"))] {
        let (group, resource) = (pb::resource("G"), pb::resource(topic));
        let request = pb::QueryAssignmentRequest { topic: resource, group, endpoints: endpoints(443) };
        let assignments = call!(consumer.query_assignment(request.clone())).assignments;
        let waiting = receive_request(|request| request.message_queue.clone_from(&assignments[0].message_queue));
        let brief = pb::ReceiveMessageRequest { long_polling_timeout: Some(pb::duration(1)), ..waiting.clone() };
        assert_eq!(receive(&consumer, brief).await.code, 40401);
        assert_eq!(config(&fixture.broker, topic).await, None);

        let first_send = async {
            // A round trip, so that the receive has reached the proxy.
            consumer.heartbeat().await;
            producer.send([plain(topic, "first"), plain(topic, "second")]).await
        };
        let (received, _) = tokio::join!(receive(&consumer, waiting), first_send);
        assert_eq!(received.names, ["first:1", "second:1"], "{}", received.code);
        assert_eq!(call!(consumer.query_assignment(request)).assignments, assignments);
    }
}

#[tokio::test]
async fn concurrent_first_sends_agree_on_one_type() {
    let fixture = Fixture::with(Mode::Local, &[], &[ENABLED]).await;
    let (_running, broker_b) = second_broker(&fixture).await;
    let other = proxy(&fixture.cluster, Mode::Cluster, &[ENABLED]);
    let clients = [fixture.client("one"), Client::new(&other, "two")];
    for round in 0..8 {
        let topic = format!("Race{round}");
        let statuses = join_all((0..4).map(|index| send(&clients[index % 2], &topic, TYPES[index]))).await;
        let winner = type_of(&fixture.broker, &topic).await.unwrap();
        assert_eq!(type_of(&broker_b, &topic).await.unwrap(), winner);
        let codes: Vec<_> = statuses.iter().map(|status| status.code).collect();
        assert_eq!(codes, TYPES.map(|kind| if kind == winner { 20000 } else { 40014 }), "{statuses:?}");
    }
}

#[tokio::test]
async fn an_existing_topic_is_not_changed_even_while_its_broker_is_down() {
    let fixture = Fixture::with(Mode::Local, &[], &[ENABLED]).await;
    let (mut running, broker_b) = second_broker(&fixture).await;
    let (name_server, client) = (Peer::new(fixture.cluster.namesrv_addr()), fixture.client("producer"));
    let route_request = |code| Request::new(code).field("topic", "OnB");
    broker_b.create_topic("OnB", 1).await;
    let before = config(&broker_b, "OnB").await;
    running.stop().await;
    let has_route = async || name_server.call(route_request(RequestCode::GET_ROUTEINFO_BY_TOPIC)).await.is_success();
    until("no route", async || !has_route().await).await;

    let started_later = proxy(&fixture.cluster, Mode::Cluster, &[ENABLED]);
    for client in [&client, &Client::new(&started_later, "producer")] {
        until("the name of the broker that is down", async || {
            let status = send(client, "OnB", "FIFO").await;
            assert_ne!(status.code, 20000);
            status.message.contains("raptormq retire broker-b --force")
        })
        .await;
        assert_eq!(code(route(client, "OnB").await.status), 40402);
    }
    assert_eq!(config(&fixture.broker, "OnB").await, None);

    running.start().await.unwrap();
    until("a send", async || send(&client, "OnB", "NORMAL").await.code == 20000).await;
    assert_eq!((config(&fixture.broker, "OnB").await, config(&Peer::new(running.addr()), "OnB").await), (None, before));

    running.stop().await;
    until("a creation without the retired broker", async || {
        name_server.ok(roster_request(RequestCode::DELETE_KV_CONFIG)).await;
        send(&client, "New", "NORMAL").await.code == 20000
    })
    .await;
}

#[tokio::test]
async fn the_former_name_of_a_renamed_broker_does_not_count_as_down() {
    let fixture = Fixture::start().await;
    let (name_server, address) = (Peer::new(fixture.cluster.namesrv_addr()), fixture.cluster.broker_addr());
    let put_broker_b = roster_request(RequestCode::PUT_KV_CONFIG).field("value", address);
    name_server.ok(put_broker_b.clone()).await;
    let renamed = proxy(&fixture.cluster, Mode::Local, &[ENABLED]);
    assert_eq!(send(&Client::new(&renamed, "producer"), "New", "NORMAL").await, pb::Status::ok());
    let roster = name_server.ok(roster_request(RequestCode::GET_KVLIST_BY_NAMESPACE)).await;
    let KVTable { table } = json::from_slice(&roster.body).unwrap();
    assert!(!table.contains_key("broker-b") && table.values().eq([address]), "{table:?}");

    // A broker whose name is known has not been renamed. It has only got the address of one that is down.
    name_server.ok(put_broker_b).await;
    let restarted = proxy(&fixture.cluster, Mode::Local, &[ENABLED]);
    let status = send(&Client::new(&restarted, "producer"), "Other", "NORMAL").await;
    assert!(status.message.contains("while broker-b is down"), "{status:?}");
}

#[tokio::test]
async fn a_deleted_topic_is_created_again_although_its_route_is_cached() {
    let fixture = Fixture::with(Mode::Cluster, &[], &[ENABLED]).await;
    let client = fixture.client("producer");
    client.sent(plain("Again", "one")).await;
    fixture.broker.ok(Request::new(RequestCode::DELETE_TOPIC_IN_BROKER).field("topic", "Again")).await;
    client.sent(plain("Again", "two")).await;
    assert_eq!(type_of(&fixture.broker, "Again").await.unwrap(), "NORMAL");
}

#[tokio::test]
async fn only_a_user_who_may_send_to_a_topic_creates_it() {
    const ACCOUNTS: &str = "
accounts:
- {accessKey: operator, secretKey: '12345678', admin: true}
- {accessKey: sending, secretKey: '12345678', defaultTopicPerm: DENY, topicPerms: ['New=PUB']}
- {accessKey: reading, secretKey: '12345678', defaultTopicPerm: DENY, topicPerms: ['New=SUB']}
";
    const USERS: [(&str, &str); 5] = [
        ("authenticationEnabled", "true"),
        ("authorizationEnabled", "true"),
        ("migrateAuthFromV1Enabled", "true"),
        // These two admit sends without a signature.
        ("authenticationWhitelist", "apache.rocketmq.v2.SendMessageRequest"),
        ("authorizationWhitelist", "apache.rocketmq.v2.SendMessageRequest"),
    ];
    let inner = ("innerClientAuthenticationCredentials", r#"{"accessKey":"operator","secretKey":"12345678"}"#);
    for mode in [Mode::Local, Mode::Cluster] {
        for switches in [&[("aclEnable", "true")][..], &USERS[..3], &USERS] {
            let home = tempfile::tempdir().unwrap();
            std::fs::create_dir(home.path().join("conf")).unwrap();
            std::fs::write(home.path().join("conf/plain_acl.yml"), ACCOUNTS).unwrap();
            let keys = [&[("rocketmqHome", home.path().to_str().unwrap())], switches].concat();
            let proxy_keys = [ENABLED, inner];
            let fixture =
                Fixture::with(mode, &keys, if mode == Mode::Cluster { &proxy_keys } else { &[ENABLED] }).await;
            let unsigned = fixture.client("client");
            let [sending, reading] = ["sending", "reading"].map(|user| signed(&unsigned, user, PASSWORD));
            let forged = signed(&unsigned, "sending", &"0".repeat(40));
            for (client, topic) in [(&unsigned, "New"), (&forged, "New"), (&reading, "New"), (&sending, "Other")] {
                let status = send(client, topic, "NORMAL").await;
                assert_eq!(status.code, 40100, "{mode:?} {switches:?} {status:?}");
                assert!(!fixture.admin(config_request(topic)).await.is_success());
            }
            if switches != USERS {
                assert_eq!(send(&sending, "New", "NORMAL").await, pb::Status::ok(), "{mode:?} {switches:?}");
            }
        }
    }
}

/// Access control finds the proxy's cluster in the same way, but takes a minute to show a failure.
#[tokio::test]
async fn a_cluster_with_another_name_than_the_default_stays_in_use_when_a_second_registers() {
    let fixture = Fixture::with(Mode::Cluster, &[("brokerClusterName", "Shop")], &[ENABLED]).await;
    let client = fixture.client("producer");
    assert_eq!(send(&client, "First", "NORMAL").await, pb::Status::ok());
    let keys = [("brokerRole", "ASYNC_MASTER"), ("brokerName", "broker-b"), ("brokerClusterName", "Logs")];
    let other = fixture.cluster.slave(0, &keys).await.unwrap();
    assert_eq!(send(&client, "Second", "NORMAL").await, pb::Status::ok());
    assert_eq!(config(&Peer::new(other.addr()), "Second").await, None);
}
