//! One master: when it uploads, and what it does in an outage, after a kill and on a full disk.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raptormq_store::disk::memory::MemoryDisk;
use raptormq_store::disk::{Disk, Usage};
use raptormq_tier::bucket::{Fault, Operation};
use raptormq_tier::{ErrorKind, ReserveTime, TierOptions};

use crate::node::{FILE_BYTES, Group, HOUR_MS, Node, Role};

/// A master whose first two files exist only in the bucket.
pub(crate) fn archived(group: &Group) -> Node {
    let master = group.start(Role::Master);
    master.send("T", "abcdefghi");
    master.await_upload();
    assert_eq!(master.expire_files(), 2);
    master
}

fn slow_group() -> Group {
    let mut group = Group::new();
    group.options.upload_interval = Duration::from_secs(3600);
    group
}

fn shut_down(node: &Node) {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(node.tier.shutdown(i64::MAX));
}

#[test]
fn an_outage_stops_deletion_and_a_start_during_it_knows_the_archive() {
    let group = Group::new();
    let master = group.open(archived(&group).kill(), Role::Master).offline();
    assert_eq!(master.store().queue("T", 0).unwrap().min_offset(), 0);
    let master = master.started();
    master.send("T", "jklmnopq");
    master.await_error(ErrorKind::Unavailable);
    assert_eq!((master.expire_files(), master.read("T")), (2, None));
    // The error may be from a step that began before the send.
    master.until("the lag is measured", || master.tier.status().lag_ms > 0);
    let status = master.tier.status();
    assert!(status.is_healthy() && status.lag_bytes > 7000, "{status:?}");

    master.faults.clear();
    master.await_upload();
    assert_eq!(master.expire_files(), 4);
    master.until("all is readable", || master.read("T").as_deref() == Some("abcdefghijklmnopq"));
    master.until("the error ends", || master.tier.status().error.is_none());
}

#[test]
fn a_kill_at_any_request_loses_nothing_and_revives_nothing() {
    let run = |fault, nth| {
        let group = Group::new();
        let master = group.open(MemoryDisk::default(), Role::Master);
        master.send("T", "abcde");
        master.send("Gone", "xy");
        master.faults.fail_at(nth, fault);
        let master = master.started();
        let is_killed = || master.tier.status().error.is_some();
        let settle = || master.until("it is idle", || is_killed() || master.tier.status().lag_bytes == 0);
        settle();
        master.store().delete_topic("Gone").unwrap();
        master.send("T", "fghij");
        settle();
        master.expire_files();
        let was_killed = !master.faults.is_pending();

        let master = group.open(master.kill(), Role::Master).started();
        master.send("Gone", "z");
        master.send("T", "klmn");
        master.await_upload();
        assert_eq!(master.expire_files(), 4);
        let read = ["T", "Gone"].map(|topic| master.read(topic).unwrap());
        assert_eq!(read, ["abcdefghijklmn", "z"], "{fault:?} at request {nth}");
        was_killed
    };
    for fault in [Fault::Kill, Fault::KillAfter] {
        // Ends with the first run that needs fewer requests.
        assert!((0..60).take_while(|nth| run(fault, *nth)).count() >= 10);
    }
}

#[test]
fn a_partial_segment_is_uploaded_when_deletion_waits_and_at_a_clean_stop() {
    let group = slow_group();
    let master = group.start(Role::Master);
    master.send("T", "abcdef");
    master.until("the metadata is uploaded", || group.catalog().metadata().is_some());
    assert_eq!((master.expire_files(), group.catalog().segments().len()), (0, 0));
    master.await_upload();
    master.send("T", "g");
    master.set_reserve_time("T", ReserveTime::Limited(HOUR_MS));
    let metadata = group.catalog().metadata();
    shut_down(&master);
    let catalog = group.catalog();
    assert_eq!((catalog.queue("T", 0).unwrap().offsets.end, catalog.reserved_ms("T")), (7, Some(HOUR_MS)));
    assert_ne!(catalog.metadata(), metadata);
}

#[test]
fn a_full_segment_is_uploaded_at_once() {
    let mut group = slow_group();
    group.options.memory_bytes = 1 << 20;
    let master = group.open(MemoryDisk::default(), Role::Master);
    master.send("T", &"a".repeat(600));
    let master = master.started();
    master.until("a segment is uploaded", || master.tier.status().segment_count > 0);
}

#[test]
fn a_stop_does_not_wait_for_a_request_that_hangs() {
    let group = Group::new();
    let master = archived(&group);
    master.faults.fail_next(Operation::Create, "segments", Fault::Hang);
    master.send("T", "j");
    master.until("the upload hangs", || !master.faults.is_pending());
    shut_down(&master);
    assert_eq!(group.catalog().queue("T", 0).unwrap().offsets, 0..9);
}

#[test]
fn an_idle_master_writes_nothing() {
    let group = Group::new();
    let master = archived(&group);
    let await_refresh = || {
        let count = master.faults.request_count();
        master.until("the catalog is read", || master.faults.request_count() > count);
    };
    master.until("the metadata is uploaded", || group.catalog().metadata().is_some());
    let version = group.catalog().version();
    await_refresh();
    await_refresh();
    assert_eq!(group.catalog().version(), version);
}

#[test]
fn records_that_a_slave_lacks_are_not_uploaded() {
    let group = Group::new();
    let master = group.open(MemoryDisk::default(), Role::Master);
    master.send("T", "ab");
    let acknowledged = master.store().log_max_offset();
    // A slave may acknowledge part of a record.
    *master.host.replicated_to.lock() = Some(acknowledged + 10);
    master.send("T", "cd");
    let master = master.started();
    master.until("a part is uploaded", || master.tier.status().uploaded_to > 0);
    assert_eq!(master.tier.status().uploaded_to, acknowledged);
    *master.host.replicated_to.lock() = None;
    master.await_upload();
}

