//! Lite messages that outlive the log: only the unconsumed ones keep their entries and records, through crashes and at
//! replicas. The rig takes the part of the broker.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use raptormq_store::clock::ManualClock;
use raptormq_store::disk::memory::{Fate, MemoryDisk, Plan};
use raptormq_store::{Clock as _, GetLimits, PendingCounts, Preflight, Queue, Store, StoreOptions, Wait};

use super::find;
use crate::common::*;

/// About 100 records. A segment has a quarter of them, and is small while it has one.
const FILE_BYTES: i64 = 32 << 10;
const BODY_BYTES: usize = 150;

/// A lite topic of `P`, as the broker knows it.
#[derive(Clone, Default)]
struct Topic {
    log_offsets: Vec<i64>,
    consumed: usize,
}

struct Rig {
    store: Arc<Store>,
    disk: MemoryDisk,
    clock: Arc<ManualClock>,
    topics: BTreeMap<&'static str, Topic>,
    /// The offset from which another group needs each queue of the parent.
    whole_from: i64,
}

impl Topic {
    fn first_unconsumed(&self) -> Option<i64> {
        self.log_offsets.get(self.consumed).copied()
    }
}

impl Rig {
    fn new() -> Rig {
        Rig::open(MemoryDisk::default(), clock())
    }

