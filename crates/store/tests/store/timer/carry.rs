//! Carrying waiting records forward, out of the beginning of the commit log.

use std::collections::HashMap;

use raptormq_store::timer::Progress;
use raptormq_wait::usual_or_full;

use super::*;

/// Three messages, one of them recalled and one due after a roll. Returns the end of their records.
fn fill(rig: &Rig) -> i64 {
    [("a", 5000), ("recalled", 6000), ("far", 30_000)].into_iter().for_each(|(key, due_ms)| rig.send(key, due_ms));
    rig.recall("recalled", 6000);
    rig.store.log_max_offset()
}

fn count_before(rig: &Rig, timer: &Timer, log_offset: i64) -> u64 {
    timer.waiting_before(&rig.store, log_offset).unwrap().count()
}

fn carry(rig: &Rig, timer: &Timer, log_offset: i64) {
    rig.work(&mut Dequeue::new(timer, &rig.store)).unwrap();
    timer.carry(timer.waiting_before(&rig.store, log_offset).unwrap());
    rig.work(&mut Dequeue::new(timer, &rig.store)).unwrap();
}

fn deliveries(rig: &Rig, timer: &Timer) -> [String; 5] {
    [4999, 5000, 13_000, 29_999, 30_000].map(|at_ms| rig.run(timer, at_ms))
}

#[test]
fn carried_messages_arrive_once_and_on_time_whenever_the_timer_was_flushed() {
    for flushes in [[false, false], [true, false], [false, true]] {
        let rig = Rig::on(&MemoryDisk::default(), 0);
        let mut end = fill(&rig);
        let timer = rig.load();
        for is_flushed in flushes {
            assert_eq!(count_before(&rig, &timer, end), 4);
            carry(&rig, &timer, end);
            assert_eq!((count_before(&rig, &timer, end), timer.statistics().waiting_count), (0, 2));
            end = rig.store.log_max_offset();
            if is_flushed {
                rig.flush(&timer);
            }
        }
        let timer = rig.load();
        assert_eq!(deliveries(&rig, &timer), ["", "a", "", "", "far"], "{flushes:?}");
        assert_eq!(timer.statistics().waiting_count, 0);
        assert!(rig.messages("T").iter().all(|message| message.prepared_transaction_offset == 0));
    }
}

#[test]
fn a_replica_learns_from_the_copies_what_no_longer_waits() {
    let rig = Rig::on(&MemoryDisk::default(), 0);
    let end = fill(&rig);
    let (master, replica) = (rig.load(), rig.load());
    carry(&rig, &master, end);
    assert_eq!(count_before(&rig, &replica, end), 4);
    replica.follow(master.checkpoint().progress, rig.clock.now_ms());
    while replica.catch_up(&rig.store, rig.clock.now_ms()).unwrap() {}
    rig.flush(&replica);
    let replica = rig.load();
    assert_eq!(count_before(&rig, &replica, end), 0);
    assert_eq!(deliveries(&rig, &replica), ["", "a", "", "", "far"]);
}

#[test]
fn a_message_that_is_delivered_after_it_was_listed_is_not_carried() {
    let rig = Rig::on(&MemoryDisk::default(), 0);
    let end = fill(&rig);
    let timer = rig.load();
    rig.run(&timer, 0);
    let waiting = timer.waiting_before(&rig.store, end).unwrap();
    assert_eq!(rig.run(&timer, 7000), "a");
    timer.carry(waiting);
    assert_eq!((rig.run(&timer, 7000), count_before(&rig, &timer, end)), (String::new(), 0));
    assert_eq!(rig.run(&timer, 30_000), "far");
}

