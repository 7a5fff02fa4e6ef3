//! Batches in flight: order, acks, invisible times, fairness and wildcard groups.

use std::collections::BTreeSet;

use super::*;

async fn subscribed(bodies: &str) -> Fixture {
    let fixture = Fixture::new(&[]).await;
    fixture.ok(subscribe("c", PartialAdd, "a b")).await;
    fixture.send(bodies).await;
    fixture
}

#[tokio::test]
async fn a_batch_blocks_only_its_lite_topic_and_only_in_its_group() {
    let fixture = subscribed("a0 b0 a1 x0 a2").await;
    fixture.ok(subscribe("d", PartialAdd, "a")).await;
    let first = fixture.pop("c", 2).await;
    assert_eq!(names(&first), "a0 a1");
    assert_eq!(fixture.consume("c").await, "b0");
    fixture.ack(&first[1..]).await;
    assert_eq!(fixture.consume("d").await, "");
    fixture.ack(&first[..1]).await;
    assert_eq!(fixture.consume("d").await, "a2");
    assert_eq!(fixture.consume("c").await, "");

    fixture.ok(create_group("h", &[])).await;
    fixture.ok(apply(LiteSubscriptionChange { group: "h".into(), ..change("c", PartialAdd, "a") })).await;
    let other = pop_with(&PopLiteMessageRequestHeader { consumer_group: "h", ..wanted("c", 32) });
    assert_eq!(names_in(&fixture.ok(other).await), "a0 a1 a2");
}

#[tokio::test]
async fn everything_from_the_first_unacknowledged_message_is_redelivered_and_only_that_is_counted() {
    let fixture = subscribed("a0 a1 a2").await;
    let first = fixture.pop("c", 32).await;
    fixture.ack(&[first[0].clone(), first[2].clone()]).await;
    fixture.send("a3").await;
    fixture.clock.advance(INVISIBLE_MS - 1);
    assert_eq!(fixture.consume("c").await, "");
    fixture.clock.advance(1);
    assert_eq!(names(&fixture.pop("c", 32).await), "a1' a2 a3");

    // The earlier receipts no longer count.
    fixture.ack(&first).await;
    fixture.clock.advance(INVISIBLE_MS);
    assert_eq!(fixture.consume("c").await, "a1'' a2 a3");
    fixture.clock.advance(INVISIBLE_MS);
    assert_eq!(fixture.consume("c").await, "");
}

#[tokio::test]
async fn a_late_ack_counts_until_the_message_is_redelivered() {
    let fixture = subscribed("a0 a1").await;
    let first = fixture.pop("c", 32).await;
    fixture.clock.advance(2 * INVISIBLE_MS);
    assert_eq!(fixture.consume("unknown").await, "");
    fixture.ack(&first[..1]).await;
    assert_eq!(fixture.consume("c").await, "a1'");
}

#[tokio::test]
async fn a_change_moves_the_redelivery_and_a_suspension_is_not_counted() {
    let fixture = subscribed("a0").await;
    let first = fixture.pop("c", 32).await;
    fixture.clock.advance(1000);
    let changed = fixture.ok(first[0].hide(30_000)).await;
    let header: ChangeInvisibleTimeResponseHeader = changed.header().unwrap();
    assert!(first[0].handle.starts_with(&format!("0 {} ", header.pop_time)));
    assert_eq!((header.invisible_time, header.revive_qid), (31_000, 999));
    fixture.send("a1").await;
    fixture.clock.advance(29_999);
    assert_eq!(fixture.consume("c").await, "");
    fixture.clock.advance(1);
    let second = fixture.pop("c", 32).await;
    assert_eq!(names(&second), "a0' a1");

    for _ in 0..2 {
        fixture.ok(second[0].suspend(50)).await;
    }
    assert_eq!(fixture.consume("c").await, "");
    fixture.clock.advance(50);
    assert_eq!(names(&fixture.pop("c", 32).await), "a0' a1");
    fixture.clock.advance(INVISIBLE_MS);
    assert_eq!(fixture.consume("c").await, "a0'' a1");
}

