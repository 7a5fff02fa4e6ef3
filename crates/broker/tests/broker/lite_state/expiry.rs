//! The end of lite topics.

use super::*;

#[tokio::test]
async fn a_lite_topic_expires_after_its_last_message_and_starts_again_at_0() {
    let clock = still_clock();
    let mut rig = Rig::with_clock(clock.clone(), expire_at_once);
    let peer = prepared(&rig).await;
    ok(&peer, create("Kept").field("attributes", "+message.type=LITE")).await;
    ok(&peer, Message::new("Kept").property("__LITE_TOPIC", "a").request("x")).await;
    ok(&peer, move_to("a", 2)).await;
    clock.advance(6 * MINUTE_MS);
    ok(&peer, to("b").request("b3")).await;
    clock.advance(6 * MINUTE_MS);
    wait_for(&peer, "a", None).await;
    assert_eq!((position(&peer, "b").await, broker_info(&peer).await.current_lmq_num), (Some((0, 4)), 2));

    for _ in 0..3 {
        ok(&peer, to("a").request("new")).await;
    }
    assert_eq!(position(&peer, "a").await, Some((0, 3)));
    rig.restart().await;
    assert_eq!(position(&rig.peer(), "a").await, Some((0, 3)));
}

#[tokio::test]
async fn a_jump_of_the_clock_expires_nothing() {
    let clock = still_clock();
    let rig = Rig::with_clock(clock.clone(), |settings| {
        (settings.broker.lite_ttl_check_interval, settings.broker.min_lite_ttl) = (20, 1);
    });
    let peer = prepared(&rig).await;
    ok(&peer, create("Other").field("attributes", "+message.type=LITE,+lite.topic.expiration=1")).await;
    ok(&peer, Message::new("Other").property("__LITE_TOPIC", "a").request("x")).await;
    ok(&peer, move_to("a", 1)).await;
    let with_offset = broker_info(&peer).await.offset_table_size;
    clock.advance(60 * MINUTE_MS);
    // The offsets of a deleted parent are freed at the end of a check.
    ok(&peer, about(RequestCode::DELETE_TOPIC_IN_BROKER, "P")).await;
    until("a check has run", async || broker_info(&peer).await.offset_table_size < with_offset).await;
    assert_eq!(broker_info(&peer).await.current_lmq_num, 1);
}