#[test]
fn a_large_slot_releases_the_log_while_it_is_delivered() {
    let rig = Rig::on(&MemoryDisk::default(), 0);
    let keys: Vec<_> = (0..300).map(|number| number.to_string()).collect();
    keys[..5].iter().for_each(|key| rig.send(key, 5000));
    rig.send("later", 9000);
    keys[5..10].iter().for_each(|key| rig.send(key, 5000));
    let end = rig.store.log_max_offset();
    keys[10..].iter().for_each(|key| rig.send(key, 5000));
    let timer = rig.load();
    rig.clock.set(START_MS + 5000);
    let mut dequeue = Dequeue::new(&timer, &rig.store);
    while !dequeue.is_within_slot() {
        assert!(dequeue.step(&rig, rig.clock.now_ms()).unwrap());
    }
    assert_eq!(count_before(&rig, &timer, end), 11);
    timer.carry(timer.waiting_before(&rig.store, end).unwrap());
    while timer.is_carrying() {
        dequeue.step(&rig, rig.clock.now_ms()).unwrap();
    }
    assert_eq!((dequeue.is_within_slot(), count_before(&rig, &timer, end)), (true, 0));
    rig.work(&mut dequeue).unwrap();
    assert_eq!(rig.keys(), keys);
    assert_eq!((rig.run(&timer, 9000).as_str(), timer.statistics().waiting_count), ("later", 0));
}

#[test]
fn a_copy_is_hardly_larger_than_its_original() {
    let rig = Rig::on(&MemoryDisk::default(), 0);
    let start = rig.store.log_max_offset();
    rig.send("a", 5000);
    let end = rig.store.log_max_offset();
    carry(&rig, &rig.load(), end);
    let growth = (rig.store.log_max_offset() - end) - (end - start);
    assert!((0..52).contains(&growth), "{growth}");
}

#[test]
fn a_copy_with_a_changed_property_waits_for_its_repair() {
    let disk = MemoryDisk::default();
    let before = Rig::on(&disk, 0);
    before.send("a", 5000);
    let timer = before.load();
    for _ in 0..2 {
        carry(&before, &timer, before.store.log_max_offset());
    }
    before.flush(&timer);
    // Recovery would cut off a damaged last record.
    put(&before.store, "Other", 0, &message(b"last", &[]));
    before.store.close().unwrap();

    let disk = disk.after_kill();
    let rig = Rig::on(&disk, 1000);
    let timer = rig.load();
    let flip = || {
        disk.damage("/store/commitlog/00000000000000000000".as_ref(), |log| {
            let name = b"REAL_TOPIC\x01";
            let at = log.windows(name.len()).rposition(|window| window == name).unwrap();
            log[at + name.len()] ^= 1;
        });
    };

    flip();
    rig.clock.set(START_MS + 5000);
    let error = rig.work(&mut Dequeue::new(&timer, &rig.store)).unwrap_err();
    assert!(raptormq_store::is_damage_error(&error), "{error}");

    flip();
    assert_eq!(rig.run(&rig.load(), 5000), "a");
    assert_eq!(rig.messages("T")[0].property("__CRC32#"), None);
}

fn timer_log_file_count(disk: &MemoryDisk) -> usize {
    disk.list("/store/timerlog".as_ref()).unwrap().len()
}

#[test]
fn the_timer_log_does_not_grow_with_the_number_of_copies() {
    for is_replica in [false, true] {
        let disk = MemoryDisk::default();
        let rig = Rig::on(&disk, 0);
        fill(&rig);
        let (master, mut replica) = (rig.load(), rig.load());
        for lap in 0..40 {
            // The copy of `far` gets another slot each second, and those of the others stay in theirs.
            rig.clock.advance(100);
            let end = rig.store.log_max_offset();
            carry(&rig, &master, end);
            replica.follow(master.checkpoint().progress, rig.clock.now_ms());
            while replica.catch_up(&rig.store, rig.clock.now_ms()).unwrap() {}
            let timer = if is_replica { &replica } else { &master };
            rig.flush(timer);
            assert_eq!((count_before(&rig, timer, end), timer.statistics().waiting_count), (0, 2));
            rig.flush(timer);
            assert!(timer_log_file_count(&disk) <= 2, "lap {lap}, replica: {is_replica}");
            if is_replica && lap % 7 == 0 {
                replica = rig.load();
            }
        }
        let timer = rig.load();
        assert_eq!(timer.statistics().behind_count, 0, "the timer log is not rebuilt");
        let topics = Vec::from_iter(timer.topic_statistics().into_iter().map(|of| (of.topic, of.waiting_count)));
        assert_eq!(topics, [("T".into(), 2)]);
        assert_eq!(deliveries(&rig, &timer), ["", "a", "", "", "far"]);
        assert_eq!(timer.statistics().waiting_count, 0);
    }
}

