//! The recent changes, for any number of readers. One that has fallen too far behind gets a snapshot instead.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raptormq_store::Store;
use serde::{Deserialize, Serialize};

use super::encoding::{CHUNK_BYTES, Change, Encoder};
use super::group::SHARDS;
use super::{Deletions, LiteOffsets};

/// How long changes are retained once they are in the file: three times the interval of a slave's copies.
const RETENTION: Duration = Duration::from_secs(30);
/// The limit on retained changes. A snapshot of half a million offsets is no larger.
const RETAINED_BYTES_MAX: usize = 32 << 20;
/// A page ends once it has this size.
const PAGE_BYTES: usize = 1 << 20;

pub(super) struct Feed {
    /// The number of the first chunk. Each run starts at a random one, so that cursors of other runs are unknown.
    first: u64,
    chunks: VecDeque<(Bytes, Instant)>,
    bytes: usize,
}

/// A reader's position. A new reader has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The number of the next chunk of the feed.
    next: u64,
    /// While a snapshot is read: its next group and shard.
    snapshot: Option<(String, usize)>,
}

/// The next part of what a reader lacks.
pub(crate) struct Page {
    pub(crate) chunks: Vec<Bytes>,
    pub(crate) cursor: Cursor,
    /// The reader now has everything that had changed when it asked for its first page.
    pub(crate) is_last: bool,
}

impl Feed {
    pub(super) fn new(now_ms: i64) -> Feed {
        let first = std::hash::RandomState::new().hash_one(now_ms) >> 2;
        Feed { first, chunks: VecDeque::new(), bytes: 0 }
    }

    fn end(&self) -> u64 {
        self.first + self.chunks.len() as u64
    }

    fn contains(&self, next: u64) -> bool {
        (self.first..=self.end()).contains(&next)
    }

    fn drop_old_before(&mut self, saved: &Cursor) {
        self.drop_first_while(|feed, added| feed.first < saved.next && added.elapsed() > RETENTION);
    }

    fn drop_first_while(&mut self, is_dropped: impl Fn(&Feed, Instant) -> bool) {
        while let Some((chunk, added)) = self.chunks.front()
            && is_dropped(self, *added)
        {
            self.bytes -= chunk.len();
            self.first += 1;
            self.chunks.pop_front();
        }
    }
}

impl LiteOffsets {
    /// The cursor of a reader that has everything.
    pub(crate) fn cursor_at_end(&self) -> Cursor {
        let mut feed = self.feed.lock();
        self.collect_changes(&mut feed);
        Cursor { next: feed.end(), snapshot: None }
    }

    /// All changes after the file's cursor, and the new cursor; `None` if some are no longer retained.
    pub(super) fn changes_after(&self, cursor: &Cursor) -> Option<(Vec<Bytes>, Cursor)> {
        let mut feed = self.feed.lock();
        self.collect_changes(&mut feed);
        feed.drop_old_before(cursor);
        let chunks = feed.chunks.iter().skip(cursor.next.checked_sub(feed.first)? as usize);
        Some((chunks.map(|(chunk, _)| chunk.clone()).collect(), Cursor { next: feed.end(), snapshot: None }))
    }

    /// Whether anything has changed after the file's cursor.
    pub(super) fn has_changes_after(&self, cursor: &Cursor) -> bool {
        let mut feed = self.feed.lock();
        feed.drop_old_before(cursor);
        cursor.next != feed.end() || self.shared.has_changes.load(Ordering::Acquire)
    }

    /// The next page for a reader. Takes time proportional to the changes since any reader's last call.
    pub(crate) fn page(&self, store: &Store, cursor: Option<&Cursor>) -> Page {
        let mut feed = self.feed.lock();
        self.collect_changes(&mut feed);
        let Some(cursor) = cursor.filter(|cursor| feed.contains(cursor.next)) else {
            let cursor = Cursor { next: feed.end(), snapshot: Some(Default::default()) };
            drop(feed);
            return Page { chunks: self.encode_deletions(store), cursor, is_last: false };
        };
        // Changes come first, so that the cursor stays within the feed during a long snapshot.
        let unread = feed.chunks.iter().skip((cursor.next - feed.first) as usize).map(|(chunk, _)| chunk.clone());
        let mut chunks = Vec::new();
        let mut bytes = 0;
        for chunk in unread {
            if bytes >= PAGE_BYTES {
                break;
            }
            bytes += chunk.len();
            chunks.push(chunk);
        }
        let next = cursor.next + chunks.len() as u64;
        let has_all_changes = next == feed.end();
        drop(feed);
        let snapshot = cursor.snapshot.as_ref().and_then(|(group, shard)| self.encode_rows(group, *shard, &mut chunks));
        Page { chunks, is_last: has_all_changes && snapshot.is_none(), cursor: Cursor { next, snapshot } }
    }

    /// Adds a page's worth of rows, and returns where the next one begins.
    fn encode_rows(&self, first_group: &str, first_shard: usize, chunks: &mut Vec<Bytes>) -> Option<(String, usize)> {
        let (mut encoder, mut bytes, mut next) = (Encoder::new(CHUNK_BYTES), 0, None);
        'page: for (name, group) in self.all_groups().iter().filter(|(name, _)| **name >= *first_group) {
            for shard in if **name == *first_group { first_shard } else { 0 }..SHARDS {
                if bytes >= PAGE_BYTES {
                    next = Some((name.to_string(), shard));
                    break 'page;
                }
                for (queue_name, row) in group.rows(shard) {
                    bytes += queue_name.len() + super::encoding::CHANGE_BYTES_MAX;
                    encoder.push_offset(name, &queue_name, row.offset, row.version);
                }
            }
        }
        chunks.extend(encoder.finish());
        next
    }

    /// Also forgets the deletions that are older than the log.
    fn encode_deletions(&self, store: &Store) -> Vec<Bytes> {
        let (mut encoder, log_start) = (Encoder::new(CHUNK_BYTES), store.log_min_offset());
        let mut deletions = self.deletions.lock();
        deletions.groups.retain(|_, version| version.log_end >= log_start);
        deletions.horizons.retain(|_, horizon| horizon.log_end >= log_start);
        deletions.groups.iter().for_each(|(name, version)| encoder.push(Change::GroupRemoved(name, *version)));
        deletions.horizons.iter().for_each(|(parent, horizon)| encoder.push(Change::Horizon(parent, *horizon)));
        encoder.finish()
    }

    /// Moves the changes from the table into the feed.
    fn collect_changes(&self, feed: &mut Feed) {
        if !self.shared.has_changes.swap(false, Ordering::AcqRel) {
            return;
        }
        let mut encoder = Encoder::new(CHUNK_BYTES);
        let mut deletions = self.deletions.lock();
        let Deletions { groups, horizons, changed } = &mut *deletions;
        for name in std::mem::take(changed) {
            let removal = groups.get(&name).map(|version| Change::GroupRemoved(&name, *version));
            let horizon = horizons.get(&name).map(|horizon| Change::Horizon(&name, *horizon));
            removal.into_iter().chain(horizon).for_each(|change| encoder.push(change));
        }
        drop(deletions);
        for (name, group) in self.all_groups() {
            group.take_changes(|queue_name, row| encoder.push_offset(&name, queue_name, row.offset, row.version));
        }
        self.groups.write().retain(|_, group| Arc::strong_count(group) > 1 || !group.is_empty());
        feed.drop_first_while(|feed, _| feed.bytes > RETAINED_BYTES_MAX);
        for chunk in encoder.finish() {
            feed.bytes += chunk.len();
            feed.chunks.push_back((chunk, Instant::now()));
        }
    }
}
