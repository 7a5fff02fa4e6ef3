//! Deleting several topics or groups with one request.

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{Request, Response};

use crate::support::*;

async fn call(peer: &Peer, code: RequestCode, body: &str) -> Response {
    peer.call(Request::new(code).body(body.as_bytes().to_vec())).await
}

#[tokio::test]
async fn topics_are_deleted_together_or_not_at_all() {
    let rig = Rig::new();
    let peer = rig.peer();
    for topic in ["One", "Two", "Kept"] {
        assert!(peer.try_send(topic, "x").await.is_success());
    }
    let delete = async |body| call(&peer, RequestCode::DELETE_TOPIC_IN_BROKER_LIST, body).await;
    for body in [r#"{"topicList":[]}"#, r#"{"topicList":["Kept",""]}"#, r#"{"topicList":["Kept","TBW102"]}"#] {
        assert_eq!(delete(body).await.code, ResponseCode::INVALID_PARAMETER, "{body}");
    }
    assert!(delete(r#"{"topicList":["One","Unknown","Two","One"]}"#).await.is_success());
    let topics = rig.persisted("topics.json");
    assert_eq!(["\"One\"", "\"Two\"", "\"Kept\""].map(|name| topics.contains(name)), [false, false, true]);
}

#[tokio::test]
async fn groups_are_deleted_together_or_not_at_all() {
    let rig = Rig::new();
    let peer = rig.peer();
    peer.try_send("T", "x").await;
    for group in ["one", "two", "kept"] {
        let body = format!(r#"{{"groupName":"{group}"}}"#);
        assert!(call(&peer, RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &body).await.is_success());
        let commit =
            Request::new(RequestCode::UPDATE_CONSUMER_OFFSET).field("consumerGroup", group).field("topic", "T");
        assert!(peer.call(commit.field("queueId", "0").field("commitOffset", "1")).await.is_success());
    }
    let delete = async |body| call(&peer, RequestCode::DELETE_SUBSCRIPTION_GROUP_LIST, body).await;
    for body in ["{}", r#"{"groupNameList":["kept"," "]}"#] {
        assert_eq!(delete(body).await.code, ResponseCode::INVALID_PARAMETER, "{body}");
    }
    assert!(delete(r#"{"groupNameList":["one"],"cleanOffset":true}"#).await.is_success());
    assert!(delete(r#"{"groupNameList":["two","unknown"]}"#).await.is_success());
    let groups = rig.persisted("subscriptionGroup.json");
    assert_eq!(["\"one\"", "\"two\"", "\"kept\""].map(|name| groups.contains(name)), [false, false, true]);
    let offsets = call(&peer, RequestCode::GET_ALL_CONSUMER_OFFSET, "").await.body;
    assert_eq!(["T@one", "T@two"].map(|key| String::from_utf8_lossy(&offsets).contains(key)), [false, true]);
}