#[test]
fn a_slot_whose_first_entries_were_cut_delivers_and_carries_the_others() {
    for is_carried_again in [false, true] {
        let rig = Rig::on(&MemoryDisk::default(), 0);
        (0..7).for_each(|key| rig.send(&key.to_string(), 5000));
        let first_end = rig.store.log_max_offset();
        (7..9).for_each(|key| rig.send(&key.to_string(), 5000));
        let (timer, second_end) = (rig.load(), rig.store.log_max_offset());
        carry(&rig, &timer, first_end);
        let end = if is_carried_again { second_end } else { first_end };
        carry(&rig, &timer, end);
        assert_eq!((count_before(&rig, &timer, end), timer.count_of(START_MS + 4000)), (0, 9));
        rig.flush(&timer);
        let expected = if is_carried_again { "0 1 2 3 4 5 6 7 8" } else { "7 8 0 1 2 3 4 5 6" };
        assert_eq!([rig.run(&timer, 5000), rig.run(&rig.load(), 5000)], [expected; 2]);
    }
}

#[test]
fn a_corrupt_entry_does_not_pass_for_a_finished_one() {
    let disk = MemoryDisk::default();
    let rig = Rig::on(&disk, 0);
    let end = fill(&rig);
    let timer = rig.load();
    rig.run(&timer, 0);
    rig.flush(&timer);
    // The last byte of the first entry's slot.
    disk.damage(FIRST_LOG.as_ref(), |bytes| bytes[27] ^= 1);
    let error = timer.waiting_before(&rig.store, end).err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

#[test]
fn a_postponed_entry_is_listed_and_keeps_its_record() {
    let rig = Rig::on(&MemoryDisk::default(), 0);
    rig.send("postponed", 60_000);
    let end = rig.store.log_max_offset();
    rig.clock.advance(10_000);
    (0..7).for_each(|_| rig.send("later", 20_000));
    let timer = rig.load();
    timer.follow(Progress { queue_offset: 8, read_ms: START_MS + 14_000 }, rig.clock.now_ms());
    while timer.catch_up(&rig.store, rig.clock.now_ms()).unwrap() {}
    rig.flush(&timer);
    assert_eq!((count_before(&rig, &timer, end), rig.store.retained_from()), (1, 0));
    carry(&rig, &timer, end);
    assert_eq!(count_before(&rig, &timer, end), 0);
    assert_eq!(rig.run(&timer, 60_000), "later ".repeat(7) + "postponed");
    assert_eq!(timer.statistics().waiting_count, 0);
}

/// `TIMER_CARRY_CASES=N` runs more cases, `TIMER_CARRY_SEED=N` one again.
#[test]
fn exactly_the_newest_records_of_undelivered_messages_are_listed_and_kept() {
    run_cases("TIMER_CARRY", usual_or_full(3, 100), |random| {
        let rig = Rig::on(&MemoryDisk::default(), 0);
        rig.send("first", 3000);
        let mut timer = rig.load();
        let mut now_ms = 0;
        for number in 0..60 {
            let end = random.i64(0..=rig.store.log_max_offset());
            match random.usize(..10) {
                0..5 => rig.send(&number.to_string(), now_ms + pick(random, &[1000, 4000, 9000, 14_000, 30_000])),
                5..7 => carry(&rig, &timer, end),
                7 => timer = rig.load(),
                _ => now_ms += pick(random, &[1000, 2000, 7000]),
            }
            rig.run(&timer, now_ms);
            rig.flush(&timer);
            let located =
                |record: MessageExt| (record.property("UNIQ_KEY").unwrap().to_owned(), record.commit_log_offset);
            let mut waiting: HashMap<_, _> = rig.messages(TOPIC).into_iter().map(located).collect();
            assert!(rig.keys().iter().all(|key| waiting.remove(key).is_some()), "a message came twice");
            assert_eq!(count_before(&rig, &timer, end), waiting.values().filter(|at| **at < end).count() as u64);
            assert_eq!([timer.statistics().waiting_count, timer.count_in(0..i64::MAX)], [waiting.len() as i64; 2]);
            assert_eq!(rig.store.retained_from(), waiting.into_values().min().unwrap_or(i64::MAX));
        }
        true
    });
}