    fn open(disk: MemoryDisk, clock: Arc<ManualClock>) -> Rig {
        let options = StoreOptions { segment_bytes: FILE_BYTES as u64, ..crate::filled::options() };
        let keep = |store: &Preflight<'_>| {
            store.keep_pending();
            Ok(())
        };
        let store = Store::open_manual_if(options, Arc::new(disk.clone()), clock.clone(), keep).unwrap();
        Rig { store: Arc::new(store), disk, clock, topics: BTreeMap::new(), whole_from: i64::MAX }
    }

    /// One unread message in `a`, and then this many in `b`, all in the first queue.
    fn with_unread(count: usize) -> Rig {
        let mut rig = Rig::new();
        rig.send("a", 0);
        for _ in 0..count {
            rig.send("b", 0);
        }
        rig.step();
        rig
    }

    fn reopen(&self, disk: MemoryDisk) -> Rig {
        let opened = Rig::open(disk, Arc::new(ManualClock::new(self.clock.now_ms())));
        Rig { topics: self.topics.clone(), whole_from: self.whole_from, ..opened }
    }

    /// Another store with the same log.
    fn replica(&self) -> Rig {
        self.reopen(self.disk.after_kill())
    }

    fn step(&self) {
        self.clock.advance(11_000);
        self.store.step(self.clock.now_ms());
    }

    /// The body begins with the message's offset in its lite topic.
    fn send(&mut self, name: &'static str, queue_id: i32) {
        let topic = self.topics.entry(name).or_default();
        let mut body = (topic.log_offsets.len() as i64).to_be_bytes().to_vec();
        body.resize(BODY_BYTES, b'x');
        let property = lite_names("P", name).1;
        topic.log_offsets.push(put(&self.store, "P", queue_id, &message(&body, &[&property])).log_offset);
    }

    fn seek(&mut self, name: &'static str, offset: usize) {
        self.topics.get_mut(name).unwrap().consumed = offset;
    }

    fn consume(&mut self, name: &'static str) {
        self.seek(name, self.topics[name].log_offsets.len());
    }

    fn lite(&self, name: &str) -> Arc<Queue> {
        find(&self.store, name).unwrap()
    }

    fn parent(&self) -> Arc<Queue> {
        self.store.queue("P", 0).unwrap()
    }

    fn floor(&self, queue: &Queue) -> i64 {
        let oldest = self.topics.values().filter_map(Topic::first_unconsumed).min();
        let of_lite_topics = oldest.map(|log_offset| self.store.offset_before_log_offset(queue, log_offset).unwrap());
        of_lite_topics.unwrap_or(i64::MAX).min(self.whole_from)
    }

    fn trim(&self) {
        for queue in self.store.queues_of("P") {
            self.store.trim_backlog(&queue, self.floor(&queue), i64::MIN, self.store.seek_count()).unwrap();
        }
    }

    /// Copies the backlog of the first log file, deletes that file, and frees what is consumed.
    fn evict(&self) {
        let start = self.store.log_min_offset();
        let end = start + FILE_BYTES;
        while self.store.log_max_offset() <= end {
            put(&self.store, "Other", 0, &message(&[1; 2000], &[]));
        }
        self.step();

        self.trim();
        for queue in self.store.queues_of("P") {
            let floor = self.floor(&queue);
            if self.store.has_uncopied_backlog(&queue, floor, end).unwrap() {
                self.store.copy_backlog(&queue, floor, end, &|| false).unwrap();
            }
        }

        self.disk.set_modified(format!("/store/commitlog/{start:020}").as_ref(), 0);
        for _ in 0..6 {
            self.store.delete_expired_files();
            self.step();
            if let Some(inquiry) = self.store.inquiry() {
                self.store.answer_inquiry(inquiry, PendingCounts::default());
            }
        }
        assert_eq!(self.store.log_min_offset(), end);
        self.release();
    }

    fn evict_all(&self) {
        let log_end = self.store.log_max_offset();
        while self.store.log_min_offset() < log_end {
            self.evict();
        }
    }

    /// What a survey does, and then a commit.
    fn release(&self) {
        let store = &self.store;
        self.trim();

        let mut needed_from = |queue: &Arc<Queue>| -> std::io::Result<i64> {
            let (_, name) = queue.lite_topic().unwrap();
            Ok(self.topics[name].first_unconsumed().unwrap_or(i64::MAX))
        };
        let Some(counts) = store.trim_lite_entries(store.seek_count(), &mut needed_from).unwrap() else { return };
        for (parent, count) in counts {
            store.thin_side_logs(&parent, count, &|_| self.whole_from, store.seek_count()).unwrap();
        }
        store.free_lite_links(&|| false).unwrap();
        self.step();
    }

    /// The offsets that a reader of a queue gets from its minimum on.
    fn offsets_of(&self, queue: &Arc<Queue>) -> Vec<i64> {
        let mut offsets = Vec::new();
        let mut from = queue.min_offset();
        while from < queue.max_offset() {
            let result = self.store.get(queue, from, &ALL, &mut |_| true);
            assert!(result.next_offset > from, "{queue:?} at {from}: {:?}", result.status);
            for message in messages(&result) {
                let in_lite_topic = i64::from_be_bytes(*message.body.first_chunk().unwrap());
                offsets.push(if queue.is_lite() { in_lite_topic } else { message.queue_offset });
            }
            from = result.next_offset;
        }
        offsets
    }

    /// Checks that no unconsumed entry is gone, and that each entry has its message.
    #[track_caller]
    fn assert_whole(&self, case: &str) {
        for (name, topic) in &self.topics {
            let queue = self.lite(name);
            let kept = queue.min_offset()..topic.log_offsets.len() as i64;
            assert!(kept.start <= topic.consumed as i64, "{name} begins at {}: {case}", kept.start);
            assert_eq!(self.offsets_of(&queue), Vec::from_iter(kept), "{name}: {case}");
        }
    }

    fn side_log_records(&self) -> u64 {
        self.store.queues_of("P").iter().map(|queue| self.store.compaction_status(queue).records).sum()
    }

    fn files(&self, part: &str) -> Vec<PathBuf> {
        self.disk.files().into_keys().filter(|path| path.to_string_lossy().contains(part)).collect()
    }

    /// Copies the entries of `b` from an offset on.
    fn copy_entries(&self, source: &Rig, from: i64) {
        let queue = source.lite("b");
        let entries = Vec::from_iter((from..).zip(source.store.local_entries(&queue, from, usize::MAX).unwrap()));
        let identity = (queue.lite_generation(), queue.lite_last_stored_ms());
        self.store.copy_lite_beginning(&queue.topic, identity, self.store.log_min_offset(), &entries).unwrap();
    }

    /// The records at some offsets of the first queue, a few at a time.
    fn pages(&self, offsets: Range<i64>) -> Vec<Vec<u8>> {
        const COUNT: usize = 7;
        let page = |from| self.store.get(&self.parent(), from, &GetLimits { count: COUNT, ..ALL }, &mut |_| true);
        offsets.step_by(COUNT).map(|from| page(from).slices.concat()).collect()
    }

    /// Copies the records of the copied entries, and ends the wait.
    fn fill(&self, source: &Rig) {
        for (queue, offsets) in self.store.unfilled_backlogs() {
            for page in source.pages(offsets) {
                self.store.fill_backlog(&queue, i64::MAX).unwrap().unwrap().append(&page).unwrap();
            }
        }

        let mut awaited = self.store.awaited_topics();
        awaited.lacks_lite_backlog = false;
        self.store.set_awaited_topics(awaited).unwrap();
    }
}

