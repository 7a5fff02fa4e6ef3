//! Timer messages on the memory disk: here with clock jumps and corrupt files, in [`crash`] with crashes and disk
//! failures, in [`java`] against RocketMQ's files, and in [`replica`] on a slave.

mod carry;
mod cost;
mod crash;
mod java;
mod replica;

use std::io;
use std::path::Path;
use std::sync::Arc;

use raptormq_protocol::message::MessageExt;
use raptormq_store::clock::ManualClock;
use raptormq_store::disk::Disk;
use raptormq_store::disk::memory::MemoryDisk;
use raptormq_store::timer::{Dequeue, Destination, REFERENCE_PROPERTY, TOPIC, Timer, TimerOptions};
use raptormq_store::{Clock, Queue, Staging, Store, StoreOptions};

use crate::common::*;

const WHEEL_SLOTS: i64 = 64;
const FIRST_LOG: &str = "/store/timerlog/00000000000000000000";

/// A roll window of 12 s, and five entries in a file.
fn options() -> TimerOptions {
    TimerOptions::new(1000, 12, 300).with_wheel_slots(WHEEL_SLOTS)
}

/// A store whose timer messages are for queue 0 of `T`. Times count from [`START_MS`].
struct Rig {
    store: Store,
    clock: Arc<ManualClock>,
}

impl Destination for Rig {
    fn queue(&self, topic: &str, queue_id: i32) -> Option<Arc<Queue>> {
        self.store.queue_or_create(topic, queue_id).ok()
    }

    fn append(&self, staging: &mut Staging) {
        self.store.append(staging);
    }
}

impl Rig {
    fn on(disk: &(impl Disk + Clone), at_ms: i64) -> Rig {
        let clock = Arc::new(ManualClock::new(START_MS + at_ms));
        let options = StoreOptions { segment_bytes: 8192, index_enabled: false, ..small_options() };
        Rig { store: open_with(options, disk, &clock), clock }
    }

    /// `more` are properties as `name=value name=value`.
    fn put(&self, key: &str, due_ms: i64, more: &str) {
        let (due_ms, slot_ms) = (START_MS + due_ms, options().slot_ms(START_MS + due_ms));
        let text =
            format!("UNIQ_KEY={key} TIMER_DELIVER_MS={due_ms} TIMER_OUT_MS={slot_ms} REAL_TOPIC=T REAL_QID=0 {more}");
        put(&self.store, TOPIC, 0, &message(key.as_bytes(), &[&text.replace('=', "\u{1}").replace(' ', "\u{2}")]));
    }

    fn send(&self, key: &str, due_ms: i64) {
        self.put(key, due_ms, "");
    }

    fn recall(&self, key: &str, due_ms: i64) {
        self.put(key, due_ms, &format!("TIMER_DEL_UNIQKEY=T+{key}"));
    }

    fn load(&self) -> Timer {
        Timer::load(&self.store, options()).unwrap().unwrap()
    }

    fn flush(&self, timer: &Timer) {
        timer.flush(&self.store, |_| true).unwrap();
    }

    fn work(&self, dequeue: &mut Dequeue<'_>) -> io::Result<()> {
        while dequeue.step(self, self.clock.now_ms())? {}
        Ok(())
    }

    /// Sets the clock, does all that there is to do, and returns the keys that this delivered.
    fn run(&self, timer: &Timer, at_ms: i64) -> String {
        let before = self.keys().len();
        self.clock.set(START_MS + at_ms);
        self.work(&mut Dequeue::new(timer, &self.store)).unwrap();
        self.keys()[before..].join(" ")
    }

    fn messages(&self, topic: &str) -> Vec<MessageExt> {
        self.store.queue(topic, 0).map_or(Vec::new(), |queue| messages(&get(&self.store, topic, 0, queue.min_offset())))
    }

    fn keys(&self) -> Vec<String> {
        self.messages("T").iter().map(|message| message.property("UNIQ_KEY").unwrap().to_owned()).collect()
    }
}

#[test]
fn a_message_comes_at_the_first_full_second_that_is_not_early() {
    let rig = Rig::on(&MemoryDisk::default(), 0);
    for (key, due_ms) in [("a", 2999), ("b", 2000), ("c", 2001), ("d", 3000), ("far", 30_000)] {
        rig.send(key, due_ms);
    }
    let timer = rig.load();
    let came = [1999, 2000, 2999, 3000, 13_000, 26_000, 29_999, 30_000].map(|at_ms| rig.run(&timer, at_ms));
    assert_eq!(came, ["", "b", "", "a c d", "", "", "", "far"]);
    assert_eq!(rig.messages("T")[4].property("TIMER_ROLL_TIMES"), Some("2"));
    assert_eq!(timer.statistics().waiting_count, 0);
}

