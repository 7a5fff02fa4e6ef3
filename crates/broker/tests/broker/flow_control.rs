//! Rate limits and the flow control of cold reads, on a clock that the tests move.

use std::cell::Cell;
use std::sync::Arc;

use futures_util::future::join_all;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::PopMessageRequestHeader;
use raptormq_protocol::message::batch::{self, InnerMessage};
use raptormq_remoting::{Request, Response};
use raptormq_store::clock::ManualClock;
use serde_json::{Value, json};

use crate::group::send_back;
use crate::metrics;
use crate::pop::{names, pop, wanted};
use crate::support::*;

const OK: ResponseCode = ResponseCode::SUCCESS;
const LIMITED: ResponseCode = ResponseCode::FLOW_CONTROL;
const COLD_REMARK: &str = "This consumer group is reading cold data. It has been flow control";
/// Every message is cold, and one is over a group's threshold.
pub(crate) const ALL_COLD: &str =
    "coldDataFlowControlEnable=true\naccessMessageInMemoryHotRatio=0\ncgColdReadThreshold=100";
/// Long enough for any of the tests' buckets to drain.
pub(crate) const DRAIN_MS: i64 = 59_000;

fn update(text: &str) -> Request {
    Request::new(RequestCode::UPDATE_BROKER_CONFIG).body(text.to_owned())
}

pub(crate) async fn configure(peer: &Peer, text: &str) {
    let response = peer.call(update(text)).await;
    assert!(response.is_success(), "{response:?}");
}

pub(crate) async fn info(peer: &Peer) -> Value {
    serde_json::from_slice(&peer.call(Request::new(RequestCode::GET_COLD_DATA_FLOW_CTR_INFO)).await.body).unwrap()
}

/// Waits until limits have delayed this many requests in total.
pub(crate) async fn delayed(peer: &Peer, count: u64) {
    until("requests are delayed", async || {
        let info = info(peer).await;
        let entries = info["rateLimitTable"].as_array().into_iter().flatten();
        entries.map(|entry| entry["delayed"].as_u64().unwrap()).sum::<u64>() >= count
    })
    .await;
}

struct Limited {
    rig: Rig,
    peer: Peer,
    clock: Arc<ManualClock>,
}

impl Limited {
    /// A broker whose topic T has the messages "0", "1" and so on, and then gets these settings.
    async fn new(count: usize, settings: &str) -> Limited {
        let clock = still_clock();
        let rig = Rig::with_clock(clock.clone(), metrics::serve);
        let peer = rig.peer();
        for number in 0..count {
            assert!(peer.try_send("T", &number.to_string()).await.is_success());
        }
        configure(&peer, settings).await;
        Limited { rig, peer, clock }
    }

    async fn sends<const N: usize>(&self, topic: &str) -> [ResponseCode; N] {
        let mut codes = [OK; N];
        for code in &mut codes {
            *code = self.peer.try_send(topic, "x").await.code;
        }
        codes
    }

    async fn pull(&self, group: &str, offset: i64) -> Response {
        self.peer.try_pull(Pull { group, ..Pull::new("T", offset) }).await
    }
}

fn batch_of(count: usize) -> Request {
    let mut body = Vec::new();
    (0..count).for_each(|_| batch::encode(&InnerMessage { flag: 0, body: b"x", properties: "" }, &mut body).unwrap());
    Request::new(RequestCode::SEND_BATCH_MESSAGE).header(&Message::new("T").header("")).body(body)
}

