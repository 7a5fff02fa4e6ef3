//! A backlog holds only its own bytes, and only its topic is rejected.

use raptormq_config::BrokerSettings;
use raptormq_protocol::remarks::BACKLOG_FULL;
use raptormq_store::Clock as _;

use super::*;
use crate::group::create;

/// The size of a small disk, in log files.
const DISK_FILES: i64 = 24;
const DISK_BYTES: i64 = DISK_FILES * FILE_BYTES;

async fn on_small_disk() -> Site {
    on_small_disk_with(|_| ()).await
}

/// The distance between scarce and full is several log files, as on a real disk.
fn with_low_limits(settings: &mut BrokerSettings) {
    settings.store.disk_max_used_space_ratio = 60;
    settings.store.disk_space_clean_forcibly_ratio = 70;
}

async fn on_small_disk_with(change: fn(&mut BrokerSettings)) -> Site {
    let site = Site::new(Roles::Alone, |settings| {
        change(settings);
        with_low_limits(settings);
    })
    .await;
    site.disks[0].set_capacity(DISK_BYTES as u64);
    site
}

fn large(topic: &str) -> Request {
    Message::new(topic).request(&"x".repeat(3000))
}

/// Sends this many bytes to a topic without groups. Retention gets the time that it has with files of the real size.
async fn write_through(site: &Site, bytes: i64) {
    let peer = site.master().await;
    for _ in 0..bytes / 3000 {
        peer.ok(filler()).await;
        wait_for_space(site).await;
    }
}

/// Sends a request again for as long as the whole disk is full. Waiting messages are copied before their file is deleted,
/// and a few copies of this size fill a small disk for a moment.
async fn call_between_copies(site: &Site, request: Request) -> Response {
    let peer = site.master().await;
    repeat_until("the copies have left space", async || {
        let response = peer.call(request.clone()).await;
        if !response.remark.as_ref().is_some_and(|remark| remark.contains("disk is full [CL:")) {
            return Ok(response);
        }

        site.tick().await;
        Err(format!("{:?}", response.remark))
    })
    .await
}

async fn ok_between_copies(site: &Site, request: Request) {
    let response = call_between_copies(site, request).await;
    assert!(response.is_success(), "{response:?}");
}

/// Replaces the whole log, and checks that nothing of the discarded waiting messages was carried along.
async fn assert_waiting_messages_are_gone(site: &Site) {
    for _ in 0..DISK_BYTES / 3000 {
        ok_between_copies(site, filler()).await;
        wait_for_space(site).await;
    }

    let report = site.surveyed(0).await;
    assert_eq!(report.disk.backlog_bytes, 0, "{report:?}");
}

/// Waits until there is space for the next files, which are created ahead of time.
async fn wait_for_space(site: &Site) {
    repeat_until("retention has made space", async || {
        let used_percent = site.disks[0].used_percent();
        if used_percent < 78 {
            return Ok(());
        }

        site.advance(500);
        site.tick().await;
        Err(format!("{used_percent} % are used"))
    })
    .await;
}

/// Sends to Orders until it is rejected, at most one log file for each survey. Returns the remark.
async fn fill_until_rejected(site: &Site) -> String {
    fill_with(site, large("Orders")).await
}

async fn fill_with(site: &Site, send: Request) -> String {
    for _ in 0..DISK_FILES {
        for _ in 0..5 {
            let response = call_between_copies(site, send.clone()).await;
            if !response.is_success() {
                assert_eq!(response.code, ResponseCode::SERVICE_NOT_AVAILABLE);
                return response.remark.unwrap();
            }
        }
        site.surveyed(0).await;
    }
    panic!("Orders was never rejected");
}

/// Tries all members, because an elected master may hand over its role when its disk fills up.
async fn wait_until_accepted(site: &Site, request: Request) {
    until("a member accepts the request", async || {
        site.tick().await;
        let mut remarks = Vec::new();
        for (_, rig) in site.group.running() {
            let response = rig.peer().call(request.clone()).await;
            if response.is_success() {
                return Ok(());
            }
            remarks.push(response.remark);
        }
        Err(format!("{remarks:?}"))
    })
    .await;
}

