//! Settings that delete unconsumed messages, and how those are counted.

use raptormq_config::BrokerSettings;

use super::*;
use crate::metrics::values;
use crate::pop::{pop, wanted};

/// What [`leave_backlogs`] leaves.
const ALL: [&str; 4] = ["billing %DLQ%billing 1", "billing Orders 4", "late Events 3", "lite P 2"];

async fn leave_backlogs(site: &Site) {
    site.subscribe("billing", "Orders").await;
    let orders = site.send("Orders", 0..6).await;
    site.ok(commit("billing", "Orders", 2)).await;
    site.ok(send_back("billing", "Orders", orders[0], DEAD)).await;
    join_and_leave(site, "late", "Events").await;
    site.send("Events", 0..3).await;
    leave_lite_backlog(site, 2).await;
}

/// The count is the same after more deletions and a restart.
async fn assert_counted_once(site: &mut Site, expected: &[&str]) {
    until("the messages are counted", async || {
        site.tick().await;
        let counted = expired(&report(&site.master().await).await);
        if counted == expected { Ok(()) } else { Err(format!("{counted:?} instead of {expected:?}")) }
    })
    .await;
    wait_for(&site.master().await, "Orders", 0, &[]).await;
    assert_eq!(values(site.rig(0), "raptormq_expired_unconsumed_messages_total").len(), expected.len());

    site.group.rigs[0].restart().await;
    site.evict().await;
    assert_eq!(expired(&site.surveyed(0).await), expected);
}

#[tokio::test]
async fn a_written_retention_deletes_backlogs_with_their_file() {
    let rows: [fn(&mut BrokerSettings); 2] =
        [|settings| settings.store.file_reserved_time = 48, |settings| settings.store.backlog_reserved_time = 72];
    for change in rows {
        let mut site = Site::new(Roles::Alone, change).await;
        leave_backlogs(&site).await;
        let report = site.surveyed(0).await;
        assert!(report.topics.iter().flat_map(|topic| &topic.groups).all(|backlog| backlog.expires_ms.is_some()));

        site.age();
        site.evict().await;
        assert_counted_once(&mut site, &ALL).await;
        assert_eq!(site.disks[0].side_log_write_count(), 0);
    }
}

#[tokio::test]
async fn a_longer_retention_or_a_full_disk_deletes_backlogs_from_their_side_logs() {
    for (setting, foreign_percent) in
        [("backlogReservedTime=200", 0), ("fileReservedTime=72", 0), ("deleteBacklogWhenFull=true", 87)]
    {
        println!("{setting}");
        let mut site = Site::alone().await;
        leave_backlogs(&site).await;
        site.age();
        site.evict().await;
        wait_for(&site.master().await, "Orders", 2, &numbered("Orders", 2..6)).await;

        site.ok(request(&format!("25 body={setting}"))).await;
        site.disks[0].set_foreign(foreign_percent);
        site.advance(150 * HOUR_MS);
        wait_until_no_side_log(&site).await;
        assert_counted_once(&mut site, &ALL).await;
    }
}

#[tokio::test]
async fn a_full_disk_deletes_fresh_backlogs_if_the_operator_prefers_that() {
    let mut site = Site::new(Roles::Alone, |settings| settings.store.delete_backlog_when_full = true).await;
    leave_backlogs(&site).await;
    site.disks[0].set_foreign(87);
    site.evict().await;
    assert_counted_once(&mut site, &ALL).await;
}

#[tokio::test]
async fn a_reserve_time_deletes_only_the_backlog_of_its_topic() {
    let mut site = Site::alone().await;
    leave_backlogs(&site).await;
    site.ok(create("Orders").field("attributes", "+reserve.time=60")).await;
    site.age();
    site.evict().await;

    assert_counted_once(&mut site, &["billing Orders 4"]).await;
    wait_for(&site.master().await, "Events", 0, &numbered("Events", 0..3)).await;
}

/// These groups had no offset at the last survey, and their messages were then counted as expired.
#[tokio::test]
async fn messages_that_were_consumed_or_given_up_are_not_counted() {
    let site = Site::alone().await;
    leave_backlogs(&site).await;
    for group in ["skipping", "deleted"] {
        join_and_leave(&site, group, "Other").await;
    }
    site.send("Other", 0..3).await;
    site.age();
    site.evict().await;
    site.surveyed(0).await;

    site.ok(commit("late", "Events", 3)).await;
    site.ok(commit("billing", "Orders", 6)).await;
    site.ok(request("29011 topic=%DLQ%billing purgeId=1 groupCount=1")).await;
    site.ok(skip("skipping", "Other")).await;
    site.ok(delete_group("deleted")).await;
    site.ok(delete_group("lite")).await;
    wait_until_no_side_log(&site).await;
    assert_eq!(expired(&site.surveyed(0).await), [""; 0]);
}

/// The side log was deleted before the offset was written, so the group was back at its messages after a crash.
#[tokio::test]
async fn a_crash_after_a_backlog_was_consumed_counts_nothing() {
    let mut site = Site::new(Roles::Alone, |settings| settings.broker.flush_consumer_offset_interval = 3_600_000).await;
    site.subscribe("billing", "Orders").await;
    site.send("Orders", 0..6).await;
    site.age();
    site.evict().await;
    site.rig(0).settle().await;

    site.ok(commit("billing", "Orders", 6)).await;
    wait_until_no_side_log(&site).await;
    site.group.rigs[0].kill();
    site.group.rigs[0].start();
    assert_eq!(expired(&site.surveyed(0).await), [""; 0]);
}

#[tokio::test]
async fn a_new_group_has_missed_nothing_that_was_deleted_before_it() {
    let site = Site::alone().await;
    site.send("T", 0..3).await;
    site.age();
    site.evict().await;

    let peer = site.master().await;
    assert!(peer.join("puller", "new", "T", "*").await.is_success());
    let start = peer.consumer_offset("new", "T", 0).await.unwrap_or(0);
    peer.try_pull(Pull { group: "new", ..Pull::new("T", start) }).await;
    pop(&peer, PopMessageRequestHeader { init_mode: 0, ..wanted(1) }).await;
    assert_eq!(expired(&site.surveyed(0).await), [""; 0]);
}