#[tokio::test]
async fn sends_over_a_limit_are_rejected_counted_and_not_stored() {
    let broker = Limited::new(0, "topicRateLimits=*:sendMessages=2;Free:sendMessages=unlimited").await;
    assert_eq!(broker.sends("T").await, [OK, OK]);
    let remark = "[RATE_LIMIT]topic T is over its send limit in topicRateLimits; retry in 1 ms";
    assert_rejected(&broker.peer.try_send("T", "x").await, LIMITED, remark);
    assert_eq!(metrics::values(&broker.rig, "raptormq_rate_limit_rejected_total"), [1]);
    assert_eq!(bodies(&broker.pull("g", 0).await).len(), 2);
    assert_eq!(broker.sends("Other").await, [OK, OK, LIMITED]);
    for topic in ["Free", "%RETRY%g", "%DLQ%g", "RMQ_SYS_TRACE_TOPIC"] {
        assert_eq!(broker.sends(topic).await, [OK; 3], "{topic}");
    }
    broker.clock.advance(500);
    assert_eq!(broker.sends("T").await, [OK, LIMITED]);
    configure(&broker.peer, "topicRateLimits=none").await;
    assert_eq!(broker.sends("T").await, [OK; 3]);
}

#[tokio::test]
async fn a_reply_is_limited_like_a_send() {
    let broker = Limited::new(1, "topicRateLimits=T:sendMessages=2").await;
    let reply = Request::new(RequestCode::SEND_REPLY_MESSAGE_V2).header(&Message::new("T").header("")).body("x");
    for is_limited in [false, false, true] {
        assert_eq!(broker.peer.call(reply.clone()).await.code == LIMITED, is_limited);
    }
    assert_eq!(broker.sends("T").await, [LIMITED]);
    assert_eq!(bodies(&broker.pull("g", 0).await).len(), 3);
}

#[tokio::test]
async fn a_send_larger_than_the_burst_passes_and_is_paid_back() {
    let broker = Limited::new(0, "topicRateLimits=T:sendMessages=10;Large:sendBytes=1KiB").await;
    assert!(broker.peer.call(batch_of(50)).await.is_success());
    assert!(broker.peer.try_send("Large", &"x".repeat(5 * 1024)).await.is_success());
    broker.clock.advance(3999);
    assert_eq!([broker.sends("T").await, broker.sends("Large").await], [[LIMITED]; 2]);
    broker.clock.advance(500);
    assert!(broker.peer.call(batch_of(50)).await.is_success());
    assert_eq!(broker.sends("Large").await, [OK]);
}

#[tokio::test]
async fn an_invalid_limit_names_its_key_and_changes_nothing() {
    let broker = Limited::new(0, "topicRateLimits=T:sendMessages=1").await;
    for (key, value) in [
        ("userRateLimits", "app:send=5"),
        ("groupRateLimits", "g:sendMessages=5"),
        ("rateLimitBurstMillis", "0"),
        ("coldReadGroupThresholds", "g:0"),
    ] {
        let response = broker.peer.call(update(&format!("topicRateLimits=\n{key}={value}"))).await;
        assert_eq!(response.code, ResponseCode::INVALID_PARAMETER);
        assert!(response.remark.as_ref().unwrap().contains(key), "{response:?}");
    }
    assert_eq!(broker.sends("T").await, [OK, LIMITED]);
}

#[tokio::test]
async fn pulls_over_a_limit_wait_and_are_served_in_order() {
    let broker = Limited::new(8, "groupRateLimits=*:consumeMessages=2").await;
    assert_eq!(bodies(&broker.pull("g", 0).await), ["0", "1"]);
    assert_eq!(broker.pull("g", 2).await.code, LIMITED);
    assert_eq!(bodies(&broker.pull("other", 0).await), ["0", "1"]);
    assert_eq!(bodies(&broker.pull("TOOLS_CONSUMER", 0).await).len(), 8);

    let waiting = |offset| broker.peer.try_pull(Pull::new("T", offset).waiting(60_000));
    let first = async {
        let response = waiting(2).await;
        // The second is still waiting, since the first has filled the bucket again. A change of the limit frees it.
        configure(&broker.peer, "groupRateLimits=").await;
        response
    };
    let second = async {
        delayed(&broker.peer, 2).await;
        let release = async {
            delayed(&broker.peer, 3).await;
            broker.clock.advance(1);
        };
        tokio::join!(waiting(4), release).0
    };
    let (first, second) = tokio::join!(first, second);
    assert_eq!([bodies(&first), bodies(&second)], [["2", "3"], ["4", "5"]]);
}