#[tokio::test]
async fn another_topic_writes_ten_times_the_disk_past_a_dead_letter_and_an_abandoned_group() {
    let site = on_small_disk().await;
    let backlogs = kinds::Backlogs::leave(&site).await;
    site.ok(Message::new("Timed").property("TIMER_DELAY_MS", "36000000").request("timed")).await;

    write_through(&site, 10 * DISK_BYTES).await;
    assert!(site.disks[0].side_log_bytes() < FILE_BYTES as u64);
    site.disks[0].set_capacity(10 * DISK_BYTES as u64);
    backlogs.assert_delivered(&site).await;
    site.advance(11 * HOUR_MS);
    wait_for(&site.master().await, "Timed", 0, &["timed".to_owned()]).await;
}

#[tokio::test]
async fn only_the_topic_that_holds_the_disk_is_rejected() {
    let site = on_small_disk_with(with_default_flush).await;
    site.subscribe("billing", "Orders").await;
    site.subscribe("billing", "Small").await;
    site.send("Small", 0..3).await;

    let remark = fill_until_rejected(&site).await;
    let names_the_remedy = remark.contains("`raptormq group seek billing --topic Orders --to last`");
    assert!(remark.starts_with(BACKLOG_FULL) && remark.contains("KiB") && names_the_remedy, "{remark}");
    crate::metrics::probe(site.rig(0), "/readyz", 200, "").await;

    let peer = site.master().await;
    let count = peer.max_offset("Orders", 0).await;
    write_through(&site, DISK_BYTES).await;
    site.send("Small", 3..4).await;
    assert_eq!(pulled(&peer, "Orders", 0).await.0.len() as i64, count);
    assert!(!peer.call(large("Orders")).await.is_success());

    site.ok(commit("billing", "Orders", count / 2)).await;
    wait_until_accepted(&site, large("Orders")).await;
    wait_for(&peer, "Small", 0, &numbered("Small", 0..4)).await;
}

fn large_lite() -> Request {
    Message::new("P").property("__LITE_TOPIC", "b").request(&"x".repeat(3000))
}

/// One abandoned session kept all later messages of its parent, whose sends were then rejected.
#[tokio::test]
async fn a_parent_writes_five_times_the_disk_past_an_unread_lite_topic() {
    let site = on_small_disk().await;
    leave_lite_backlog(&site, 1).await;
    for _ in 0..5 * DISK_BYTES / 3000 {
        ok_between_copies(&site, large_lite()).await;
        site.ok(lite::skip_b()).await;
        wait_for_space(&site).await;
    }

    let report = site.surveyed(0).await;
    assert!(report.disk.backlog_bytes < 2 * FILE_BYTES as u64, "{report:?}");
    assert_eq!(consume_lite(&site.master().await, 1).await, numbered("P", 0..1));
}

#[tokio::test]
async fn a_parent_is_rejected_for_its_unconsumed_lite_messages_until_most_are_consumed() {
    let site = on_small_disk().await;
    leave_lite_backlog(&site, 1).await;
    let remark = fill_with(&site, large_lite()).await;
    assert!(remark.starts_with(BACKLOG_FULL) && remark.contains("group lite"), "{remark}");

    // The backlog moves to a side log, and no send changes the queue afterwards.
    write_through(&site, DISK_BYTES).await;
    site.ok(lite::skip_b()).await;
    wait_until_accepted(&site, large_lite()).await;
    assert_eq!(consume_lite(&site.master().await, 1).await, numbered("P", 0..1));
}

/// Checks that Orders is accepted although its backlog is over the limit that the report shows.
async fn assert_accepted_over_its_limit(site: &Site) {
    let report = site.surveyed(0).await;
    let usage = report.topics.iter().find(|usage| usage.topic == "Orders").unwrap();
    assert!(usage.limit_percent >= Some(100) && usage.rejection.is_none(), "{report:?}");
    site.ok(large("Orders")).await;
}

