//! Consumer offsets, resets and searches in a queue with three items: 0 to 2 at A, from 10,000 at B, from 20,000 at A.

use raptormq_protocol::body::ConsumeStats;
use raptormq_store::Clock;

use super::*;

/// Also returns the time of the first message.
async fn moved_twice() -> (Pair, i64) {
    let mut pair = Pair::new().await;
    let start_ms = pair.clock.now_ms();
    pair.fill_and_move().await;
    pair.fill_and_move().await;
    assert_eq!(pair.send("2.0").await, 20_000);
    (pair, start_ms)
}

async fn committed(pair: &Pair) -> i64 {
    offset(&pair.at_leader(about(RequestCode::QUERY_CONSUMER_OFFSET)).await)
}

async fn reset_to(pair: &Pair, timestamp: i64) {
    let header =
        ResetOffsetRequestHeader { topic: TOPIC, group: "g", queue_id: -1, offset: None, timestamp, is_force: true };
    for peer in &pair.peers {
        ok(peer, Request::new(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET).header(&header)).await;
    }
}

/// The group's physical offsets at a broker, by queue id.
async fn physical(peer: &Peer) -> Vec<i64> {
    let stats: ConsumeStats = json::from_slice(&ok(peer, about(RequestCode::GET_CONSUME_STATS)).await.body).unwrap();
    stats.offset_table.values().map(|offsets| offsets.consumer_offset).collect()
}

#[tokio::test]
async fn the_last_commit_counts_in_whichever_item_it_is() {
    let (pair, _) = moved_twice().await;
    let strict = about(RequestCode::QUERY_CONSUMER_OFFSET).field("setZeroIfNotFound", "false");
    assert_eq!(pair.at_leader(strict).await.code, ResponseCode::QUERY_NOT_FOUND);
    assert_eq!(committed(&pair).await, 0);
    for offset in [2, 10_001, 1, 10_002] {
        ok(&pair.peers[A], commit(offset)).await;
        assert_eq!(committed(&pair).await, offset);
    }
    assert_eq!([physical(&pair.peers[A]).await, physical(&pair.peers[B]).await], [vec![1, -1], vec![2]]);

    let committing = |commit_offset| {
        let header = PullMessageRequestHeader { sys_flag: SUBSCRIPTION | 1, commit_offset, ..pull(20_000).header() };
        Request::new(RequestCode::PULL_MESSAGE).header(&header)
    };
    ok(&pair.peers[A], committing(10_003)).await;
    assert_eq!(committed(&pair).await, 10_002);
    ok(&pair.peers[A], committing(20_001)).await;
    assert_eq!(committed(&pair).await, 20_001);
    until("the earlier items have no lag", async || {
        [physical(&pair.peers[A]).await, physical(&pair.peers[B]).await] == [vec![3, 1], vec![3]]
    })
    .await;
    ok(&pair.peers[A], commit(2)).await;
    assert_eq!(committed(&pair).await, 2);
}

#[tokio::test]
async fn a_logical_offset_that_rocketmq_stored_as_a_physical_one_skips_nothing() {
    let (pair, _) = moved_twice().await;
    let header = UpdateConsumerOffsetRequestHeader {
        consumer_group: "g",
        topic: TOPIC,
        queue_id: Some(0),
        commit_offset: Some(10_001),
    };
    ok(&pair.peers[B], Request::new(RequestCode::UPDATE_CONSUMER_OFFSET).header(&header).field("lo", "false")).await;
    assert_eq!(committed(&pair).await, 10_001);
}

#[tokio::test]
async fn offsets_and_times_span_all_items() {
    let (pair, start_ms) = moved_twice().await;
    assert_eq!(offset(&pair.at_leader(about(RequestCode::GET_MIN_OFFSET)).await), 0);
    assert_eq!(offset(&pair.at_leader(about(RequestCode::GET_MAX_OFFSET)).await), 20_001);
    assert_eq!(offset(&pair.at_leader(about(RequestCode::GET_MAX_OFFSET).field("lo", "false")).await), 1);
    let earliest = pair.at_leader(about(RequestCode::GET_EARLIEST_MSG_STORETIME)).await;
    assert_eq!(earliest.fields.get("timestamp"), Some(&*start_ms.to_string()));
    for (after_ms, lower, upper) in [
        (-1, 0, 0),
        (1_000, 1, 1),
        (2_500, 10_000, 2),
        (4_000, 10_001, 10_001),
        (5_500, 20_000, 10_002),
        (9_000, 20_001, 20_000),
    ] {
        for (boundary, expected) in [("LOWER", lower), ("UPPER", upper)] {
            let search = about(RequestCode::SEARCH_OFFSET_BY_TIMESTAMP).field("boundaryType", boundary);
            let found = pair.at_leader(search.field("timestamp", &(start_ms + after_ms).to_string())).await;
            assert_eq!(offset(&found), expected, "{after_ms} {boundary}");
        }
    }
    assert_eq!(summary(&pair.at_leader(pull(3).request()).await), (20, [10_000, 10_000, 20_000, 10_000]));
    assert_eq!(summary(&pair.at_leader(pull(10_001).request()).await), (0, [10_003, 10_000, 20_000, 10_000]));
}

