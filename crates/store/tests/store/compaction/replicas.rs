//! Compaction at slaves and under changing masters, and imports.

use raptormq_store::{Lack, PutStatus, QueueType};

use super::*;

/// Copies the master's log from an offset on.
fn replicate(slave: &mut Rig, master: &Rig, mut from: i64) {
    let mut copy = slave.store.log_copy();
    while let Some(bytes) = master.store.log_part(from, 3000).unwrap() {
        slave.store.append_copy(&mut copy, from, &bytes, &mut |_| ()).unwrap();
        from += bytes.len() as i64;
    }
    slave.sent = master.sent.clone();
}

#[test]
fn only_flushed_and_confirmed_records_replace_others() {
    let mut rig = Rig::on(&MemoryDisk::default());
    rig.store.enable_epochs().unwrap();
    rig.store.fence(1).unwrap();
    let term = rig.store.begin_epoch(1).unwrap();
    rig.send(["a", "a", "a"]);
    rig.store.confirm(&term, rig.sent[2].log_offset);
    rig.store.compact(&rig.queue(), &eager(), &|| false).unwrap();
    assert_eq!(rig.status().end_offset, 0);
    rig.compact();
    assert_eq!((rig.offsets(), rig.status().end_offset), (vec![1], 2));
}

#[test]
fn a_new_slave_imports_what_its_log_lacks() {
    for has_local_messages in [false, true] {
        let (mut master, disk) = (Rig::on(&MemoryDisk::default()), MemoryDisk::default());
        master.send((0..30).map(|number| number % 20));
        master.expire();
        master.send(["3", "-4"].into_iter().filter(|_| has_local_messages));
        let mut slave = Rig::on(&disk);
        replicate(&mut slave, &master, master.store.log_min_offset());
        slave.compact();
        assert_eq!(slave.status().is_complete, !has_local_messages);

        let files = segment_files(&disk);
        drop(import(&slave, &master));
        assert!(!has_local_messages || import(&slave, &master).finish(29).is_err(), "offset 29 would be missing");
        assert_eq!(segment_files(&disk), files);
        import(&slave, &master).finish_incomplete(30).unwrap();
        assert!(!slave.status().is_complete);
        import(&slave, &master).finish(30).unwrap();

        let mut slave = slave.reopen(&disk.after_kill());
        master.send(["5"]);
        let log_end = slave.store.log_max_offset();
        replicate(&mut slave, &master, log_end);
        master.compact();
        slave.compact();
        assert!(slave.status().is_complete);
        assert_eq!(slave.offsets(), master.offsets());
    }
}

#[test]
fn a_replica_that_has_skipped_a_part_of_the_log_withholds_what_it_lacks() {
    let (mut master, disk) = (Rig::on(&MemoryDisk::default()), MemoryDisk::default());
    master.send(["a", "b"]);
    master.expire();
    let mut slave = Rig::on(&disk);
    slave.store.await_topics_after_skips();
    let before_skip = slave.store.awaited_topics();
    replicate(&mut slave, &master, master.store.log_min_offset());
    slave.store.set_awaited_topics(before_skip).unwrap();
    let mut slave = slave.reopen(&disk.after_kill());
    assert_eq!(slave.store.lack_of(TOPIC, 0), Some(Lack::End));

    // A delayed message that is rejected holds back those after it, which are retried with it.
    let queues = [slave.queue(), slave.store.queue_or_create("Other", 0).unwrap()];
    let rejected = PutStatus::ServiceNotAvailable;
    for (mut staging, next) in
        [(slave.store.staging(), PutStatus::PutOk), (slave.store.staging().for_stored(), rejected)]
    {
        let slots = queues.each_ref().map(|queue| staging.put(queue, &message(b"x", &[])).unwrap());
        slave.store.append(&mut staging);
        assert_eq!(slots.map(|slot| staging.placed(slot).status), [rejected, next]);
    }

    slave.store.continue_queue_at(TOPIC, 0, QueueType::Simple, 2).unwrap();
    let mut awaited = slave.store.awaited_topics();
    awaited.topics.insert(TOPIC.to_owned(), Lack::Messages);
    slave.store.set_awaited_topics(awaited).unwrap();
    slave.send(["c"]);
    slave.compact();
    let missing = get(&slave.store, TOPIC, 0, 1);
    assert_eq!((missing.status, missing.next_offset, slave.queue().min_offset()), (GetStatus::OffsetFoundNull, 1, 0));
    assert!(slave.store.record_of(&slave.queue(), 1, Wait::Yes).is_err());
    assert_eq!(slave.consume(2, 1).len(), 1);
    import(&slave, &master).finish(2).unwrap();
    assert_eq!(slave.offsets(), [0, 1, 2]);
}

#[test]
fn a_slave_sets_its_compacted_log_aside_when_the_queue_restarts_in_the_log() {
    for restarts in [false, true] {
        let (mut master, disk) = (Rig::on(&MemoryDisk::default()), MemoryDisk::default());
        let mut slave = Rig::on(&disk);
        master.send(["old", "older", "old"]);
        replicate(&mut slave, &master, 0);
        slave.compact();
        let old = disk.files()[&segment_files(&disk)[0]].clone();
        master.store.delete_topic(TOPIC).unwrap();
        master.sent.clear();
        master.send(["a", "b", "c", "c"]);
        let log_end = slave.store.log_max_offset();
        replicate(&mut slave, &master, log_end);
        let disk = if restarts { disk.after_kill() } else { disk };
        if restarts {
            slave = slave.reopen(&disk);
        }
        assert_eq!(slave.offsets(), [0, 1, 2, 3]);
        slave.expire();
        assert_eq!(slave.offsets(), [0, 1, 3]);

        let disk = disk.after_kill();
        let slave = slave.reopen(&disk);
        let [directory] = &slave.store.compacted_logs_set_aside()[..] else { panic!("expected one directory") };
        assert!(disk.files().iter().any(|(path, bytes)| path.starts_with(directory) && *bytes == old));
        assert!(findings(&disk.after_kill()).is_empty());
        slave.store.delete_topic(TOPIC).unwrap();
        assert!(slave.store.compacted_logs_set_aside().is_empty() && segment_files(&disk).is_empty());
    }
}

#[test]
fn an_import_rejects_foreign_and_torn_records() {
    let mut rig = Rig::on(&MemoryDisk::default());
    rig.send(["a"]);
    let record = rig.store.record(0).unwrap();
    let append = |queue_id, bytes| rig.store.import_compacted(TOPIC, queue_id, &eager()).unwrap().append(bytes);
    assert!(append(1, &record).unwrap_err().to_string().contains("belongs to C-0"));
    assert!(append(0, &record[..record.len() - 1]).is_err() && append(0, &record).is_ok());
}