/// Checks that Orders is rejected while the disk still has space for another topic.
async fn assert_rejected_first(site: &Site) {
    let remark = fill_until_rejected(site).await;
    assert!(remark.starts_with(BACKLOG_FULL), "{remark}");
    ok_between_copies(site, Message::new("Small").request("accepted")).await;
}

/// Returns once `billing` has consumed more than a backlog may have, and has moved back to the first message.
async fn in_a_large_replay() -> Site {
    /// These take 15 log files, so retention deletes none yet.
    const COUNT: i64 = 73;

    let site = on_small_disk().await;
    site.subscribe("billing", "Orders").await;
    for offset in 1..=COUNT {
        site.ok(large("Orders")).await;
        site.ok(commit("billing", "Orders", offset)).await;
    }
    site.surveyed(0).await;

    site.ok(commit("billing", "Orders", 0)).await;
    assert_accepted_over_its_limit(&site).await;
    site
}

#[tokio::test]
async fn a_replay_that_stalls_gets_its_topic_rejected_until_it_continues() {
    let site = in_a_large_replay().await;
    site.advance(60_000);
    site.surveyed(0).await;

    let remark = site.master().await.call(large("Orders")).await.remark.unwrap();
    assert!(remark.starts_with(BACKLOG_FULL), "{remark}");
    site.ok(Message::new("Small").request("accepted")).await;

    site.ok(commit("billing", "Orders", 1)).await;
    assert_accepted_over_its_limit(&site).await;
}

#[tokio::test]
async fn a_group_that_moves_back_gets_its_topic_rejected_only_when_the_disk_fills() {
    let site = in_a_large_replay().await;
    assert_rejected_first(&site).await;

    let peer = site.master().await;
    assert_eq!(pulled(&peer, "Orders", 0).await.0.len() as i64, peer.max_offset("Orders", 0).await);
}

#[tokio::test]
async fn a_backlog_gets_half_of_a_disk_that_another_broker_has_filled() {
    for (roles, member) in [(Roles::Alone, 0), (Roles::Configured, 1)] {
        println!("{roles:?}");
        let site = Site::new(roles, with_low_limits).await;
        site.subscribe("billing", "Orders").await;
        site.disks[member].set_capacity(DISK_BYTES as u64);
        site.disks[member].set_neighbor(70);
        until("the master knows that the disk has no space", async || {
            site.surveyed(0).await.disk.backlog_limit_bytes.is_some_and(|bytes| bytes < FILE_BYTES as u64)
        })
        .await;

        for _ in 0..20 {
            site.ok(large("Orders")).await;
        }
        assert_accepted_over_its_limit(&site).await;
        assert_rejected_first(&site).await;
    }
}

#[tokio::test]
async fn a_backlog_is_rejected_before_the_disk_is_full_if_other_files_stay() {
    let site = on_small_disk().await;
    site.subscribe("billing", "Orders").await;
    site.disks[0].set_foreign(62);
    assert_rejected_first(&site).await;
}