#[tokio::test]
async fn a_repeated_attempt_gets_its_batches_again() {
    let fixture = subscribed("a0 b0").await;
    let attempt = |id| pop_with(&PopLiteMessageRequestHeader { attempt_id: Some(id), ..wanted("c", 32) });
    assert_eq!(names_in(&fixture.ok(attempt("1")).await), "a0 b0");
    assert_eq!(fixture.code(attempt("2")).await, ResponseCode::POLLING_TIMEOUT);
    assert_eq!(names_in(&fixture.ok(attempt("1")).await), "a0 b0");
}

#[tokio::test]
async fn a_long_backlog_does_not_starve_other_lite_topics() {
    let fixture = subscribed("a0 a1 a2 a3 b0 b1").await;
    let mut order = Vec::new();
    for _ in 0..6 {
        order.extend(fixture.pop("c", 1).await);
        fixture.ack(&order[order.len() - 1..]).await;
    }
    assert_eq!(names(&order), "a0 b0 a1 b1 a2 a3");
}

#[tokio::test]
async fn the_members_of_a_wildcard_group_share_old_and_new_lite_topics() {
    let fixture = Fixture::new(&[WILDCARD]).await;
    let all: BTreeSet<_> = (0..600).map(|number| format!("t{number}")).collect();
    let sends = all.iter().map(|name| fixture.ok(message(name).request(name)));
    futures_util::future::join_all(sends).await;
    assert_eq!(fixture.code(subscribe("c", PartialAdd, "a")).await, ResponseCode::ILLEGAL_OPERATION);
    fixture.ok(subscribe("c", CompleteAdd, "ignored")).await;
    fixture.ok(subscribe("d", CompleteAdd, "")).await;
    assert_eq!(fixture.consume("unknown").await, "");

    let mut received = Vec::new();
    for client_id in ["c", "d"].into_iter().cycle().take(all.len().div_ceil(32)) {
        received.extend(fixture.pop(client_id, 32).await);
    }
    assert_eq!(received.len(), all.len());
    assert_eq!(received.iter().map(|delivery| delivery.body.clone()).collect::<BTreeSet<_>>(), all);
    fixture.ok(subscribe("c", CompleteRemove, "")).await;
    fixture.send("a0").await;
    assert_eq!(fixture.consume("c").await, "");
    assert_eq!(fixture.consume("d").await, "a0");

    // Late acks leave more entries without messages on the list than one pass looks at.
    fixture.clock.advance(INVISIBLE_MS);
    futures_util::future::join_all((0..3).map(|_| fixture.consume("unknown"))).await;
    futures_util::future::join_all(received.iter().map(|delivery| fixture.ok(delivery.ack()))).await;
    fixture.send("a1").await;
    assert_eq!(fixture.consume("d").await, "a1");
}

#[tokio::test]
async fn a_dead_letter_leaves_its_lite_topic() {
    let fixture = subscribed("a0 a1").await;
    let failed = fixture.pop("c", 1).await;
    let header = ConsumerSendMsgBackRequestHeader {
        offset: failed[0].log_offset,
        group: "g",
        delay_level: -1,
        ..Default::default()
    };
    fixture.ok(Request::new(RequestCode::CONSUMER_SEND_MSG_BACK).header(&header)).await;
    fixture.ack(&failed).await;
    assert_eq!(fixture.consume("c").await, "a1");
    let dead = fixture.peer.try_pull(Pull::new("%DLQ%g", 0)).await;
    assert_eq!(bodies(&dead), ["a0"]);
    let properties = RecordView::parse(&dead.body).unwrap().properties();
    assert!(properties.contains("__LITE_TOPIC") && !properties.contains("INNER_MULTI"), "{properties}");
}

