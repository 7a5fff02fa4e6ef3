//! Groups that pop, as gRPC consumers do.

use raptormq_client::state::{ConsumeMode, EventKind, SkipOutcome};
use raptormq_client::{Message, MessageExt};
use raptormq_protocol::code::RequestCode;

use super::{HOUR_MS, Scene, queue};
use crate::common::until;

#[tokio::test]
async fn unacknowledged_messages_are_known_from_memory_and_after_a_restart_from_the_log() {
    let mut scene = Scene::start(&[]).await;
    scene.join("g", "*").await;
    scene.send("acked held failed renewed late").await;
    let popped = scene.pop("g", "").await;
    scene.send("new").await;
    scene.settle("g", &popped[0], "").await;
    scene.settle("g", &popped[2], &format!("invisibleTime={}", 2 * HOUR_MS)).await;
    scene.settle("g", &popped[3], &format!("invisibleTime={HOUR_MS},renewal=true")).await;
    assert_eq!(
        scene.states("g", "acked held failed renewed new").await,
        "Consumed#1 InFlight#1 Retrying#2 InFlight#1 Waiting"
    );
    let (held, failed) = (scene.delivery("g", "held").await, scene.delivery("g", "failed").await);
    let pop_time_ms: i64 = popped[1].2.split(' ').nth(1).unwrap().parse().unwrap();
    assert_eq!((held.mode, held.next_ms), (Some(ConsumeMode::Pop), Some(pop_time_ms + HOUR_MS)));
    assert!(failed.next_ms >= Some(pop_time_ms + 2 * HOUR_MS));

    scene.restart().await;
    assert_eq!(scene.states("g", "acked held late new").await, "Consumed#1 InFlight#1 InFlight#1 Waiting");
    scene.settle("g", &popped[4], "").await;
    scene.until_states("g", "held late", "InFlight#1 Consumed#1").await;
    let rejected = scene.admin.skip_message(&scene.address, "g", &queue("T"), 1, false).await.unwrap_err();
    assert!(rejected.to_string().contains("pops without order"), "{rejected}");
}

#[tokio::test]
async fn a_revived_message_is_retried_and_then_consumed_or_dead_lettered() {
    let scene = Scene::start(&[]).await;
    scene.send("second dead").await;
    scene.pop("g_1", "invisibleTime=0").await;
    assert_eq!(scene.states("g_1", "second dead").await, "Retrying#2 Retrying#2");
    until("both are revived", async || scene.peer.max_offset("%RETRY%g_1_T", 0).await == 2).await;
    assert_eq!(scene.states("g_1", "second dead").await, "Retrying#2 Retrying#2");
    let popped = scene.pop("g_1", "").await;
    assert_eq!(scene.states("g_1", "second dead").await, "InFlight#2 InFlight#2");
    let retry = scene.admin.message_in(&scene.delivery("g_1", "dead").await.location.unwrap()).await.unwrap();
    scene.admin.dead_letter_message(&scene.address, "g_1", &retry).await.unwrap();
    for message in &popped {
        scene.settle("g_1", message, "").await;
    }
    assert_eq!(scene.states("g_1", "second dead").await, "Consumed#2 DeadLettered");
    assert_eq!(scene.timeline("g_1", "dead").await, [EventKind::Retry, EventKind::DeadLettered]);
    assert_eq!(scene.admin.message_state(&retry, None).await.unwrap().message.location.topic, "T");

    assert_eq!(retry.property("ORIGIN_GROUP"), Some("g_1"));
    scene.send_message(Message::copy_of(&MessageExt { topic: "T".to_owned(), ..retry })).await;
    until("the copy is readable", async || !scene.peer.pull("T", 0, 2).await.messages.is_empty()).await;
    assert_eq!(scene.peer.pull("T", 0, 2).await.messages[0].property("ORIGIN_GROUP"), None);
}

#[tokio::test]
async fn a_suspension_is_neither_a_failed_attempt_nor_a_resend() {
    let mut scene = Scene::start(&[]).await;
    scene.send("later soon").await;
    let popped = scene.pop("g", "").await;
    scene.settle("g", &popped[0], &format!("invisibleTime={HOUR_MS},suspend=true")).await;
    scene.settle("g", &popped[1], "invisibleTime=0,suspend=true").await;
    assert_eq!(scene.states("g", "later soon").await, "Retrying#1 Retrying#1");
    for (count, change) in [(1, "invisibleTime=0"), (2, "invisibleTime=0,suspend=true")] {
        until("it is revived", async || scene.peer.max_offset("%RETRY%g_T", 0).await == count).await;
        assert_eq!(scene.states("g", "soon").await, format!("Retrying#{count}"));
        scene.settle("g", &scene.pop("g", "pollTime=5000").await[0], change).await;
    }
    until("it is revived", async || scene.peer.max_offset("%RETRY%g_T", 0).await == 3).await;
    assert_eq!(scene.timeline("g", "soon").await, [EventKind::Retry]);
    scene.restart().await;
    assert_eq!(scene.states("g", "later soon").await, "Retrying#1 Retrying#2");
}

#[tokio::test]
async fn a_late_start_a_filter_and_a_reset_are_not_taken_for_consumption() {
    let scene = Scene::start(&[("initPopOffsetByCheckMsgInMem", "false")]).await;
    scene.send("early other").await;
    assert!(scene.pop("g", "initMode=1,exp=held || unread").await.is_empty());
    scene.send("held").await;
    scene.pop("g", "exp=held || unread,invisibleTime=600000").await;
    scene.send("unread").await;
    scene
        .call(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET, "group=g,topic=T,queueId=-1,timestamp=-1,isForce=true")
        .await;
    assert_eq!(
        scene.states("g", "early other held unread").await,
        "Skipped(StartedLater) Filtered InFlight#1 Skipped(OffsetReset)"
    );

    scene.send("any").await;
    scene.settle("g", &scene.pop("g", "exp=*").await[0], "").await;
    assert_eq!(scene.states("g", "other any").await, "Filtered Consumed#1");
}

#[tokio::test]
async fn the_message_that_blocks_a_fifo_queue_is_reported_and_can_be_dead_lettered() {
    let mut scene = Scene::start(&[]).await;
    scene.send("done stuck next").await;
    scene.settle("g", &scene.pop("g", "order=true,maxMsgNums=1").await[0], "").await;
    scene.pop("g", "order=true,maxMsgNums=1,invisibleTime=0").await;
    assert_eq!(scene.states("g", "stuck").await, "Retrying#2");
    scene.pop("g", "order=true,maxMsgNums=1").await;
    scene.restart().await;
    assert_eq!(scene.states("g", "done stuck next").await, "Consumed InFlight#2 Waiting");
    let queues = scene.admin.group_state(&scene.address, "g").await.unwrap().unwrap().queues;
    assert_eq!((queues[0].mode, queues[0].oldest, queues[0].attempts), (Some(ConsumeMode::PopOrderly), 1, 2));

    let skipped = scene.admin.skip_message(&scene.address, "g", &queue("T"), 1, true).await;
    assert_eq!(skipped.unwrap(), SkipOutcome::Skipped);
    assert_eq!(scene.pop("g", "order=true").await[0].1, 2);
    assert_eq!(scene.states("g", "stuck next").await, "DeadLettered InFlight#1");
}
