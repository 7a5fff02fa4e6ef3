//! Masters and slaves: following, promotion, fencing and diverged logs.

use std::time::{Duration, Instant};

use raptormq_store::disk::memory::MemoryDisk;
use raptormq_tier::bucket::{Fault, Operation};
use raptormq_tier::catalog::{Change, Deletion, Log, Owner};
use raptormq_tier::{Election, ErrorKind, Standing};

use crate::node::{Group, HOUR_MS, Node, Role};

/// A topic that is not uploaded.
const WAITING: &str = "rmq_sys_wheel_timer";

/// A master and a slave that have nine messages of `T`, all uploaded.
fn pair(group: &Group) -> (Node, Node) {
    let (master, slave) = (group.start(Role::Master), group.start(Role::Slave));
    master.send("T", "abcdefghi");
    slave.copy(&master);
    master.await_upload();
    slave.await_upload();
    (master, slave)
}

/// A master whose log has lost the topic `Old`, and a stopped slave that has copied the rest.
fn late_slave(group: &Group) -> (Node, Node) {
    let master = group.start(Role::Master);
    master.send("Old", "xyz");
    master.send("T", "abcdef");
    master.await_upload();
    assert_eq!(master.expire_files(), 2);
    let slave = group.open(MemoryDisk::default(), Role::Slave);
    slave.copy(&master);
    (master, slave)
}

fn elect(node: &Node, epoch: i64, deletions: Vec<Deletion>) {
    node.tier.promote(Some(Election { epoch, deletions }));
}

fn await_takeover(node: &Node) {
    node.until("it uploads", || node.tier.status().is_uploader);
}

/// Writes the catalog in place of a master.
fn take_over(group: &Group) -> Log {
    let owner = Owner { cluster: "c".into(), broker_name: "a".into() };
    let mut log = Log::open(group.bucket.clone(), Some(owner), None).unwrap();
    log.commit(vec![Change::TakeOver { epoch: 0, address: "other".into() }]).unwrap();
    log
}

fn await_agreement(node: &Node) {
    node.until("it agrees with the bucket", || node.tier.standing() == Some(Standing::Agreed));
}

/// Waits until an operator is offered this loss, and accepts it.
fn resume(node: &Node, loss: &str) {
    node.until("it names the loss", || {
        let wait = node.tier.wait().filter(|wait| wait.loss.contains(loss));
        wait.inspect(|wait| node.tier.end_wait(&wait.loss)).is_some()
    });
}

/// A slave that lacks the end of its lost master's log, where messages alternate with records that are not uploaded.
fn stale_slave(group: &Group) -> Node {
    let (master, slave) = pair(group);
    let master = master.offline();
    master.send(WAITING, "1");
    master.send("T", "j");
    slave.copy(&master);
    for (topic, labels) in [("T", "kl"), (WAITING, "234567890"), ("New", "x"), ("T", "m"), (WAITING, "1")] {
        master.send(topic, labels);
    }
    master.faults.clear();
    master.await_upload();
    slave
}

#[test]
fn a_slave_deletes_only_what_is_uploaded_and_continues_as_master() {
    let group = Group::new();
    let (master, slave) = pair(&group);
    let master = master.offline();
    master.send("T", "jklmnopq");
    slave.copy(&master);
    assert_eq!((slave.expire_files(), slave.read("T").unwrap().as_str()), (2, "abcdefghijklmnopq"));
    drop(master);
    slave.tier.promote(None);
    slave.await_upload();
    assert_eq!((slave.expire_files(), slave.read("T").unwrap().as_str()), (4, "abcdefghijklmnopq"));
    assert!(group.catalog().set_aside().is_empty());
}

#[test]
fn a_slave_that_begins_in_the_middle_serves_and_continues_older_queues() {
    let group = Group::new();
    let (master, slave) = late_slave(&group);
    let slave = slave.offline().started();
    slave.await_error(ErrorKind::Unavailable);
    assert_eq!(slave.read("T"), None);
    slave.faults.clear();
    slave.await_upload();
    assert_eq!(["Old", "T"].map(|topic| slave.read(topic).unwrap()), ["xyz", "abcdef"]);
    drop(master);
    slave.tier.promote(None);
    slave.send("Old", "w");
    slave.await_upload();
    assert_eq!(group.catalog().queue("Old", 0).unwrap().offsets, 0..4);
}

