//! Reads of lite topics: from the disk, by pull and by time, and their statistics.

use raptormq_store::Clock;
use raptormq_store::disk::memory::MemoryDisk;
use tempfile::TempDir;

use super::*;

fn pull(name: &str, pull: Pull<'_>) -> Request {
    Pull { group: "tool", ..pull }.request().field("liteTopic", name)
}

#[tokio::test]
async fn after_a_restart_the_unacknowledged_messages_are_read_from_the_disk() {
    let (directory, clock, disk) = (TempDir::new().unwrap(), still_clock(), MemoryDisk::default());
    let rig = Rig::on_with_clock(settings(&directory), Arc::new(disk.clone()), clock.clone());
    let mut fixture = Fixture::on(rig, clock, &[]).await;
    fixture.ok(subscribe("c", CompleteAdd, "a b")).await;
    fixture.send("a0 a1 b0").await;
    let before = fixture.pop("c", 32).await;
    fixture.ack(&before[..1]).await;
    fixture.rig.restart().await;
    fixture.peer = fixture.rig.peer();
    disk.set_cold(true);

    assert_eq!(fixture.code(checked_pop("c")).await, ResponseCode::SUBSCRIPTION_NOT_EXIST);
    fixture.ack(&before[1..]).await;
    fixture.ok(subscribe("c", CompleteAdd, "a b")).await;
    assert_eq!(fixture.consume("c").await, "a1 b0");
}

#[tokio::test]
async fn pulls_and_searches_read_a_lite_topic_without_a_subscription() {
    let fixture = Fixture::new(&[]).await;
    fixture.send("b0 a0 b1").await;
    fixture.clock.advance(1000);
    fixture.send("a1").await;
    assert_eq!(bodies(&fixture.ok(pull("a", Pull::new("P", 0))).await), ["a0", "a1"]);
    assert_eq!(bodies(&fixture.ok(Pull::new("%LMQ%$P$b", 1).request()).await), ["b1"]);
    let search = crate::group::about(RequestCode::SEARCH_OFFSET_BY_TIMESTAMP, "P");
    let search = search.field("timestamp", &fixture.clock.now_ms().to_string());
    assert_eq!(offset(&fixture.ok(search.clone().field("liteTopic", "a")).await), 1);
    assert_eq!(offset(&fixture.ok(search.clone().field("liteTopic", "none")).await), 0);
    assert_eq!(fixture.code(search.field("liteTopic", "a$b")).await, ResponseCode::INVALID_PARAMETER);
    assert_eq!(fixture.code(pull("../a", Pull::new("P", 0))).await, ResponseCode::INVALID_PARAMETER);
    assert_eq!(fixture.code(pull("none", Pull::new("P", 0).waiting(10))).await, ResponseCode::PULL_NOT_FOUND);

    // The change of the rules makes the pull validate itself again.
    let meanwhile = async {
        fixture.ok(create_parent("Q")).await;
        fixture.send("b2 a2").await;
    };
    assert_eq!(bodies(&fixture.during(pull("a", Pull::new("P", 2).waiting(600_000)), meanwhile).await), ["a2"]);
}

#[tokio::test]
async fn reads_are_counted_under_the_parent_topic() {
    let fixture = Fixture::new(&[]).await;
    fixture.ok(subscribe("c", PartialAdd, "a b")).await;
    fixture.send("a0 b0").await;
    assert_eq!(fixture.consume("c").await, "a0 b0");
    fixture.ok(pull("a", Pull::new("P", 0))).await;
    assert_eq!(fixture.peer.runtime().await["msgGetTotalTodayNow"], "3");
    for (stats_key, is_known) in [("P@g", true), ("P@tool", true), ("%LMQ%$P$a@g", false), ("%LMQ%$P$a@tool", false)] {
        let header = ViewBrokerStatsDataRequestHeader { stats_name: "GROUP_GET_NUMS", stats_key };
        let response = fixture.peer.get(RequestCode::VIEW_BROKER_STATS_DATA, &header).await;
        assert_eq!(response.is_success(), is_known, "{stats_key}");
    }
}

#[tokio::test]
async fn a_triggered_dispatch_repeats_nothing_that_is_in_flight() {
    let fixture = Fixture::new(&[]).await;
    let trigger = |group| Request::new(RequestCode::TRIGGER_LITE_DISPATCH).field("group", group);
    fixture.ok(subscribe("c", PartialAdd, "a b")).await;
    fixture.send("a0 b0").await;
    assert_eq!(names(&fixture.pop("c", 1).await), "a0");
    fixture.ok(trigger("g")).await;
    assert_eq!(fixture.consume("c").await, "b0");
    assert_eq!(fixture.code(trigger("none")).await, ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST);
    assert_eq!(fixture.code(trigger("TOOLS_CONSUMER")).await, ResponseCode::INVALID_PARAMETER);
}