#[test]
fn a_recall_finds_its_message_in_a_large_slot_and_after_weeks_without_a_broker() {
    let rig = Rig::on(&MemoryDisk::default(), 0);
    rig.send("rolled", 20_000);
    rig.clock.advance(10_000);
    (0..2000).for_each(|number| rig.send(&number.to_string(), 20_000));
    rig.recall("rolled", 20_000);
    rig.put("marker", 20_000, "TIMER_DEL_UNIQKEY=0");
    rig.put("marker", 20_000, "TIMER_DEL_UNIQKEY=T+1 REAL_TOPIC=Other");
    rig.clock.advance(30 * 86_400_000);
    let timer = rig.load();
    let (mut dequeue, queue) = (Dequeue::new(&timer, &rig.store), rig.queue("T", 0).unwrap());
    let mut before = 0;
    while dequeue.step(&rig, rig.clock.now_ms()).unwrap() {
        assert!(queue.max_offset() - before <= 128, "sends get the log between short steps");
        assert!(dequeue.delivered_until_ms() < START_MS + 20_000);
        before = queue.max_offset();
    }
    assert_eq!(dequeue.delivered_until_ms(), rig.clock.now_ms());
    assert_eq!(rig.keys(), (1..2000).map(|number| number.to_string()).collect::<Vec<_>>());
}

/// A broker without a replica.
struct Alone<'a>(&'a Rig);

impl Destination for Alone<'_> {
    fn queue(&self, topic: &str, queue_id: i32) -> Option<Arc<Queue>> {
        self.0.queue(topic, queue_id)
    }

    fn may_have_replica(&self) -> bool {
        false
    }

    fn append(&self, staging: &mut Staging) {
        self.0.append(staging);
    }
}

#[test]
fn a_damaged_recall_holds_only_the_messages_that_it_may_be_for() {
    const BODY_AT: usize = 88;
    let disk = MemoryDisk::default();
    let before = Rig::on(&disk, 0);
    before.send("recalled", 5000);
    let recall_at = before.store.log_max_offset() as usize;
    before.recall("recalled", 5000);
    before.put("other", 5000, "REAL_TOPIC=Other");
    before.send("kept", 5000);
    let timer = before.load();
    before.run(&timer, 0);
    before.flush(&timer);
    before.store.close().unwrap();

    let disk = disk.after_kill();
    let rig = Rig::on(&disk, 1000);
    let timer = rig.load();
    let mut dequeue = Dequeue::new(&timer, &rig.store);
    let mut keys_at = |at_ms: i64| {
        rig.clock.set(START_MS + at_ms);
        while dequeue.step(&Alone(&rig), rig.clock.now_ms()).unwrap() {}
        rig.keys().join(" ")
    };
    let flip = || disk.damage("/store/commitlog/00000000000000000000".as_ref(), |log| log[recall_at + BODY_AT] ^= 1);

    flip();
    assert_eq!((keys_at(5000), rig.messages("Other").len()), (String::new(), 1));

    // This one is in the slot to which the recall was postponed.
    rig.send("later", 16_000);
    assert_eq!(keys_at(16_000), "later");

    flip();
    assert_eq!(keys_at(27_000), "later kept");
    assert_eq!(timer.statistics().waiting_count, 0);
}

#[test]
fn a_recall_cancels_only_what_was_sent_before_it() {
    let rig = Rig::on(&MemoryDisk::default(), 0);
    // This one is rolled after its recall.
    rig.send("rolled", 20_000);
    rig.clock.advance(10_000);
    rig.recall("rolled", 20_000);
    for key in ["again", "twice"] {
        rig.send(key, 20_000);
        rig.recall(key, 20_000);
        rig.send(key, 20_000);
    }
    rig.recall("twice", 20_000);
    let timer = rig.load();
    assert_eq!(rig.run(&timer, 15_000), "");
    rig.flush(&timer);
    assert_eq!(rig.run(&rig.load(), 20_000), "again");
}