#[test]
fn a_read_passes_over_expired_messages_while_the_catalog_is_ahead_of_the_log() {
    let group = Group::new();
    let [master, slave] = [Role::Master, Role::Slave].map(|role| group.open(MemoryDisk::default(), role));
    master.send("T", "abcdefgh");
    group.clock.advance(71 * HOUR_MS);
    master.send("Other", "x");
    slave.copy(&master);
    let master = master.started();
    master.await_upload();
    master.send("T", "i");
    master.await_upload();
    master.kill();
    group.clock.advance(2 * HOUR_MS);
    let slave = slave.started();
    slave.await_upload();
    assert_eq!(slave.expire_files(), 2);
    slave.until("it knows the bucket's time", || slave.read("T").expect("no read fails").is_empty());
}

#[test]
fn a_queue_that_restarted_before_the_bucket_was_reached_does_not_replace_its_archive() {
    let group = Group::new();
    let slave = late_slave(&group).1.offline().started();
    slave.tier.promote(None);
    slave.send("Old", "w");
    slave.faults.clear();
    assert!(slave.await_error(ErrorKind::Foreign).contains("the topic Old restarted"));
    assert_eq!(group.catalog().queue("Old", 0).unwrap().offsets, 0..3);
    slave.store().delete_topic("Old").unwrap();
    slave.await_upload();
    assert_eq!((group.catalog().queue("Old", 0), slave.read("T").unwrap().as_str()), (None, "abcdef"));
}

#[test]
fn a_promoted_slave_that_lags_continues_after_the_bucket_and_keeps_its_own_records() {
    let group = Group::new();
    let new = stale_slave(&group);
    let other = group.start(Role::Slave);
    other.copy(&new);
    new.tier.promote(None);
    await_agreement(&new);
    new.send("T", "n");
    new.await_upload();
    other.copy(&new);
    other.await_upload();
    let new = group.open(new.kill(), Role::Master).started();
    for node in [&new, &other] {
        assert_eq!(["T", "New", WAITING].map(|topic| node.read(topic).unwrap()), ["abcdefghijklmn", "x", "1"]);
        assert!(node.expire_files() > 4);
        assert_eq!(node.read("T").unwrap(), "abcdefghijklmn");
    }
    assert!(group.catalog().set_aside().is_empty());
}

#[test]
fn a_master_frees_its_disk_while_it_catches_up() {
    let group = Group::new();
    let (mut master, slave) = pair(&group);
    let disk = slave.kill();
    // Each segment ends with a record that a filler will replace.
    for labels in ["jklmnop", "qrstuvw", "xyz"] {
        master = master.offline();
        master.send("T", labels);
        master.send(WAITING, "1");
        master.faults.clear();
        master.await_upload();
    }
    drop(master);
    let last = group.catalog().segments().last().unwrap().clone();
    let new = group.open(disk, Role::Master);
    new.faults.fail_next(Operation::Get, &last.name(), Fault::Hang);
    let new = new.started();
    new.until("the copied files may go", || new.store().archived_to() == last.log.start);
    assert!(new.expire_files() > 4 && matches!(new.tier.standing(), Some(Standing::Behind(_))));
    new.faults.clear();
    await_agreement(&new);
    assert_eq!(new.read("T").unwrap(), "abcdefghijklmnopqrstuvwxyz");
}

#[test]
fn a_kill_at_any_request_of_a_master_that_catches_up_loses_nothing() {
    let run = |nth| {
        let group = Group::new();
        let new = group.open(stale_slave(&group).kill(), Role::Master);
        new.faults.fail_at(nth, Fault::KillAfter);
        let new = new.started();
        new.until("it is idle", || new.tier.status().error.is_some() || new.tier.status().is_uploader);
        let was_killed = !new.tier.status().is_uploader;
        let new = group.open(new.kill(), Role::Master).started();
        await_takeover(&new);
        new.send("T", "n");
        new.await_upload();
        assert_eq!(new.read("T").unwrap(), "abcdefghijklmn", "request {nth}");
        assert_eq!(group.catalog().queue("T", 0).unwrap().offsets, 0..14, "request {nth}");
        was_killed
    };
    assert!((0..60).take_while(|nth| run(*nth)).count() >= 10);
}

