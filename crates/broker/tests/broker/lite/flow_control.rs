//! Rate limits and the flow control of cold reads apply to lite pops.

use super::*;
use crate::flow_control::{ALL_COLD, DRAIN_MS, configure, delayed};

async fn limited(settings: &str) -> Fixture {
    let fixture = Fixture::new(&[]).await;
    fixture.ok(subscribe("c", PartialAdd, "a b")).await;
    fixture.send("a0 b0").await;
    configure(&fixture.peer, settings).await;
    fixture
}

/// Pops with a long poll, and advances the clock once the limit has delayed `count` requests.
async fn pop_after_drain(fixture: &Fixture, count: u64) -> String {
    let request = pop_with(&PopLiteMessageRequestHeader { poll_time: 60_000, ..wanted("c", 32) });
    let release = async {
        delayed(&fixture.peer, count).await;
        fixture.clock.advance(DRAIN_MS);
    };
    names_in(&tokio::join!(fixture.ok(request), release).0)
}

#[tokio::test]
async fn the_parents_limit_covers_all_its_lite_topics() {
    let fixture = limited("topicRateLimits=P:consumeMessages=1").await;
    assert_eq!(fixture.consume("c").await, "a0");
    assert_eq!(fixture.code(pop("c", 32)).await, ResponseCode::FLOW_CONTROL);
    assert_eq!(pop_after_drain(&fixture, 2).await, "b0");
}

#[tokio::test]
async fn a_cold_lite_topic_is_delivered_later() {
    let fixture = limited(ALL_COLD).await;
    assert_eq!(fixture.consume("c").await, "a0");
    assert_eq!(fixture.consume("c").await, "");
    assert_eq!(pop_after_drain(&fixture, 1).await, "b0");
}
