//! A topic is deleted and recreated while its consumers run: they receive every message of the new topic.

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Version;
use raptormq_protocol::header::*;
use raptormq_protocol::heartbeat::{ConsumerData, HeartbeatData, MessageModel};
use raptormq_remoting::Response;

use crate::support::*;

/// The group reads a topic of five messages to its end.
async fn read_five(peer: &Peer) {
    peer.send_together("T", 5).await;
    assert_eq!(read(peer, 0).await, 5);
}

/// How many messages a pull gets.
async fn read(peer: &Peer, offset: i64) -> usize {
    messages(&peer.try_pull(Pull::new("T", offset)).await).len()
}

async fn recreate(peer: &Peer, count: usize) {
    let deleted = peer.get(RequestCode::DELETE_TOPIC_IN_BROKER, &DeleteTopicRequestHeader { topic: "T" }).await;
    assert_eq!(deleted.code, ResponseCode::SUCCESS);
    peer.send_together("T", count).await;
}

#[track_caller]
fn moved_to(response: &Response) -> i64 {
    assert_eq!(response.code, ResponseCode::PULL_OFFSET_MOVED, "{:?}", response.remark);
    response.header::<PullMessageResponseHeader>().unwrap().next_begin_offset
}

#[tokio::test]
async fn a_group_is_sent_to_the_start_whether_the_new_queue_is_shorter_or_longer() {
    for count in [2, 5, 8] {
        let rig = Rig::new();
        let peer = rig.peer();
        read_five(&peer).await;
        recreate(&peer, count).await;
        let (consumer_group, topic) = ("g", "T");
        let old =
            UpdateConsumerOffsetRequestHeader { consumer_group, topic, queue_id: Some(0), commit_offset: Some(5) };
        peer.get(RequestCode::UPDATE_CONSUMER_OFFSET, &old).await;
        // The first response may get lost.
        for _ in 0..2 {
            assert_eq!(moved_to(&peer.try_pull(Pull::new("T", 5)).await), 0);
        }
        let query = QueryConsumerOffsetRequestHeader { consumer_group, topic, ..Default::default() };
        assert_eq!(offset(&peer.get(RequestCode::QUERY_CONSUMER_OFFSET, &query).await), 0);
        assert_eq!((read(&peer, 0).await, read(&peer, 1).await), (count, count - 1));
    }
}

#[tokio::test]
async fn a_restart_forgets_no_deletion_and_a_broker_that_is_merely_behind_sends_to_the_end() {
    let mut rig = Rig::new();
    read_five(&rig.peer()).await;
    recreate(&rig.peer(), 2).await;
    rig.restart().await;
    assert_eq!(moved_to(&rig.peer().try_pull(Pull { group: "other", ..Pull::new("T", 5) }).await), 2);
    assert_eq!(moved_to(&rig.peer().try_pull(Pull::new("T", 5)).await), 0);
    assert_eq!(read(&rig.peer(), 0).await, 2);
    rig.restart().await;
    assert_eq!(moved_to(&rig.peer().try_pull(Pull::new("T", 5)).await), 2);
}

#[tokio::test]
async fn a_pull_that_waited_through_the_deletion_skips_nothing() {
    // Only its timeout ends the pull. If that comes before the new topic exists, the test repeats with a longer one.
    let mut timeouts_ms = [500, 2_000, 8_000, 30_000].into_iter();
    loop {
        let rig = Rig::new();
        let peer = rig.peer();
        read_five(&peer).await;
        let pull = Pull::new("T", 5).waiting(timeouts_ms.next().expect("no pull has outlasted the deletion"));
        let (waited, ()) = tokio::join!(biased; peer.try_pull(pull), recreate(&peer, 8));
        assert_eq!(moved_to(&peer.try_pull(Pull::new("T", 5)).await), 0);
        if ![ResponseCode::PULL_NOT_FOUND, ResponseCode::TOPIC_NOT_EXIST].contains(&waited.code) {
            return assert_eq!(moved_to(&waited), 0);
        }
    }
}

#[tokio::test]
async fn each_member_of_a_broadcasting_group_is_sent_to_the_start() {
    let rig = Rig::new();
    let members = [
        (rig.peer(), Version::CURRENT, ResponseCode::PULL_OFFSET_MOVED),
        (rig.peer(), Version::release(4, 9, 8), ResponseCode::PULL_OFFSET_MOVED),
        (rig.peer(), Version::release(4, 9, 7), ResponseCode::PULL_RETRY_IMMEDIATELY),
    ];
    for ((peer, version, _), id) in members.iter().zip(["c1", "c2", "c3"]) {
        let data = ConsumerData { message_model: MessageModel::Broadcasting, ..consumer("g", &[("T", "*")]) };
        let data = HeartbeatData { client_id: id.into(), consumer_data_set: vec![data], ..HeartbeatData::default() };
        let heartbeat = heartbeat_request(&data).field("proxiedLanguage", "JAVA");
        peer.call(heartbeat.field("proxiedVersion", &version.0.to_string())).await;
    }
    read_five(&members[0].0).await;
    recreate(&members[0].0, 8).await;
    for (peer, version, code) in &members {
        let moved = peer.try_pull(Pull::new("T", 5)).await;
        assert_eq!((moved.code, moved.fields.get("nextBeginOffset")), (*code, Some("0")), "{version}");
        assert_eq!((read(peer, 0).await, read(peer, 5).await), (8, 3));
    }
}

#[tokio::test]
async fn an_offset_that_an_administrator_sets_in_the_new_topic_counts() {
    let rig = Rig::new();
    let peer = rig.peer();
    read_five(&peer).await;
    recreate(&peer, 8).await;
    let reset = ResetOffsetRequestHeader { topic: "T", group: "g", queue_id: 0, offset: Some(3), ..Default::default() };
    peer.get(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET, &reset).await;
    assert_eq!(moved_to(&peer.try_pull(Pull::new("T", 5)).await), 3);
    assert_eq!(read(&peer, 3).await, 5);
}
