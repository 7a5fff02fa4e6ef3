//! Pulls: filters, long polling and rejections.

use std::time::{Duration, Instant};

use raptormq_protocol::body::SubscriptionGroupConfig;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::*;
use raptormq_protocol::json;
use raptormq_protocol::message::batch::{self, InnerMessage};
use raptormq_remoting::Request;

use crate::support::*;

/// Longer than the client's timeout, so a pull with this suspend time that completes must have been woken.
const HOUR_MS: i64 = 3_600_000;

const FAQ: &str = "\nSee https://rocketmq.apache.org/docs/bestPractice/06FAQ for further details.";

#[tokio::test]
async fn a_suspended_pull_ends_with_the_message_that_it_waits_for() {
    let rig = Rig::new();
    let (consumer, producer) = (rig.peer(), rig.peer());
    producer.try_send("T", "old").await;
    let held = consumer.try_pull(Pull::new("T", 1).waiting(HOUR_MS));
    let sending = async {
        producer.wait_for_suspended(1).await;
        assert_eq!(producer.try_send("T", "new").await.code, ResponseCode::SUCCESS);
    };
    let (pulled, ()) = tokio::join!(held, sending);
    assert_eq!(bodies(&pulled), ["new"]);
    assert_eq!(producer.runtime().await["pullRequestsHeld"], "0");
}

#[tokio::test]
async fn a_suspended_pull_ends_when_its_time_is_up() {
    let rig = Rig::new();
    let peer = rig.peer();
    peer.try_send("T", "old").await;
    // The pull with the later deadline is sent first, and must not delay the other.
    let short = async {
        peer.wait_for_suspended(1).await;
        let begin = Instant::now();
        let response = peer.try_pull(Pull::new("T", 1).waiting(100)).await;
        assert!(begin.elapsed() >= Duration::from_millis(100), "{:?}", begin.elapsed());
        assert_rejected(&response, ResponseCode::PULL_NOT_FOUND, "OFFSET_OVERFLOW_ONE");
        assert_eq!(response.header::<PullMessageResponseHeader>().unwrap().next_begin_offset, 1);
        peer.try_send("T", "new").await;
    };
    let (long, ()) = tokio::join!(peer.try_pull(Pull::new("T", 1).waiting(HOUR_MS)), short);
    assert_eq!(bodies(&long), ["new"]);
}

#[tokio::test]
async fn a_suspended_pull_is_not_woken_by_messages_that_it_does_not_want() {
    let rig = Rig::new();
    let (consumer, producer) = (rig.peer(), rig.peer());
    producer.try_send("T", "old").await;
    let held = consumer.try_pull(Pull { expression: "TagA || TagB", ..Pull::new("T", 1).waiting(HOUR_MS) });
    let sending = async {
        producer.wait_for_suspended(1).await;
        producer.call(Message::new("T").property("TAGS", "TagC").request("c")).await;
        producer.wait_for_suspended(1).await;
        producer.call(Message::new("T").property("TAGS", "TagB").request("b")).await;
    };
    let (pulled, ()) = tokio::join!(held, sending);
    assert_eq!(bodies(&pulled), ["b"]);
}

#[tokio::test]
async fn a_batch_wakes_the_pulls_that_want_any_of_its_messages() {
    let rig = Rig::new();
    let (consumer, producer) = (rig.peer(), rig.peer());
    producer.try_send("T", "old").await;
    let mut body = Vec::new();
    for tag in ["A", "B", "C"] {
        let properties = &format!("TAGS\u{1}{tag}\u{2}");
        batch::encode(&InnerMessage { flag: 0, body: tag.as_bytes(), properties }, &mut body).unwrap();
    }
    let waiting = |expression| consumer.try_pull(Pull { expression, ..Pull::new("T", 1).waiting(HOUR_MS) });
    let sending = async {
        producer.wait_for_suspended(2).await;
        let request = Request::new(RequestCode::SEND_BATCH_MESSAGE).header(&Message::new("T").header("")).body(body);
        assert!(producer.call(request).await.is_success());
        assert_eq!(producer.runtime().await["pullRequestsHeld"], "0");
    };
    let (all, last, ()) = tokio::join!(waiting("*"), waiting("C"), sending);
    assert_eq!(bodies(&all), ["A", "B", "C"]);
    assert_eq!(bodies(&last), ["C"]);
}

