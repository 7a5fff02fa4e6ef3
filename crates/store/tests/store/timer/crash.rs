//! Random sends, recalls, deliveries, flushes and reloads, and then every disk that a crash may have left meanwhile.
//! `TIMER_CRASH_CASES=N` runs more of them, `TIMER_CRASH_SEED=N` one again.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use raptormq_store::disk::faulty::{FaultKind, FaultPlan, FaultyDisk};
use raptormq_store::disk::memory::Plan;
use raptormq_wait::usual_or_full;

use super::*;

/// When every message of a workload is due.
const END_MS: i64 = 1_000_000;

#[test]
fn no_crash_loses_a_timer_message_or_a_recall() {
    let mut images = 0;
    run_cases("TIMER_CRASH", usual_or_full(1, 5), |random| {
        let disk = MemoryDisk::default();
        let rig = Rig::on(&disk, 0);
        // Up to this many seconds everything is delivered and flushed.
        let settled = Arc::new(AtomicU64::new(0));
        let stamp = Arc::clone(&settled);
        disk.record(move || stamp.load(Ordering::Relaxed));
        play(&rig, random, &settled);
        images += disk.recorded().images(&Plan { kind_max: 2, drawn: 2, seed: random.u64(..) }, &mut |image| {
            let (disk, settled_ms) = (image.disk(), image.stamp as i64 * 1000);
            let rig = Rig::on(&disk, settled_ms);
            check_files(&disk, &rig);
            check_messages(&rig, settled_ms);
            true
        });
        true
    });
    println!("{images} images");
    assert!(images > 100);
}

fn play(rig: &Rig, random: &mut Rng, settled: &AtomicU64) {
    let (mut now_ms, mut sent) = (0, vec![3000]);
    rig.send("0", sent[0]);
    let mut timer = rig.load();
    for _ in 0..40 {
        match random.usize(..10) {
            0..4 => {
                let due_ms = now_ms + pick(random, &[1, 1000, 2500, 4000, 14_000, 30_000]);
                rig.send(&sent.len().to_string(), due_ms);
                sent.push(due_ms);
            }
            4 => {
                let key = random.usize(..sent.len());
                if sent[key] > now_ms {
                    rig.recall(&key.to_string(), sent[key]);
                }
            }
            5 => timer = rig.load(),
            kind => {
                now_ms += pick(random, &[0, 1000, 2000, 7000]);
                rig.run(&timer, now_ms);
                if kind > 7 {
                    rig.flush(&timer);
                    settled.store(now_ms as u64 / 1000, Ordering::Relaxed);
                }
            }
        }
    }
}

/// Every message in the log is delivered unless it was recalled: none early, and none twice once it was settled.
fn check_messages(rig: &Rig, settled_ms: i64) {
    let stored = rig.messages(TOPIC);
    let keys = |is_recall: bool| -> BTreeSet<String> {
        let chosen = stored.iter().filter(|message| message.property("TIMER_DEL_UNIQKEY").is_some() == is_recall);
        chosen.map(|message| message.property("UNIQ_KEY").unwrap().to_owned()).collect()
    };
    if let Some(timer) = Timer::load(&rig.store, options()).unwrap() {
        assert_eq!(rig.run(&timer, settled_ms), "");
        rig.run(&timer, settled_ms + 3000);
        rig.flush(&timer);
        rig.run(&rig.load(), END_MS);
    }
    assert_eq!(BTreeSet::from_iter(rig.keys()), &keys(false) - &keys(true));
    for message in rig.messages("T") {
        assert!(message.property("TIMER_DEQUEUE_MS") >= message.property("TIMER_DELIVER_MS"), "{message:?}");
    }
}

/// What RocketMQ relies on when it opens these files.
fn check_files(disk: &MemoryDisk, rig: &Rig) {
    let number = |bytes: &[u8]| bytes.iter().fold(0_i64, |number, byte| number << 8 | i64::from(*byte));
    let files = disk.files();
    let Some(checkpoint) = files.get(Path::new("/store/config/timercheck")) else {
        return assert!(!files.contains_key(Path::new(FIRST_LOG)));
    };
    let [read_ms, flushed, queue_offset] = [0, 8, 24].map(|at| number(&checkpoint[at..at + 8]));
    assert!(queue_offset <= rig.queue(TOPIC, 0).unwrap().max_offset());
    let mut end = 0;
    for (path, bytes) in files.iter().filter(|(path, _)| path.starts_with("/store/timerlog")) {
        let start: i64 = path.file_name().unwrap().to_str().unwrap().parse().unwrap();
        for (position, entry) in (start..flushed).step_by(52).zip(bytes.as_chunks::<52>().0) {
            end = position + number(&entry[..4]);
            let record = rig.store.record(number(&entry[28..36])).expect("no entry points past the commit log");
            assert_eq!(record.len() as i64, number(&entry[36..40]));
            let second = (number(&entry[16..24]) + number(&entry[24..28])) / 1000;
            let slot = &files[Path::new("/store/timerwheel")][(second % WHEEL_SLOTS * 32) as usize..][..32];
            let is_in_wheel = number(&slot[..8]) == second && number(&slot[16..24]) >= position;
            assert!(second * 1000 < read_ms || is_in_wheel, "the wheel lacks the entry at {position}");
        }
    }
    assert_eq!(end, flushed, "the timer log is on disk as far as the checkpoint says");
}

#[test]
fn whichever_call_to_the_disk_fails_every_message_comes() {
    let prepare = |plan| {
        let memory = MemoryDisk::default();
        let disk = FaultyDisk::new(memory.clone(), plan);
        let rig = Rig::on(&disk, 0);
        (0..30).for_each(|key| rig.send(&key.to_string(), 1000 + key % 3 * 9000));
        (rig.load(), rig, disk, memory)
    };
    for kind in [FaultKind::Device, FaultKind::Short] {
        for first in prepare(None).2.calls().. {
            let (timer, rig, disk, memory) = prepare(Some(FaultPlan { first, goes_on: false, kind }));
            let mut dequeue = Dequeue::new(&timer, &rig.store);
            for _ in 0..5 {
                rig.clock.advance(7000);
                rig.store.step(rig.clock.now_ms());
                // The next round tries again.
                let _ = (rig.work(&mut dequeue), timer.flush(&rig.store, |_| true));
            }
            disk.heal();
            if disk.calls() <= first {
                break;
            }
            assert!(rig.store.failure().is_some() || rig.keys().len() == 30, "{:?}", disk.struck());
            check_messages(&Rig::on(&memory.after_kill(), 0), 0);
        }
    }
}