#[test]
fn a_message_that_is_sent_again_after_its_recall_comes_whichever_of_them_are_rolled() {
    let rig = Rig::on(&MemoryDisk::default(), 0);
    for key in ["both", "recall", "twice"] {
        rig.send(key, 40_000);
        rig.recall(key, 40_000);
    }
    rig.send("both", 40_000);
    rig.send("twice", 40_000);
    rig.recall("twice", 40_000);
    let timer = rig.load();
    assert_eq!(rig.run(&timer, 13_000), "");
    // It is never rolled, and precedes the last roll of its recall.
    rig.clock.set(START_MS + 35_000);
    rig.send("recall", 40_000);
    assert_eq!(rig.run(&timer, 40_000), "recall both");
    assert!(rig.messages("T").iter().all(|message| message.property("TIMER_FIRST_OFFSET").is_none()));
}

#[test]
fn after_the_clock_went_back_messages_are_neither_early_nor_held_up() {
    let rig = Rig::on(&MemoryDisk::default(), 0);
    rig.send("a", 5000);
    let timer = rig.load();
    assert_eq!(rig.run(&timer, 365 * 86_400_000), "a");
    rig.flush(&timer);
    rig.send("b", 5000);
    assert_eq!(rig.run(&timer, 1000), "");
    rig.flush(&timer);
    let timer = rig.load();
    assert_eq!([4999, 5000].map(|at_ms| rig.run(&timer, at_ms)), ["", "b"]);
}

#[test]
fn after_the_clock_went_back_a_restart_repeats_nothing_even_without_the_timer_log() {
    for is_rebuilt in [false, true] {
        let disk = MemoryDisk::default();
        let rig = Rig::on(&disk, 0);
        // Each round begins before the one that preceded it, and leaves a message waiting that was rolled.
        for (round, from_ms) in [200_000, 100_000, 0].into_iter().enumerate() {
            rig.clock.set(START_MS + from_ms);
            rig.send(&format!("soon{round}"), from_ms + 1000);
            rig.send(&format!("far{round}"), 230_000 + from_ms / 100);
            let timer = rig.load();
            assert_eq!(rig.run(&timer, from_ms + 14_000), format!("soon{round}"));
            rig.flush(&timer);
        }
        if is_rebuilt {
            disk.remove_folder("/store/timerlog".as_ref()).unwrap();
        }
        let timer = rig.load();
        let came = [20_000, 150_000, 229_999, 300_000].map(|at_ms| rig.run(&timer, at_ms));
        assert_eq!(came, ["", "", "", "far2 far1 far0"], "rebuilt: {is_rebuilt}");
        rig.flush(&timer);
        assert_eq!(rig.run(&rig.load(), 400_000), "");
    }
}

#[test]
fn a_timer_log_without_its_first_file_is_rebuilt() {
    let disk = MemoryDisk::default();
    let rig = Rig::on(&disk, 0);
    // No list of a slot leads from the second file into the first.
    (0..8).for_each(|key| rig.send(&key.to_string(), if key < 5 { 2000 } else { 3000 }));
    let timer = rig.load();
    rig.run(&timer, 0);
    rig.flush(&timer);
    disk.remove(FIRST_LOG.as_ref()).unwrap();
    assert_eq!(rig.run(&rig.load(), 3000), "0 1 2 3 4 5 6 7");
}

#[test]
fn a_referenced_file_is_kept_until_well_after_delivery_but_not_for_a_producer() {
    for (more, is_honored) in [("", true), ("CLUSTER=c", false)] {
        let disk = MemoryDisk::default();
        let rig = Rig::on(&disk, 0);
        while rig.store.log_max_offset() < 8192 {
            put(&rig.store, "Other", 0, &message(&[0; 300], &[]));
        }
        rig.put("checkpoint", 30_000, &format!("{REFERENCE_PROPERTY}=0 {more}"));
        disk.set_modified("/store/commitlog/00000000000000000000".as_ref(), 0);
        let is_kept_at = |timer: &Timer, at_ms| {
            rig.run(timer, at_ms);
            rig.flush(timer);
            rig.store.delete_expired_files();
            rig.store.step(rig.clock.now_ms());
            rig.store.log_min_offset() == 0
        };
        for at_ms in [1000, 13_000, 30_000, 31_000] {
            assert_eq!(is_kept_at(&rig.load(), at_ms), is_honored, "at {at_ms} ms");
        }
        let timer = rig.load();
        assert_eq!([40_000, 700_000].map(|at_ms| is_kept_at(&timer, at_ms)), [is_honored, false]);
    }
}

