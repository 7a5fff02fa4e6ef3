//! Pulls, pops and offsets over the gaps of a compacted queue.

use raptormq_protocol::json;
use raptormq_store::Clock;

use super::*;
use crate::group::{commit, send_back};
use crate::pop::{PoppedMessage, RETRY, names, pop, wanted};

#[tokio::test]
async fn pulls_skip_gaps_and_apply_filters() {
    let mut broker = Compacted::with_history(|_| ()).await;
    broker.restart().await;
    broker.send(&["e=1"]).await;
    let peer = &broker.peer;
    assert_eq!(bodies(&ok(peer, Pull { count: 1, ..Pull::new("T", 4) }.request()).await), ["d=1"]);
    assert_eq!(pulled(peer, Pull { count: 1, ..Pull::new("T", 0) }).await, format!("{LATEST} 8:e=1"));
    assert_eq!(pulled(peer, Pull { expression: "b || e", ..Pull::new("T", 0) }).await, "7:b=4 8:e=1");
    assert_eq!(offset(&peer.call(about(RequestCode::GET_MIN_OFFSET, "T")).await), 2);
}

#[tokio::test]
async fn a_pulled_message_can_be_sent_back_for_retry() {
    let broker = Compacted::with_history(|_| ()).await;
    let first = messages(&ok(&broker.peer, Pull::new("T", 2).request()).await).remove(0);
    ok(&broker.peer, send_back(first.commit_log_offset)).await;
    broker.clock.advance(2000);
    broker.rig.settle().await;
    assert_eq!(pulled(&broker.peer, Pull::new("%RETRY%g", 0)).await, "0:a=2");
}

async fn ack(peer: &Peer, message: &PoppedMessage) {
    assert!(peer.get(RequestCode::ACK_MESSAGE, &message.header(None)).await.is_success());
}

async fn wait_for_offset(broker: &Compacted, expected: i64) {
    repeat_until("the offset is stored", async || {
        broker.clock.advance(100);
        let table = broker.peer.call(Request::new(RequestCode::GET_ALL_CONSUMER_OFFSET)).await;
        json::parse_value(&table.body).unwrap()["offsetTable"]["T@g"]["0"] == expected
    })
    .await;
}

fn from_start(count: i32) -> PopMessageRequestHeader<'static> {
    PopMessageRequestHeader { init_mode: 0, ..wanted(count) }
}

#[tokio::test]
async fn pops_skip_gaps_and_an_unacknowledged_message_comes_again() {
    let mut broker = Compacted::with_history(|_| ()).await;
    broker.restart().await;
    let popped = pop(&broker.peer, from_start(32)).await;
    assert_eq!(names(&popped), "a=2 b=4 c=1 d=1");
    for message in [&popped[0], &popped[1], &popped[3]] {
        ack(&broker.peer, message).await;
    }
    repeat_until("the retry is stored", async || {
        broker.clock.advance(1000);
        offset(&broker.peer.call(about(RequestCode::GET_MAX_OFFSET, RETRY)).await) > 0
    })
    .await;
    assert_eq!(names(&pop(&broker.peer, wanted(32)).await), "d=1");
    wait_for_offset(&broker, 8).await;
}

#[tokio::test]
async fn a_popped_message_that_is_superseded_does_not_come_again() {
    let broker = Compacted::with_history(|_| ()).await;
    assert_eq!(names(&pop(&broker.peer, from_start(2)).await), "a=2 c=1");
    broker.send(&["a=3"]).await;
    wait_for(&broker.peer, "3:c=1 6:d=1 7:b=4 8:a=3").await;
    repeat_until("the retry is stored", async || {
        broker.clock.advance(1000);
        offset(&broker.peer.call(about(RequestCode::GET_MAX_OFFSET, RETRY)).await) > 0
    })
    .await;
    assert_eq!(pulled(&broker.peer, Pull::new(RETRY, 0)).await, "0:c=1");
}

#[tokio::test]
async fn a_new_popping_group_gets_every_key_although_it_asks_for_the_end() {
    let broker = Compacted::with_history(|_| ()).await;
    let from_end = PopMessageRequestHeader { init_mode: 1, ..wanted(32) };
    assert_eq!(names(&pop(&broker.peer, from_end).await), "a=2 b=4 c=1 d=1");
}

#[tokio::test]
async fn a_message_that_is_compacted_away_in_flight_can_be_extended_and_acknowledged() {
    let broker = Compacted::with_history(|_| ()).await;
    let ordered = || PopMessageRequestHeader { order: true, invisible_time: 600_000, ..from_start(1) };
    let popped = pop(&broker.peer, ordered()).await.remove(0);
    broker.send(&["a=3"]).await;
    wait_for(&broker.peer, "3:c=1 6:d=1 7:b=4 8:a=3").await;
    assert_eq!(offset(&broker.peer.call(about(RequestCode::GET_MIN_OFFSET, "T")).await), 3);
    let extension = popped.header(Some(600_000));
    assert!(broker.peer.get(RequestCode::CHANGE_MESSAGE_INVISIBLETIME, &extension).await.is_success());
    ack(&broker.peer, &popped).await;
    assert_eq!(names(&pop(&broker.peer, ordered()).await), "c=1");
}

#[tokio::test]
async fn ordered_pops_advance_over_gaps() {
    let broker = Compacted::with_history(|_| ()).await;
    let ordered = || PopMessageRequestHeader { order: true, ..from_start(1) };
    for expected in ["a=2", "c=1", "d=1", "b=4"] {
        let popped = pop(&broker.peer, ordered()).await;
        assert_eq!(names(&popped), expected);
        assert_eq!(names(&pop(&broker.peer, ordered()).await), "");
        ack(&broker.peer, &popped[0]).await;
    }
    wait_for_offset(&broker, 8).await;
}

#[tokio::test]
async fn offsets_by_time_resets_and_statistics_work_in_gaps() {
    let broker = Compacted::new(|_| ()).await;
    let start_ms = broker.clock.now_ms();
    broker.send(&HISTORY).await;
    wait_for(&broker.peer, LATEST).await;
    broker.expire().await;
    let peer = &broker.peer;
    // The message at offset 4 was stored at this time, and is gone.
    let timestamp = start_ms + 5000;
    let search = about(RequestCode::SEARCH_OFFSET_BY_TIMESTAMP, "T").field("timestamp", &timestamp.to_string());
    assert_eq!(offset(&peer.call(search).await), 6);

    ok(peer, Pull::new("T", 2).request()).await;
    ok(peer, commit(5)).await;
    let stats =
        json::parse_value(&ok(peer, about(RequestCode::GET_CONSUME_STATS, "T")).await.body).unwrap().to_string();
    assert!(stats.contains(r#""brokerOffset":8"#) && stats.contains(r#""consumerOffset":5"#), "{stats}");
    for code in [RequestCode::GET_TOPIC_STATS_INFO, RequestCode::GET_EARLIEST_MSG_STORETIME] {
        ok(peer, about(code, "T")).await;
    }
    for code in [RequestCode::QUERY_GROUP_STATE, RequestCode::QUERY_CONSUME_TIME_SPAN] {
        ok(peer, about(code, "T").field("group", "g")).await;
    }

    let header =
        ResetOffsetRequestHeader { topic: "T", group: "g", queue_id: -1, offset: None, timestamp: 0, is_force: true };
    ok(peer, Request::new(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET).header(&header)).await;
    assert_eq!(offset(&peer.call(about(RequestCode::QUERY_CONSUMER_OFFSET, "T")).await), 2);
}
