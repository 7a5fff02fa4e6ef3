//! A topic is deleted and recreated while its consumers run: they receive every message of the new topic.

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Version;
use raptormq_protocol::header::*;
use raptormq_protocol::heartbeat::{ConsumerData, HeartbeatData, MessageModel};
use raptormq_protocol::pull_flag;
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

/// A pull of a lite pull consumer.
async fn lite_pull(peer: &Peer, offset: i64) -> Response {
    peer.try_pull(Pull { flags: pull_flag::SUBSCRIPTION | pull_flag::LITE_PULL, ..Pull::new("T", offset) }).await
}

async fn recreate(peer: &Peer, count: usize) {
    let deleted = peer.get(RequestCode::DELETE_TOPIC_IN_BROKER, &DeleteTopicRequestHeader { topic: "T" }).await;
    assert_eq!(deleted.code, ResponseCode::SUCCESS);
    peer.send_together("T", count).await;
}

/// Connects a member of the broadcasting group `g`.
async fn broadcaster(rig: &Rig, client_id: &str) -> Peer {
    let peer = rig.peer();
    let data = ConsumerData { message_model: MessageModel::Broadcasting, ..consumer("g", &[("T", "*")]) };
    let data = HeartbeatData { client_id: client_id.into(), consumer_data_set: vec![data], ..Default::default() };
    peer.ok(heartbeat_request(&data)).await;
    peer
}

