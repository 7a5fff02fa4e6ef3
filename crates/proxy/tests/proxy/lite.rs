//! Lite topics of the parent `T`, consumed in the group `G`.

mod added_broker;
mod failover;
mod sessions;

use raptormq_grpc::LiteSubscriptionAction::{self as Action, CompleteAdd, PartialAdd, PartialRemove};
use raptormq_grpc::offset_option::OffsetType;
use raptormq_grpc::settings::PubSub;
use raptormq_grpc::telemetry_command::Command;
use raptormq_grpc::{self as pb, ClientType};
use raptormq_protocol::body::{LiteClientInfo, SubscriptionGroupConfig, TopicConfig};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::hash::{java_hash, jump_hash};
use raptormq_protocol::json;
use raptormq_remoting::{Request, Response};
use raptormq_testkit::{Impostor, Peer, peer};

use crate::failover::route_is;
use crate::permissions::{PASSWORD, signed};
use crate::receiving::{Received, ack, change, fixture, forward, receive, receive_request, suspend, take};
use crate::routes::{endpoints, route};
use crate::support::*;

type Pairs<'a> = &'a [(&'a str, &'a str)];

/// An ordered group with one retry that is bound to `T`.
pub(crate) fn group_request(attributes: Pairs<'_>) -> Request {
    let attributes = [("lite.bind.topic", "T")].iter().chain(attributes);
    let config = SubscriptionGroupConfig {
        group_name: "G".into(),
        consume_message_orderly: true,
        retry_max_times: 1,
        attributes: attributes.map(|(key, value)| (format!("+{key}"), (*value).to_owned())).collect(),
        ..Default::default()
    };
    Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).body(json::to_vec(&config).unwrap())
}

fn parent_request() -> Request {
    let config =
        TopicConfig { topic_name: "T".into(), read_queue_nums: 1, write_queue_nums: 1, perm: 6, ..Default::default() };
    peer::topic_request(&config).field("attributes", "+message.type=LITE")
}

async fn set_up(broker: &Peer, attributes: Pairs<'_>) {
    broker.ok(parent_request()).await;
    broker.ok(group_request(attributes)).await;
}

pub(crate) async fn lite_fixture(mode: Mode, attributes: Pairs<'_>, keys: Pairs<'_>) -> Fixture {
    let fixture = fixture(mode, keys).await;
    set_up(&fixture.broker, attributes).await;
    fixture
}

pub(crate) fn lite(name: &str, id: &str) -> pb::Message {
    message("T", id, |system| system.lite_topic = Some(name.to_owned()))
}

fn sync_request(action: Action, names: &[&str]) -> pb::SyncLiteSubscriptionRequest {
    pb::SyncLiteSubscriptionRequest {
        action: action.into(),
        topic: pb::resource("T"),
        group: pb::resource("G"),
        lite_topic_set: names.iter().map(|name| (*name).to_owned()).collect(),
        ..Default::default()
    }
}

async fn sync(client: &Client, request: pb::SyncLiteSubscriptionRequest) -> pb::Status {
    call!(client.sync_lite_subscription(request)).status.unwrap()
}

pub(crate) async fn synced(client: &Client, action: Action, names: &[&str]) {
    assert_eq!(sync(client, sync_request(action, names)).await, pb::Status::ok());
}

fn lite_settings(topic: &str) -> pb::Settings {
    pb::Settings { client_type: Some(ClientType::LitePushConsumer.into()), ..consumer("G", topic, "*") }
}

fn push_request() -> pb::ReceiveMessageRequest {
    receive_request(|request| request.auto_renew = true)
}

/// Receives as a simple consumer, and acknowledges.
async fn consume(client: &Client) -> Vec<String> {
    let Received { names, handles, .. } = take(client, receive_request(|_| ())).await;
    assert_eq!(ack(client, "G", &handles.iter().map(String::as_str).collect::<Vec<_>>()).await, 20000);
    names
}

async fn assert_nothing_arrives(client: &Client) {
    let got = receive(client, receive_request(|request| request.long_polling_timeout = Some(pb::duration(0)))).await;
    assert_eq!((got.code, got.names), (40401, vec![]));
}