#[test]
fn records_that_are_late_or_no_timer_messages_hold_nothing_up() {
    let rig = Rig::on(&MemoryDisk::default(), 0);
    let never = format!("TIMER_OUT_MS={}", i64::MAX);
    for wrong in ["TIMER_OUT_MS=x", "REAL_QID=-1", "REAL_TOPIC=../x", "REAL_TOPIC=rmq_sys_wheel_timer", never.as_str()]
    {
        rig.put("wrong", 1000, wrong);
    }
    let timer = rig.load();
    assert_eq!(rig.run(&timer, 60_000), "");
    rig.put("late", 0, "TIMER_OUT_MS=0");
    assert_eq!(rig.run(&timer, 60_000), "late");
}

#[test]
fn a_damaged_timer_log_or_wheel_loses_nothing_and_repeats_nothing() {
    const SECOND_LOG: &str = "/store/timerlog/00000000000000000300";
    let damages: [fn(&MemoryDisk); 8] = [
        |disk| disk.remove_folder("/store/timerlog".as_ref()).unwrap(),
        |disk| disk.remove(FIRST_LOG.as_ref()).unwrap(),
        |disk| disk.remove(SECOND_LOG.as_ref()).unwrap(),
        |disk| disk.damage(SECOND_LOG.as_ref(), |bytes| bytes.truncate(100)),
        |disk| disk.damage(SECOND_LOG.as_ref(), |bytes| bytes[60..200].fill(0xAB)),
        |disk| disk.damage(SECOND_LOG.as_ref(), |bytes| bytes[11] ^= 1),
        |disk| disk.remove("/store/timerwheel".as_ref()).unwrap(),
        |disk| disk.damage("/store/timerwheel".as_ref(), |bytes| *bytes = vec![1; 7]),
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        let disk = MemoryDisk::default();
        let rig = Rig::on(&disk, 0);
        (0..12).for_each(|key| rig.send(&key.to_string(), 1000 + key % 3 * 1000));
        let timer = rig.load();
        assert_eq!(rig.run(&timer, 1000), "0 3 6 9");
        rig.flush(&timer);
        damage(&disk);
        let timer = rig.load();
        assert_eq!(rig.run(&timer, 2000), "1 4 7 10", "{number}");
        rig.flush(&timer);
        assert_eq!(rig.run(&rig.load(), 3000), "2 5 8 11", "{number}");
    }
}

#[test]
fn a_checkpoint_that_is_empty_or_beyond_the_queue_loses_nothing() {
    for checkpoint in [Vec::new(), [START_MS, 999, 999, 999].map(i64::to_be_bytes).concat()] {
        let disk = MemoryDisk::default();
        let rig = Rig::on(&disk, 0);
        rig.send("a", 1000);
        disk.replace("/store/config/timercheck".as_ref(), &checkpoint).unwrap();
        let timer = rig.load();
        rig.send("b", 1000);
        assert_eq!(rig.run(&timer, 1000), "a b");
    }
}

#[test]
fn files_are_deleted_only_when_no_message_in_them_waits() {
    let disk = MemoryDisk::default();
    let rig = Rig::on(&disk, 0);
    (0..50).for_each(|_| rig.send("a", 5000));
    disk.set_modified("/store/commitlog/00000000000000000000".as_ref(), 0);
    let timer = rig.load();
    for (at_ms, is_kept) in [(1000, true), (5000, false)] {
        rig.run(&timer, at_ms);
        rig.flush(&timer);
        rig.store.delete_expired_files();
        rig.store.step(rig.clock.now_ms());
        assert_eq!(
            (rig.store.log_min_offset() == 0, disk.files().contains_key(Path::new(FIRST_LOG))),
            (is_kept, is_kept)
        );
    }
    assert_eq!(rig.run(&rig.load(), 9000), "");
}

#[test]
fn a_slave_drops_what_its_master_delivered_and_unconfirmed_deliveries_do_not_count() {
    let disk = MemoryDisk::default();
    let rig = Rig::on(&disk, 0);
    for (key, due_ms) in [("done", 1000), ("cut", 15_000), ("rolled", 20_000)] {
        rig.send(key, due_ms);
    }
    let master = rig.load();
    assert_eq!(rig.run(&master, 14_000), "done");
    let copy = Rig::on(&disk.after_kill(), 14_000);
    let slave = copy.load();
    slave.follow(master.checkpoint().progress, copy.clock.now_ms());
    assert_eq!(copy.run(&slave, 20_000), "cut rolled");

    rig.flush(&master);
    assert_eq!(rig.run(&master, 15_000), "cut");
    master.flush(&rig.store, |_| false).unwrap();
    assert_eq!(rig.run(&rig.load(), 20_000), "cut rolled");
}
