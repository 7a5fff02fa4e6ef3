//! The open checkpoints of earlier terms. No cursor knows them, but the offsets in the bucket must stay before them.
//!
//! They are in the timer or in a revive queue. The search is repeated until all that it found at first have ended.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_protocol::hash::java_hash;
use raptormq_store::{Queue, QueueEntry};

use super::record::{ACK_TAGS, CHECKPOINT_TAG, PopId};
use super::{Pops, revive};
use crate::core::Core;
use crate::metadata::names::TIMER_TOPIC;

/// Queue entries per read.
const READ_COUNT: usize = 4096;
/// A repeated search rests for this multiple of the time that the last one took.
const REST_FACTOR: u32 = 100;
/// The most records of the timer topic that are read without the timer's help. With more, the search waits for it.
const UNREAD_COUNT_MAX: i64 = 1 << 14;
/// After this time without a result, offsets are uploaded anyway, because topics and groups go with them.
const FAILURE_MAX: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct EarlierPops {
    found: Option<Found>,
    /// Since when the term's first search has failed, and whether that was logged.
    failing: Option<(Instant, bool)>,
}

/// The result of a search.
struct Found {
    /// When its term began; `None` if it had not yet.
    since_ms: Option<i64>,
    open: HashMap<PopId, Checkpoint>,
    rests_until: Instant,
}

#[derive(Default)]
struct Checkpoint {
    offsets: BTreeSet<i64>,
    due_ms: i64,
    /// A commit log offset that its first message is not after.
    log_offset_max: Option<i64>,
}

/// The checkpoints and acks that are not settled.
#[derive(Default)]
struct Search {
    checkpoints: HashMap<PopId, Checkpoint>,
    acks: HashMap<PopId, Vec<i64>>,
}

impl Pops {
    /// Updates what [`Pops::for_each_earlier`] visits, and waits for the disk. An error means that it is not known yet.
    pub(crate) fn find_earlier(&self) -> io::Result<()> {
        let EarlierPops { found, failing } = &mut *self.earlier.lock();
        let since_ms = self.current.get().map(|pops| pops.since_ms);
        // The result from a term that has ended lacks that term's own pops.
        found.take_if(|found| found.since_ms.is_some() && found.since_ms != since_ms);
        let of_term = found.as_ref().filter(|found| since_ms.is_some() && found.since_ms == since_ms);
        if of_term.is_some_and(|found| found.open.is_empty() || Instant::now() < found.rests_until) {
            return Ok(());
        }
        let began = Instant::now();
        match self.search() {
            Ok(mut open) => {
                open.retain(|id, _| of_term.is_none_or(|found| found.open.contains_key(id)));
                let rests_until = Instant::now() + began.elapsed() * REST_FACTOR;
                (*found, *failing) = (Some(Found { since_ms, open, rests_until }), None);
            }
            // The timer is gone when the broker stops. An older result only repeats more messages.
            Err(_) if found.is_some() => {}
            Err(error) => {
                let (since, is_logged) = failing.get_or_insert((began, false));
                if since.elapsed() < FAILURE_MAX {
                    return Err(error);
                } else if !std::mem::replace(is_logged, true) {
                    tracing::warn!(%error, "cannot find the unacknowledged pops of an earlier run; a restore would skip them");
                }
            }
        }
        Ok(())
    }

    /// Visits the topic, group, queue id and oldest unacknowledged offset of each open checkpoint of an earlier term.
    pub(super) fn for_each_earlier(&self, mut visit: impl FnMut(&str, &str, i32, i64)) {
        let earlier = self.earlier.lock();
        for (id, checkpoint) in earlier.found.iter().flat_map(|found| &found.open) {
            let is_deleted = |log_offset| self.core.deletions.is_of_earlier_topic(&id.topic, log_offset);
            let progress = self.core.offsets.view(&id.group, &id.topic, id.queue_id);
            let oldest = progress.and_then(|progress| checkpoint.offsets.range(progress.skipped()..).next());
            if let Some(oldest) = oldest.filter(|_| !checkpoint.log_offset_max.is_some_and(is_deleted)) {
                visit(&id.topic, &id.group, id.queue_id, *oldest);
            }
        }
    }