/// A push consumer retries by itself, and so gives a message up long after an operator has skipped it.
#[tokio::test]
async fn a_skipped_message_becomes_no_further_dead_letter() {
    let fixture = subscribed("a0 a1").await;
    let failed = fixture.pop("c", 32).await;
    let skip = SkipMessageRequestHeader {
        group: "g",
        topic: "%LMQ%$P$a",
        queue_id: Some(0),
        offset: Some(0),
        dead_letter: true,
    };
    fixture.ok(Request::new(RequestCode::SKIP_MESSAGE).header(&skip)).await;

    for delivery in &failed {
        fixture.ok(crate::group::send_back(delivery.log_offset).field("delayLevel", "-1")).await;
    }
    assert_eq!(bodies(&fixture.peer.try_pull(Pull::new("%DLQ%g", 0)).await), ["a0", "a1"]);
}

#[tokio::test]
async fn invalid_pops_get_rocketmq_codes() {
    let fixture = subscribed("a0").await;
    fixture.peer.try_send("Plain", "x").await;
    fixture.ok(create_parent("Q")).await;
    let long = "x".repeat(1025);
    let usual = || wanted("c", 1);
    for (header, code, remark) in [
        (PopLiteMessageRequestHeader { born_time: 1, ..usual() }, 210, "timeout too much"),
        (wanted("c", 33), 29, "greater than 32"),
        (wanted("c", 0), 29, "maxMsgNum is 0"),
        (PopLiteMessageRequestHeader { topic: "None", ..usual() }, 17, "topic [None] not exist"),
        (PopLiteMessageRequestHeader { topic: "Plain", ..usual() }, 29, "the topic [Plain] message type not match"),
        (PopLiteMessageRequestHeader { consumer_group: "none", ..usual() }, 26, "[none]"),
        (PopLiteMessageRequestHeader { topic: "Q", ..usual() }, 29, "subscription bind topic not match, g"),
        (wanted(&long, 1), 29, "clientId is longer"),
        (PopLiteMessageRequestHeader { attempt_id: Some(&long), ..usual() }, 29, "attemptId is longer"),
    ] {
        let response = fixture.peer.call(pop_with(&header)).await;
        assert!(response.code.0 == code && response.remark.as_ref().unwrap().contains(remark), "{response:?}");
    }
    assert_eq!(fixture.rig.vip_peer().call(pop("c", 1)).await.code, ResponseCode::REQUEST_CODE_NOT_SUPPORTED);
    assert_eq!(fixture.consume("c").await, "a0");
}

#[tokio::test]
async fn invalid_acks_get_rocketmq_codes_and_acknowledge_nothing() {
    let fixture = subscribed("a0 a1").await;
    let first = fixture.pop("c", 1).await.remove(0);
    let unordered = first.handle.replace(" 999 ", " 1 ");
    for (header, code) in [
        (AckMessageRequestHeader { offset: 3, ..first.header() }, 208),
        (AckMessageRequestHeader { offset: 1, ..first.header() }, 13),
        (AckMessageRequestHeader { offset: i64::MIN, ..first.header() }, 0),
        (AckMessageRequestHeader { queue_id: 1, ..first.header() }, 29),
        (AckMessageRequestHeader { extra_info: &unordered, ..first.header() }, 29),
        (AckMessageRequestHeader { extra_info: "0", ..first.header() }, 1),
        (AckMessageRequestHeader { consumer_group: "other", ..first.header() }, 29),
    ] {
        assert_eq!(fixture.code(first.ack_with(&header)).await.0, code, "{header:?}");
    }
    assert_eq!(fixture.code(Delivery { lite_topic: "../a".into(), ..first.clone() }.ack()).await.0, 29);
    assert_eq!(fixture.code(first.hide(i64::MAX)).await, ResponseCode::SYSTEM_ERROR);
    fixture.clock.advance(INVISIBLE_MS);
    assert_eq!(fixture.consume("c").await, "a0' a1");
}