#[test]
fn a_master_that_is_behind_does_not_reuse_the_offsets_of_expired_messages() {
    let group = Group::new();
    let (master, slave) = pair(&group);
    let disk = slave.kill();
    master.send("T", "jklmn");
    master.await_upload();
    group.clock.advance(100 * HOUR_MS);
    master.send("New", "x");
    master.await_upload();
    drop(master);
    // What reclaiming does, without its delays.
    let mut log = take_over(&group);
    let catalog = log.catalog().read().clone();
    let new_from = catalog.queue("New", 0).unwrap().live_from;
    let old = Vec::from_iter(catalog.segments().iter().filter(|one| one.log.end <= new_from).map(|one| one.id));
    if !old.is_empty() {
        log.commit(vec![Change::Replace { old, new: None, dropped: Vec::new() }]).unwrap();
    }

    let new = group.open(disk, Role::Master).started();
    await_takeover(&new);
    let new = group.open(new.kill(), Role::Master).started();
    new.send("T", "o");
    new.await_upload();
    assert_eq!(group.catalog().queue("T", 0).unwrap().offsets, 14..15);
    assert_eq!(["T", "New"].map(|topic| new.read(topic).unwrap()), ["abcdefghio", "x"]);
}

#[test]
fn a_master_that_has_seen_the_bucket_ahead_appends_nothing_during_an_outage() {
    let group = Group::new();
    let new = stale_slave(&group);
    let end = group.catalog().progress().log_offset;
    new.until("it has seen the catalog", || new.tier.status().segment_count == group.catalog().segments().len());
    let new = group.open(new.kill(), Role::Master).offline().started();
    new.until("it is behind", || matches!(new.tier.standing(), Some(Standing::Behind(_))));
    assert!(!new.tier.begin_appending());
    new.faults.clear();
    await_agreement(&new);
    assert_eq!(new.store().log_max_offset(), end);
}

#[test]
fn a_member_that_is_elected_before_it_has_read_the_catalog_waits_longer_for_it() {
    let group = Group::new();
    let new = group.open(stale_slave(&group).kill(), Role::Slave);
    new.faults.fail_at(0, Fault::Hang);
    let new = new.started();
    let elected_at = Instant::now();
    elect(&new, 2, Vec::new());
    new.until("the check has timed out", || new.tier.standing() != Some(Standing::Checking));
    assert!(elected_at.elapsed() >= Duration::from_secs(1));
    new.faults.clear();
}

#[test]
fn a_slave_that_is_promoted_in_an_outage_serves_and_never_discards_what_it_missed() {
    for new_messages in ["", "J", "JKLMNOPQ"] {
        let group = Group::new();
        let (master, slave) = pair(&group);
        let new = slave.offline();
        master.send("T", "jklm");
        master.await_upload();
        drop(master);
        new.tier.promote(None);
        await_agreement(&new);
        assert!(new.tier.begin_appending());
        new.send("T", new_messages);
        new.faults.clear();
        if new_messages.is_empty() {
            new.until("it is behind", || matches!(new.tier.standing(), Some(Standing::Behind(_))));
            assert_eq!(new.read("T").unwrap(), "abcdefghi");
            new.tier.end_appending();
            await_agreement(&new);
            assert_eq!(new.read("T").unwrap(), "abcdefghijklm");
        } else {
            assert!(new.await_error(ErrorKind::Foreign).contains("To keep both"));
            assert!(matches!(new.tier.standing(), Some(Standing::Diverged(_))));
            assert_eq!(new.read("T").unwrap(), format!("abcdefghi{new_messages}"));
            assert_eq!(group.catalog().generation(), 1);
        }
        assert_eq!(group.catalog().queue("T", 0).unwrap().offsets, 0..13);
    }
}

#[test]
fn a_master_that_a_copy_has_fenced_keeps_its_new_messages_by_following_the_advice() {
    let group = Group::new();
    let (master, copy) = pair(&group);
    copy.tier.promote(None);
    copy.send(WAITING, "12345");
    copy.await_upload();
    drop(copy);
    master.send("T", "jk");
    let advice = master.await_error(ErrorKind::Fenced);
    assert!(advice.contains("replicas resume") && !advice.contains("restore"), "{advice}");
    assert_eq!(master.tier.standing(), Some(Standing::Agreed));
    resume(&master, "has not uploaded");
    master.await_upload();
    assert_eq!(group.catalog().queue("T", 0).unwrap().offsets, 0..11);
}

#[test]
fn a_slave_with_another_bucket_than_its_master_reports_that_and_starts_no_catalog() {
    let (group, other) = (Group::new(), Group::new());
    let (master, sharing) = late_slave(&group);
    let (sharing, slave) = (sharing.started(), other.start(Role::Slave));
    slave.copy(&master);
    [&sharing, &slave].iter().for_each(|node| node.tier.expect_catalog(master.tier.catalog_id()));
    assert!(slave.await_error(ErrorKind::Foreign).contains("has no catalog"));
    let new = other.open(slave.kill(), Role::Master).started();
    new.until("it rejects sends", || matches!(new.tier.standing(), Some(Standing::Diverged(_))));
    assert_eq!((new.read("T"), other.catalog().version()), (None, 0));
    sharing.await_upload();
    assert!(sharing.tier.status().error.is_none());
}