/// -1 if the broker does not know the client.
async fn subscription_count(broker: &Peer, client_id: &str) -> i32 {
    let request = Request::new(RequestCode::GET_LITE_CLIENT_INFO).field("parentTopic", "T").field("group", "G");
    let response = broker.ok(request.field("clientId", client_id)).await;
    json::from_slice::<LiteClientInfo>(&response.body).unwrap().lite_topic_count
}

#[tokio::test]
async fn a_client_receives_only_its_lite_topics_in_order() {
    for mode in [Mode::Local, Mode::Cluster] {
        let fixture = lite_fixture(mode, &[], &[]).await;
        let client = fixture.client("c");
        assert_eq!(route(&client, "T").await.message_queues[0].accept_message_types, [5]);
        let request = pb::QueryAssignmentRequest {
            topic: pb::resource("T"),
            group: pb::resource("G"),
            endpoints: endpoints(443),
        };
        let assignments = call!(client.query_assignment(request)).assignments;
        assert_eq!(assignments.iter().flat_map(|one| &one.message_queue).map(|one| one.id).collect::<Vec<_>>(), [-1]);

        assert_eq!(code(client.send([lite("b", "b0"), lite("a", "a0"), lite("a", "a1")]).await.status), 20000);
        synced(&client, PartialAdd, &["a"]).await;
        let messages = client.received(2).await;
        for (offset, message) in (0..).zip(&messages) {
            let system = message.system_properties.as_ref().unwrap();
            assert_eq!((system.lite_topic(), system.message_type()), ("a", pb::MessageType::Lite));
            assert_eq!((&system.message_id, system.queue_offset()), (&format!("a{offset}"), offset));
            assert_eq!(message.user_properties, [].into());
            // As RocketMQ's proxy would have created it.
            let receipt_handle = system.receipt_handle().strip_suffix(" $a").unwrap().to_owned();
            let entries =
                vec![pb::AckMessageEntry { receipt_handle, lite_topic: Some("a".into()), ..Default::default() }];
            let request = pb::AckMessageRequest { group: pb::resource("G"), topic: pb::resource("T"), entries };
            assert_eq!(code(call!(client.ack_message(request)).status), 20000);
        }
        let (names, _) = tokio::join!(Box::pin(consume(&client)), client.sent(lite("a", "a2")));
        assert_eq!(names, ["a2:1"]);

        synced(&client, PartialRemove, &["a"]).await;
        client.sent(lite("a", "a3")).await;
        assert_nothing_arrives(&client).await;
        synced(&client, CompleteAdd, &["b"]).await;
        assert_eq!(consume(&client).await, ["b0:1"]);
        let offset_option = Some(pb::OffsetOption { offset_type: Some(OffsetType::Offset(2)) });
        let request = pb::SyncLiteSubscriptionRequest { offset_option, ..sync_request(PartialAdd, &["a"]) };
        assert_eq!(sync(&client, request).await.code, 20000);
        assert_eq!(consume(&client).await, ["a2:1", "a3:1"]);
    }
}

#[tokio::test]
async fn the_characters_that_python_sends_are_one_name() {
    let fixture = lite_fixture(Mode::Local, &[], &[]).await;
    let client = |language, version| {
        let client = fixture.client(&format!("{language}-{version}"));
        client.with("x-mq-language", language).with("x-mq-client-version", version)
    };
    for (client, expected) in [
        (client("PYTHON", "5.1.2"), &["for-42:1"][..]),
        (client("PYTHON", "5.1.3"), &["for-2:1", "for-4:1"]),
        (client("JAVA", "5.1.2"), &["for-2:1", "for-4:1"]),
    ] {
        client.send(["2", "4", "42"].map(|user| lite(user, &format!("for-{user}")))).await;
        let offset_option = Some(pb::OffsetOption { offset_type: Some(OffsetType::TailN(1)) });
        let request = pb::SyncLiteSubscriptionRequest { offset_option, ..sync_request(PartialAdd, &["4", "2"]) };
        assert_eq!(sync(&client, request).await.code, 20000);
        let mut names = consume(&client).await;
        names.sort();
        assert_eq!(names, expected);
    }
}

