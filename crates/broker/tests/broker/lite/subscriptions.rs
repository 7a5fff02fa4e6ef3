//! Changes of subscriptions: the four actions, exclusive groups, offset options, quotas and expiry.

use raptormq_protocol::body::OffsetOptionType::{Offset, Policy, TailN, Timestamp};
use raptormq_store::Clock;

use super::*;

const OVER_QUOTA: ResponseCode = ResponseCode::LITE_SUBSCRIPTION_QUOTA_EXCEEDED;

/// The client and the lite topic of the next notification of a takeover.
async fn notice(peer: &Peer) -> String {
    let request = peer.next_request().await;
    assert_eq!((request.code.0, request.fields.get("consumerGroup")), (200_073, Some("g")));
    ["clientId", "liteTopic"].map(|field| request.fields.get(field).unwrap()).join(" ")
}

#[tokio::test]
async fn each_action_changes_what_the_client_receives() {
    let fixture = Fixture::new(&[]).await;
    fixture.send("a0 b0 c0").await;
    assert_eq!(fixture.consume("c").await, "");
    fixture.ok(subscribe("c", PartialAdd, "a b")).await;
    fixture.ok(subscribe("c", PartialRemove, "b never")).await;
    assert_eq!(fixture.consume("c").await, "a0");
    fixture.send("a1").await;
    fixture.ok(subscribe("c", CompleteAdd, "b c")).await;
    assert_eq!(fixture.consume("c").await, "b0 c0");
    fixture.send("b1").await;
    fixture.ok(subscribe("d", PartialAdd, "b")).await;
    fixture.ok(subscribe("c", CompleteRemove, "")).await;
    assert_eq!(fixture.consume("c").await, "");
    assert_eq!(fixture.consume("d").await, "b1");
}

#[tokio::test]
async fn a_proxy_learns_that_the_broker_lacks_the_complete_set() {
    let fixture = Fixture::new(&[]).await;
    assert_eq!(fixture.code(checked_pop("c")).await, ResponseCode::SUBSCRIPTION_NOT_EXIST);
    fixture.ok(subscribe("c", PartialAdd, "a")).await;
    assert_eq!(fixture.code(checked_pop("c")).await, ResponseCode::SUBSCRIPTION_NOT_EXIST);
    fixture.ok(subscribe("c", CompleteAdd, "")).await;
    assert_eq!(fixture.code(checked_pop("c")).await, ResponseCode::POLLING_TIMEOUT);
}

/// A request as RaptorMQ's proxy sends it.
fn in_session(request: Request, session: i64, version: i64) -> Request {
    request.header(&LiteSessionHeader { session, version, has_expired: false })
}

fn expiry(client_id: &str, session: i64) -> Request {
    subscribe(client_id, PartialRemove, "").header(&LiteSessionHeader { session, version: 0, has_expired: true })
}

#[tokio::test]
async fn an_older_set_does_not_replace_a_newer_one() {
    let fixture = Fixture::new(&[]).await;
    let first = fixture.rig.peer();
    let version = |field: Option<&str>| field.unwrap().parse::<i64>().unwrap();
    fixture.send("a0 b0 c0").await;
    // The broker has restarted, and hears of the removal before it hears of the subscription.
    fixture.ok(in_session(subscribe("c", PartialRemove, "a"), 2, 20)).await;
    let response = first.call(in_session(subscribe("c", CompleteAdd, "a"), 1, 10)).await;
    assert_eq!(version(response.fields.get("liteVersion")), 20);
    fixture.ok(in_session(subscribe("c", PartialAdd, "b"), 2, 30)).await;
    assert_eq!(version(first.next_request().await.fields.get("liteVersion")), 30);
    assert!(first.call(in_session(subscribe("c", CompleteRemove, ""), 1, 30)).await.is_success());
    assert_eq!(fixture.consume("c").await, "b0");

    // RocketMQ's proxy names no session. Its changes always apply.
    let java = fixture.rig.peer();
    assert!(java.call(subscribe("c", CompleteAdd, "c")).await.fields.get("liteVersion").is_none());
    assert!(version(first.next_request().await.fields.get("liteVersion")) > 30);
    fixture.ok(in_session(subscribe("c", CompleteAdd, "a"), 2, 30)).await;
    assert_eq!(fixture.consume("c").await, "c0");
}

