//! An unread lite topic keeps only its own messages, at every member.

use super::*;
use crate::metrics::probe;

/// The lite topic `a` has the first message of P, and `b` has this many after it. They take less than half of
/// a log file, so they are worth copying also when a group needs them all.
const COUNT: i64 = 20;

/// Moves the group `lite` past all messages of `b`.
pub(super) fn skip_b() -> Request {
    skip("lite", "%LMQ%$P$b")
}

async fn send_to_b(site: &Site, numbers: std::ops::Range<i64>) {
    for body in numbered("P", numbers) {
        site.ok(Message::new("P").property("__LITE_TOPIC", "b").request(&body)).await;
    }
}

async fn leave_one_unread(site: &Site) {
    leave_lite_backlog(site, 1).await;
    send_to_b(site, 1..COUNT + 1).await;
    site.ok(skip_b()).await;
}

async fn wait_until_thinned(site: &Site, member: usize) {
    wait_for(&site.rig(member).peer(), "P", 0, &numbered("P", 0..1)).await;
}

/// Waits until a member knows that a group has yet to consume this many messages of P.
async fn wait_for_backlog(site: &Site, member: usize, group: &str, count: i64) {
    until(&format!("{group} has {count} messages at member {member}"), async || {
        let report = site.surveyed(member).await;
        let mut backlogs = report.topics.iter().filter(|usage| usage.topic == "P").flat_map(|usage| &usage.groups);
        let is_known = backlogs.any(|backlog| backlog.group == group && backlog.message_count == count as u64);
        if is_known { Ok(()) } else { Err(format!("{:?}", report.topics)) }
    })
    .await;
}

/// It kept a link for each later message, also of other parents.
#[tokio::test]
async fn an_unread_message_keeps_no_later_record_or_link_and_survives_a_crash() {
    let mut site = Site::new(Roles::Alone, |settings| settings.store.mapped_file_size_consume_queue = 200).await;
    leave_one_unread(&site).await;
    site.ok(create("Unbound").field("attributes", "+message.type=LITE")).await;
    for _ in 0..COUNT {
        site.ok(Message::new("Unbound").property("__LITE_TOPIC", "x").request("nobody reads this")).await;
    }
    site.age();
    site.evict().await;

    wait_until_thinned(&site, 0).await;
    until("one file of ten links is left", async || {
        site.advance(1000);
        site.tick().await;
        let files = std::fs::read_dir(site.rig(0).store_path("consumequeue/raptormq.lite")).unwrap();
        files.flatten().filter(|file| file.file_name().to_string_lossy().starts_with("links.")).count() == 1
    })
    .await;
    let report = site.surveyed(0).await;
    assert!(report.disk.backlog_bytes < 1000, "{report:?}");

    site.rig(0).settle().await;
    site.group.rigs[0].kill();
    site.group.rigs[0].start();
    assert_eq!(consume_lite(&site.master().await, 1).await, numbered("P", 0..1));
    wait_until_no_side_log(&site).await;
    assert_eq!(expired(&site.surveyed(0).await), [""; 0]);
}