#[tokio::test]
async fn only_pulls_that_wait_for_the_queue_are_woken() {
    let rig = Rig::new();
    let (consumer, producer) = (rig.peer(), rig.peer());
    producer.try_send("T", "old").await;
    let on_0 = || consumer.try_pull(Pull::new("T", 1).waiting(HOUR_MS));
    let on_1 = consumer.try_pull(Pull { queue_id: 1, ..Pull::new("T", 0).waiting(HOUR_MS) });
    let sending = async {
        producer.wait_for_suspended(4).await;
        producer.try_send("T", "for 0").await;
        producer.wait_for_suspended(1).await;
        producer.call(Message::new("T").queue(1).request("for 1")).await;
    };
    let (a, b, c, d, ()) = tokio::join!(on_0(), on_0(), on_0(), on_1, sending);
    for pulled in [a, b, c] {
        assert_eq!(bodies(&pulled), ["for 0"]);
    }
    assert_eq!(bodies(&d), ["for 1"]);
}

#[tokio::test]
async fn suspended_pulls_of_a_closed_connection_are_dropped() {
    let rig = Rig::new();
    let (consumer, other) = (rig.peer(), rig.peer());
    other.try_send("T", "old").await;
    let pull = Pull::new("T", 1).waiting(HOUR_MS);
    tokio::select! {
        _ = consumer.call(pull.request()) => panic!("the pull must stay suspended"),
        () = other.wait_for_suspended(1) => {}
    }
    consumer.disconnect();
    drop(consumer);
    other.wait_for_suspended(0).await;
}

#[tokio::test]
async fn without_long_polling_a_pull_waits_for_the_short_time() {
    let rig = Rig::with(|settings| {
        settings.broker.long_polling_enable = false;
        settings.broker.short_polling_time_mills = 50;
    });
    let peer = rig.peer();
    peer.try_send("T", "old").await;
    let begin = Instant::now();
    let pulled = peer.try_pull(Pull::new("T", 1).waiting(HOUR_MS)).await;
    assert_eq!(pulled.code, ResponseCode::PULL_NOT_FOUND);
    assert!(begin.elapsed() >= Duration::from_millis(50));
}

#[tokio::test]
async fn the_subscription_in_the_request_overrides_that_of_the_heartbeat() {
    let rig = Rig::new();
    let peer = rig.peer();
    for tag in ["TagA", "TagB", "TagC"] {
        peer.call(Message::new("T").property("TAGS", tag).request(tag)).await;
    }
    peer.heartbeat("c1", &[("g", &[("T", "TagA||TagB")])]).await;
    let pulled = peer.try_pull(Pull { expression: "TagC", ..Pull::new("T", 0) }).await;
    assert_eq!(bodies(&pulled), ["TagC"]);
    let pulled = peer.try_pull(Pull { flags: 0, expression: "TagC", sub_version: 7, ..Pull::new("T", 0) }).await;
    assert_eq!(bodies(&pulled), ["TagA", "TagB"]);
    let nothing = peer.try_pull(Pull { expression: "TagX", ..Pull::new("T", 0) }).await;
    assert_rejected(&nothing, ResponseCode::PULL_RETRY_IMMEDIATELY, "NO_MATCHED_MESSAGE");
    assert_eq!(nothing.header::<PullMessageResponseHeader>().unwrap().next_begin_offset, 3);
}