#[tokio::test]
async fn a_client_stays_until_its_last_session_expires() {
    let fixture = Fixture::new(&[EXCLUSIVE]).await;
    fixture.ok(in_session(subscribe("owner", PartialAdd, "a"), 1, 10)).await;
    fixture.ok(in_session(subscribe("owner", PartialAdd, ""), 2, 0)).await;
    fixture.ok(subscribe("next", CompleteAdd, "a")).await;
    fixture.send("a0").await;
    for session in [3, 2, 1] {
        assert_eq!(fixture.consume("next").await, "");
        fixture.ok(expiry("owner", session)).await;
    }
    assert_eq!(fixture.consume("next").await, "a0");
}

#[tokio::test]
async fn a_takeover_drives_the_subscriber_out_until_it_takes_the_lite_topic_back() {
    let fixture = Fixture::new(&[EXCLUSIVE]).await;
    let old = fixture.rig.peer();
    assert!(old.call(subscribe("old", PartialAdd, "a b")).await.is_success());
    fixture.send("a0 a1").await;
    let in_flight = fixture.pop("old", 1).await;
    fixture.ok(subscribe("new", PartialAdd, "a")).await;
    assert_eq!(notice(&old).await, "old a");
    assert_eq!(fixture.consume("new").await, "");
    fixture.ack(&in_flight).await;

    // Its periodic repetition does not undo the takeover, even after the new subscriber has left.
    fixture.ok(subscribe("new", PartialRemove, "a")).await;
    assert!(old.call(subscribe("old", CompleteAdd, "a b")).await.is_success());
    assert_eq!(notice(&old).await, "old a");
    assert_eq!(fixture.consume("old").await, "");
    fixture.ok(subscribe("new", PartialAdd, "a")).await;
    assert_eq!(fixture.consume("new").await, "a1");

    fixture.send("a2").await;
    assert!(old.call(subscribe("old", PartialAdd, "a")).await.is_success());
    assert_eq!(notice(&fixture.peer).await, "new a");
    assert_eq!(fixture.consume("new").await, "");
    assert_eq!(fixture.consume("old").await, "a2");
}

#[tokio::test]
async fn a_client_that_restores_its_set_receives_nothing_while_another_has_taken_over() {
    let fixture = Fixture::new(&[EXCLUSIVE]).await;
    fixture.ok(subscribe("owner", PartialAdd, "a")).await;
    fixture.ok(subscribe("returning", CompleteAdd, "a")).await;
    fixture.send("a0").await;
    assert_eq!(fixture.consume("returning").await, "");
    fixture.ok(subscribe("owner", CompleteRemove, "")).await;
    assert_eq!(fixture.consume("returning").await, "a0");
}

/// As after a restart, when clients that ignore the notification of a takeover repeat their sets.
#[tokio::test]
async fn clients_that_restore_the_same_exclusive_lite_topic_do_not_share_it() {
    let fixture = Fixture::new(&[EXCLUSIVE]).await;
    for client_id in ["first", "second", "third"] {
        fixture.ok(subscribe(client_id, CompleteAdd, "a")).await;
    }
    fixture.send("a0").await;
    assert_eq!(fixture.consume("second").await, "");
    assert_eq!(fixture.consume("first").await, "a0");
    fixture.send("a1").await;
    fixture.ok(subscribe("first", CompleteRemove, "")).await;
    assert_eq!(fixture.consume("third").await, "");
    assert_eq!(fixture.consume("second").await, "a1");
}

#[tokio::test]
async fn the_reset_attributes_rewind_at_a_takeover_and_after_unsubscribing() {
    let resets =
        [EXCLUSIVE, ("lite.sub.reset.offset.exclusive", "true"), ("lite.sub.reset.offset.unsubscribe", "true")];
    let fixture = Fixture::new(&resets).await;
    fixture.send("a0 a1").await;
    fixture.ok(subscribe("c", PartialAdd, "a")).await;
    let in_flight = fixture.pop("c", 32).await;
    fixture.ack(&in_flight[..1]).await;
    fixture.ok(subscribe("d", PartialAdd, "a")).await;
    fixture.ack(&in_flight[1..]).await;
    assert_eq!(fixture.consume("d").await, "a0 a1");

    // Neither a repeated subscription nor the removal of one that was lost is a reason.
    fixture.ok(subscribe("d", PartialAdd, "a")).await;
    fixture.ok(subscribe("c", PartialRemove, "a")).await;
    assert_eq!(fixture.consume("d").await, "");
    fixture.ok(subscribe("d", PartialRemove, "a")).await;
    fixture.ok(subscribe("d", PartialAdd, "a")).await;
    assert_eq!(fixture.consume("d").await, "a0 a1");
}