#[tokio::test]
async fn groups_take_turns_and_a_short_poll_keeps_its_place() {
    let broker = Limited::new(20, "topicRateLimits=T:consumeMessages=2").await;
    assert_eq!(bodies(&broker.pull("g", 0).await), ["0", "1"]);
    let served = Cell::new(0);
    let backlog = join_all((1..6).map(async |batch| {
        assert!(broker.peer.try_pull(Pull::new("T", 2 * batch).waiting(60_000)).await.is_success());
        served.set(served.get() + 1);
    }));
    let short_polls = async {
        delayed(&broker.peer, 5).await;
        assert_eq!(broker.pull("short", 0).await.code, LIMITED);
        // Its turn is the second, and comes while it has no request.
        for turns in [1, 2] {
            broker.clock.advance(1000);
            until("the backlog advances", async || served.get() == turns).await;
        }
        assert_eq!(bodies(&broker.pull("short", 0).await), ["0", "1"]);
        assert_eq!(broker.pull("short", 2).await.code, LIMITED);
        assert_eq!(served.get(), 2);
        configure(&broker.peer, "topicRateLimits=none").await;
    };
    tokio::join!(backlog, short_polls);
}

#[tokio::test]
async fn a_lowered_limit_does_not_pay_back_what_the_old_one_allowed() {
    let broker = Limited::new(0, "topicRateLimits=T:sendMessages=200").await;
    assert!(broker.peer.call(batch_of(200)).await.is_success());
    configure(&broker.peer, "topicRateLimits=T:sendMessages=2").await;
    assert_eq!(broker.sends("T").await, [LIMITED]);
    broker.clock.advance(1000);
    assert_eq!(broker.sends("T").await, [OK, OK, LIMITED]);
}

#[tokio::test]
async fn a_long_poll_is_charged_when_its_message_arrives_and_a_delayed_one_still_polls() {
    let broker = Limited::new(1, "topicRateLimits=T:consumeMessages=1").await;
    for offset in [1, 2] {
        let send = async {
            if offset == 2 {
                delayed(&broker.peer, 1).await;
                broker.clock.advance(1000);
            }
            broker.peer.wait_for_suspended(1).await;
            broker.peer.try_send("T", "new").await
        };
        let (pulled, _) = tokio::join!(broker.peer.try_pull(Pull::new("T", offset).waiting(60_000)), send);
        assert_eq!(bodies(&pulled), ["new"]);
    }
    assert_eq!(broker.pull("other", 0).await.code, LIMITED);
}

#[tokio::test]
async fn pops_over_a_limit_wait_without_claiming_messages() {
    let broker = Limited::new(5, "groupRateLimits=g:consumeMessages=2").await;
    assert_eq!(names(&pop(&broker.peer, wanted(32)).await), "0 1");
    assert_eq!(broker.peer.get(RequestCode::POP_MESSAGE, &wanted(32)).await.code, LIMITED);
    let release = async {
        delayed(&broker.peer, 2).await;
        broker.clock.advance(1000);
    };
    let long_pop = pop(&broker.peer, PopMessageRequestHeader { poll_time: 60_000, ..wanted(32) });
    assert_eq!(names(&tokio::join!(long_pop, release).0), "2 3");
}

