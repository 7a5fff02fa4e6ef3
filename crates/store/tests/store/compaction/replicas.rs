//! Compaction at slaves and under changing masters, and imports.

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
