//! Recognizes sequential readers, and shares the memory for reading ahead among them.
//!
//! The store does not say who is reading, so a cursor is just a block of a queue that was read lately. A read at its end
//! continues it. Cursors are only hints: a wrong or lost one costs requests, and never changes a result.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::ops::Range;
use std::time::Instant;

use super::fetch;
use super::locate::QueueName;

/// The largest request.
pub(super) const REQUEST_BYTES_MAX: u64 = 8 << 20;
/// A request may be this many times as large as what its reader has consumed lately.
const GROWTH: f64 = 4.0;
/// The time constant with which that consumption is forgotten.
const DECAY_SECONDS: f64 = 2.0;
/// One cursor is kept for this many bytes of the cache, which adds about 3 % to its memory.
const CACHE_BYTES_PER_CURSOR: usize = 4096;
/// The number of cursors that even a tiny cache has.
const CURSORS_MIN: usize = 512;

pub(super) struct Cursors {
    /// Cursors by the hash of their queue and their end. When the first map is full, it replaces the second.
    generations: [BTreeMap<(u64, i64), Cursor>; 2],
    generation_len_max: usize,
    hasher: foldhash::fast::RandomState,
    cache_bytes: usize,
    /// The sum of the weights of all cursors.
    weight: Decaying,
}

/// A block that a reader has reached.
#[derive(Clone)]
pub(super) struct Position {
    pub(super) offsets: Range<i64>,
    pub(super) bytes: u64,
    /// A log offset in the block's segment.
    pub(super) log_offset: i64,
    /// Where to look for the next block.
    pub(super) next_log_offset: i64,
}

/// How to read ahead for one reader.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Window {
    /// The size of a request.
    pub(super) request_bytes: u64,
    /// The next request starts when less than this is cached or in flight ahead of the reader.
    pub(super) lead_bytes: u64,
}

/// What earlier reads say about this one.
#[derive(Clone, Copy, Default)]
pub(super) struct Hint {
    pub(super) log_offset: Option<i64>,
    pub(super) request_bytes: u64,
}

struct Cursor {
    position: Position,
    /// The bytes that the reader has consumed lately, up to what earns it the largest request.
    weight: Decaying,
    request_bytes: u64,
}

#[derive(Clone, Copy)]
struct Decaying {
    value: f64,
    at: Instant,
}

impl Cursors {
    pub(super) fn new(cache_bytes: usize) -> Cursors {
        Cursors {
            generations: Default::default(),
            generation_len_max: (cache_bytes / CACHE_BYTES_PER_CURSOR).max(CURSORS_MIN),
            hasher: Default::default(),
            cache_bytes,
            weight: Decaying { value: 0.0, at: Instant::now() },
        }
    }

    pub(super) fn hint(&self, queue: &QueueName, offset: i64) -> Hint {
        let hash = self.hasher.hash_one(queue);
        let nearby = self.generations.iter().flat_map(|map| map.range((hash, offset)..=(hash, i64::MAX)).next());
        let Some((_, cursor)) = nearby.into_iter().find(|(_, cursor)| cursor.position.offsets.start <= offset) else {
            return Hint::default();
        };
        let position = &cursor.position;
        let log_offset = if offset < position.offsets.end { position.log_offset } else { position.next_log_offset };
        Hint { log_offset: Some(log_offset), request_bytes: cursor.request_bytes }
    }

    /// Records a read, whose offset is the start of `position`. Returns `None` if its block was reached before. The
    /// window is empty unless the read continues another.
    pub(super) fn advance(&mut self, queue: &QueueName, position: Position, now: Instant) -> Option<Window> {
        let hash = self.hasher.hash_one(queue);
        let (start, end) = ((hash, position.offsets.start), (hash, position.offsets.end));
        let previous = self.generations.iter_mut().find_map(|map| map.remove(&start));
        if let Some(known) = self.generations.iter_mut().find_map(|map| map.get_mut(&end)) {
            known.position.offsets.start = known.position.offsets.start.min(position.offsets.start);
            // A sequential reader takes over the cursor that a single read has left in its way.
            if previous.as_ref().is_none_or(|previous| previous.weight.at(now) <= known.weight.at(now)) {
                return None;
            }
        }
        let before = previous.as_ref().map_or(0.0, |previous| previous.weight.at(now));
        let weight = (before + position.bytes as f64).min(REQUEST_BYTES_MAX as f64 / GROWTH);
        self.weight = Decaying { value: (self.weight.at(now) + weight - before).max(weight), at: now };

        // The block that is being read, and the one before, belong in the part of the cache outside the budget.
        let portion = |bytes: usize| (bytes as f64 * weight / self.weight.value) as u64;
        let share = portion(fetch::read_ahead_budget(self.cache_bytes));
        let share = share.min(portion(self.cache_bytes).saturating_sub(2 * position.bytes));
        let request_bytes = ((weight * GROWTH) as u64).min(share / 4 * 3);
        // Parallel requests would be small ones while the window is still growing.
        let parallel_count = if request_bytes == REQUEST_BYTES_MAX { 2 } else { 1 };
        let lead_bytes = (parallel_count * request_bytes).min(share - request_bytes);

        if self.generations[0].len() >= self.generation_len_max {
            self.generations[1] = std::mem::take(&mut self.generations[0]);
        }
        self.generations[0]
            .insert(end, Cursor { position, weight: Decaying { value: weight, at: now }, request_bytes });
        Some(previous.map_or_else(Window::default, |_| Window { request_bytes, lead_bytes }))
    }
}

impl Decaying {
    fn at(self, now: Instant) -> f64 {
        self.value * (-now.saturating_duration_since(self.at).as_secs_f64() / DECAY_SECONDS).exp()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const CACHE_BYTES: usize = 128 << 20;

    fn read(cursors: &mut Cursors, queue_id: i32, block: i64, now: Instant) -> Option<Window> {
        let offsets = block * 10..block * 10 + 10;
        let position = Position { offsets, bytes: 256 << 10, log_offset: block, next_log_offset: block + 1 };
        cursors.advance(&QueueName::new("orders", queue_id), position, now)
    }

    #[test]
    fn a_window_grows_while_its_reader_is_fast() {
        let (mut cursors, now) = (Cursors::new(CACHE_BYTES), Instant::now());
        let sizes: Vec<u64> =
            (0..9).map(|block| read(&mut cursors, 0, block, now).unwrap().request_bytes >> 20).collect();
        assert_eq!(sizes, [0, 2, 3, 4, 5, 6, 7, 8, 8]);
        assert!(read(&mut cursors, 0, 8, now).is_none());
        let hint = |offset| cursors.hint(&QueueName::new("orders", 0), offset).log_offset;
        assert_eq!([79, 80, 89, 90, 91].map(hint), [None, Some(8), Some(8), Some(9), None]);
        assert_eq!(read(&mut cursors, 0, 9, now + Duration::from_secs(60)).unwrap().request_bytes >> 20, 1);
    }

    #[test]
    fn competing_readers_stay_within_the_budget() {
        for count in [1, 16, 100, 1000] {
            let (mut cursors, now) = (Cursors::new(CACHE_BYTES), Instant::now());
            let mut round = |block| -> u64 {
                let windows = (0..count).map(|queue_id| read(&mut cursors, queue_id, block, now).unwrap());
                windows.map(|window| window.request_bytes + window.lead_bytes).sum()
            };
            let bytes = (0..12).map(&mut round).last().unwrap();
            assert!(bytes <= fetch::read_ahead_budget(CACHE_BYTES) as u64, "{count} readers: {bytes}");
        }
    }
}