#[tokio::test]
async fn acks_and_retries_pass_while_every_limit_is_exceeded() {
    let limits = "topicRateLimits=*:sendMessages=1,consumeMessages=1\ngroupRateLimits=*:consumeMessages=1";
    let broker = Limited::new(1, limits).await;
    assert_eq!(broker.sends("T").await, [OK, LIMITED]);
    let popped = pop(&broker.peer, wanted(32)).await;
    assert_eq!(broker.pull("g", 0).await.code, LIMITED);
    assert_eq!(broker.peer.get(RequestCode::ACK_MESSAGE, &popped[0].header(None)).await.code, OK);
    for _ in 0..3 {
        assert_eq!(broker.peer.call(send_back(0)).await.code, OK);
    }
    broker.clock.advance(DRAIN_MS);
    assert_eq!(names(&pop(&broker.peer, wanted(32)).await), "x");
}

#[tokio::test]
async fn a_clock_that_is_set_neither_stops_a_producer_nor_grants_more_than_a_burst() {
    const DAY_MS: i64 = 86_400_000;
    let broker = Limited::new(0, "topicRateLimits=T:sendMessages=2").await;
    assert_eq!(broker.sends("T").await, [OK, OK, LIMITED]);
    broker.clock.advance(DAY_MS);
    assert_eq!(broker.sends("T").await, [OK, OK, LIMITED]);
    broker.clock.advance(-DAY_MS);
    assert_eq!(broker.sends("T").await, [LIMITED]);
    broker.clock.advance(500);
    assert_eq!(broker.sends("T").await, [OK, LIMITED]);
}

#[tokio::test]
async fn a_slave_neither_charges_nor_limits_the_sends_that_it_rejects() {
    let broker = Limited::new(0, "topicRateLimits=T:sendMessages=2").await;
    assert_eq!(broker.sends("T").await, [OK]);
    configure(&broker.peer, "brokerRole=SLAVE\nbrokerId=1").await;
    assert_eq!(broker.sends("T").await, [ResponseCode::SYSTEM_BUSY; 3]);
    configure(&broker.peer, "brokerRole=ASYNC_MASTER\nbrokerId=0").await;
    until("the broker is a master", async || broker.sends("Other").await == [OK]).await;
    assert_eq!(broker.sends("T").await, [OK, LIMITED]);
}

#[tokio::test]
async fn a_delayed_pull_at_the_end_of_its_queue_follows_an_offset_reset() {
    let broker = Limited::new(1, "groupRateLimits=g:consumeMessages=1").await;
    assert_eq!(broker.pull("g", 0).await.code, OK);
    let reset = async {
        delayed(&broker.peer, 1).await;
        let fields = [
            ("topic", "T"),
            ("group", "g"),
            ("queueId", "0"),
            ("offset", "0"),
            ("timestamp", "0"),
            ("isForce", "true"),
        ];
        let request = Request::new(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET);
        let request = fields.into_iter().fold(request, |request, (key, value)| request.field(key, value));
        assert_eq!(broker.peer.call(request).await.code, OK);
        broker.clock.advance(1000);
    };
    let (pulled, ()) = tokio::join!(broker.peer.try_pull(Pull::new("T", 1).waiting(600_000)), reset);
    assert_eq!(pulled.fields.get("nextBeginOffset"), Some("0"), "{pulled:?}");
}

