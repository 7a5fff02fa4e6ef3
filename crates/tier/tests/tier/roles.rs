//! Masters and slaves: following, promotion, fencing and diverged logs.

use raptormq_store::disk::memory::MemoryDisk;
use raptormq_tier::catalog::Deletion;
use raptormq_tier::{Election, ErrorKind};

use crate::node::{Group, HOUR_MS, Node, Role};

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
    assert_eq!((slave.expire_files(), slave.read("T")), (2, Some(String::new())));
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
fn a_promoted_slave_that_lags_sets_the_rest_aside_and_the_old_master_stays_out() {
    for new_messages in ["", "J", "JKLMNOPQ"] {
        let group = Group::new();
        let (master, slave) = pair(&group);
        master.send("T", "jklm");
        master.await_upload();
        let old_disk = master.kill();
        let slave = slave.offline();
        slave.tier.promote(None);
        slave.send("T", new_messages);
        let new = group.open(slave.kill(), Role::Master).started();
        await_takeover(&new);
        new.await_upload();
        new.expire_files();
        assert_eq!(new.read("T").unwrap(), format!("abcdefghi{new_messages}"));
        assert!(!group.catalog().set_aside().is_empty());

        let generation = group.catalog().generation();
        let old = group.open(old_disk, Role::Master).started();
        assert!(old.await_error(ErrorKind::Foreign).contains("Start this broker as a slave"));
        assert_eq!((old.expire_files(), old.read("T").unwrap().as_str()), (2, "abcdefghijklm"));
        assert_eq!(group.catalog().generation(), generation);
    }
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