#[test]
fn a_slave_may_drop_its_log_only_if_the_bucket_has_its_messages() {
    let group = Group::new();
    let (slave, diverged) = (stale_slave(&group), group.start(Role::Slave));
    diverged.copy(&slave);
    diverged.send("T", "K");
    for (node, is_uploaded) in [(slave, true), (diverged, false)] {
        node.until("the log is compared", || {
            node.tier.has_uploaded_log().inspect(|answer| assert_eq!(*answer, is_uploaded)).is_some()
        });
    }
}

#[test]
fn a_catalog_that_release_0_3_has_rewound_is_continued() {
    let group = Group::new();
    let (master, slave) = pair(&group);
    let (disk, to) = (slave.kill(), group.catalog().progress());
    master.send("T", "jklm");
    master.await_upload();
    drop(master);
    take_over(&group).commit(vec![Change::Rewind { to, dropped: Vec::new() }]).unwrap();
    let new = group.open(disk, Role::Master).started();
    await_agreement(&new);
    new.send("T", "J");
    new.await_upload();
    new.expire_files();
    assert_eq!(new.read("T").unwrap(), "abcdefghiJ");
    assert!(!group.catalog().set_aside().is_empty());
}

#[test]
fn a_fenced_master_stays_out_until_its_next_term() {
    let group = Group::new();
    let (old, new) = pair(&group);
    new.tier.promote(None);
    await_takeover(&new);
    old.await_error(ErrorKind::Fenced);
    assert!(!old.tier.status().is_healthy() && !old.tier.status().is_uploader);
    // The logs are still equal, and yet a restart is not a new term.
    let old = group.open(old.kill(), Role::Master).started();
    old.await_error(ErrorKind::Foreign);
    new.send("T", "j");
    new.await_upload();
    assert_eq!(group.catalog().generation(), 2);

    old.tier.demote();
    old.copy(&new);
    old.await_upload();
    new.tier.demote();
    old.tier.promote(None);
    old.send("T", "k");
    old.await_upload();
    old.until("it is healthy", || old.tier.status().is_healthy());
}

#[test]
fn a_late_master_of_an_earlier_epoch_is_rejected_but_epochs_may_start_again() {
    let group = Group::new();
    let (first, second) = pair(&group);
    first.tier.demote();
    let first = group.open(first.kill(), Role::Slave);
    elect(&first, 5, Vec::new());
    elect(&second, 6, Vec::new());
    await_takeover(&second);
    let first = first.started();
    first.await_error(ErrorKind::Fenced);
    assert_eq!(first.tier.standing(), Some(Standing::Outranked));
    drop(second);
    first.tier.demote();
    elect(&first, 1, Vec::new());
    await_takeover(&first);
    assert_eq!(group.catalog().writer().unwrap().0, 1);
}

#[test]
fn a_new_master_commits_the_deletions_of_the_election_and_not_its_own_as_slave() {
    let group = Group::new();
    let (master, slave) = pair(&group);
    master.send("Gone", "x");
    master.await_upload();
    let master = master.offline();
    let log_end = master.store().log_max_offset();
    master.store().delete_topic("Gone").unwrap();
    slave.copy(&master);
    drop(master);
    slave.store().delete_topic("T").unwrap();
    elect(&slave, 2, vec![Deletion { topic: "Gone".into(), queue_id: None, log_end }]);
    slave.until("the deletion is committed", || group.catalog().queue("Gone", 0).is_none());
    assert_eq!(group.catalog().queue("T", 0).unwrap().offsets, 0..9);
}

#[test]
fn an_outdated_catalog_does_not_bring_back_a_topic_that_was_deleted_before_the_start_of_the_log() {
    let group = Group::new();
    let (master, slave) = pair(&group);
    let slave = slave.offline();
    slave.await_error(ErrorKind::Unavailable);
    let log_end = master.store().log_max_offset();
    master.store().delete_topic("T").unwrap();
    master.send("Other", "abcdefghijkl");
    master.await_upload();
    master.expire_files();
    slave.store().restart_log_at(master.store().log_min_offset()).unwrap();
    slave.copy(&master);
    drop(master);
    // It applies the catalog to its store before it learns of the deletion.
    let slave = group.open(slave.kill(), Role::Slave).offline().started();
    slave.await_error(ErrorKind::Unavailable);
    slave.host.deletions.lock().push(Deletion { topic: "T".into(), queue_id: None, log_end });
    elect(&slave, 2, Vec::new());
    assert_eq!(slave.store().queue("T", 0).map_or(0, |queue| queue.max_offset()), 0);
    slave.faults.clear();
    await_agreement(&slave);
    slave.send("T", "x");
    slave.await_upload();
    assert_eq!(group.catalog().queue("T", 0).unwrap().offsets, 0..1);
}