#[tokio::test]
async fn a_failed_message_is_repeated_in_place_and_then_becomes_a_dead_letter() {
    let fixture = lite_fixture(Mode::Local, &[], &[]).await;
    let client = fixture.client("c");
    synced(&client, CompleteAdd, &["a"]).await;
    client.send([lite("other", "x"), lite("a", "bad"), lite("a", "worse"), lite("a", "good")]).await;
    let next = async |expected: &str| {
        let mut got = take(&client, receive_request(|request| request.batch_size = 1)).await;
        assert_eq!(got.names, [expected]);
        got.handles.remove(0)
    };
    assert_eq!(suspend(&client, &next("bad:1").await, 1).await, 20000);
    assert_eq!(change(&client, &next("bad:1").await, 1).await.0, 20000);
    assert_eq!(change(&client, &next("bad:2").await, 1).await.0, 20000);
    let handle = next("worse:1").await;
    // Log offset 0 is the message of another lite topic.
    let forged = format!("{} 0 $a", handle.rsplitn(3, ' ').last().unwrap());
    assert_eq!(forward(&client, "", &forged).await, 40013);
    assert_eq!(forward(&client, "", &handle).await, 20000);
    next("good:1").await;
    assert_eq!(fixture.broker.pull("%DLQ%G", 0, 0).await.texts(), ["bad", "worse"]);
}

#[tokio::test]
async fn a_failing_message_does_not_take_the_rest_of_its_batch_to_the_dead_letters() {
    let fixture = lite_fixture(Mode::Local, &[], &[]).await;
    let client = fixture.client("c");
    synced(&client, CompleteAdd, &["job-1"]).await;
    client.send([lite("job-1", "bad"), lite("job-1", "good")]).await;
    for expected in [["bad:1", "good:1"], ["bad:2", "good:1"]] {
        let got = take(&client, receive_request(|_| ())).await;
        assert_eq!(got.names, expected);
        for handle in &got.handles {
            assert_eq!(change(&client, handle, 1).await.0, 20000);
        }
    }
    assert_eq!(consume(&client).await, ["good:1"]);
    assert_eq!(fixture.broker.pull("%DLQ%G", 0, 0).await.texts(), ["bad"]);
}

#[tokio::test]
async fn messages_of_a_push_consumer_are_renewed_and_limited() {
    let keys =
        [("maxLiteRenewNumPerChannel", "1"), ("renewAheadTimeMillis", "600000"), ("renewSchedulePeriodMillis", "100")];
    let fixture = lite_fixture(Mode::Local, &[], &keys).await;
    let client = fixture.client("c");
    synced(&client, CompleteAdd, &["a", "b"]).await;
    // Both have offset 0.
    client.send([lite("a", "a0"), lite("b", "b0")]).await;
    let got = take(&client, push_request()).await;
    assert_eq!(got.names.len(), 2);
    assert_eq!(receive(&client, push_request()).await.code, 40300);
    assert_eq!(ack(&client, "G", &[&got.handles[0], &got.handles[1]]).await, 20000);
    client.sent(lite("b", "b1")).await;
    assert_eq!(take(&client, push_request()).await.names, ["b1:1"]);

    assert_eq!(client.terminate().await, 20000);
    assert_eq!(subscription_count(&fixture.broker, "c").await, -1);
    let next = fixture.client("next");
    synced(&next, CompleteAdd, &["a", "b"]).await;
    assert_eq!(consume(&next).await, ["b1:2"]);
}

#[tokio::test]
async fn failing_lite_topics_do_not_stop_the_others_of_a_push_consumer() {
    let fixture = lite_fixture(Mode::Local, &[], &[("maxLiteRenewNumPerChannel", "1")]).await;
    let client = fixture.client("c");
    synced(&client, CompleteAdd, &["a", "b", "c"]).await;
    client.send([lite("a", "a0"), lite("b", "b0")]).await;
    assert_eq!(take(&client, push_request()).await.names.len(), 2);
    client.sent(lite("c", "c0")).await;
    let is_served = async || receive(&client, push_request()).await.names == ["c0:1"];
    raptormq_testkit::until("the healthy lite topic is served", is_served).await;
}

