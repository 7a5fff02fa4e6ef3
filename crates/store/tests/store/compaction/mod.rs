//! Compacted topics.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use raptormq_store::disk::memory::MemoryDisk;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::disk::{Disk, Usage};
use raptormq_store::{Boundary, CompactedImport, CompactionOptions, GetStatus, Offline, Store, StoreOptions, Wait};

use crate::common::*;

mod crash;
mod model;
mod replicas;
mod rig;

use rig::{Rig, TOMBSTONE_MS, TOPIC, eager, options};

/// Up to `count` of `keys` keys, some of them deletions.
fn random_keys(random: &mut Rng, count: usize, keys: usize) -> Vec<String> {
    let count = random.usize(count / 2..=count);
    (0..count).map(|_| format!("{}k{}", if random.usize(..5) == 0 { "-" } else { "" }, random.usize(..keys))).collect()
}

fn segment_files(disk: &MemoryDisk) -> Vec<PathBuf> {
    disk.files().into_keys().filter(|path| path.extension().is_some_and(|extension| extension == "seg")).collect()
}

/// What `store check` finds in the compacted logs.
fn findings(disk: &MemoryDisk) -> Vec<String> {
    let mut found = Vec::new();
    Offline::open(options(), Arc::new(disk.clone()))
        .unwrap()
        .check(&mut |finding| found.push(finding.to_string()))
        .unwrap();
    found.retain(|finding| finding.contains("compacted"));
    found
}

/// An unfinished import of everything that a consumer of `source` receives.
fn import(target: &Rig, source: &Rig) -> CompactedImport {
    let mut import = target.store.import_compacted(TOPIC, 0, &eager()).unwrap();
    let mut from = 0;
    while from < source.queue().max_offset() {
        let result = get(&source.store, TOPIC, 0, from);
        result.slices.iter().for_each(|slice| import.append(slice).unwrap());
        from = result.next_offset;
    }
    import
}

#[test]
fn the_last_message_of_each_key_outlives_retention_and_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let (disk, root) = (RealDisk, directory.path().to_owned());
    let options = StoreOptions { commit_log_folders: vec![root.join("commitlog")], root, ..options() };
    let mut rig = Rig::with(options.clone(), &disk, START_MS);
    rig.send(["a", "a b", "b", "", "a", "", "b", "b"]);
    rig.compact();
    assert_eq!((rig.offsets(), rig.queue().min_offset()), (vec![1, 3, 4, 5, 7], 1));
    rig.expire();
    rig.store.close().unwrap();
    let sent = rig.sent.clone();
    drop(rig);

    let mut rig = Rig { sent, ..Rig::with(options, &disk, START_MS + 1_000_000) };
    rig.send(["a"]);
    assert_eq!((rig.offsets(), rig.queue().local_min_offset()), (vec![1, 3, 4, 5, 7, 8], 8));
}

#[test]
fn a_tombstone_stays_for_its_retention_time_after_the_cleaning() {
    let mut rig = Rig::on(&MemoryDisk::default());
    rig.send(["a", "b", "-a"]);
    rig.clock.advance(10 * TOMBSTONE_MS);
    rig.compact();
    rig.compact();
    assert_eq!(rig.offsets(), [1, 2]);
    rig.clock.advance(TOMBSTONE_MS);
    rig.send(["-b"]);
    rig.compact();
    assert_eq!(rig.offsets(), [3]);
    rig.clock.advance(TOMBSTONE_MS);
    rig.compact();
    assert_eq!((rig.offsets(), rig.queue().min_offset(), rig.status().bytes), (vec![], 4, 0));
}

#[test]
fn retention_waits_for_the_copy_even_if_the_disk_is_full() {
    let disk = MemoryDisk::default();
    let mut rig = Rig::on(&disk);
    rig.send(0..60);
    rig.roll();
    let set_free = |free_bytes| {
        let usage = Usage { total_bytes: 1 << 30, used_bytes: (1 << 30) - free_bytes, free_bytes };
        disk.set_usage(Path::new("/store"), usage);
    };
    set_free(0);
    rig.try_to_expire();
    assert!(rig.store.compact(&rig.queue(), &eager(), &|| false).is_err());
    rig.try_to_expire();
    assert_eq!((rig.store.log_min_offset(), rig.store.queues_awaiting_compaction().len()), (0, 1));

    // The lag gives way for the records in the file that retention waits for, and only for those.
    set_free(1 << 20);
    rig.compact_with(&CompactionOptions { min_lag_ms: i64::MAX, ..eager() });
    rig.try_to_expire();
    assert_eq!(rig.store.log_min_offset(), 4096);
    assert_eq!(rig.offsets(), Vec::from_iter(0..60));
}

#[test]
fn reads_that_must_not_block_leave_the_disk_alone() {
    let disk = MemoryDisk::default();
    let mut rig = Rig::on(&disk);
    rig.send(0..3);
    rig.expire();
    let cached = || rig.store.get_cached(&rig.queue(), 0, &ALL, &mut |_| true).map(|result| result.count);
    assert_eq!(cached(), None, "the segment is not open");
    assert_eq!((rig.offsets().len(), cached()), (3, Some(3)));
    disk.set_cold(true);
    assert_eq!((cached(), rig.store.record_cached(0).unwrap()), (None, None));
}

#[test]
fn more_keys_than_the_map_holds_take_more_passes() {
    let mut rig = Rig::with(StoreOptions { segment_bytes: 1 << 20, ..options() }, &MemoryDisk::default(), START_MS);
    rig.send((0..700).chain((0..700).rev()));
    // 80 keys, and segments of several blocks.
    rig.compact_with(&CompactionOptions { map_bytes: 1600, segment_bytes: 100 << 10, ..eager() });
    assert_eq!(rig.offsets(), Vec::from_iter(700..1400));
}

