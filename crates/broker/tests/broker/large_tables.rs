//! Groups with elections whose tables are larger than a log file.

use std::time::{Duration, SystemTime};

use raptormq_protocol::body::{CreateTopicListRequestBody, TopicConfig};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::json;
use raptormq_remoting::Request;

use crate::failover::in_both_modes;
use crate::group::{Group, Mode, about, create};
use crate::support::*;

const FILE_BYTES: i64 = 256 << 10;
/// Their snapshot has about 340 KiB, so it is repeated after about 21 files.
const TOPIC_COUNT: usize = 2200;
/// Each message needs a file of its own.
const MESSAGE_BYTES: usize = 130 << 10;

in_both_modes! {
    a_large_snapshot_is_not_repeated_in_each_file,
    every_member_keeps_the_files_of_a_large_snapshot_until_the_next_one,
    a_slave_without_the_start_of_the_snapshot_gets_another_one,
    a_member_without_the_start_of_the_snapshot_does_not_replace_the_tables,
    a_lone_member_without_the_start_of_the_snapshot_applies_the_later_changes,
}

async fn a_large_snapshot_is_not_repeated_in_each_file(mode: Mode) {
    let group = with_large_snapshot(mode, 1).await;
    let before = snapshot_offsets(&group.rigs[0]).len();

    fill_files(&group, 10).await;
    assert_eq!(snapshot_offsets(&group.rigs[0]).len(), before);

    fill_files(&group, 20).await;
    assert_eq!(snapshot_offsets(&group.rigs[0]).len(), before + 1);
}

async fn every_member_keeps_the_files_of_a_large_snapshot_until_the_next_one(mode: Mode) {
    let mut group = with_large_snapshot(mode, 3).await;
    fill_files(&group, 5).await;
    group.ok(create("Last")).await;
    group.settled().await;
    let snapshot_end = *snapshot_offsets(&group.rigs[0]).last().unwrap();
    // The snapshot spans up to three files.
    for rig in &group.rigs {
        expire_up_to(rig, snapshot_end - 3 * FILE_BYTES).await;
    }

    // Retention runs again before any member has a role. Afterwards, only the log has the topics.
    group.rigs.iter_mut().for_each(Rig::kill);
    for rig in &mut group.rigs {
        remove_topic_files(rig);
        rig.start();
        request_expiry(rig).await;
    }
    group.ok(about(RequestCode::GET_TOPIC_CONFIG, "t0")).await;
    for rig in &group.rigs {
        wait_for_topic(rig, "t0").await;
        wait_for_topic(rig, "Last").await;
    }

    group.clock.advance(60_000);
    for rig in &group.rigs {
        expire_up_to(rig, snapshot_end + 3 * FILE_BYTES).await;
    }
}

async fn a_slave_without_the_start_of_the_snapshot_gets_another_one(mode: Mode) {
    let mut group = with_large_snapshot(mode, 3).await;
    fill_files(&group, 3).await;
    let master = group.settled().await;
    let slave = (master + 1) % 3;
    let before = snapshot_offsets(&group.rigs[master]).len();

    group.rigs[slave].stop().await;
    cut_off_snapshot(&group.rigs[slave]);
    group.ok(create("Last")).await;
    group.rigs[slave].start();

    wait_for_topic(&group.rigs[slave], "Last").await;
    group.settled().await;
    assert_eq!(snapshot_offsets(&group.rigs[master]).len(), before + 1);
}

/// Each member is the incomplete one once, so that no tie between the members decides the test.
async fn a_member_without_the_start_of_the_snapshot_does_not_replace_the_tables(mode: Mode) {
    for incomplete in 0..3 {
        let mut group = with_large_snapshot(mode, 3).await;
        fill_files(&group, 3).await;
        group.ok(create("Last")).await;
        group.settled().await;

        group.rigs.iter_mut().for_each(Rig::kill);
        cut_off_snapshot(&group.rigs[incomplete]);
        // Expired files decide no election.
        group.rigs.iter().for_each(backdate_files);
        remove_topic_files(&group.rigs[incomplete]);
        group.rigs.iter_mut().for_each(Rig::start);

        group.ok(about(RequestCode::GET_TOPIC_CONFIG, "t0")).await;
        for rig in &group.rigs {
            wait_for_topic(rig, "t0").await;
            wait_for_topic(rig, "Last").await;
        }
    }
}

async fn a_lone_member_without_the_start_of_the_snapshot_applies_the_later_changes(mode: Mode) {
    let mut group = with_large_snapshot(mode, 1).await;
    group.ok(create("Last")).await;

    group.rigs[0].kill();
    cut_off_snapshot(&group.rigs[0]);
    remove_topic_files(&group.rigs[0]);
    group.rigs[0].start();

    group.ok(about(RequestCode::GET_TOPIC_CONFIG, "Last")).await;
}

#[tokio::test]
async fn a_member_without_any_record_of_the_journal_does_not_replace_the_tables() {
    let mut group = with_large_snapshot(Mode::Dledger, 3).await;
    let body = "x".repeat(MESSAGE_BYTES);
    for _ in 0..3 {
        group.ok(Message::new("T").request(&body)).await;
    }
    group.settled().await;

    group.rigs.iter_mut().for_each(Rig::kill);
    group.rigs.iter().for_each(backdate_files);
    let incomplete = &group.rigs[0];
    let snapshot_end = *snapshot_offsets(incomplete).last().unwrap();
    remove_files_before(incomplete, snapshot_end + 2 * FILE_BYTES);
    remove_topic_files(incomplete);
    // The queues are written lazily, so a killed broker may have none.
    let queues = incomplete.store_path("consumequeue");
    if queues.exists() {
        std::fs::remove_dir_all(queues).unwrap();
    }
    group.rigs.iter_mut().for_each(Rig::start);

    group.ok(about(RequestCode::GET_TOPIC_CONFIG, "t0")).await;
    wait_for_topic(&group.rigs[0], "t0").await;
}