    /// Returns the open checkpoints. Follows the way of the records, so it misses none that moves on meanwhile.
    fn search(&self) -> io::Result<HashMap<PopId, Checkpoint>> {
        let (core, mut search, mut has_delivered) = (&*self.core, Search::default(), false);
        let revive_queues = || Vec::from_iter(core.store.queues().into_iter().filter(|of| revive::is_topic(&of.topic)));
        if let Some(timers) = core.store.queue(TIMER_TOPIC, 0).filter(|_| core.settings().store.timer_wheel_enable) {
            let is_current = !core.store.is_timer_outdated();
            let wheel = self.deferred.timer.wheel.load_full().filter(|wheel| is_current && !wheel.is_stale());
            let (own, queues) = (revive::topic(&core.settings().broker), revive_queues());
            let topics = Vec::from_iter(queues.iter().map(|queue| &*queue.topic).chain([&*own]));
            let (waiting, next) = wheel.map(|wheel| wheel.waiting_for(&topics)).transpose()?.unwrap_or_default();
            let next = next.max(timers.min_offset());
            if timers.max_offset() - next > UNREAD_COUNT_MAX {
                return Err(io::Error::new(io::ErrorKind::WouldBlock, "the timer has not read its topic"));
            }
            waiting.iter().try_for_each(|entry| search.add(core, entry))?;
            search.add_from(core, &timers, next..timers.max_offset())?;
            // Without a loaded timer, these include the records that it has delivered.
            has_delivered = next == timers.min_offset() && !search.checkpoints.is_empty();
        }
        let mut ended = Search::default();
        for queue in revive_queues() {
            let settled = core.offsets.get(revive::GROUP, &queue.topic, queue.queue_id);
            let next = settled.map_or(0, |last| last.saturating_add(1)).min(queue.max_offset());
            search.add_from(core, &queue, next..queue.max_offset())?;
            if has_delivered {
                ended.add_from(core, &queue, next - UNREAD_COUNT_MAX..next)?;
            }
        }
        let Search { mut checkpoints, acks } = search;
        // A revival that was postponed may have the id of the settled checkpoint, but has a later time.
        let is_revived =
            |id: &PopId, own: &Checkpoint| ended.checkpoints.get(id).is_some_and(|old| old.due_ms >= own.due_ms);
        checkpoints.retain(|id, checkpoint| {
            for offset in acks.get(id).into_iter().flatten() {
                checkpoint.offsets.remove(offset);
            }
            !checkpoint.offsets.is_empty() && !is_revived(id, checkpoint)
        });
        Ok(checkpoints)
    }
}

impl Search {
    fn add_from(&mut self, core: &Core, queue: &Arc<Queue>, offsets: Range<i64>) -> io::Result<()> {
        let codes = [CHECKPOINT_TAG, ACK_TAGS[0], ACK_TAGS[1]].map(|tag| i64::from(java_hash(tag)));
        let (mut next, end) = (offsets.start.max(queue.min_offset()), offsets.end);
        while next < end {
            let entries = core.store.entries(queue, next, READ_COUNT.min((end - next) as usize))?;
            for entry in &entries {
                let code = core.store.extension(queue, entry)?.map_or(entry.tags_code, |extension| extension.tags_code);
                if codes.contains(&code) {
                    self.add(core, entry)?;
                }
            }
            next = (next + entries.len().max(1) as i64).max(queue.min_offset());
        }
        Ok(())
    }

    fn add(&mut self, core: &Core, entry: &QueueEntry) -> io::Result<()> {
        match revive::read(core, entry)? {
            Some((ack, _)) if ack.is_ack => self.acks.entry(ack.id).or_default().extend(ack.offsets),
            Some((record, log_offset_max)) => {
                let checkpoint = self.checkpoints.entry(record.id).or_default();
                checkpoint.offsets.extend(record.offsets);
                checkpoint.due_ms = checkpoint.due_ms.max(record.due_ms);
                checkpoint.log_offset_max = checkpoint.log_offset_max.max(log_offset_max);
            }
            None => {}
        }
        Ok(())
    }
}
