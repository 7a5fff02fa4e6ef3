//! Every disk that a crash may leave during compactions, retention and an import, and a failure of every disk call.
//! `COMPACTION_CRASH_CASES=N` runs more workloads, `COMPACTION_CRASH_SEED=N` one again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raptormq_store::disk::faulty::{FaultKind, FaultPlan, FaultyDisk};
use raptormq_store::disk::memory::{Fate, Plan};

use super::*;

#[test]
fn no_crash_loses_the_last_message_of_a_key_or_brings_back_a_deleted_one() {
    let mut images = 0;
    run_cases("COMPACTION_CRASH", 1, |random| {
        let disk = MemoryDisk::default();
        let mut rig = Rig::on(&disk);
        let flushed = Arc::new(AtomicU64::new(0));
        let stamp = Arc::clone(&flushed);
        disk.record(move || stamp.load(Ordering::Relaxed));
        for round in 0..3 {
            rig.send(random_keys(random, 20, 16));
            rig.compact();
            flushed.store(rig.sent.len() as u64, Ordering::Relaxed);
            match round {
                0 => rig.expire(),
                1 => import(&rig, &rig).finish(rig.queue().local_min_offset()).unwrap(),
                _ => {}
            }
            rig.clock.advance(TOMBSTONE_MS);
        }
        images += disk.recorded().images(&Plan { kind_max: 2, drawn: 1, seed: random.u64(..) }, &mut |image| {
            let disk = image.disk();
            let reopened = rig.reopen(&disk);
            assert!(reopened.queue().max_offset() >= image.stamp as i64, "{}", image.story());
            assert!(reopened.status().is_complete, "{}", image.story());
            assert_eq!(segment_files(&disk).len() as u64, reopened.status().segments, "{}", image.story());
            reopened.assert_nothing_is_lost();
            if image.is_whole {
                // What the start has removed must not be needed after a power failure that follows a kill.
                rig.reopen(&disk.after_crash(|_, _| Fate::Lost)).assert_nothing_is_lost();
                reopened.compact();
                reopened.assert_nothing_is_lost();
            }
            true
        });
        true
    });
    println!("{images} images");
    assert!(images > 100);
}

#[test]
fn a_failed_disk_call_loses_nothing() {
    let base = MemoryDisk::default();
    let mut before = Rig::on(&base);
    before.send((0..14).chain(0..4));
    before.compact();
    before.expire();
    before.send(["-1", "2", "9", "9", "13", "20"]);
    before.store.close().unwrap();
    let run = |plan| {
        let memory = base.after_kill();
        let disk = FaultyDisk::new(memory.clone(), plan);
        let rig = before.reopen(&disk);
        let opened = disk.calls();
        let result = rig.store.compact(&rig.queue(), &eager(), &|| false);
        let calls = opened..disk.calls();
        disk.heal();
        rig.assert_nothing_is_lost();
        before.reopen(&memory.after_crash(|_, _| Fate::Lost)).assert_nothing_is_lost();
        before.reopen(&memory.after_kill()).assert_nothing_is_lost();
        if result.is_err() && rig.store.failure().is_none() {
            rig.compact();
            assert_eq!((rig.status().records, segment_files(&memory).len() as u64), (15, rig.status().segments));
        }
        calls
    };
    let calls = run(None);
    assert!(calls.len() > 20);
    for (first, kind) in calls.flat_map(|first| [(first, FaultKind::Device), (first, FaultKind::Short)]) {
        run(Some(FaultPlan { first, goes_on: false, kind }));
    }
}
