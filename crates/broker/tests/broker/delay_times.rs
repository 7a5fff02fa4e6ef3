//! Delays are kept where the consume queue does not tell the time: with extension files, and after the clock was ahead.

use raptormq_protocol::code::ResponseCode;
use raptormq_store::clock::ManualClock;

use crate::support::*;

const HOUR_MS: i64 = 3_600_000;
/// Levels are served in their order: when a message of the second has come, the first was looked at.
const LEVELS: &str = "2h 1s";

async fn send(rig: &Rig, topic: &str, level: &str) {
    let sent = rig.peer().ask(Message::new(topic).property("DELAY", level).request("x")).await;
    assert_eq!(sent.code, ResponseCode::SUCCESS);
}

async fn has_come(peer: &Peer, topic: &str) -> bool {
    peer.pull(Pull::new(topic, 0)).await.code == ResponseCode::SUCCESS
}

/// The message for "Late" is overtaken by one with a short delay, and comes within three hours.
async fn assert_waits(rig: &Rig, clock: &ManualClock) {
    let peer = rig.peer();
    send(rig, "Soon", "2").await;
    until("the short delay is over", async || {
        clock.advance(50);
        has_come(&peer, "Soon").await
    })
    .await;
    assert!(!has_come(&peer, "Late").await);
    clock.advance(3 * HOUR_MS);
    until("the long delay is over", async || has_come(&peer, "Late").await).await;
}

#[tokio::test]
async fn delays_are_kept_with_extension_files_and_when_those_are_lost() {
    for are_lost in [false, true] {
        let clock = still_clock();
        let mut rig = Rig::with_clock(clock.clone(), |settings| {
            settings.store.message_delay_level = LEVELS.into();
            settings.store.enable_consume_queue_ext = true;
        });
        send(&rig, "Late", "1").await;
        if are_lost {
            rig.stop().await;
            std::fs::remove_dir_all(rig.folder.path().join("store/consumequeue_ext")).unwrap();
            rig.start();
        }
        assert_waits(&rig, &clock).await;
    }
}

#[tokio::test]
async fn delays_are_kept_after_the_clock_was_ahead() {
    for restarts in [false, true] {
        let clock = still_clock();
        let mut rig = Rig::with_clock(clock.clone(), |settings| settings.store.message_delay_level = LEVELS.into());
        rig.peer().send("T", "ahead").await;
        clock.advance(-8 * HOUR_MS);
        send(&rig, "Late", "1").await;
        if restarts {
            rig.restart().await;
        }
        assert_waits(&rig, &clock).await;
    }
}