/// It kept every later record of its parent, and every later link.
#[test]
fn an_unread_message_keeps_no_later_one() {
    let mut rig = Rig::with_unread(0);
    for number in 0..400 {
        rig.send("b", number % 2);
    }
    rig.consume("b");
    rig.evict_all();

    // The other queue keeps its first record.
    assert_eq!((rig.side_log_records(), rig.lite("b").min_offset()), (2, 400));
    assert!(rig.files("/links.").len() <= 2, "{:?}", rig.files("/links."));
    rig.assert_whole("running");
    rig.reopen(rig.disk.after_crash(|_, _| Fate::Lost)).assert_whole("after a power failure");

    rig.send("a", 1);
    rig.send("b", 1);
    rig.assert_whole("continued");

    rig.consume("a");
    rig.release();
    assert_eq!(rig.files(".seg"), [] as [PathBuf; 0]);
}

#[test]
fn messages_that_are_consumed_after_their_copy_are_removed_too() {
    let mut rig = Rig::with_unread(700);
    rig.evict_all();
    assert_eq!(rig.side_log_records(), 701);

    // Reading the log again would free too little.
    rig.seek("b", 100);
    rig.release();
    assert_eq!((rig.side_log_records(), rig.lite("b").min_offset()), (701, 100));

    // One sweep does not reach all segments.
    rig.seek("b", 698);
    for _ in 0..3 {
        rig.release();
    }
    assert_eq!(rig.offsets_of(&rig.parent()), [0, 699, 700]);
    rig.assert_whole("swept");
}

#[test]
fn nothing_is_removed_by_what_was_known_before_a_seek() {
    let mut rig = Rig::with_unread(60);
    rig.evict();
    let seeks = rig.store.seek_count();
    drop(rig.store.begin_seek());
    assert_eq!(rig.store.trim_lite_entries(seeks, &mut |_| Ok(i64::MAX)).unwrap(), None);
    assert_eq!(rig.lite("b").min_offset(), 0);

    rig.consume("b");
    rig.whole_from = 0;
    rig.release();
    rig.store.thin_side_logs("P", 1, &|_| i64::MAX, seeks).unwrap();
    assert_eq!(rig.side_log_records(), 61);
}

#[test]
fn a_replica_gets_back_what_it_has_removed_before_its_master() {
    for (from, restarts) in [(0, false), (0, true), (50, false), (50, true)] {
        let case = format!("from {from}, restarts: {restarts}");
        let master = Rig::with_unread(60);
        let mut slave = master.replica();
        slave.consume("b");
        slave.evict();
        assert_eq!(slave.side_log_records(), 1);

        slave.copy_entries(&master, from);
        if restarts {
            slave = slave.reopen(slave.disk.after_crash(|_, _| Fate::Lost));
            assert!(slave.store.lacks_lite_backlog(), "{case}");
            slave.copy_entries(&master, from);
        }

        // The slave does not have the new offset yet.
        slave.release();
        assert!(slave.store.lacks_lite_backlog() && slave.lite("b").min_offset() == from, "{case}");

        slave.seek("b", from as usize);
        slave.fill(&master);
        slave.release();
        assert_eq!(slave.side_log_records(), 61 - from as u64, "{case}");
        slave.reopen(slave.disk.after_crash(|_, _| Fate::Lost)).assert_whole(&case);

        slave.copy_entries(&master, from);
        assert!(!slave.store.lacks_lite_backlog(), "nothing is missing: {case}");
    }
}