#[tokio::test]
async fn a_slave_that_begins_at_the_last_file_gets_a_large_snapshot_too() {
    let mut group = with_large_snapshot(Mode::Controller, 1).await;
    fill_files(&group, 5).await;
    let snapshots = snapshot_offsets(&group.rigs[0]);

    let controllers = group.rigs[0].settings.broker.controller_addr.clone();
    let slave = Rig::with_clock(group.clock.clone(), |settings| {
        settings.broker.enable_controller_mode = true;
        settings.broker.controller_addr = controllers;
        settings.store.mapped_file_size_commit_log = FILE_BYTES as u64;
        settings.store.sync_from_last_file = true;
    });
    group.rigs.push(slave);

    wait_for_topic(&group.rigs[1], "t0").await;
    assert!(status(&group.rigs[1], "commitLogMinOffset").await > 0);
    assert_eq!(snapshot_offsets(&group.rigs[0]), snapshots);
}

/// A group whose last snapshot has all topics.
async fn with_large_snapshot(mode: Mode, member_count: usize) -> Group {
    let group = Group::in_mode(mode, member_count, |settings| {
        settings.store.max_message_size = 192 << 10;
        settings.store.mapped_file_size_commit_log = FILE_BYTES as u64;
        settings.store.delete_commit_log_files_interval = 0;
        settings.store.clean_file_forcibly_enable = false;
    });

    let topic = |number| TopicConfig { topic_name: format!("t{number}"), ..TopicConfig::default() };
    let body = CreateTopicListRequestBody { topic_config_list: (0..TOPIC_COUNT).map(topic).collect() };
    group.ok(Request::new(RequestCode::UPDATE_AND_CREATE_TOPIC_LIST).body(json::to_vec(&body).unwrap())).await;
    fill_files(&group, 2).await;
    group
}

/// Sends messages, and makes the master write its journal in each new file.
async fn fill_files(group: &Group, count: usize) {
    let body = "x".repeat(MESSAGE_BYTES);
    for _ in 0..count {
        group.ok(Message::new("T").request(&body)).await;
        group.ok(create("T")).await;
    }
}

/// The log offsets of the snapshots' tags, which are at their ends.
fn snapshot_offsets(rig: &Rig) -> Vec<i64> {
    let mut offsets = Vec::new();
    for entry in std::fs::read_dir(rig.store_path("commitlog")).unwrap() {
        let path = entry.unwrap().path();
        let Ok(file_start) = path.file_name().unwrap().to_str().unwrap().parse::<i64>() else { continue };
        let bytes = std::fs::read(path).unwrap();
        let tags = bytes.windows(8).zip(file_start..).filter(|(window, _)| window == b"SNAPSHOT");
        offsets.extend(tags.map(|(_, offset)| offset));
    }
    offsets.sort_unstable();
    offsets
}

/// Deletes the files before the one in which the last snapshot ends, as a full disk or an earlier release does.
fn cut_off_snapshot(rig: &Rig) {
    remove_files_before(rig, *snapshot_offsets(rig).last().unwrap());
}

/// Deletes the log files before the one with this offset.
fn remove_files_before(rig: &Rig, log_offset: i64) {
    for entry in std::fs::read_dir(rig.store_path("commitlog")).unwrap() {
        let path = entry.unwrap().path();
        let Ok(file_start) = path.file_name().unwrap().to_str().unwrap().parse::<i64>() else { continue };
        if file_start + FILE_BYTES <= log_offset {
            std::fs::remove_file(path).unwrap();
        }
    }
}

/// Lets all files expire, and waits until the log begins at this offset or later.
async fn expire_up_to(rig: &Rig, log_offset: i64) {
    until("the files are deleted", async || {
        request_expiry(rig).await;
        status(rig, "commitLogMinOffset").await >= log_offset
    })
    .await;
}

/// A round that this begins deletes up to ten files.
async fn request_expiry(rig: &Rig) {
    backdate_files(rig);
    rig.peer().ok(Request::new(RequestCode::DELETE_EXPIRED_COMMITLOG)).await;
}

fn backdate_files(rig: &Rig) {
    let long_ago = SystemTime::now() - Duration::from_secs(73 * 3600);
    for entry in std::fs::read_dir(rig.store_path("commitlog")).unwrap() {
        // An earlier round may be deleting the file.
        if let Ok(file) = std::fs::File::open(entry.unwrap().path()) {
            file.set_modified(long_ago).unwrap();
        }
    }
}

fn remove_topic_files(rig: &Rig) {
    for entry in std::fs::read_dir(rig.store_path("config")).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap().to_str().unwrap().starts_with("topics.") {
            std::fs::remove_file(path).unwrap();
        }
    }
}

async fn wait_for_topic(rig: &Rig, topic: &str) {
    let peer = rig.peer();
    let request = about(RequestCode::GET_TOPIC_CONFIG, topic);
    until("the member has the topic", async || peer.call(request.clone()).await.is_success()).await;
}

async fn status(rig: &Rig, key: &str) -> i64 {
    rig.peer().runtime().await[key].parse().unwrap()
}