#[tokio::test]
async fn settings_have_the_limits_and_must_match_the_group() {
    let fixture = lite_fixture(Mode::Cluster, &[("lite.sub.client.quota", "7")], &[("maxLiteTopicSize", "9")]).await;
    let client = fixture.client("c");
    let (_stream, settings) = client.exchange_settings(lite_settings("T")).await;
    let Some(PubSub::Subscription(subscription)) = settings.pub_sub else { panic!("{settings:?}") };
    assert_eq!((subscription.lite_subscription_quota, subscription.max_lite_topic_size), (Some(7), Some(9)));
    for (settings, text) in [
        (lite_settings("U"), "is expected to bind topic T, but actual is U"),
        (consumer("G", "T", "*"), "lite group must use LITE mode"),
    ] {
        let mut stream = fixture.client("wrong").telemetry().await;
        stream.send(Command::Settings(settings));
        let error = stream.next().await.unwrap_err();
        assert!(error.message().contains(text), "{error}");
    }
}

#[tokio::test]
async fn bad_requests_are_rejected_and_change_nothing() {
    let keys = [("enableTopicMessageTypeCheck", "false")];
    let fixture =
        Fixture::with(Mode::Cluster, &[("liteTopicsMax", "1"), ("maxLiteSubscriptionCount", "1")], &keys).await;
    let client = fixture.client("c");
    fixture.topic("U", "NORMAL", Queues { read: 1, write: 1, perm: 6 }).await;
    fixture.broker.ok(parent_request()).await;
    // The proxy caches the unbound group, and must notice the binding at once.
    assert_eq!(sync(&client, sync_request(PartialAdd, &["a"])).await.code, 40003);
    fixture.broker.ok(group_request(&[("lite.sub.client.quota", "5")])).await;
    synced(&client, PartialAdd, &["a"]).await;

    let many: Vec<_> = (0..306).map(|number| number.to_string()).collect();
    let many: Vec<_> = many.iter().map(String::as_str).collect();
    let add = || sync_request(PartialAdd, &["b"]);
    let from = |offset| Some(pb::OffsetOption { offset_type: Some(offset) });
    for (request, code) in [
        (sync_request(PartialAdd, &["../b"]), 40020),
        (sync_request(CompleteAdd, &["b", ""]), 40020),
        (sync_request(CompleteAdd, &many), 42902),
        (add(), 42902),
        (pb::SyncLiteSubscriptionRequest { action: 4, ..add() }, 40000),
        (pb::SyncLiteSubscriptionRequest { topic: pb::resource("U"), ..add() }, 40002),
        (pb::SyncLiteSubscriptionRequest { offset_option: from(OffsetType::TailN(-1)), ..add() }, 40019),
        (pb::SyncLiteSubscriptionRequest { offset_option: from(OffsetType::Policy(3)), ..add() }, 40019),
    ] {
        assert_eq!(sync(&client, request.clone()).await.code, code, "{request:?}");
    }
    assert_eq!(client.receive("G", "U").await.0, 40002);
    client.sent(lite("a", "a0")).await;
    assert_eq!(code(client.send([lite("b", "b0")]).await.status), 42901);
    assert_eq!(code(client.send([pb::Message { topic: pb::resource("U"), ..lite("a", "lost") }]).await.status), 40014);
    assert_eq!(consume(&client).await, ["a0:1"]);
    assert_eq!(subscription_count(&fixture.broker, "c").await, 1);
}

