//! Limits how many queues pops read from the bucket at a time.
//!
//! A pop takes a few messages from one queue, but the bucket delivers a block. If pops began a block in more queues than
//! the cache holds, each would be evicted before it is used. So a queue needs a *turn*, of which the cache allows only
//! so many. Turns are only hints: they change the order of queues, and never which messages are delivered.

use std::collections::hash_map::Entry;
use std::hash::BuildHasher;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use parking_lot::Mutex;

use super::cursor::Cursor;

/// The cache that a turn needs: for the block that is being read, and for reading ahead.
const TURN_BYTES: u64 = 2 << 20;
/// A record that is larger than a block needs this many times its size instead.
const RECORD_FACTOR: u64 = 3;
/// A turn ends once it has lasted this long and its queue has advanced this far, so that no queue starves. That is far
/// more than the reading ahead that it abandons.
const ROTATION: (Duration, u64) = (Duration::from_secs(10), 8 << 20);
/// After this time without a pass, a turn is assumed to have lost its group.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// A turn whose download takes longer than this passes on, so that a damaged object holds up no other queue.
const STALL_MAX: Duration = Duration::from_secs(5);
/// How often idle turns are searched for.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies a group's place in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Reader(u64);

pub(super) struct Turns {
    cache_bytes: u64,
    hasher: foldhash::fast::RandomState,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Limited by the cache, plus one for each queue that a group has needed within [`IDLE_MAX`].
    turns: HashMap<Reader, Turn>,
    /// The sum of their needs.
    bytes: u64,
    swept_at: Option<Instant>,
}

struct Turn {
    needed_bytes: u64,
    read_bytes: u64,
    since: Instant,
    seen_at: Instant,
    /// Since when the next messages are being downloaded.
    stalled_since: Option<Instant>,
}

impl Turns {
    pub(super) fn new(cache_bytes: u64) -> Turns {
        Turns { cache_bytes, hasher: Default::default(), state: Mutex::default() }
    }

    pub(super) fn reader(&self, cursor: &Cursor) -> Reader {
        Reader(self.hasher.hash_one((&cursor.group, &cursor.topic, cursor.queue_id)))
    }

    /// Whether the reader has a turn, which then does not count as idle.
    pub(super) fn keep(&self, reader: Reader, now: Instant) -> bool {
        let mut state = self.state.lock();
        let Some(turn) = state.turns.get_mut(&reader) else { return false };
        turn.seen_at = now;
        true
    }

    /// Gives the reader a turn if one is free.
    pub(super) fn try_take(&self, reader: Reader, now: Instant) -> bool {
        let mut state = self.state.lock();
        state.sweep(now);
        let is_free = state.bytes + TURN_BYTES <= self.cache_bytes;
        if is_free {
            state.begin(reader, now);
        }
        is_free
    }

    /// Gives a turn to a reader whose group would otherwise get nothing.
    pub(super) fn take(&self, reader: Reader, now: Instant) {
        self.state.lock().begin(reader, now);
    }

    /// Records that a reader has advanced by about `bytes`, over records of about `record_bytes`.
    pub(super) fn advance(&self, reader: Reader, bytes: u64, record_bytes: u64, now: Instant) {
        let state = &mut *self.state.lock();
        let Some(turn) = state.turns.get_mut(&reader) else { return };

        let more_bytes = (RECORD_FACTOR * record_bytes).saturating_sub(turn.needed_bytes);
        turn.needed_bytes += more_bytes;
        state.bytes += more_bytes;

        turn.read_bytes += bytes;
        turn.stalled_since = None;
        let (duration_min, read_bytes_min) = ROTATION;
        if now.saturating_duration_since(turn.since) >= duration_min && turn.read_bytes >= read_bytes_min {
            state.end(reader);
        }
    }

    /// Records that a reader's next messages are not in memory.
    pub(super) fn stall(&self, reader: Reader, now: Instant) {
        let mut state = self.state.lock();
        let Some(turn) = state.turns.get_mut(&reader) else { return };
        let since = *turn.stalled_since.get_or_insert(now);
        if now.saturating_duration_since(since) >= STALL_MAX {
            state.end(reader);
        }
    }

    /// Ends the turn of a reader that has reached the local disk.
    pub(super) fn end(&self, reader: Reader) {
        self.state.lock().end(reader);
    }
}

impl State {
    fn begin(&mut self, reader: Reader, now: Instant) {
        let Entry::Vacant(entry) = self.turns.entry(reader) else { return };
        entry.insert(Turn { needed_bytes: TURN_BYTES, read_bytes: 0, since: now, seen_at: now, stalled_since: None });
        self.bytes += TURN_BYTES;
    }

    fn end(&mut self, reader: Reader) {
        if let Some(turn) = self.turns.remove(&reader) {
            self.bytes -= turn.needed_bytes;
        }
    }

    /// Ends the idle turns, at most once in [`SWEEP_INTERVAL`].
    fn sweep(&mut self, now: Instant) {
        if self.swept_at.is_some_and(|at| now.saturating_duration_since(at) < SWEEP_INTERVAL) {
            return;
        }

        self.turns.retain(|_, turn| now.saturating_duration_since(turn.seen_at) < IDLE_MAX);
        self.bytes = self.turns.values().map(|turn| turn.needed_bytes).sum();
        self.swept_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_passes_on_when_it_ends_has_lasted_is_abandoned_or_stalls() {
        let (turns, now, [a, b, c]) = (Turns::new(2 * TURN_BYTES), Instant::now(), [0, 1, 2].map(Reader));
        assert_eq!([a, b, c].map(|reader| turns.try_take(reader, now)), [true, true, false]);
        turns.end(a);
        assert!(turns.try_take(c, now));

        turns.advance(b, ROTATION.1, 1000, now);
        assert!(!turns.try_take(a, now));
        let now = now + ROTATION.0;
        turns.advance(b, 1000, 1000, now);
        assert!(turns.try_take(a, now) && !turns.keep(b, now));

        let now = now + IDLE_MAX;
        assert!(turns.keep(a, now) && turns.try_take(b, now) && !turns.keep(c, now));

        turns.stall(a, now);
        assert!(!turns.try_take(c, now));
        turns.stall(a, now + STALL_MAX);
        assert!(turns.try_take(c, now + STALL_MAX));
    }

    #[test]
    fn large_records_leave_fewer_turns() {
        let (turns, now) = (Turns::new(4 * TURN_BYTES), Instant::now());
        turns.take(Reader(0), now);
        turns.advance(Reader(0), 4 << 20, 4 << 20, now);
        assert!(!turns.try_take(Reader(1), now));
    }
}