#[test]
fn no_crash_leaves_a_replica_with_an_entry_whose_record_it_does_not_await() {
    let master = Rig::with_unread(60);
    let mut slave = master.replica();
    slave.consume("b");
    slave.evict();

    slave.disk.record(|| 0);
    slave.copy_entries(&master, 20);
    slave.step();
    slave.fill(&master);

    let count = slave.disk.recorded().images(&Plan { kind_max: 2, drawn: 1, seed: 1 }, &mut |image| {
        let mut crashed = slave.reopen(image.disk());
        if !crashed.store.lacks_lite_backlog() {
            crashed.assert_whole(&image.story());
        }

        crashed.seek("b", 20);
        crashed.copy_entries(&master, 20);
        crashed.fill(&master);
        crashed.assert_whole(&image.story());
        true
    });
    assert!(count > 20, "{count}");
}

#[test]
fn an_import_omits_the_records_without_an_entry_until_that_is_copied() {
    let master = Rig::with_unread(60);
    let mut slave = master.replica();
    slave.consume("a");
    slave.consume("b");
    slave.evict();
    assert_eq!(slave.side_log_records(), 0);

    let mut import = slave.store.import_backlog(&slave.parent(), None).unwrap();
    import.thin(58, 0);
    import.append(&master.pages(0..61).concat()).unwrap();
    import.finish_backlog(&slave.store, 0..61).unwrap();
    assert_eq!(slave.offsets_of(&slave.parent()), [0, 58, 59, 60]);
    assert_eq!(slave.store.thinned_before(&slave.parent()), 58);

    slave.seek("b", 50);
    slave.copy_entries(&master, 50);
    slave.fill(&master);
    slave.assert_whole("filled");
}

#[test]
fn a_group_of_the_parent_keeps_all_its_messages_and_gets_earlier_ones_from_a_replica() {
    let master = Rig::with_unread(90);
    let mut slave = master.replica();
    slave.consume("b");
    slave.whole_from = 40;
    slave.evict();

    let parent = slave.parent();
    let thinned_before = slave.store.thinned_before(&parent);
    assert!((11..=40).contains(&thinned_before), "{thinned_before}");
    assert_eq!(slave.offsets_of(&parent), Vec::from_iter([0].into_iter().chain(thinned_before..91)));

    let mut fill = slave.store.fill_backlog(&parent, 10).unwrap().unwrap();
    for page in master.pages(5..thinned_before) {
        fill.append(&page).unwrap();
    }
    assert_eq!(slave.store.thinned_before(&parent), thinned_before);
    fill.finish().unwrap();

    let restarted = slave.reopen(slave.disk.after_crash(|_, _| Fate::Lost));
    assert_eq!(restarted.store.thinned_before(&restarted.parent()), 10);
    assert_eq!(restarted.offsets_of(&restarted.parent()), Vec::from_iter([0].into_iter().chain(10..91)));

    // A fill must not vouch for what was thinned meanwhile.
    let overtaken = slave.store.fill_backlog(&parent, 0).unwrap().unwrap();
    slave.store.thin_side_logs("P", 1, &|_| i64::MAX, slave.store.seek_count()).unwrap();
    assert!(overtaken.finish().is_err());
}

#[test]
fn a_damaged_segment_waits_for_its_repair_and_keeps_no_other() {
    let stopped = Rig::with_unread(90);
    let master = stopped.replica();
    stopped.evict();
    stopped.store.close().unwrap();
    let disk = stopped.disk.after_kill();
    disk.damage(&stopped.files(".seg")[1], |file| {
        let at = file.len() - 100;
        file[at] ^= 1;
    });

    let mut rig = stopped.reopen(disk);
    rig.consume("b");
    rig.release();
    assert!((10..40).contains(&rig.side_log_records()), "{}", rig.side_log_records());
    rig.store.examine_suspicions().unwrap();

    let place = rig.store.damage()[0].place.clone();
    let raptormq_store::DamagedPlace::SideLog { offsets, .. } = &place else { panic!("{place}") };
    let records = rig.store.without_thinned(&rig.parent(), offsets.start, &master.pages(offsets.clone()).concat());
    assert!(rig.store.repair(&place, &records, raptormq_store::Voids::Rejected).unwrap());
    rig.release();
    assert_eq!(rig.offsets_of(&rig.parent()), [0]);
}