/// A message to Orders for each way of waiting for two hours or more.
fn waiting_sends(site: &Site) -> [(&'static str, Request); 3] {
    let body = "x".repeat(3000);
    let born_timestamp_ms = site.group.clock.now_ms();
    let half = Message { topic: "Orders".into(), born_timestamp_ms, ..crate::transactions::half("open").queue(0) };
    [
        ("delayed", Message::new("Orders").property("DELAY", "18").request(&body)),
        ("timer", Message::new("Orders").property("TIMER_DELAY_MS", "7200000").request(&body)),
        ("half", half.request(&body)),
    ]
}

#[tokio::test]
async fn waiting_messages_reject_only_their_topic_until_it_is_purged() {
    for index in 0..3 {
        let site = on_small_disk().await;
        let (kind, send) = waiting_sends(&site)[index].clone();
        println!("{kind}");
        site.ok(create("Orders")).await;

        let remark = fill_with(&site, send).await;
        assert!(remark.starts_with(BACKLOG_FULL) && remark.contains("`raptormq topic purge Orders`"), "{remark}");
        ok_between_copies(&site, Message::new("Small").request("accepted")).await;

        site.ok(purge()).await;
        wait_until_accepted(&site, large("Orders")).await;
        assert_waiting_messages_are_gone(&site).await;
    }
}

/// Returns once the waiting retries of `billing` have Orders rejected.
async fn full_of_waiting_retries() -> Site {
    let site = on_small_disk().await;
    site.subscribe("billing", "Orders").await;
    let peer = site.master().await;

    let mut count = 0;
    let remark = loop {
        let response = call_between_copies(&site, large("Orders")).await;
        if !response.is_success() {
            break response.remark.unwrap();
        }

        count += 1;
        ok_between_copies(&site, send_back("billing", "Orders", crate::group::log_offset(&response), 18)).await;
        peer.ok(commit("billing", "Orders", count)).await;
        site.surveyed(0).await;
        wait_for_space(&site).await;
    };
    assert!(remark.contains("`raptormq group seek billing --topic %RETRY%billing --to last`"), "{remark}");
    ok_between_copies(&site, filler()).await;
    site
}

#[tokio::test]
async fn a_skip_frees_the_space_of_waiting_retries() {
    let site = full_of_waiting_retries().await;
    site.ok(skip("billing", "%RETRY%billing")).await;
    assert_waiting_messages_are_gone(&site).await;
    ok_between_copies(&site, large("Orders")).await;
}

#[tokio::test]
async fn the_waiting_retries_of_a_deleted_group_reject_no_topic_and_go_with_their_own() {
    let site = full_of_waiting_retries().await;
    site.ok(delete_group("billing")).await;
    wait_until_accepted(&site, large("Orders")).await;

    site.ok(request("215 topic=%RETRY%billing")).await;
    assert_waiting_messages_are_gone(&site).await;
}

#[tokio::test]
async fn one_large_message_does_not_stand_for_many_small_ones() {
    let site = Site::new(Roles::Alone, |settings| {
        settings.store.mapped_file_size_commit_log = 4 << 20;
        settings.store.max_message_size = 1 << 20;
    })
    .await;
    site.subscribe("billing", "Orders").await;
    site.ok(Message::new("Orders").request(&"x".repeat(500_000))).await;
    let last = *site.send("Orders", 0..1500).await.last().unwrap();

    let measured = site.surveyed(0).await.disk.backlog_bytes;
    assert!(measured.abs_diff(last.unsigned_abs()) < 10_000, "{measured} of about {last} bytes");
}

#[tokio::test]
async fn carrying_drops_the_waiting_messages_of_a_purged_topic_at_all_members() {
    let site = Site::new(Roles::Configured, |_| ()).await;
    site.ok(create("Orders")).await;
    site.ok(Message::new("Kept").property("TIMER_DELAY_MS", "7200000").request("kept")).await;
    for (_, send) in waiting_sends(&site) {
        site.ok(send).await;
    }
    site.advance(1000);
    site.ok(purge()).await;

    let end = site.roll().await;
    site.settled().await;
    site.disks.iter().for_each(|disk| disk.set_foreign(87));
    site.delete_to(end).await;

    site.advance(3 * HOUR_MS);
    let peer = site.master().await;
    wait_for(&peer, "Kept", 0, &["kept".to_owned()]).await;
    site.ok(Message::new("Orders").property("TIMER_DELAY_MS", "1000").request("later")).await;
    site.advance(3000);
    wait_for(&peer, "Orders", 0, &["later".to_owned()]).await;
}

/// The disks are so full that the master accepts no message, and the slave copies none.
async fn releasing_frees_full_disks(roles: Roles, release: Request) {
    let site = Site::new(roles, |_| ()).await;
    site.subscribe("billing", "Orders").await;
    site.age();
    for _ in 0..8 {
        site.ok(large("Orders")).await;
        site.roll().await;
    }
    site.evict().await;
    for _ in 0..15 {
        site.ok(large("Orders")).await;
    }

    let peer = site.master().await;
    for (member, disk) in site.disks.iter().enumerate() {
        // A slave that has deleted a file before it knew the group's offset copies the backlog from its master.
        until(&format!("member {member} has the backlog"), async || {
            site.tick().await;
            disk.side_log_bytes() > 8 * 3000
        })
        .await;
        disk.set_capacity(DISK_BYTES as u64);
    }
    until("all disks are full", async || {
        // Retention may still find a file that nobody needs.
        for disk in &site.disks {
            disk.fill_to(93);
        }
        site.tick().await;
        let is_full = |rig| crate::metrics::get(rig, "/readyz").0 == 503;
        site.group.running().all(|(_, rig)| is_full(rig)) && !peer.call(filler()).await.is_success()
    })
    .await;

    wait_until_accepted(&site, release).await;
    wait_until_no_side_log(&site).await;
    wait_until_accepted(&site, large("Orders")).await;
    assert_eq!(expired(&site.surveyed(site.settled().await).await), [""; 0]);
}

fn purge() -> Request {
    request("29011 topic=Orders purgeId=1 groupCount=1")
}

#[tokio::test]
async fn a_seek_frees_a_full_master_and_its_slave() {
    releasing_frees_full_disks(Roles::Configured, skip("billing", "Orders")).await;
}

#[tokio::test]
async fn deleting_the_group_frees_a_full_master_and_its_slave() {
    releasing_frees_full_disks(Roles::Configured, delete_group("billing")).await;
}

#[tokio::test]
async fn a_purge_frees_a_full_master_and_its_slave() {
    releasing_frees_full_disks(Roles::Configured, purge()).await;
}

#[tokio::test]
async fn a_seek_frees_a_full_dledger_group() {
    releasing_frees_full_disks(Roles::Elected(Mode::Dledger), skip("billing", "Orders")).await;
}

#[tokio::test]
async fn a_purge_frees_a_full_controlled_group() {
    releasing_frees_full_disks(Roles::Elected(Mode::Controller), purge()).await;
}

#[tokio::test]
async fn a_master_rejects_the_backlog_that_its_slave_has_no_space_for() {
    let site = Site::new(Roles::Configured, |_| ()).await;
    site.subscribe("billing", "Orders").await;
    site.disks[1].set_capacity(DISK_BYTES as u64);
    until("the master knows its slave's limit", async || {
        site.surveyed(0).await.disk.backlog_limit_bytes.is_some_and(|bytes| bytes < DISK_BYTES as u64)
    })
    .await;

    assert!(fill_until_rejected(&site).await.starts_with(BACKLOG_FULL));
    site.ok(filler()).await;
    site.settled().await;
}

#[tokio::test]
async fn dead_letters_reject_the_topic_that_feeds_them_until_they_are_discarded() {
    let site = on_small_disk().await;
    site.subscribe("billing", "Orders").await;
    let peer = site.master().await;

    let mut count = 0;
    let remark = loop {
        let response = peer.call(large("Orders")).await;
        if !response.is_success() {
            break response.remark.unwrap();
        }

        count += 1;
        peer.ok(send_back("billing", "Orders", crate::group::log_offset(&response), DEAD)).await;
        peer.ok(commit("billing", "Orders", count)).await;
        if count % 2 == 0 {
            site.surveyed(0).await;
            wait_for_space(&site).await;
        }
    };
    assert!(remark.contains("`raptormq group dead-letters discard billing`"), "{remark}");
    assert_eq!(pulled(&peer, "%DLQ%billing", 0).await.0.len() as i64, count);
    peer.ok(filler()).await;

    peer.ok(request("29011 topic=%DLQ%billing purgeId=1 groupCount=1")).await;
    wait_until_accepted(&site, large("Orders")).await;
    wait_until_no_side_log(&site).await;
}