#[tokio::test]
async fn offset_options_select_the_next_message() {
    let fixture = Fixture::new(&[]).await;
    let begin_ms = fixture.clock.now_ms();
    for body in ["a0", "a1", "a2"] {
        fixture.clock.advance(1000);
        fixture.send(body).await;
    }
    for (kind, value, expected) in [
        (TailN, 2, "a1 a2"),
        (Policy, 0, ""),
        (Policy, 1, "a0 a1 a2"),
        (Offset, 2, "a2"),
        (TailN, i64::MAX, "a0 a1 a2"),
        (Timestamp, begin_ms + 1001, "a1 a2"),
        (Timestamp, begin_ms + 3000, "a2"),
        (Timestamp, 0, "a0 a1 a2"),
    ] {
        fixture.ok(subscribe_at("c", "a", OffsetOption { kind, value })).await;
        assert_eq!(fixture.consume("c").await, expected, "{kind:?} {value}");
    }
    // None of these skips a message that is sent later, whether the lite topic exists or not.
    for (kind, value, new) in [(Policy, 2, "b"), (Offset, 99, "c"), (TailN, 0, "d"), (Timestamp, i64::MAX, "e")] {
        fixture.send("a-old").await;
        fixture.ok(subscribe_at("c", &format!("a {new}"), OffsetOption { kind, value })).await;
        fixture.send(&format!("a-new {new}")).await;
        assert_eq!(fixture.consume("c").await, format!("a-new {new}"), "{kind:?} {value}");
    }
}

#[tokio::test]
async fn quotas_reject_whole_additions_and_leave_the_rest() {
    let quota = [("lite.sub.client.quota", "2")];
    let fixture = Fixture::with(&quota, |settings| settings.broker.max_lite_subscription_count = 3).await;
    fixture.send("a0 b0 c0").await;
    fixture.ok(subscribe("c", PartialAdd, "a")).await;
    assert_eq!(fixture.code(subscribe("c", PartialAdd, "b c")).await, OVER_QUOTA);
    fixture.ok(subscribe("d", CompleteAdd, "x y")).await;
    assert_eq!(fixture.code(subscribe("c", PartialAdd, "b")).await, OVER_QUOTA);
    assert_eq!(fixture.code(subscribe("c", CompleteAdd, "a b")).await, OVER_QUOTA);
    fixture.ok(subscribe("c", PartialAdd, "a")).await;
    fixture.ok(subscribe("d", CompleteAdd, "y z")).await;
    assert_eq!(fixture.consume("c").await, "a0");
    fixture.ok(subscribe("d", CompleteRemove, "")).await;
    fixture.ok(subscribe("c", PartialAdd, "b")).await;
    assert_eq!(fixture.consume("c").await, "b0");
}

#[tokio::test]
async fn a_client_whose_first_complete_set_exceeds_the_quota_is_still_served() {
    let fixture = Fixture::with(&[], |settings| settings.broker.max_lite_subscription_count = 1).await;
    fixture.send("a0 b0").await;
    fixture.ok(subscribe("c", PartialAdd, "a")).await;
    assert_eq!(fixture.code(subscribe("c", CompleteAdd, "a b")).await, OVER_QUOTA);
    assert_eq!(names_in(&fixture.ok(checked_pop("c")).await), "a0");
}

#[tokio::test]
async fn subscriptions_count_against_the_memory_limit_for_clients() {
    let fixture = Fixture::with(&[], |settings| settings.broker.client_bytes_max = 1 << 20).await;
    let many = |count: usize| (0..count).map(|number| format!("t{number} ")).collect::<String>();
    assert_eq!(fixture.code(subscribe("c", CompleteAdd, &many(5000))).await, ResponseCode::SYSTEM_BUSY);
    for client_id in ["c", "d"] {
        fixture.ok(subscribe(client_id, CompleteAdd, &many(2000))).await;
        fixture.ok(subscribe(client_id, CompleteRemove, "")).await;
    }
}