#[tokio::test]
async fn out_of_range_offsets_are_reported() {
    let rig = Rig::new();
    let peer = rig.peer();
    peer.try_send("T", "x").await;
    let cases = [
        (Pull::new("T", 1), 19, "OFFSET_OVERFLOW_ONE", 1),
        (Pull::new("T", 5), 21, "OFFSET_OVERFLOW_BADLY", 1),
        (Pull::new("T", -1), 21, "OFFSET_TOO_SMALL", 0),
        (Pull { queue_id: 3, ..Pull::new("T", 0) }, 19, "NO_MESSAGE_IN_QUEUE", 0),
        (Pull { queue_id: 3, ..Pull::new("T", 9) }, 21, "NO_MESSAGE_IN_QUEUE", 0),
    ];
    for (pull, code, remark, next) in cases {
        let pulled = peer.try_pull(pull).await;
        assert_rejected(&pulled, ResponseCode(code), remark);
        assert_eq!(pulled.header::<PullMessageResponseHeader>().unwrap().next_begin_offset, next, "{pull:?}");
    }
}

#[tokio::test]
async fn pulls_are_rejected_with_rocketmq_remarks() {
    let rig = Rig::new();
    let peer = rig.peer();
    peer.try_send("T", "x").await;
    peer.heartbeat("c1", &[("online", &[("Other", "*")])]).await;
    let closed = SubscriptionGroupConfig {
        group_name: "closed".into(),
        consume_enable: false,
        ..SubscriptionGroupConfig::default()
    };
    let body = json::to_vec(&closed).unwrap();
    let request = Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).body(body);
    assert_eq!(peer.call(request).await.code, ResponseCode::SUCCESS);

    let base = Pull::new("T", 0);
    let unsubscribed = Pull { flags: 0, ..base };
    let cases = [
        (Pull { group: "closed", ..base }, 16, "subscription group no permission, closed".to_owned()),
        (Pull { topic: "Nothing", ..base }, 17, format!("topic[Nothing] not exist, apply first please! {FAQ}")),
        (Pull { expression: "||", ..base }, 23, "parse the consumer's subscription failed".to_owned()),
        (Pull { group: "absent", ..unsubscribed }, 24, format!("the consumer's group info not exist{FAQ}")),
        (Pull { group: "online", ..unsubscribed }, 24, format!("the consumer's subscription not exist{FAQ}")),
        (
            Pull { group: "online", topic: "Other", sub_version: 8, ..unsubscribed },
            25,
            "the consumer's subscription not latest".to_owned(),
        ),
    ];
    peer.try_send("Other", "x").await;
    for (pull, code, remark) in cases {
        assert_rejected(&peer.try_pull(pull).await, ResponseCode(code), &remark);
    }
    let forbidden = peer.try_pull(Pull { group: "closed", ..base }).await;
    assert_eq!(forbidden.header::<PullMessageResponseHeader>().unwrap().forbidden_type, Some(2));

    let rejected = peer.try_pull(Pull { queue_id: 4, ..base }).await;
    let remark = rejected.remark.unwrap();
    let begin = "queueId[4] is illegal, topic:[T] topicConfig.readQueueNums:[4] consumer:[/127.0.0.1:";
    assert!(rejected.code == ResponseCode::INVALID_PARAMETER && remark.starts_with(begin), "{remark}");

    let header = PullMessageRequestHeader { expression_type: Some("SQL92"), ..base.header() };
    let rejected = peer.get(RequestCode::PULL_MESSAGE, &header).await;
    let remark = "The broker does not support consumer to filter message by SQL92";
    assert_rejected(&rejected, ResponseCode::SYSTEM_ERROR, remark);
}

#[tokio::test]
async fn without_auto_creation_an_unknown_group_gets_nothing() {
    let rig = Rig::with(|settings| settings.broker.auto_create_subscription_group = false);
    let peer = rig.peer();
    peer.try_send("T", "x").await;
    let remark = format!("subscription group [g] does not exist, {FAQ}");
    assert_rejected(&peer.try_pull(Pull::new("T", 0)).await, ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST, &remark);
    let system = peer.try_pull(Pull { group: "CID_RMQ_SYS_x", ..Pull::new("T", 0) }).await;
    assert_eq!(bodies(&system), ["x"]);
}