/// Connects the member `c`, which has read five of the queue's 2,105 messages.
async fn broadcaster_of_a_long_queue(rig: &Rig) -> Peer {
    let member = broadcaster(rig, "c").await;
    read_five(&member).await;
    for _ in 0..21 {
        member.send_together("T", 100).await;
    }
    member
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

#[tokio::test]
async fn an_old_commit_is_ignored_after_the_group_has_returned() {
    let rig = Rig::new();
    let peer = rig.peer();
    read_five(&peer).await;
    recreate(&peer, 2).await;
    assert_eq!(read(&peer, 0).await, 2);

    for (committed, expected) in [(1, 1), (5, 1), (2, 2)] {
        let commit = UpdateConsumerOffsetRequestHeader {
            consumer_group: "g",
            topic: "T",
            queue_id: Some(0),
            commit_offset: Some(committed),
        };
        peer.get(RequestCode::UPDATE_CONSUMER_OFFSET, &commit).await;
        assert_eq!(peer.consumer_offset("g", "T", 0).await, Some(expected), "after a commit of {committed}");
    }
}

#[tokio::test]
async fn a_broadcaster_that_restarts_with_its_old_offset_is_sent_to_the_start_again() {
    for restarts_broker in [false, true] {
        let mut rig = Rig::new();
        let running = broadcaster(&rig, "c").await;
        read_five(&running).await;
        recreate(&running, 8).await;
        assert_eq!(read(&running, 0).await, 8);
        if restarts_broker {
            rig.restart().await;
        }

        let restarted = broadcaster(&rig, "c").await;
        assert_eq!(moved_to(&restarted.try_pull(Pull::new("T", 5)).await), 0);
        assert_eq!(read(&restarted, 0).await, 8);
        assert_eq!(read(&restarted, 5).await, 3);

        // The member has now reached that offset in the new queue.
        assert_eq!(read(&broadcaster(&rig, "c").await, 5).await, 3);
    }
}

#[tokio::test]
async fn a_broadcaster_that_a_restarted_broker_has_not_seen_is_sent_to_the_start_after_each_deletion() {
    let mut rig = Rig::new();
    read_five(&broadcaster(&rig, "c").await).await;

    for old_offset in [5, 3] {
        rig.restart().await;
        recreate(&rig.peer(), 8).await;
        let member = broadcaster(&rig, "c").await;
        assert_eq!(moved_to(&member.try_pull(Pull::new("T", old_offset)).await), 0);
        assert_eq!(read(&member, 0).await, 8);
    }
}

#[tokio::test]
async fn a_new_broadcaster_starts_at_the_end_that_it_was_told() {
    let rig = Rig::new();
    let old = broadcaster(&rig, "old").await;
    read_five(&old).await;
    recreate(&old, 3).await;

    let new = broadcaster(&rig, "new").await;
    assert_eq!(new.max_offset("T", 0).await, 3);
    assert_eq!(new.try_pull(Pull::new("T", 3)).await.code, ResponseCode::PULL_NOT_FOUND);
    assert_eq!(moved_to(&old.try_pull(Pull::new("T", 3)).await), 0);
}

#[tokio::test]
async fn a_group_that_commits_only_its_old_offset_gets_the_start_as_its_offset() {
    let rig = Rig::with(|settings| settings.store.access_message_in_memory_max_ratio = 0);
    let peer = rig.peer();
    read_five(&peer).await;
    recreate(&peer, 2).await;
    assert_eq!(read(&peer, 0).await, 2);

    let commit = UpdateConsumerOffsetRequestHeader {
        consumer_group: "g",
        topic: "T",
        queue_id: Some(0),
        commit_offset: Some(5),
    };
    peer.get(RequestCode::UPDATE_CONSUMER_OFFSET, &commit).await;
    assert_eq!(peer.consumer_offset("g", "T", 0).await, Some(0));
}

#[tokio::test]
async fn a_lagging_broadcaster_that_restarts_with_its_old_offset_is_sent_to_the_start_again() {
    for restarts_broker in [false, true] {
        let mut rig = Rig::new();
        let running = broadcaster_of_a_long_queue(&rig).await;
        recreate(&running, 8).await;
        assert_eq!(moved_to(&running.try_pull(Pull::new("T", 5)).await), 0);
        assert_eq!(read(&running, 0).await, 8);
        if restarts_broker {
            rig.restart().await;
        }

        let restarted = broadcaster(&rig, "c").await;
        assert_eq!(moved_to(&restarted.try_pull(Pull::new("T", 5)).await), 0);
    }
}

#[tokio::test]
async fn a_broadcaster_without_a_heartbeat_is_sent_to_the_start_only_once() {
    for is_listed_at_deletion in [false, true] {
        let rig = Rig::new();
        let idle = broadcaster(&rig, "idle").await;
        idle.send_together("T", 5).await;
        if is_listed_at_deletion {
            assert_eq!(read(&idle, 0).await, 5);
        }
        recreate(&idle, 8).await;

        let moved = rig.peer();
        assert_eq!(moved_to(&moved.try_pull(Pull::new("T", 5)).await), 0);
        assert_eq!(read(&moved, 0).await, 8);
        assert_eq!(read(&moved, 3).await, 5);
        assert_eq!(moved_to(&idle.try_pull(Pull::new("T", 5)).await), 0);
    }
}

#[tokio::test]
async fn a_lite_broadcaster_that_restarts_far_below_its_last_old_pull_is_sent_to_the_start() {
    for restarts_broker in [false, true] {
        let mut rig = Rig::new();
        let running = broadcaster_of_a_long_queue(&rig).await;
        recreate(&running, 8).await;
        assert_eq!(moved_to(&lite_pull(&running, 2105).await), 0);
        assert_eq!(messages(&lite_pull(&running, 0).await).len(), 8);
        if restarts_broker {
            rig.restart().await;
        }

        let restarted = broadcaster(&rig, "c").await;
        assert_eq!(moved_to(&lite_pull(&restarted, 5).await), 0);
        assert_eq!(messages(&lite_pull(&restarted, 0).await).len(), 8);
        assert_eq!(messages(&lite_pull(&restarted, 5).await).len(), 3);
    }
}

#[tokio::test]
async fn only_a_lite_broadcaster_is_sent_to_the_start_again_before_its_heartbeat() {
    let rig = Rig::new();
    let running = broadcaster(&rig, "c").await;
    read_five(&running).await;
    recreate(&running, 8).await;
    assert_eq!(read(&running, 0).await, 8);

    assert_eq!(moved_to(&lite_pull(&rig.peer(), 5).await), 0);
    assert_eq!(read(&rig.peer(), 5).await, 3);
}

#[tokio::test]
async fn each_lite_pull_consumer_is_sent_to_the_start_until_its_group_has_an_offset() {
    let rig = Rig::new();
    read_five(&rig.peer()).await;
    recreate(&rig.peer(), 8).await;

    for member in [rig.peer(), rig.peer()] {
        assert_eq!(moved_to(&lite_pull(&member, 5).await), 0);
        assert_eq!(messages(&lite_pull(&member, 0).await).len(), 8);
        assert_eq!(messages(&lite_pull(&member, 3).await).len(), 5);
    }

    let commit = UpdateConsumerOffsetRequestHeader {
        consumer_group: "g",
        topic: "T",
        queue_id: Some(0),
        commit_offset: Some(3),
    };
    rig.peer().get(RequestCode::UPDATE_CONSUMER_OFFSET, &commit).await;
    assert_eq!(messages(&lite_pull(&rig.peer(), 3).await).len(), 5);
}

#[tokio::test]
async fn two_broadcasters_with_one_client_id_do_not_send_each_other_to_the_start() {
    let rig = Rig::new();
    let twins = [broadcaster(&rig, "c").await, broadcaster(&rig, "c").await];
    read_five(&twins[0]).await;
    recreate(&twins[0], 8).await;

    for (offset, count) in [(0, 8), (2, 6), (4, 4)] {
        for twin in &twins {
            assert_eq!(messages(&lite_pull(twin, offset).await).len(), count);
        }
    }
}

#[tokio::test]
async fn a_new_lite_broadcaster_starts_at_the_end_before_its_heartbeat() {
    let rig = Rig::new();
    let running = broadcaster(&rig, "c").await;
    read_five(&running).await;
    recreate(&running, 3).await;
    assert_eq!(read(&running, 0).await, 3);

    let new = rig.peer();
    assert_eq!(new.max_offset("T", 0).await, 3);
    running.send_together("T", 2).await;
    assert_eq!(messages(&lite_pull(&new, 3).await).len(), 2);
    assert_eq!(messages(&lite_pull(&new, 4).await).len(), 1);
}

#[tokio::test]
async fn a_broadcaster_that_was_told_an_offset_is_sent_to_the_start_after_another_deletion() {
    let rig = Rig::new();
    let running = broadcaster(&rig, "c").await;
    read_five(&running).await;
    recreate(&running, 3).await;
    assert_eq!(read(&running, 0).await, 3);

    let paused = broadcaster(&rig, "d").await;
    assert_eq!(paused.max_offset("T", 0).await, 3);
    recreate(&running, 8).await;

    assert_eq!(moved_to(&paused.try_pull(Pull::new("T", 3)).await), 0);
    assert_eq!(read(&paused, 0).await, 8);
}