#[tokio::test]
async fn a_silent_client_expires_and_frees_its_quota() {
    let fixture = Fixture::with(&[], |settings| {
        (settings.broker.lite_subscription_check_interval, settings.broker.max_lite_subscription_count) = (10, 2);
    })
    .await;
    fixture.ok(subscribe("silent", CompleteAdd, "a")).await;
    fixture.ok(subscribe("active", CompleteAdd, "b")).await;
    fixture.clock.advance(100_000);
    fixture.ok(subscribe("active", CompleteAdd, "b")).await;
    assert_eq!(fixture.code(subscribe("new", PartialAdd, "c")).await, OVER_QUOTA);
    fixture.clock.advance(100_000);
    until("there is quota", async || fixture.peer.call(subscribe("new", PartialAdd, "c")).await.is_success()).await;
    fixture.send("a0 b0").await;
    assert_eq!(fixture.code(checked_pop("silent")).await, ResponseCode::SUBSCRIPTION_NOT_EXIST);
    assert_eq!(fixture.consume("active").await, "b0");
}

#[tokio::test]
async fn a_group_that_is_rebound_or_made_a_wildcard_group_starts_without_subscriptions() {
    let fixture = Fixture::new(&[]).await;
    fixture.ok(create_parent("Q")).await;
    fixture.ok(subscribe("c", CompleteAdd, "a")).await;
    let rebinding = fixture.ok(create_group("g", &[("lite.bind.topic", "Q")]));
    assert_eq!(fixture.during(poll("c"), rebinding).await.code, ResponseCode::INVALID_PARAMETER);

    fixture.ok(create_group("g", &[])).await;
    fixture.ok(subscribe("c", CompleteAdd, "a")).await;
    fixture.send("b0").await;
    fixture.ok(create_group("g", &[WILDCARD])).await;
    assert_eq!(fixture.code(checked_pop("c")).await, ResponseCode::SUBSCRIPTION_NOT_EXIST);
    fixture.ok(subscribe("c", CompleteAdd, "a")).await;
    assert_eq!(fixture.consume("c").await, "b0");
}

#[tokio::test]
async fn invalid_changes_are_rejected_and_lose_nothing() {
    let fixture = Fixture::new(&[]).await;
    fixture.send("a0 b0").await;
    fixture.peer.try_send("Plain", "x").await;
    fixture.ok(create_parent("Q")).await;
    let disabled = SubscriptionGroupConfig { group_name: "off".into(), consume_enable: false, ..Default::default() };
    fixture.ok(put_group(&disabled)).await;
    let (empty, usual) = (Request::new(RequestCode::LITE_SUBSCRIPTION_CTL), || change("c", PartialAdd, "b"));
    for (request, code, remark) in [
        (empty.clone(), 604, "body is null"),
        (empty.clone().body("{}"), 604, "is empty"),
        (empty.body("{"), 1, "cannot decode"),
        (apply(LiteSubscriptionChange { action: None, ..usual() }), 29, "action is missing"),
        (apply(LiteSubscriptionChange { group: "none".into(), ..usual() }), 604, "does not exist"),
        (apply(LiteSubscriptionChange { group: "off".into(), ..usual() }), 604, "consumeEnable"),
        (apply(LiteSubscriptionChange { topic: "None".into(), ..usual() }), 17, "not exist"),
        (apply(LiteSubscriptionChange { topic: "Plain".into(), ..usual() }), 29, "message type not match"),
        (apply(LiteSubscriptionChange { topic: "Q".into(), ..usual() }), 29, "bind topic not match"),
        (subscribe("c", PartialAdd, "b ../a"), 29, "\"../a\" has an illegal name"),
        (subscribe("c", PartialAdd, &"x".repeat(65)), 29, "illegal name"),
        (subscribe_at("c", "b", OffsetOption { kind: Offset, value: -1 }), 29, "expected 0 or more"),
        (subscribe_at("c", "b", OffsetOption { kind: Policy, value: 3 }), 29, "the policy 3"),
        (subscribe("c", CompleteAdd, "a a$b"), 29, "illegal name"),
        (subscribe(" ", PartialAdd, "b"), 0, ""),
    ] {
        let response = fixture.peer.call(request).await;
        assert!(response.code.0 == code && response.remark.as_deref().unwrap_or("").contains(remark), "{response:?}");
    }
    assert_eq!(fixture.consume("c").await, "a0");
}
