//! The work for a part of the commit log does not depend on the messages that wait elsewhere.

use raptormq_store::disk::faulty::{FaultKind, FaultPlan, FaultyDisk};

use super::*;

const REVIVE_TOPIC: &str = "rmq_sys_REVIVE_LOG_c";

/// The calls to the disk with which 21 records are searched for pops, listed, carried forward and listed again.
fn disk_calls(other_count: i64) -> [usize; 4] {
    let disk = FaultyDisk::new(MemoryDisk::default(), None);
    let clock = clock();
    let sizes =
        StoreOptions { segment_bytes: 2 << 20, queue_file_bytes: 200_000, index_enabled: false, ..small_options() };
    let rig = Rig { store: open_with(sizes, &disk, &clock), clock };
    let send = |count: i64| (0..count).for_each(|number| rig.send("a", 1000 + number % 10 * 1000));
    send(20);
    rig.put("ack", 5000, &format!("REAL_TOPIC={REVIVE_TOPIC}"));
    let end = rig.store.log_max_offset();
    send(other_count - 10);
    // The first appends after a sync write the backlog of the consume queue, which must not count as carrying.
    rig.store.sync_log().unwrap();
    send(10);
    let options = TimerOptions::new(1000, 12, 1 << 20).with_wheel_slots(WHEEL_SLOTS);
    let load = || Timer::load(&rig.store, options).unwrap().unwrap();
    let earlier = load();
    rig.run(&earlier, 0);
    rig.flush(&earlier);

    let timer = load();
    let mut before = disk.calls();
    let mut calls = || disk.calls() - std::mem::replace(&mut before, disk.calls());
    assert_eq!(timer.waiting_for(&[REVIVE_TOPIC]).unwrap().0.len(), 1);
    let searching = calls();
    let waiting = timer.waiting_before(&rig.store, end).unwrap();
    assert_eq!(waiting.count(), 21);
    let listing = calls();
    timer.carry(waiting);
    rig.run(&timer, 0);
    let carrying = calls();
    assert_eq!(timer.waiting_before(&rig.store, end).unwrap().count(), 0);
    let confirming = calls();

    rig.flush(&timer);
    assert_eq!((timer.statistics().waiting_count, rig.store.retained_from()), (21 + other_count, end));
    [searching, listing, carrying, confirming]
}

#[test]
fn emptying_a_file_takes_the_same_reads_with_ten_times_as_many_other_messages() {
    let calls = disk_calls(600);
    assert_eq!(calls[..2], [1, 1]);
    assert_eq!(disk_calls(6000), calls);
}

/// Delivers one message after a restart. Returns the numbers of the calls that this makes, and the disk.
fn deliver_old_message(plan: Option<FaultPlan>) -> (std::ops::Range<usize>, FaultyDisk) {
    let memory = MemoryDisk::default();
    let rig = Rig::on(&memory, 0);
    rig.send("a", 1000);
    let timer = rig.load();
    rig.run(&timer, 0);
    rig.flush(&timer);
    rig.store.close().unwrap();
    drop((timer, rig));

    let disk = FaultyDisk::new(memory, plan);
    let rig = Rig::on(&disk, 2000);
    let timer = rig.load();
    let first = disk.calls();
    let delivered = rig.work(&mut Dequeue::new(&timer, &rig.store));
    assert!(delivered.is_ok() || plan.is_some(), "{delivered:?}");
    (first..disk.calls(), disk)
}

#[test]
fn a_lone_old_message_is_read_with_one_call_and_not_mapped() {
    let (numbers, _) = deliver_old_message(None);

    // A fault reveals the name of each call.
    let mut log_calls = Vec::new();
    for first in numbers {
        let (_, disk) = deliver_old_message(Some(FaultPlan { first, goes_on: false, kind: FaultKind::Device }));
        let struck = disk.struck().remove(0);
        if struck.path.starts_with("/store/commitlog") && struck.call != "write_at" {
            log_calls.push(struck.call);
        }
    }
    assert_eq!(log_calls, ["read_at"]);
}