#[tokio::test]
async fn a_push_consumer_over_its_cold_threshold_gets_rocketmqs_response() {
    let broker = Limited::new(3, ALL_COLD).await;
    broker.peer.heartbeat("c", &[("g", &[("T", "*")])]).await;
    let bytes = broker.pull("g", 0).await.body.len();
    assert_rejected(&broker.pull("g", 0).await, ResponseCode::SYSTEM_BUSY, COLD_REMARK);
    let state = info(&broker.peer).await;
    assert_eq!([&state["runtimeTable"]["g"]["coldAcc"], &state["globalAcc"]], [bytes; 2]);
    assert_eq!(broker.pull("g", 3).await.code, ResponseCode::PULL_NOT_FOUND);
    for _ in 0..2 {
        assert_eq!(bodies(&broker.pull("TOOLS_CONSUMER", 0).await).len(), 3);
    }

    // The group may read hot messages, and those are not counted.
    configure(&broker.peer, "accessMessageInMemoryHotRatio=26").await;
    assert_eq!(broker.pull("g", 0).await.code, OK);
    assert_eq!(info(&broker.peer).await["globalAcc"], bytes);
    configure(&broker.peer, "accessMessageInMemoryHotRatio=0").await;
    broker.clock.advance(DRAIN_MS);
    assert_eq!(broker.pull("g", 0).await.code, OK);

    // Spare capacity lifts the group's threshold, but not the global one.
    configure(&broker.peer, "coldCtrStrategyEnable=true").await;
    assert_eq!(broker.pull("g", 0).await.code, OK);
    configure(&broker.peer, "cgColdReadThreshold=1000000\nglobalColdReadThreshold=100").await;
    assert_eq!(broker.pull("g", 0).await.code, OK);
    assert_eq!(broker.pull("g", 0).await.code, ResponseCode::SYSTEM_BUSY);
    configure(&broker.peer, "coldDataFlowControlEnable=false").await;
    assert_eq!(broker.pull("g", 0).await.code, OK);
}

#[tokio::test]
async fn any_other_puller_waits_and_then_gets_one_cold_message() {
    let broker = Limited::new(3, ALL_COLD).await;
    assert_eq!(bodies(&broker.pull("g", 0).await).len(), 3);
    assert_eq!(bodies(&broker.pull("g", 0).await), ["0"]);
}

#[tokio::test]
async fn a_pop_waits_for_cold_messages() {
    let broker = Limited::new(2, ALL_COLD).await;
    let wanted = PopMessageRequestHeader { invisible_time: 10 * DRAIN_MS, ..wanted(1) };
    assert_eq!(names(&pop(&broker.peer, wanted.clone()).await), "0");
    assert_eq!(names(&pop(&broker.peer, wanted.clone()).await), "");
    let notified = broker.peer.get(RequestCode::NOTIFICATION, &wanted).await;
    assert_eq!(notified.fields.get("hasMsg"), Some("false"));
    let release = async {
        delayed(&broker.peer, 3).await;
        broker.clock.advance(DRAIN_MS);
    };
    let long_pop = pop(&broker.peer, PopMessageRequestHeader { poll_time: 60_000, ..wanted });
    assert_eq!(names(&tokio::join!(long_pop, release).0), "1");
}

#[tokio::test]
async fn group_thresholds_are_edited_one_at_a_time_and_written_to_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("broker.conf");
    std::fs::write(&file, "").unwrap();
    let rig = Rig::with(|settings| settings.broker.broker_config_path = file.display().to_string());
    let peer = rig.peer();
    let set = |text: &'static str| peer.call(Request::new(RequestCode::UPDATE_COLD_DATA_FLOW_CTR_CONFIG).body(text));
    let (first, second) = tokio::join!(set("g=1000\n"), set("h=5\ni=6\n"));
    assert_eq!([first.code, second.code], [OK; 2]);
    for text in ["j=1\nk=many", "j=0", "j;k=1"] {
        assert_eq!(set(text).await.code, ResponseCode::INVALID_PARAMETER, "{text}");
    }
    for group in ["h", "i", "unknown"] {
        assert!(peer.call(Request::new(RequestCode::REMOVE_COLD_DATA_FLOW_CTR_CONFIG).body(group)).await.is_success());
    }
    // As recorded from RocketMQ.
    let expected = json!({
        "runtimeTable": {}, "configTable": {"g": 1000}, "cgColdReadThreshold": 3_145_728,
        "globalColdReadThreshold": 104_857_600, "globalAcc": 0,
    });
    assert_eq!(info(&peer).await, expected);
    let persisted = raptormq_config::Properties::parse(&file, &std::fs::read(&file).unwrap()).unwrap();
    assert_eq!(persisted.get("coldReadGroupThresholds"), Some("g:1000"));
}