#[test]
fn an_operator_has_another_masters_segments_set_aside_once() {
    let group = Group::new();
    let (master, other) = pair(&group);
    let slave = group.start(Role::Slave);
    master.expire_files();
    other.tier.promote(None);
    await_takeover(&other);
    master.send("T", "j");
    other.send("T", "JK");
    other.send("Theirs", "x");
    other.await_upload();
    master.until("it has read the catalog", master.tier.request_round());
    resume(&master, "set aside");
    master.send("T", "klmnop");
    master.await_upload();
    slave.copy(&master);
    slave.await_upload();
    for node in [&master, &slave] {
        node.expire_files();
        assert_eq!(node.read("T").unwrap(), "abcdefghijklmnop");
    }
    let catalog = group.catalog();
    assert!(!catalog.set_aside().is_empty() && catalog.topic_bytes().all(|(topic, _)| topic == "T"));

    take_over(&group);
    master.await_error(ErrorKind::Fenced);
    master.until("it has tried again", master.tier.request_round());
    assert_eq!(group.catalog().writer(), Some((0, "other")));
}

#[test]
fn a_kill_at_any_request_of_a_master_that_sets_segments_aside_loses_nothing() {
    let run = |nth| {
        let group = Group::new();
        let new = stale_slave(&group);
        new.send("T", "K");
        let new = group.open(new.kill(), Role::Master).started();
        new.await_error(ErrorKind::Foreign);
        resume(&new, "set aside");
        new.faults.fail_at(nth, Fault::KillAfter);
        new.until("it is idle", || !new.faults.is_pending() || new.tier.status().is_uploader);
        let was_killed = !new.tier.status().is_uploader;
        let new = group.open(new.kill(), Role::Master).started();
        new.until("it uploads", || {
            new.tier.wait().inspect(|wait| new.tier.end_wait(&wait.loss));
            new.tier.status().is_uploader
        });
        new.send("T", "LMNO");
        new.await_upload();
        new.expire_files();
        assert_eq!(new.read("T").unwrap(), "abcdefghijKLMNO", "request {nth}");
        was_killed
    };
    assert!((0..60).any(|nth| !run(nth)));
}

#[test]
fn an_operator_lets_a_master_pass_over_a_lost_segment_that_it_lacks() {
    let group = Group::new();
    let disk = stale_slave(&group).kill();
    group.bucket.block_on(group.bucket.delete(&group.catalog().segments().last().unwrap().name())).unwrap();
    let new = group.open(disk, Role::Master).started();
    resume(&new, "set aside");
    await_takeover(&new);
    new.send("T", "N");
    new.await_upload();
    let labels = new.read("T").unwrap();
    assert!(labels.starts_with("abcdefghij") && labels.ends_with('N'), "{labels}");
}

#[test]
fn an_operator_accepts_each_loss_of_a_master_that_began_without_its_bucket() {
    let group = Group::new();
    let new = late_slave(&group).1.offline().started();
    new.tier.promote(None);
    resume(&new, "the comparison");
    new.until("it has failed again", new.tier.request_round());
    assert_eq!(new.tier.standing(), Some(Standing::Agreed));
    new.send("Old", "w");
    new.faults.clear();
    resume(&new, "restarted at offset 0");
    new.await_upload();
    assert_eq!(["Old", "T"].map(|topic| new.read(topic).unwrap()), ["w", "abcdef"]);
}

#[test]
fn an_operator_lets_a_master_continue_with_an_empty_store_or_another_bucket() {
    let (group, other) = (Group::new(), Group::new());
    let (master, _) = pair(&group);
    let slave = other.start(Role::Slave);
    slave.copy(&master);
    slave.tier.expect_catalog(master.tier.catalog_id());
    drop(master);
    slave.tier.promote(None);
    resume(&slave, "the last master's bucket");
    slave.await_upload();

    let segment_count = group.catalog().segments().len();
    let empty = group.start(Role::Master);
    resume(&empty, &format!("the last {segment_count} of the bucket's {segment_count} segments"));
    await_agreement(&empty);
    empty.send("T", "A");
    empty.await_upload();
    assert_eq!((empty.read("T").unwrap().as_str(), group.catalog().set_aside().len()), ("A", segment_count));
}