/// Run it alone, because it measures the memory of the process.
#[test]
#[cfg(target_os = "linux")]
#[ignore = "takes minutes and 4 GB of disk"]
fn ten_million_keys_are_compacted_in_bounded_memory() {
    const KEYS: usize = 10_000_000;
    let directory = tempfile::tempdir().unwrap();
    let rig =
        Rig::with(StoreOptions { index_enabled: false, ..StoreOptions::new(directory.path()) }, &RealDisk, START_MS);
    let (queue, mut staging) = (rig.queue(), rig.store.staging());
    for number in 0..KEYS + KEYS / 10 {
        staging.put(&queue, &message(b"value", &[&format!("KEYS\u{1}{}\u{2}", number % KEYS)])).unwrap();
        if number % 10_000 == 9_999 {
            rig.store.append(&mut staging);
            staging.clear();
            rig.store.step(START_MS + number as i64 / 100);
        }
    }
    rig.clock.advance(1_000_000);
    rig.step();
    let anonymous_kib = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        status.split("RssAnon:").nth(1).unwrap().split_whitespace().next().unwrap().parse::<usize>().unwrap()
    };
    let before = anonymous_kib();
    let peak = std::cell::Cell::new(before);
    let options = CompactionOptions { map_bytes: 32 << 20, ..CompactionOptions::default() };
    let sample = || {
        peak.set(peak.get().max(anonymous_kib()));
        false
    };
    rig.store.compact(&queue, &options, &sample).unwrap();
    println!("{} KiB more; {:?}", peak.get() - before, rig.status());
    assert_eq!((rig.status().records, queue.min_offset()), (KEYS as u64, KEYS as i64 / 10));
    assert!(peak.get() - before < 160 << 10);
}

#[test]
fn a_few_new_messages_do_not_rewrite_the_log() {
    let mut rig = Rig::on(&MemoryDisk::default());
    let lazy = CompactionOptions { map_bytes: 1 << 20, segment_bytes: 4000, ..CompactionOptions::default() };
    rig.send(0..300);
    rig.compact_with(&lazy);
    let before = rig.status();
    assert_eq!(before.written_bytes, before.bytes, "segments without a replaced record were rewritten");
    for round in 0..10 {
        rig.send([round * 30]);
        rig.compact_with(&lazy);
    }
    assert!(rig.status().written_bytes - before.written_bytes < before.bytes / 10);
    assert_eq!(rig.status().records, 310);
    rig.clock.advance(lazy.max_dirty_ms);
    rig.compact_with(&lazy);
    assert_eq!((rig.status().records, rig.status().dirty_bytes), (300, 0));
}

#[test]
fn a_topic_that_is_deleted_at_any_moment_of_a_compaction_leaves_nothing() {
    for moment in 0.. {
        let disk = MemoryDisk::default();
        let mut rig = Rig::on(&disk);
        rig.send((0..20).map(|number| number % 5));
        rig.step();
        let (queue, calls) = (rig.queue(), std::cell::Cell::new(0));
        let delete = || calls.replace(calls.get() + 1) == moment && rig.store.delete_topic(TOPIC).is_err();
        rig.store.compact(&queue, &eager(), &delete).unwrap();
        if !queue.is_deleted() {
            return assert!(moment > 5);
        }
        assert!(disk.files().keys().all(|path| !path.starts_with("/store/compacted")));
        rig.sent.clear();
        rig.send(["new", "new"]);
        rig.compact();
        assert_eq!(rig.offsets(), [1]);
    }
}

#[test]
fn a_consumer_misses_no_key_while_compaction_and_retention_run() {
    let mut rig = Rig::on(&MemoryDisk::default());
    rig.send((0..200).map(|number| if number % 3 == 0 { number } else { number % 7 }));
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| rig.expire());
        while !worker.is_finished() {
            rig.assert_nothing_is_lost();
        }
    });
    rig.assert_nothing_is_lost();
}

#[test]
fn rebuilt_queues_continue_after_their_compacted_logs() {
    let disk = MemoryDisk::default();
    let mut rig = Rig::on(&disk);
    rig.send(["a", "b", "a"]);
    rig.expire();
    rig.store.close().unwrap();
    disk.remove_folder(Path::new("/store/consumequeue")).unwrap();
    let mut rig = rig.reopen(&disk.after_kill());
    rig.send(["c"]);
    assert_eq!(rig.offsets(), [1, 2, 3]);
}

#[test]
fn corrupt_files_are_reported_and_never_served() {
    let disk = MemoryDisk::default();
    let mut rig = Rig::on(&disk);
    rig.send(["a", "b"]);
    rig.expire();
    rig.store.close().unwrap();
    let (segment, manifest) = (segment_files(&disk).remove(0), PathBuf::from("/store/compacted/C/0/manifest"));
    for path in [&segment, &manifest] {
        for at in (0..disk.files()[path].len()).step_by(3) {
            let damaged = disk.after_kill();
            damaged.damage(path, |bytes| bytes[at] ^= 0x40);
            assert_eq!(findings(&damaged).len(), 1, "{path:?} at {at}");

            let store = Store::open_manual(options(), Arc::new(damaged.clone()), clock()).unwrap();
            if *path == segment {
                assert_eq!(get(&store, TOPIC, 0, 0).status, GetStatus::OffsetFoundNull);
            } else {
                assert_eq!((get(&store, TOPIC, 0, 0).count, store.is_compacted(TOPIC)), (2, true));
                assert_eq!(damaged.files()[path], disk.files()[path]);
            }
        }
    }
}