#[tokio::test]
async fn the_vip_port_serves_everything_but_pulls() {
    let rig = Rig::new();
    let vip = rig.vip_peer();
    assert_eq!(vip.try_send("T", "x").await.code, ResponseCode::SUCCESS);
    let rejected = vip.try_pull(Pull::new("T", 0)).await;
    assert_rejected(&rejected, ResponseCode::REQUEST_CODE_NOT_SUPPORTED, " request type 11 not supported");
    assert_eq!(rig.broker().vip_addr().unwrap().port(), rig.settings.server.listen_port - 2);
}

#[tokio::test]
async fn a_response_respects_the_limits_of_the_pull() {
    let rig = Rig::new();
    let peer = rig.peer();
    for number in 0..40 {
        peer.try_send("T", &format!("{number}")).await;
    }
    assert_eq!(messages(&peer.try_pull(Pull::new("T", 0)).await).len(), 32);
    assert_eq!(messages(&peer.try_pull(Pull { count: 5, ..Pull::new("T", 0) }).await).len(), 5);
    let header = PullMessageRequestHeader { max_msg_bytes: Some(1), ..Pull::new("T", 0).header() };
    assert_eq!(messages(&peer.get(RequestCode::PULL_MESSAGE, &header).await).len(), 1);
}

#[tokio::test]
async fn a_group_that_is_too_far_behind_is_stopped_where_that_is_set() {
    let rig = Rig::with(|settings| {
        settings.broker.disable_consume_if_consumer_read_slowly = true;
        settings.broker.consumer_fallbehind_threshold = 2000;
    });
    let peer = rig.peer();
    for _ in 0..20 {
        peer.try_send("T", &"x".repeat(100)).await;
    }
    let (slow, quick) =
        (Pull { group: "slow", count: 1, ..Pull::new("T", 0) }, Pull { group: "quick", ..Pull::new("T", 0) });
    assert_eq!(messages(&peer.try_pull(quick).await).len(), 20);
    assert_eq!(messages(&peer.try_pull(slow).await).len(), 1);
    // A pull that is suspended on another queue is rejected too.
    let waiting = peer.try_pull(Pull { group: "slow", queue_id: 1, ..Pull::new("T", 0) }.waiting(HOUR_MS));
    let stopped = async {
        peer.wait_for_suspended(1).await;
        until("the group is stopped", async || {
            peer.try_pull(Pull { group: "slow", count: 1, ..Pull::new("T", 0) }).await.code != ResponseCode::SUCCESS
        })
        .await;
        peer.call(Message::new("T").queue(1).request("y")).await
    };
    let (rejected, _) = tokio::join!(waiting, stopped);
    assert_rejected(&rejected, ResponseCode::NO_PERMISSION, "subscription group no permission, slow");
    assert_eq!(messages(&peer.try_pull(Pull { group: "quick", ..Pull::new("T", 0) }).await).len(), 20);
}

#[tokio::test]
async fn a_pull_without_a_limit_gets_as_many_bytes_as_the_setting_allows() {
    for (bytes, count) in [(256 << 10, 2), (4 << 20, 8)] {
        let rig = Rig::with(|settings| settings.store.max_transfer_bytes_on_message_in_memory = bytes);
        let peer = rig.peer();
        for _ in 0..8 {
            peer.try_send("T", &"x".repeat(100_000)).await;
        }
        for code in [RequestCode::PULL_MESSAGE, RequestCode::LITE_PULL_MESSAGE] {
            assert_eq!(messages(&peer.get(code, &Pull::new("T", 0).header()).await).len(), count, "{code}");
        }
    }
}

#[tokio::test]
async fn a_suspended_pull_advances_past_filtered_messages() {
    let rig = Rig::new();
    let peer = rig.peer();
    peer.try_send("T", "old").await;
    let sending = async {
        peer.wait_for_suspended(1).await;
        peer.try_send("T", "without a tag").await;
    };
    let (pulled, ()) =
        tokio::join!(peer.try_pull(Pull { expression: "A", ..Pull::new("T", 1).waiting(HOUR_MS) }), sending);
    assert_eq!((pulled.code, pulled.fields.get("nextBeginOffset")), (ResponseCode::PULL_RETRY_IMMEDIATELY, Some("2")));
}