#[tokio::test]
async fn an_exclusive_subscriber_learns_of_a_takeover_at_its_current_proxy() {
    let fixture = lite_fixture(Mode::Local, &[("lite.sub.model", "Exclusive")], &[]).await;
    synced(&fixture.client("first"), PartialAdd, &["a"]).await;
    let other = proxy(&fixture.cluster, Mode::Cluster, &[("grpcClientConsumerMinLongPollingTimeoutMillis", "0")]);
    let (first, second) = (Client::new(&other, "first"), fixture.client("second"));
    let (mut stream, _) = first.exchange_settings(lite_settings("T")).await;
    assert_nothing_arrives(&first).await;
    synced(&second, PartialAdd, &["a"]).await;
    let lost = pb::NotifyUnsubscribeLiteCommand { lite_topic: "a".into() };
    assert_eq!(stream.command().await, Command::NotifyUnsubscribeLiteCommand(lost));
    second.sent(lite("a", "a0")).await;
    assert_nothing_arrives(&first).await;
    assert_eq!(consume(&second).await, ["a0:1"]);
}

#[tokio::test]
async fn a_member_of_a_wildcard_group_joins_by_receiving() {
    let fixture = lite_fixture(Mode::Local, &[("lite.sub.wildcard", "true")], &[]).await;
    let client = fixture.client("c");
    assert_eq!(sync(&client, sync_request(PartialAdd, &["a"])).await.code, 40000);
    client.sent(lite("any", "x")).await;
    assert_eq!(consume(&client).await, ["x:1"]);
}

#[tokio::test]
async fn a_simple_consumer_reads_all_brokers_although_it_names_the_first() {
    let fixture = lite_fixture(Mode::Cluster, &[], &[]).await;
    let second = fixture.cluster.slave(0, &[("brokerRole", "ASYNC_MASTER"), ("brokerName", "broker-b")]).await.unwrap();
    set_up(&Peer::new(second.addr()), &[]).await;
    route_is(&fixture.cluster, |route| route.queue_datas.len() == 2).await;
    let at = |index| ["a", "b", "c", "d", "e", "f"].into_iter().find(|name| jump_hash(java_hash(name), 2) == index);
    let (near, far, client) = (at(0).unwrap(), at(1).unwrap(), fixture.client("c"));
    synced(&client, CompleteAdd, &[near, far]).await;
    for round in ["1", "2"] {
        let (got, _) = tokio::join!(receive(&client, receive_request(|_| ())), client.sent(lite(far, round)));
        assert!(got.names == [format!("{round}:1")] && got.handles[0].contains("broker-b"), "{}", got.code);
        assert_eq!(ack(&client, "G", &[&got.handles[0]]).await, 20000);
    }

    // A backlog at the first broker does not starve the second.
    client.send([lite(near, "near"), lite(near, "near"), lite(far, "far")]).await;
    let mut names = Vec::new();
    for _ in 0..2 {
        let got = take(&client, receive_request(|request| request.batch_size = 1)).await;
        assert_eq!(ack(&client, "G", &[&got.handles[0]]).await, 20000);
        names.extend(got.names);
    }
    names.sort();
    assert_eq!(names, ["far:1", "near:1"]);
}

#[tokio::test]
async fn a_client_may_subscribe_before_the_first_send_creates_the_parent() {
    let fixture = fixture(Mode::Local, &[("grpcAutoCreateTopicEnable", "true")]).await;
    fixture.broker.ok(group_request(&[("lite.bind.topic", "New")])).await;
    let (client, topic) = (fixture.client("c"), pb::resource("New"));
    let request = pb::SyncLiteSubscriptionRequest { topic: topic.clone(), ..sync_request(PartialAdd, &["a"]) };
    assert_eq!(sync(&client, request).await, pb::Status::ok());
    let request = receive_request(|request| request.message_queue = queue("New"));
    let (got, _) = tokio::join!(take(&client, request), client.sent(pb::Message { topic, ..lite("a", "a0") }));
    assert_eq!(got.names, ["a0:1"]);
}

