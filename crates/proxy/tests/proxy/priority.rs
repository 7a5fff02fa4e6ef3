//! Priority messages, and changes of the invisible time that cost no delivery attempt.

use raptormq_grpc as pb;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::SendMessageRequestHeaderV2;
use raptormq_remoting::Request;
use raptormq_testkit::Peer;
use raptormq_testkit::peer::send_header;

use crate::receiving::{change, fixture, receive_request, store, suspend, take};
use crate::routes::route;
use crate::support::*;

fn ranked(topic: &str, priority: i32) -> pb::Message {
    message(topic, &priority.to_string(), |system| system.priority = Some(priority))
}

async fn priority_fixture(keys: &[(&str, &str)]) -> Fixture {
    let fixture = fixture(Mode::Local, keys).await;
    fixture.topic("P", "PRIORITY", Queues { read: 4, write: 4, perm: 6 }).await;
    fixture
}

/// The order was recorded from RocketMQ 5.5.
#[tokio::test]
async fn messages_of_one_send_arrive_by_priority() {
    let fixture = priority_fixture(&[]).await;
    let client = fixture.client("c");
    assert_eq!(route(&client, "P").await.message_queues[0].accept_message_types, [6]);
    assert_eq!(code(client.send([0, 3, 1, 9, 2].map(|priority| ranked("P", priority))).await.status), 20000);
    let (_, messages) = client.receive("G", "P").await;
    let systems: Vec<_> = messages.iter().flat_map(|message| &message.system_properties).collect();
    assert_eq!(systems.iter().flat_map(|system| system.priority).collect::<Vec<_>>(), [3, 9, 2, 1, 0]);
    assert!(systems.iter().all(|system| system.message_type() == pb::MessageType::Priority));
    assert!(messages.iter().all(|message| message.user_properties.is_empty()));
}

#[tokio::test]
async fn the_type_of_a_message_must_be_that_of_its_topic() {
    let fixture = priority_fixture(&[]).await;
    let client = fixture.client("c");
    let grouped = message("P", "id", |system| (system.priority, system.message_group) = (Some(1), Some("g".into())));
    let lite = message("P", "id", |system| (system.priority, system.lite_topic) = (Some(1), Some("a".into())));
    let mut twice = ranked("P", 1);
    twice.user_properties.insert("_SYS_MSG_PRIORITY_".into(), "2".into());
    for (message, code, text) in [
        (plain("P", "id"), 40014, "expected type is PRIORITY, but actual type is NORMAL"),
        (ranked("T", 1), 40014, "expected type is MIXED, but actual type is PRIORITY"),
        (grouped, 40014, "actual type is FIFO"),
        (lite, 40014, "has no lite topics"),
        (twice, 40007, "used by system"),
    ] {
        let status = client.send([message]).await.status.unwrap();
        assert!(status.code == code && status.message.contains(text), "{status:?}");
    }

    let remoting = Peer::new(fixture.proxy.remoting_address().unwrap().to_string());
    let send = |properties| {
        let header = SendMessageRequestHeaderV2 { properties: Some(properties), ..send_header("testers", "P") };
        remoting.call(Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body("text"))
    };
    assert_eq!(send("_SYS_MSG_PRIORITY_\u{1}2\u{2}").await.fields.get("queueId"), Some("2"));
    assert_eq!(send("_SYS_MSG_PRIORITY_\u{1}high\u{2}").await.code, ResponseCode::MESSAGE_ILLEGAL);
    assert_eq!(send("__LITE_TOPIC\u{1}a\u{2}").await.code, ResponseCode::MESSAGE_ILLEGAL);
}

#[tokio::test]
async fn a_missing_topic_offers_each_client_only_the_types_that_it_can_parse() {
    let fixture = fixture(Mode::Local, &[("grpcAutoCreateTopicEnable", "true")]).await;
    for (language, version, count) in [
        ("JAVA", "5.0.8", 4),
        ("JAVA", "5.1.0", 5),
        ("JAVA", "5.2.0", 6),
        ("DOTNET", "5.1.0+f3", 4),
        ("DOTNET", "5.2.1+f3", 6),
    ] {
        let client = fixture.client("c").with("x-mq-language", language).with("x-mq-client-version", version);
        let types = route(&client, "New").await.message_queues.remove(0).accept_message_types;
        assert_eq!(types, [1, 2, 3, 4, 5, 6][..count], "{language} {version}");
    }
    let client = fixture.client("c");
    client.sent(ranked("New", 1)).await;
    assert_eq!(route(&client, "New").await.message_queues[0].accept_message_types, [6]);
}

#[tokio::test]
async fn a_suspended_message_keeps_its_attempt() {
    let fixture = fixture(Mode::Local, &[]).await;
    let client = fixture.client("c");
    store(&fixture, &["a"]).await;
    let got = take(&client, receive_request(|_| ())).await;
    assert_eq!(suspend(&client, &got.handles[0], 1).await, 20000);
    let got = take(&client, receive_request(|_| ())).await;
    assert_eq!(got.names, ["a:1"]);
    assert_eq!(change(&client, &got.handles[0], 1).await.0, 20000);
    let retried = client.received(1).await.remove(0);
    assert_eq!(retried.system_properties.unwrap().delivery_attempt, Some(2));
    assert!(!retried.user_properties.contains_key("ORIGIN_GROUP"));
}