#[tokio::test]
async fn each_group_keeps_what_it_has_not_consumed() {
    let site = Site::alone().await;
    leave_one_unread(&site).await;
    site.ok(request(r#"200 body={"groupName":"offline","attributes":{"+lite.bind.topic":"P"}}"#)).await;
    site.ok(request(r#"200 body={"groupName":"audit"}"#)).await;
    site.ok(commit("audit", "P", 0)).await;
    site.age();
    site.evict().await;

    let peer = site.master().await;
    site.ok(commit("audit", "P", COUNT + 1)).await;
    site.surveyed(0).await;
    site.ok(commit("audit", "P", 0)).await;
    site.surveyed(0).await;
    assert_eq!(consume_lite_topic(&peer, "offline", "b", COUNT as usize).await, numbered("P", 1..COUNT + 1));

    // Now only the group that reads the parent itself needs them.
    site.surveyed(0).await;
    wait_for(&peer, "P", 0, &numbered("P", 0..COUNT + 1)).await;

    site.ok(commit("audit", "P", COUNT + 1)).await;
    wait_until_thinned(&site, 0).await;
    assert_eq!(expired(&site.surveyed(0).await), [""; 0]);
}

#[tokio::test]
async fn a_seek_to_the_beginning_finds_what_is_left_and_a_purge_deletes_it() {
    let site = Site::alone().await;
    leave_one_unread(&site).await;
    site.age();
    site.evict().await;
    wait_until_thinned(&site, 0).await;

    site.ok(request("222 topic=P group=lite queueId=-1 timestamp=1 isForce=true")).await;
    wait_for_backlog(&site, 0, "lite", 1).await;

    site.ok(request("29011 topic=P purgeId=1 groupCount=1")).await;
    wait_until_no_side_log(&site).await;
    assert_eq!(expired(&site.surveyed(0).await), [""; 0]);
}

/// Its side logs were deleted before a slave could supply the entries.
#[tokio::test]
async fn a_master_that_has_rebuilt_its_lite_topics_keeps_their_messages_until_it_has_the_entries() {
    let mut site = Site::new(Roles::Configured, |_| ()).await;
    site.age();
    leave_one_unread(&site).await;
    site.evict().await;
    wait_for_backlog(&site, 1, "lite", 1).await;
    until("the backlog is recorded", async || site.rig(0).store_path("raptormq.lite-backlog").exists()).await;

    for rig in site.group.rigs.iter_mut().rev() {
        rig.stop().await;
    }
    std::fs::remove_dir_all(site.rig(0).store_path("consumequeue/raptormq.lite")).unwrap();
    site.group.rigs[0].start();
    site.surveyed(0).await;
    assert!(site.disks[0].side_log_bytes() > 0);

    site.group.rigs[1].start();
    probe(site.rig(0), "/readyz", 200, "").await;
    assert_eq!(consume_lite(&site.master().await, 1).await, numbered("P", 0..1));
}

/// Only the slave has deleted the log, and has removed the messages of `b`. Then a group needs them again.
async fn a_slave_gets_back_what_it_has_removed(group: &str, changes: &[&str]) -> Site {
    let mut site = Site::new(Roles::Configured, |_| ()).await;
    leave_one_unread(&site).await;
    let end = site.roll().await;
    wait_for_backlog(&site, 1, "lite", 1).await;

    site.disks[1].set_foreign(87);
    let slave = site.rig(1).peer();
    until("only the slave has deleted them", async || {
        site.tick().await;
        log_start(&slave).await >= end
    })
    .await;
    site.disks[1].set_foreign(0);
    wait_until_thinned(&site, 1).await;

    for change in changes {
        site.ok(request(change)).await;
    }
    wait_for_backlog(&site, 1, group, COUNT + 1).await;
    wait_for(&slave, "P", 0, &numbered("P", 0..COUNT + 1)).await;
    probe(site.rig(1), "/readyz", 200, "").await;

    site.fail_over_to(1).await;
    site
}

#[tokio::test]
async fn a_promoted_slave_delivers_what_a_lite_group_has_moved_back_to() {
    let seek = "222 topic=%LMQ%$P$b group=lite queueId=0 offset=0 timestamp=-1 isForce=true";
    let site = a_slave_gets_back_what_it_has_removed("lite", &[seek]).await;
    let consumed = consume_lite_topic(&site.master().await, "lite", "b", COUNT as usize).await;
    assert_eq!(consumed, numbered("P", 1..COUNT + 1));
}

#[tokio::test]
async fn a_promoted_slave_delivers_what_a_new_lite_group_needs() {
    let creation = r#"200 body={"groupName":"late","attributes":{"+lite.bind.topic":"P"}}"#;
    let site = a_slave_gets_back_what_it_has_removed("late", &[creation]).await;
    let consumed = consume_lite_topic(&site.master().await, "late", "b", COUNT as usize).await;
    assert_eq!(consumed, numbered("P", 1..COUNT + 1));
}

#[tokio::test]
async fn a_promoted_slave_delivers_what_a_new_group_of_the_parent_needs() {
    let changes = [r#"200 body={"groupName":"audit"}"#, "15 consumerGroup=audit topic=P queueId=0 commitOffset=0"];
    let site = a_slave_gets_back_what_it_has_removed("audit", &changes).await;
    site.surveyed(1).await;
    wait_for(&site.master().await, "P", 0, &numbered("P", 0..COUNT + 1)).await;
}

async fn a_refilled_member_copies_the_unread_messages(roles: Roles) {
    let mut site = Site::new(roles, |_| ()).await;
    site.age();
    leave_one_unread(&site).await;
    site.ok(Message::new("P").property("__LITE_TOPIC", "c").request("unread")).await;
    site.evict().await;

    let slave = site.slave().await;
    site.wipe(slave).await;
    site.group.rigs[slave].start();
    wait_for_backlog(&site, slave, "lite", 2).await;
    wait_for(&site.rig(slave).peer(), "P", 0, &["P pays 000".to_owned(), "unread".to_owned()]).await;
    probe(site.rig(slave), "/readyz", 200, "").await;

    site.fail_over_to(slave).await;
    let peer = site.master().await;
    assert_eq!(consume_lite_topic(&peer, "lite", "c", 1).await, ["unread"]);
    assert_eq!(consume_lite(&peer, 1).await, numbered("P", 0..1));
    assert_eq!(expired(&site.surveyed(slave).await), [""; 0]);
}

#[tokio::test]
async fn a_new_slave_copies_the_unread_messages() {
    a_refilled_member_copies_the_unread_messages(Roles::Configured).await;
}

#[tokio::test]
async fn a_refilled_controlled_member_copies_the_unread_messages() {
    a_refilled_member_copies_the_unread_messages(Roles::Elected(Mode::Controller)).await;
}

#[tokio::test]
async fn a_refilled_dledger_member_copies_the_unread_messages() {
    a_refilled_member_copies_the_unread_messages(Roles::Elected(Mode::Dledger)).await;
}