#[tokio::test]
async fn a_user_needs_only_the_permissions_for_parent_and_group() {
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join("conf")).unwrap();
    std::fs::write(home.path().join("conf/plain_acl.yml"), crate::permissions::ACCOUNTS).unwrap();
    let inner = ("innerClientAuthenticationCredentials", r#"{"accessKey":"operator","secretKey":"12345678"}"#);
    let broker_keys = [("rocketmqHome", home.path().to_str().unwrap()), ("aclEnable", "true")];
    let fixture = Fixture::with(Mode::Cluster, &broker_keys, &[inner]).await;
    for request in [parent_request(), group_request(&[])] {
        assert!(fixture.admin(request).await.is_success());
    }
    crate::health::is_ready(&fixture.proxy).await;
    let [client, outsider] = ["shopping", "outsider"].map(|user| signed(&fixture.client("c"), user, PASSWORD));
    synced(&client, PartialAdd, &["a"]).await;
    assert_eq!(sync(&outsider, sync_request(CompleteAdd, &[])).await.code, 40100);
    assert_eq!(outsider.terminate().await, 40100);
    client.sent(lite("a", "a0")).await;
    assert_eq!(consume(&client).await, ["a0:1"]);
}

#[tokio::test]
async fn a_broker_without_lite_topics_is_named() {
    let fixture = lite_fixture(Mode::Cluster, &[], &[]).await;
    let old = Impostor::start(fixture.cluster.broker_addr(), |request| {
        (request.code.0 >= 200_070).then(|| Response::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED))
    });
    old.register(fixture.cluster.namesrv_addr(), "broker-old").await;
    let status = sync(&fixture.client("c"), sync_request(PartialAdd, &["a"])).await;
    assert!(status.code == 50100 && status.message.contains("broker-old is too old"), "{status:?}");
}

/// RocketMQ 5.5.1 would append the result of CONSUMER_SEND_MSG_BACK to the lite topic, and block it.
#[tokio::test]
async fn a_java_broker_gets_a_dead_letter_as_a_send_without_the_lite_offset() {
    let fixture = lite_fixture(Mode::Cluster, &[], &[]).await;
    let java = Impostor::start(fixture.cluster.broker_addr(), |request| {
        (request.code == RequestCode::HEART_BEAT).then(|| Response::new(ResponseCode::SUCCESS))
    });
    java.register(fixture.cluster.namesrv_addr(), "java").await;
    let client = fixture.client("c");
    synced(&client, CompleteAdd, &["a"]).await;
    client.sent(lite("a", "bad")).await;
    let handle = take(&client, push_request()).await.handles[0].replace("broker-a", "java");
    assert_eq!(forward(&client, "", &handle).await, 20000);
    let mut requests = java.exchanges().into_iter().map(|(request, _)| request);
    let send = requests.find(|request| request.fields.get("b") == Some("%RETRY%G")).unwrap();
    assert!(!send.fields.get("i").unwrap().contains("INNER_MULTI"), "{send:?}");
    assert_eq!(fixture.broker.pull("%DLQ%G", 0, 0).await.texts(), ["bad"]);
}

#[tokio::test]
async fn a_message_can_be_dead_lettered_even_after_it_has_expired() {
    let keys = [("mappedFileSizeCommitLog", "65536"), ("fileReservedTime", "0"), ("liteTtlCheckInterval", "10")];
    let fixture = Fixture::with(Mode::Local, &keys, &[]).await;
    let (broker, client) = (&fixture.broker, fixture.client("c"));
    set_up(broker, &[]).await;
    client.sent(lite("alice", "a")).await;
    client.sent(lite("bob", "b")).await;
    synced(&client, CompleteAdd, &["alice", "bob"]).await;
    let one = || take(&client, receive_request(|request| request.batch_size = 1));
    let (a, b) = (one().await, one().await);
    for _ in 0..3 {
        broker.send("Filler", 0, vec![0; 30_000]).await;
    }
    client.sent(lite("alice", "later")).await;
    let about = |code, name| Request::new(code).field("topic", &format!("%LMQ%$T${name}")).field("queueId", "0");
    raptormq_testkit::until("the messages have expired", async || {
        broker.ok(Request::new(RequestCode::DELETE_EXPIRED_COMMITLOG)).await;
        broker.offset(about(RequestCode::GET_MIN_OFFSET, "alice")).await == Some(1)
            && broker.offset(about(RequestCode::GET_MAX_OFFSET, "bob")).await == Some(0)
    })
    .await;
    assert_eq!([forward(&client, "a", &a.handles[0]).await, forward(&client, "b", &b.handles[0]).await], [20000; 2]);
}