#[test]
fn a_topic_that_is_deleted_while_the_catalog_is_applied_stays_deleted() {
    let group = Group::new();
    let master = archived(&group);
    master.send("U", "x");
    master.await_upload();
    let master = group.open(master.kill(), Role::Master);
    *master.host.racing_deletion.lock() = Some("T");
    // After a change of the topics, a promotion applies the catalog on this thread.
    master.set_reserve_time("U", ReserveTime::Default);
    master.tier.promote(None);
    assert!(master.store().queue("T", 0).is_none());
}

#[test]
fn a_deletion_during_an_outage_survives_a_kill() {
    let group = Group::new();
    let master = archived(&group);
    // Recovery may bring back a deleted queue that has local records.
    master.send("Other", "wxyz");
    master.await_upload();
    assert_eq!(master.expire_files(), 3);
    let master = master.offline();
    master.store().delete_topic("T").unwrap();
    let master = group.open(master.kill(), Role::Master);
    assert!(master.store().queue("T", 0).is_none() && master.store().record_at(0).is_none());
    let master = master.started();
    master.until("the deletion is committed", || group.catalog().queue("T", 0).is_none());
    master.send("T", "z");
    assert_eq!((master.read("T").unwrap().as_str(), master.store().queue("T", 0).unwrap().max_offset()), ("z", 1));
}

#[test]
fn the_start_of_a_queue_follows_its_reserve_time_which_outlives_the_topic_table() {
    let group = Group::new();
    let master = archived(&group);
    master.set_reserve_time("T", ReserveTime::Limited(1000 * HOUR_MS));
    master.until("it is recorded", || group.catalog().reserved_ms("T").is_some());
    let disk = master.kill();
    group.clock.advance(500 * HOUR_MS);
    let master = group.open(disk, Role::Master).started();
    master.send("Other", "x");
    master.await_upload();
    assert_eq!(master.read("T").unwrap(), "abcdefghi");
    master.set_reserve_time("T", ReserveTime::Default);
    master.until("the start moves", || master.store().queue("T", 0).unwrap().min_offset() == 8);
    master.until("it is recorded", || group.catalog().reserved_ms("T").is_none());
}

#[test]
fn uploads_free_a_disk_that_is_too_full_for_the_state_file() {
    let group = Group::new();
    let master = group.open(archived(&group).kill(), Role::Master);
    master.send("T", "jklmnopq");
    master.is_full.store(true, Ordering::Relaxed);
    assert!(master.store().delete_topic("T").is_err());
    let master = master.started();
    master.until("files may be deleted", || master.store().archived_to() >= 4 * FILE_BYTES);
    assert_eq!(master.expire_files(), 4);
    master.is_full.store(false, Ordering::Relaxed);
    master.await_upload();
    assert_eq!(master.read("T").unwrap(), "abcdefghijklmnopq");
}

#[test]
fn a_master_continues_after_files_that_it_was_allowed_to_drop() {
    let group = Group::new();
    let master = archived(&group).offline();
    master.tier.set_options(TierOptions { deletes_unuploaded: true, ..group.options.clone() });
    master.send("T", "jklmnopq");
    let usage = |used_bytes| Usage { total_bytes: 100, used_bytes, free_bytes: 100 - used_bytes };
    master.disk.set_usage(Path::new("/store"), usage(88));
    assert_eq!(master.expire_files(), 4);
    master.disk.set_usage(Path::new("/store"), usage(1));
    let master = group.open(master.kill(), Role::Master).started();
    master.await_upload();
    assert_eq!(master.read("T").unwrap(), "abcdefghiq");
}

#[test]
fn a_store_that_lost_its_local_state_serves_nothing_until_it_has_compared_the_bucket() {
    let group = Group::new();
    let disk = archived(&group).kill();
    disk.remove_folder(Path::new("/store/raptormq.tier")).unwrap();
    let master = group.open(disk, Role::Master);
    assert!(master.store().record_at(0).is_none() && master.store().archived_to() == 0);
    let master = master.started();
    master.await_upload();
    assert_eq!(master.read("T").unwrap(), "abcdefghi");
}

#[test]
fn an_empty_store_leaves_the_prefix_of_its_predecessor_alone() {
    let group = Group::new();
    drop(archived(&group));
    let version = group.catalog().version();
    let master = group.start(Role::Master);
    assert!(master.await_error(ErrorKind::Foreign).contains("raptormq store restore"));
    master.send("T", "ABCDEFGHIJKLM");
    // Neither a longer log nor a period as slave makes it the owner.
    let master = group.open(master.kill(), Role::Slave).started();
    master.await_error(ErrorKind::Foreign);
    let master = group.open(master.kill(), Role::Master).started();
    master.await_error(ErrorKind::Foreign);
    assert!(!master.tier.status().is_healthy());
    assert_eq!((master.expire_files(), group.catalog().version()), (0, version));
    assert_eq!(master.read("T").unwrap(), "ABCDEFGHIJKLM");
}

#[test]
fn a_store_does_not_start_again_in_an_empty_bucket() {
    let disk = archived(&Group::new()).kill();
    let other = Group::new();
    let master = other.open(disk, Role::Master).started();
    master.send("T", "jklmnopq");
    master.until("it is unhealthy", || !master.tier.status().is_healthy());
    assert_eq!((master.expire_files(), other.catalog().version()), (2, 0));
}