#[test]
fn no_crash_loses_an_unconsumed_message_or_leaves_an_entry_without_its_record() {
    let mut rig = Rig::new();
    for number in 0..300 {
        let name = ["a", "c"].get(number % 10).copied().unwrap_or("b");
        rig.send(name, (number % 3 % 2) as i32);
    }
    rig.evict();
    rig.evict();
    let record_count = rig.side_log_records();
    let first_links = rig.files("/links.")[0].clone();

    rig.consume("b");
    rig.seek("c", 10);
    rig.disk.record(|| 0);
    rig.release();
    assert!(rig.side_log_records() < record_count / 4 && rig.files("/links.")[0] != first_links);

    let count = rig.disk.recorded().images(&Plan { kind_max: 2, drawn: 1, seed: 1 }, &mut |image| {
        let crashed = rig.reopen(image.disk());
        crashed.assert_whole(&image.story());
        crashed.release();
        crashed.assert_whole(&image.story());
        true
    });
    assert!(count > 20, "{count}");
}

#[test]
fn a_reader_misses_no_entry_while_its_links_move() {
    let mut rig = Rig::new();
    for _ in 0..40 {
        rig.send("a", 0);
    }
    let store = Arc::clone(&rig.store);
    let queue = rig.lite("a");
    let entries = store.local_entries(&queue, 0, usize::MAX).unwrap();

    std::thread::scope(|scope| {
        let retention = scope.spawn(move || {
            for _ in 0..10 {
                for _ in 0..200 {
                    rig.send("b", 0);
                }
                rig.consume("b");
                rig.evict_all();
            }
            rig
        });
        while !retention.is_finished() {
            assert_eq!(store.local_entries(&queue, 0, usize::MAX).unwrap(), entries);
        }
        retention.join().unwrap().assert_whole("moved");
    });
}

#[test]
fn random_operations_keep_every_unconsumed_message_and_few_others() {
    const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

    run_cases("LITE_BACKLOG", 12, |random| {
        let mut rig = Rig::new();
        for name in NAMES {
            rig.send(name, 0);
        }

        for number in 0..60 {
            let name = pick(random, &NAMES);
            let first = rig.lite(name).min_offset() as usize;
            match random.usize(..10) {
                0..3 => {
                    for _ in 0..random.usize(1..60) {
                        let other = pick(random, &NAMES);
                        rig.send(pick(random, &[name, name, name, other]), random.i32(0..2));
                    }
                }
                3 | 4 => rig.consume(name),
                5 => rig.seek(name, random.usize(first..=rig.topics[name].log_offsets.len())),
                6 | 7 => rig.evict(),
                8 => rig.release(),
                _ => {
                    rig.step();
                    let is_kill = random.bool();
                    rig = rig.reopen(if is_kill {
                        rig.disk.after_kill()
                    } else {
                        rig.disk.after_crash(|_, _| Fate::Lost)
                    });
                    rig.release();
                }
            }

            rig.assert_whole(&format!("operation {number}"));
            for queue in rig.store.queues_of("P").iter().filter(|queue| queue.min_offset() < queue.max_offset()) {
                let first = rig.store.record_of(queue, queue.min_offset(), Wait::Yes).unwrap();
                assert!(first.is_some(), "{queue:?} begins with a hole after operation {number}");
            }
        }

        rig.evict_all();
        for _ in 0..4 {
            rig.release();
        }
        let unconsumed: usize = rig.topics.values().map(|topic| topic.log_offsets.len() - topic.consumed).sum();
        assert!(rig.side_log_records() <= unconsumed as u64 * 4 / 3 + 2, "{} of {unconsumed}", rig.side_log_records());
        true
    });
}