#[tokio::test]
async fn a_reset_by_time_moves_consumers_into_any_item() {
    let (pair, start_ms) = moved_twice().await;
    let reset = async |after_ms: i64| reset_to(&pair, start_ms + after_ms).await;
    let waiting = async {
        pair.peers[A].wait_for_suspended(1).await;
        reset(1_000).await;
    };
    let (moved, ()) = tokio::join!(pair.at_leader(pull(20_001).waiting(3_600_000).request()), waiting);
    assert_eq!((moved.code.0, summary(&moved).1[0], committed(&pair).await), (21, 1, 1));
    assert_eq!(bodies(&pair.at_leader(pull(1).request()).await), ["0.1", "0.2"]);

    for (from, after_ms, to) in [(1, 4_000, 10_001), (10_001, 6_000, 20_000), (20_000, 0, 0)] {
        reset(after_ms).await;
        ok(&pair.peers[A], commit(from)).await;
        assert_eq!(committed(&pair).await, to);
        let moved = pair.at_leader(pull(from).request()).await;
        assert_eq!((moved.code.0, summary(&moved).1[0]), (21, to));
        ok(&pair.peers[A], pull(to).request()).await;
        ok(&pair.peers[A], commit(to + 1)).await;
        assert_eq!(committed(&pair).await, to + 1);
    }

    // The first reset does not know that the group pops.
    for _ in 0..2 {
        reset(2_000).await;
        let mut popped = bodies(&pair.peers[A].call(pop(false)).await);
        popped.sort();
        assert_eq!(popped, ["0.2", "2.0"]);
    }
}

#[tokio::test]
async fn a_reset_into_an_earlier_item_outlives_further_moves_and_a_restart() {
    let (mut pair, start_ms) = moved_twice().await;
    reset_to(&pair, start_ms + 1_000).await;
    for _ in 0..2 {
        pair.fill_and_move().await;
        assert_eq!(committed(&pair).await, 1);
    }
    ok(&pair.peers[A], commit(2)).await;
    assert_eq!(committed(&pair).await, 2);
    // The former leader does not redirect the consumer when it gets there.
    assert_eq!(bodies(&pair.at_leader(pull(20_000).request()).await)[0], "2.0");

    reset_to(&pair, start_ms).await;
    pair.rigs[A].restart().await;
    pair.peers[A] = pair.rigs[A].peer();
    assert_eq!(committed(&pair).await, 0);
}

#[tokio::test]
async fn a_commit_that_fails_at_an_earlier_broker_does_not_undo_a_reset() {
    let (mut pair, start_ms) = moved_twice().await;
    pair.fill_and_move().await;
    reset_to(&pair, start_ms + 1_000).await;
    assert_eq!(bodies(&pair.at_leader(pull(1).request()).await), ["0.1", "0.2"]);
    pair.rigs[A].stop().await;
    assert_eq!(pair.at_leader(commit(2)).await.code, ResponseCode::SYSTEM_ERROR);
    assert_eq!(committed(&pair).await, 1);
}

#[tokio::test]
async fn a_group_that_has_popped_pulls_from_its_oldest_unfinished_item() {
    let (pair, _) = moved_twice().await;
    assert_eq!(bodies(&pair.peers[A].call(pop(false)).await).len(), 4);
    let commit_physical = async |broker: usize, queue_id: &str, offset| {
        ok(&pair.peers[broker], commit(offset).field("lo", "false").field("queueId", queue_id)).await;
    };
    commit_physical(A, "0", 3).await;
    commit_physical(A, "1", 1).await;
    assert_eq!(committed(&pair).await, 10_000);
    commit_physical(B, "0", 2).await;
    assert_eq!(committed(&pair).await, 10_002);
    commit_physical(B, "0", 3).await;
    assert_eq!(committed(&pair).await, 20_001);
}
