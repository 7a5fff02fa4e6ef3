//! Unconsumed messages outlive their commit log file, on one broker and in a group.

mod bucket;
mod dead_letters;
mod disk;
mod expiry;
mod kinds;
mod lite;
mod replicas;
pub(crate) mod site;
mod space;

use raptormq_protocol::body::{
    LiteSubscriptionAction, LiteSubscriptionChange, LiteSubscriptionCtlRequestBody, SubscriptionGroupConfig,
};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::*;
use raptormq_protocol::json;
use raptormq_remoting::{Request, Response};

use self::site::*;
use crate::group::{Mode, create};
use crate::support::*;
use crate::tables::probes::request;

/// The delay level that makes a dead letter.
const DEAD: i32 = -1;

fn send_back(group: &str, topic: &str, log_offset: i64, delay_level: i32) -> Request {
    let header = ConsumerSendMsgBackRequestHeader {
        offset: log_offset,
        group,
        delay_level,
        origin_topic: Some(topic),
        max_reconsume_times: Some(16),
        ..Default::default()
    };
    Request::new(RequestCode::CONSUMER_SEND_MSG_BACK).header(&header)
}

/// Moves a group to the end of a topic.
fn skip(group: &str, topic: &str) -> Request {
    let header = ResetOffsetRequestHeader { topic, group, queue_id: -1, offset: None, timestamp: -1, is_force: true };
    Request::new(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET).header(&header)
}

/// Keeps the group's offsets.
fn delete_group(group: &str) -> Request {
    request(&format!("207 groupName={group} cleanOffset=false"))
}

/// Creates a topic, and connects a consumer that stores no offset.
async fn join_and_leave(site: &Site, group: &str, topic: &str) {
    site.ok(create(topic)).await;
    assert!(site.master().await.join("gone", group, topic, "*").await.is_success());
    site.advance(10);
}

/// Creates the parent topic P and its group `lite`, and sends the numbered messages of P to the lite topic `a`.
async fn leave_lite_backlog(site: &Site, count: i64) {
    let attributes = [("+lite.bind.topic".to_owned(), "P".to_owned())].into_iter().collect();
    let group = SubscriptionGroupConfig { group_name: "lite".into(), attributes, ..Default::default() };
    site.ok(create("P").field("attributes", "+message.type=LITE")).await;
    site.ok(Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).body(json::to_vec(&group).unwrap())).await;

    for body in numbered("P", 0..count) {
        site.ok(Message::new("P").property("__LITE_TOPIC", "a").request(&body)).await;
    }
}

/// Consumes the first messages of the lite topic `a` as a new client of the group `lite`, and returns their bodies.
pub(crate) async fn consume_lite(peer: &Peer, count: usize) -> Vec<String> {
    consume_lite_topic(peer, "lite", "a", count).await
}

async fn consume_lite_topic(peer: &Peer, group: &str, name: &str, count: usize) -> Vec<String> {
    let change = LiteSubscriptionChange {
        action: Some(LiteSubscriptionAction::PartialAdd),
        client_id: "c".into(),
        group: group.into(),
        topic: "P".into(),
        lite_topic_set: [name.to_owned()].into_iter().collect(),
        ..Default::default()
    };
    let body = json::to_vec(&LiteSubscriptionCtlRequestBody { subscription_set: vec![change] }).unwrap();
    peer.ok(Request::new(RequestCode::LITE_SUBSCRIPTION_CTL).body(body)).await;

    let header = PopLiteMessageRequestHeader {
        client_id: "c",
        consumer_group: group,
        topic: "P",
        max_msg_num: 32,
        invisible_time: 10_000,
        ..Default::default()
    };

    // One pop may end at the end of a segment.
    let mut all = Vec::new();
    until("the lite messages are popped", async || {
        let response = peer.get(RequestCode::POP_LITE_MESSAGE, &header).await;
        for body in bodies(&response) {
            peer.ok(ack_lite(group, name, &response, all.len() as i64)).await;
            all.push(body);
        }
        if all.len() >= count { Ok(()) } else { Err(format!("{all:?}, then {response:?}")) }
    })
    .await;
    all
}

fn ack_lite(group: &str, name: &str, popped: &Response, offset: i64) -> Request {
    let PopMessageResponseHeader { pop_time, invisible_time, revive_qid, .. } = popped.header().unwrap();
    let header = AckMessageRequestHeader {
        consumer_group: group,
        topic: "P",
        queue_id: 0,
        extra_info: &format!("0 {pop_time} {invisible_time} {revive_qid} 0 broker-a 0 {offset}"),
        offset,
        invisible_time: None,
        suspend: None,
    };
    Request::new(RequestCode::ACK_MESSAGE).header(&header).field("liteTopic", name)
}

async fn wait_until_no_side_log(site: &Site) {
    for (member, _) in site.group.running() {
        until(&format!("member {member} has no side log"), async || {
            site.tick().await;
            site.disks[member].side_log_bytes() == 0
        })
        .await;
    }
}
