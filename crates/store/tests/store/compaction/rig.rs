//! A store with the compacted topic `C`, and a record of what was sent to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use raptormq_protocol::message::MessageExt;
use raptormq_store::clock::ManualClock;
use raptormq_store::disk::Disk;
use raptormq_store::{
    CleanOptions, Clock as _, CompactionOptions, CompactionStatus, GetLimits, GetStatus, Queue, Store, StoreOptions,
};

use crate::common::*;

pub(super) const TOPIC: &str = "C";
pub(super) const TOMBSTONE_MS: i64 = 100_000;

/// Settings under which every log file but the last is deleted on request, and none otherwise.
pub(super) fn options() -> StoreOptions {
    let clean = CleanOptions { reserved_ms: i64::MIN, hours: Default::default(), ..CleanOptions::default() };
    StoreOptions { clean, ..small_options() }
}

/// Segments of a few records, a map of 12 keys, and cleaning whenever there is something new.
pub(super) fn eager() -> CompactionOptions {
    CompactionOptions {
        map_bytes: 0,
        segment_bytes: 1000,
        tombstone_retention_ms: TOMBSTONE_MS,
        dirty_percent: 0,
        ..CompactionOptions::default()
    }
}

/// A message that was sent. Its body is its offset, and its tag says whether that is even.
#[derive(Clone, Debug)]
pub(super) struct Sent {
    pub(super) key: String,
    pub(super) is_tombstone: bool,
    pub(super) log_offset: i64,
    pub(super) stored_ms: i64,
}

pub(super) struct Rig {
    pub(super) store: Store,
    pub(super) clock: Arc<ManualClock>,
    /// By queue offset.
    pub(super) sent: Vec<Sent>,
}

impl Rig {
    pub(super) fn on(disk: &(impl Disk + Clone)) -> Rig {
        Rig::with(options(), disk, START_MS)
    }

    pub(super) fn with(options: StoreOptions, disk: &(impl Disk + Clone), now_ms: i64) -> Rig {
        let clock = Arc::new(ManualClock::new(now_ms));
        let store = open_with(options, disk, &clock);
        store.set_compacted(TOPIC, true);
        Rig { store, clock, sent: Vec::new() }
    }

    /// Opens the store again on what a stop or a crash has left.
    pub(super) fn reopen(&self, disk: &(impl Disk + Clone)) -> Rig {
        Rig { sent: self.sent.clone(), ..Rig::with(options(), disk, self.clock.now_ms()) }
    }

    pub(super) fn queue(&self) -> Arc<Queue> {
        self.store.queue_or_create(TOPIC, 0).unwrap()
    }

    pub(super) fn status(&self) -> CompactionStatus {
        self.store.compaction_status(&self.queue())
    }

    /// Sends a message for each key. A key that begins with `-` is deleted.
    pub(super) fn send<K: ToString>(&mut self, keys: impl IntoIterator<Item = K>) {
        for key in keys.into_iter().map(|key| key.to_string()) {
            let (is_tombstone, key) = (key.starts_with('-'), key.trim_start_matches('-').to_owned());
            let (offset, tag) = (self.sent.len(), ["even", "odd"][self.sent.len() % 2]);
            let properties = format!("KEYS\u{1}{key}\u{2}TAGS\u{1}{tag}\u{2}TOMBSTONE\u{1}{is_tombstone}\u{2}");
            self.clock.advance(2);
            let put = put(&self.store, TOPIC, 0, &message(offset.to_string().as_bytes(), &[&properties]));
            assert_eq!(put.queue_offset, offset as i64);
            self.sent.push(Sent { key, is_tombstone, log_offset: put.log_offset, stored_ms: self.clock.now_ms() });
        }
    }

    /// Runs the background work, which flushes the log.
    pub(super) fn step(&self) {
        self.clock.advance(11_000);
        self.store.step(self.clock.now_ms());
    }

    pub(super) fn compact_with(&self, options: &CompactionOptions) {
        self.step();
        self.store.compact(&self.queue(), options, &|| false).unwrap();
    }

    pub(super) fn compact(&self) {
        self.compact_with(&eager());
    }

    /// Appends messages of another topic until the log has a new file.
    pub(super) fn roll(&self) {
        let file = || self.store.log_max_offset() / self.store.log_file_bytes() as i64;
        let before = file();
        while file() == before {
            put(&self.store, "Other", 0, &message(&[0; 2000], &[]));
        }
    }

    /// Lets retention delete what it may.
    pub(super) fn try_to_expire(&self) {
        self.store.delete_expired_files();
        (0..12).for_each(|_| self.step());
    }

    /// Deletes all of the topic's messages from the commit log, and compacts it whenever retention waits.
    pub(super) fn expire(&self) {
        self.roll();
        let queue = self.queue();
        for _ in 0..1000 {
            if queue.local_min_offset() == queue.max_offset() {
                return;
            }
            self.store.delete_expired_files();
            self.step();
            for awaited in self.store.queues_awaiting_compaction() {
                self.store.compact(&awaited, &eager(), &|| false).unwrap();
            }
        }
        panic!("{queue:?} still has local messages");
    }

    /// What a consumer receives from an offset on.
    pub(super) fn consume(&self, mut from: i64, count: usize) -> Vec<MessageExt> {
        let (queue, mut all) = (self.queue(), Vec::new());
        while from < self.store.visible_end(&queue).unwrap() {
            let result = self.store.get(&queue, from, &GetLimits { count, ..ALL }, &mut |_| true);
            assert!(matches!(result.status, GetStatus::Found | GetStatus::NoMatchedMessage), "{result:?}");
            assert!(result.next_offset > from && result.count <= count, "{result:?}");
            all.extend(messages(&result));
            from = result.next_offset;
        }
        all
    }

    /// The offsets that a new consumer receives, after checking that these are the messages that were sent there.
    pub(super) fn offsets(&self) -> Vec<i64> {
        let all = self.consume(0, 7);
        for message in &all {
            assert_eq!(message.body, message.queue_offset.to_string());
            assert_eq!(message.property("KEYS").unwrap_or_default(), self.sent[message.queue_offset as usize].key);
        }
        assert!(all.is_sorted_by(|one, next| one.queue_offset < next.queue_offset));
        all.iter().map(|message| message.queue_offset).collect()
    }

    /// The offset of each key's value after the messages at these offsets.
    pub(super) fn table(&self, offsets: impl IntoIterator<Item = i64>) -> BTreeMap<&str, i64> {
        let mut table = BTreeMap::new();
        for offset in offsets {
            let sent = &self.sent[offset as usize];
            if sent.is_tombstone {
                table.remove(&*sent.key)
            } else {
                table.insert(&*sent.key, offset)
            };
        }
        table
    }

    /// Checks that a new consumer ends up with the same table as one that has seen every message.
    pub(super) fn assert_nothing_is_lost(&self) {
        assert_eq!(self.table(self.offsets()), self.table(0..self.queue().max_offset()));
    }
}
