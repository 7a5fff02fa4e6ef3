//! One pass of a request over its queues.
//!
//! A queue is read without a lock, and the messages are claimed afterwards if the cursor has not moved. So no pop waits
//! for another's disk read, and none skips a queue because another is reading it.
//!
//! A pass never waits for the archive, which would delay the messages of its other queues. It starts the download, and
//! the request is polled again. Archived queues are read in [turns](super::turns).

mod ordered;
mod parts;
mod read;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raptormq_protocol::message::record::{RECORD_BYTES_MIN, RecordView};
use raptormq_store::{GetLimits, GetResult, Queue, QueueType};

use super::contest::{CONTESTED_POLL_MS, put_aside};
use super::cursor::{Cursor, State};
use super::record::{KEYED_QUEUE_ID, Receipt};
use super::request::Pop;
use super::turns::Reader;
use super::{PopTerm, retry, retry_limit};
use crate::base::failure::Failure;
use crate::base::location::{Location, locate};
use crate::base::records::offset_in;
use crate::consume::long_polling::readable;
use crate::consume::pop_polling::Kind;
use crate::consume::reader::space::Space;
use crate::consume::reader::{Delivery, ReadMode, pause};
use crate::consume::{start_log, start_offsets};
use crate::core::quorum::{self, Scope};
use crate::flow_control::quota::RECHECK_MS;
use crate::metadata::offsets::{GroupQueue, Progress, Row};
use crate::metadata::persister::Table;

/// No further queue is read once a response has this size: clients accept frames of up to 16 MiB.
pub(crate) const BYTES_MAX: usize = 4 << 20;

/// The result of a pass.
#[derive(Default)]
pub(crate) struct Popped {
    /// Shared by all batches, except for the start offset.
    pub(crate) receipt: Receipt,
    pub(crate) batches: Vec<Batch>,
    /// Messages that are left in the queues that are not blocked.
    pub(crate) rest: i64,
    /// Milliseconds after which another pass may find something, even if no message arrives.
    pub(super) again_ms: Option<i64>,
    /// Messages are held back for a moment: they are being downloaded, or too many are in flight.
    pub(super) is_held_back: bool,
    /// Messages are not on disk or at the slaves yet.
    pub(super) has_unreadable: bool,
    /// The pass has seen all messages before this log offset.
    pub(super) readable_log_end: i64,
    /// The next messages of a queue are archived and not in memory yet.
    has_archived: bool,
    /// The next messages of a queue are cold, and the group is over its threshold.
    pub(crate) is_cold_blocked: bool,
    /// The pass has stopped early: a higher priority has more messages to skip, or the search for a free key goes on.
    pub(crate) is_skipping: bool,
}

impl Popped {
    /// Whether the pass has found nothing only because the archive has yet to deliver it.
    pub(crate) fn awaits_archive(&self) -> bool {
        self.has_archived && self.batches.is_empty()
    }

    /// Whether the pass has left messages that lower priorities must not overtake, because they were too large for this
    /// response or not in memory.
    fn has_left_messages(&self) -> bool {
        self.is_cold_blocked || (self.rest > 0 && (!self.batches.is_empty() || self.has_archived))
    }
}

/// The messages of one queue, or one of their [`parts`].
pub(crate) struct Batch {
    pub(crate) queue: Arc<Queue>,
    pub(crate) start_offset: i64,
    pub(crate) offsets: Vec<i64>,
    /// For an ordered pop: how often messages were delivered before, by offset.
    pub(crate) counts: BTreeMap<i64, i32>,
    /// The records; those that follow each other in the log are one slice, and a renamed retry is several.
    pub(crate) slices: Vec<Bytes>,
}

/// A queue and the group's cursor in it.
struct Source<'a> {
    queue: &'a Arc<Queue>,
    cursor: Arc<Cursor>,
}

/// Where a group is in a queue, as a pass sees it.
enum Position {
    /// The queue must not be read now.
    Blocked,
    /// The group has no offset yet.
    Unstarted,
    /// The next offset to pop.
    At(i64),
}

struct Pass<'a> {
    pops: &'a PopTerm,
    pop: &'a Pop,
    mode: ReadMode,
    /// The remaining capacity of the response.
    remaining: GetLimits,
    space: Space,
    popped: Popped,
    is_by_priority: bool,
    /// The group is paused. That does not stop a peek, which consumes nothing.
    is_paused: bool,
    /// The pass has come to an archived queue that has a turn.
    has_turn: bool,
    /// The first archived queue that got no turn.
    passed_over: Option<Reader>,
}

impl Pop {
    /// Pops messages that are in memory. Returns `None` if the request needs [`Pop::take`], which may wait for the
    /// disk.
    pub(crate) fn take_cached(&self, pops: &PopTerm) -> Result<Option<Popped>, Failure> {
        let is_heavy = match &self.contested {
            Some(contested) => contested.contest.is_heavy(),
            None => self.selector.is_heavy(),
        };
        if is_heavy {
            return Ok(None);
        }
        Pass::new(pops, self).run()
    }

    /// Pops messages, waiting for the disk if necessary.
    pub(crate) fn take(&self, pops: &PopTerm) -> Result<Popped, Failure> {
        let pass = Pass { mode: ReadMode::Disk, ..Pass::new(pops, self) };
        Ok(pass.run()?.unwrap_or_default())
    }

    /// Whether the group has begun to consume the topic.
    pub(super) fn has_offsets(&self, pops: &PopTerm) -> bool {
        pops.core.offsets.has_any(&self.request.target.group, &self.request.target.topic)
    }

    /// Whether the result ends the request's long poll.
    pub(crate) fn is_served_by(&self, popped: &Popped) -> bool {
        match self.request.kind {
            Kind::Pop => !popped.batches.is_empty(),
            Kind::Peek => !popped.awaits_archive(),
            Kind::Notification => popped.rest > 0,
        }
    }
}

impl<'a> Pass<'a> {
    fn new(pops: &'a PopTerm, pop: &'a Pop) -> Pass<'a> {
        let remaining = pop.reader.clamp(GetLimits { count: pop.count_max(), bytes: BYTES_MAX });
        let popped = Popped { readable_log_end: readable(&pops.core.store).value(), ..Popped::default() };
        Pass {
            pops,
            pop,
            mode: ReadMode::Memory,
            remaining,
            space: pop.request.space,
            popped,
            is_by_priority: false,
            is_paused: pop.request.kind != Kind::Peek && pause::is_paused(&pops.core, &pop.allowed.group),
            has_turn: false,
            passed_over: None,
        }
    }

    fn run(mut self) -> Result<Option<Popped>, Failure> {
        let pops = self.pops;
        let request = &self.pop.request;
        pops.require_serving()?;

        let number = pops.count.fetch_add(1, Ordering::Relaxed);
        if request.kind == Kind::Pop {
            super::require_capacity(pops)?;
            self.popped.receipt = self.new_receipt(number);
        }

        let (parts, is_by_priority) = self.pop.allowed.reading_order(number, &pops.core.settings().broker);
        self.is_by_priority = is_by_priority;
        let mut failed = None;
        for queue in parts.into_iter().flatten() {
            match self.visit(queue) {
                // Switch to the disk path at once, or an uncached queue would starve while other queues have messages
                // in memory.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && self.popped.batches.is_empty() => {
                    return Ok(None);
                }
                Err(error) => failed = Some(error),
                Ok(()) => {}
            }
            if is_by_priority && self.popped.has_left_messages() {
                self.remaining.count = 0;
            }
        }

        if request.kind == Kind::Pop && (failed.is_none() || self.pop.has_offsets(pops)) {
            pops.poppers.note(&request.target.group, self.popped.receipt.pop_time_ms);
        }

        // Other groups, or blocked queues of this group, must not keep all turns from this request.
        if let Some(reader) = self.passed_over
            && !self.has_turn
        {
            pops.turns.take(reader, Instant::now());
        }

        if let Some(shortage) = self.space.shortage() {
            // The pop that comes back should begin at the same queue, or one with large messages could starve.
            pops.count.fetch_sub(1, Ordering::Relaxed);
            return Err(shortage);
        }
        if let Some(error) = failed
            && self.popped.batches.is_empty()
        {
            return Err(Failure::system(format!("cannot read from the store: {error}")));
        }
        Ok(Some(self.popped))
    }

    /// The receipt that all batches of the broker's pass with this number share, apart from its start offset.
    fn new_receipt(&self, number: u32) -> Receipt {
        let core = &*self.pops.core;
        let request = &self.pop.request;
        Receipt {
            start_offset: 0,
            pop_time_ms: core.now_ms(),
            invisible_ms: request.invisible_ms.clamp(0, super::invisible_ms_max(core)),
            revive_queue_id: if self.pop.is_ordered() { KEYED_QUEUE_ID } else { super::revive_queue_id(core, number) },
        }
    }

    /// Finds the group's cursor in a queue, and reads from there.
    fn visit(&mut self, queue: &Arc<Queue>) -> io::Result<()> {
        let Pop { request, allowed, .. } = self.pop;
        let end = self.pops.core.store.visible_end(queue)?;
        self.popped.has_unreadable |= end < queue.max_offset();

        let group = &*request.target.group;
        let topic = &*queue.topic;
        let is_retry_queue = topic != request.target.topic;
        let retry_offsets = is_retry_queue.then(|| self.pops.core.offsets.row(group, topic));
        let offsets = retry_offsets.as_ref().unwrap_or(&allowed.offsets);
        if self.rests_at(offsets, queue, end) {
            return Ok(());
        }

        let queue_id = queue.queue_id;
        let cursor = self.pops.cursor_of(GroupQueue { group, topic, queue_id }, &offsets.progress_or_new(queue_id));
        // A purge deletes the queue before the offsets, so the cursor may already be that of the queue's successor.
        if queue.is_deleted() {
            return Ok(());
        }

        let source = &Source { queue, cursor };
        let is_pop = request.kind == Kind::Pop;
        if is_pop && source.cursor.progress.note_popped() {
            self.note_first_pop(queue, source.cursor.with(|state| state.next));
        }
        if self.is_paused {
            return self.visit_paused(source);
        }
        if is_pop && self.pops.is_acting && (self.repeat(source)? || self.lacks_next(source)) {
            return Ok(());
        }
        if self.pop.is_ordered() {
            return self.read_in_order(source, end);
        }
        self.read_in_parts(source, end)
    }

    /// Reads nothing. A group that is new to the queue starts there now, so that it gets what is sent during the pause.
    #[cold]
    fn visit_paused(&mut self, source: &Source<'_>) -> io::Result<()> {
        self.poll_again(pause::RECHECK_INTERVAL.as_millis() as i64);
        let cursor = &source.cursor;
        if self.pop.request.kind != Kind::Pop || cursor.with(|state| state.next.is_some()) {
            return Ok(());
        }

        self.begin(source)?;
        if self.pop.is_ordered() {
            start_log::note_ordered_start(&self.pops.consumers, &cursor.group, &cursor.topic);
        }
        Ok(())
    }

    /// Adds the queue's next messages to the response, and counts those that are left before `end`. Only a pop claims
    /// the messages.
    fn read_at_cursor(&mut self, source: &Source<'_>, end: i64) -> io::Result<()> {
        let Source { queue, cursor } = source;
        let is_pop = self.pop.request.kind == Kind::Pop;

        // The loop only repeats after setting the first offset, or when another pop has made progress.
        let next = loop {
            let from = match cursor.with(|state| self.position(state)) {
                Position::Blocked => return Ok(()),
                Position::Unstarted if is_pop => {
                    self.begin(source)?;
                    continue;
                }
                Position::Unstarted => queue.min_offset().max(0),
                Position::At(next) if is_pop => next,
                Position::At(next) => next.max(queue.min_offset()),
            };

            if self.pop.reader.is_cold_blocked(queue, from) {
                // The queue is not part of `rest`, or a notification would start a pop that finds nothing.
                self.popped.is_cold_blocked = true;
                self.poll_again(RECHECK_MS as i64);
                return Ok(());
            }
            if !is_pop && self.is_filtered_out(queue, from..end)? {
                break end;
            }
            if from == end {
                break from;
            }
            let is_archived = is_pop && self.is_archived(queue, from);
            if (is_archived && !self.may_read_archive(source)) || self.is_full() {
                break from;
            }

            let mut aside = Vec::new();
            let result = match self.read(queue, from, self.part_limits(), &mut aside) {
                Ok(Some(result)) => result,
                Ok(None) => {
                    self.pops.turns.stall(self.pops.turns.reader(cursor), Instant::now());
                    self.await_archive();
                    break from;
                }
                Err(error) => {
                    self.popped.rest += (end - from).max(0);
                    return Err(error);
                }
            };
            if !self.has_space_for(&result, end - from) {
                break from;
            }

            let batch = Batch::new(queue, from, &result);
            if is_pop {
                let is_claimed = cursor.with(|state| {
                    let is_claimed = self.claim(state, &batch, result.next_offset);
                    if is_claimed && !aside.is_empty() {
                        put_aside(self.pops, state, Receipt { start_offset: from, ..self.popped.receipt }, aside);
                    }
                    is_claimed
                });
                if !is_claimed {
                    continue;
                }
            }

            if is_archived {
                self.advance_turn(source, from, &result);
            }
            if !batch.offsets.is_empty() {
                self.add(source, batch, &result);
            } else if from < result.next_offset && result.next_offset < end {
                self.poll_again(0);
                // The read has only skipped expired or filtered messages. Those after them go before lower priorities.
                if is_pop && self.is_by_priority {
                    self.popped.is_skipping = true;
                    self.remaining.count = 0;
                }
            }
            break if is_pop { result.next_offset } else { from };
        };

        self.popped.rest += (end - next).max(0);
        Ok(())
    }

    fn position(&mut self, state: &State) -> Position {
        if !self.is_open(state) {
            return Position::Blocked;
        }
        match state.next {
            Some(next) => Position::At(next),
            None => Position::Unstarted,
        }
    }

    fn is_full(&self) -> bool {
        self.remaining.count == 0 || self.remaining.bytes == 0
    }

    /// Whether the response has space for these messages. If not, the response counts as full from now on.
    fn has_space_for(&mut self, result: &GetResult, backlog_count: i64) -> bool {
        let fits = self.space.admits(result, backlog_count, self.remaining);
        if !fits {
            self.remaining.count = 0;
        }
        fits
    }

    fn is_archived(&self, queue: &Queue, offset: i64) -> bool {
        locate(&self.pops.core.store, queue, offset) == Location::Archive
    }

    /// Whether an archived queue may be read now. Priorities go before turns.
    #[cold]
    fn may_read_archive(&mut self, Source { cursor, .. }: &Source<'_>) -> bool {
        if self.is_by_priority {
            return true;
        }

        let turns = &self.pops.turns;
        let now = Instant::now();
        let reader = turns.reader(cursor);
        if turns.keep(reader, now) || (!self.is_full() && turns.try_take(reader, now)) {
            self.has_turn = true;
            return true;
        }

        if !self.is_full() {
            self.passed_over.get_or_insert(reader);
            self.await_archive();
        }
        false
    }

    #[cold]
    fn advance_turn(&self, Source { queue, cursor }: &Source<'_>, from: i64, result: &GetResult) {
        let turns = &self.pops.turns;
        if !self.is_archived(queue, result.next_offset) {
            turns.end(turns.reader(cursor));
            return;
        }

        let bytes = result.bytes as u64;
        let record_bytes = bytes / result.count.max(1) as u64;
        // The messages that a filter has passed over were downloaded too.
        let passed_bytes = result.next_offset.abs_diff(from).saturating_mul(RECORD_BYTES_MIN as u64).min(1 << 30);
        turns.advance(turns.reader(cursor), bytes.max(passed_bytes), record_bytes, Instant::now());
    }

    /// Whether the group has no cursor in the queue and is at its `end`, so that the pass needs no cursor either.
    fn rests_at(&self, offsets: &Row, queue: &Queue, end: i64) -> bool {
        let Some(packed) = offsets.packed(queue.queue_id) else { return false };
        if packed.consumed != end {
            return false;
        }

        if !packed.is_popped && self.pop.request.kind == Kind::Pop {
            let is_first_pop = offsets.update(queue.queue_id, Progress::note_popped);
            if is_first_pop {
                self.note_first_pop(queue, Some(end));
            }
        }
        true
    }

    /// Whether a notification's filter matches none of these messages. A long backlog is assumed to have a match.
    #[cold]
    fn is_filtered_out(&self, queue: &Arc<Queue>, backlog: Range<i64>) -> io::Result<bool> {
        let searched_max = i64::from(self.pops.core.settings().broker.max_message_filter_num_for_notification);
        if self.pop.selector.selects_all() || !(1..searched_max).contains(&(backlog.end - backlog.start)) {
            return Ok(false);
        }

        let result = self.read(queue, backlog.start, GetLimits { count: 1, bytes: BYTES_MAX }, &mut Vec::new())?;
        Ok(result.is_some_and(|result| result.count == 0 && result.next_offset >= backlog.end))
    }

    /// Records in the group's history how and from where it reads the queue.
    #[cold]
    fn note_first_pop(&self, queue: &Queue, next: Option<i64>) {
        let core = &*self.pops.core;
        let request = &self.pop.request;
        core.offsets.histories.change(&request.target.group, &queue.topic, |history| {
            history.note_pop(self.pop.is_ordered());
            if let Some(next) = next {
                history.observe(queue.queue_id, next);
                history.note_read_from(queue.queue_id, next, core.now_ms());
            }
        });
    }

    /// At an [acting](super::acting_master) master: redelivers messages whose invisible time has expired from their own
    /// queue. Returns whether there were any; only a large pop may have several batches for one queue.
    #[cold]
    fn repeat(&mut self, source: &Source<'_>) -> io::Result<bool> {
        let Some((old, offsets)) = source.cursor.with(|state| state.first_due()) else { return Ok(false) };
        let left_ms = old.due_ms().saturating_sub(self.popped.receipt.pop_time_ms);
        let may_repeat = left_ms < 0 && self.remaining.count > 0 && !self.pop.is_ordered();
        if !may_repeat || offsets.is_empty() {
            self.poll_again(left_ms.max(0) + 1);
            return Ok(false);
        }

        // Only consecutive offsets are read, because the messages in the gaps are acknowledged.
        let from = offsets[0];
        let count = offsets.iter().zip(from..).take_while(|(offset, next)| *offset == next).count();
        let limits = GetLimits { count: count.min(self.remaining.count), ..self.remaining };
        let Some(result) = self.read(source.queue, from, limits, &mut Vec::new())? else {
            self.await_archive();
            return Ok(false);
        };
        if !self.has_space_for(&result, count as i64) {
            return Ok(false);
        }

        let batch = Batch::new(source.queue, from, &result);
        let buffer = &self.pops.buffer;
        let new = Receipt { start_offset: from, ..self.popped.receipt };
        let is_taken = source.cursor.with(|state| {
            if !state.holds(old, from) {
                return false;
            }

            // The stored offset does not move back for a message that the master delivered.
            let mut held_since_ms = None;
            // The read has also passed the messages that were deleted or no longer match the filter.
            for &offset in offsets.iter().filter(|offset| **offset < result.next_offset) {
                held_since_ms = state.ack(buffer, old, offset).or(held_since_ms);
            }

            if batch.offsets.is_empty() {
                return false;
            }
            // The offsets of an LMQ come from message properties, so they may be unsorted.
            let mut repeated = batch.offsets.clone();
            repeated.sort_unstable();
            state.open(buffer, new, repeated, held_since_ms);
            true
        });

        if is_taken {
            self.add(source, batch, &result);
        } else if self.pop.contested.is_some() {
            self.poll_again(CONTESTED_POLL_MS as i64);
        } else {
            self.poll_again(1);
        }
        Ok(is_taken)
    }

    /// At an acting master: whether the group is before the start of the local queue. A new slave lacks messages that its
    /// master has, so the group waits for the master, as one that pulls does.
    #[cold]
    fn lacks_next(&self, Source { queue, cursor }: &Source<'_>) -> bool {
        cursor.with(|state| state.next).is_some_and(|next| next < queue.min_offset())
    }

    /// Whether messages may be popped from the queue now.
    fn is_open(&mut self, state: &State) -> bool {
        let pops = self.pops;
        if !pops.term.is_serving() {
            return false;
        }

        let config = &pops.core.settings().broker;
        let is_full =
            config.enable_pop_message_threshold && state.in_flight as u64 > config.pop_inflight_message_threshold;
        self.popped.is_held_back |= is_full;
        !is_full
    }

    #[cold]
    fn await_archive(&mut self) {
        self.popped.has_archived = true;
        self.popped.is_held_back = true;
    }

    fn poll_again(&mut self, after_ms: i64) {
        self.popped.again_ms = Some(self.popped.again_ms.unwrap_or(i64::MAX).min(after_ms));
    }

    /// Sets the group's first offset.
    fn begin(&self, Source { queue, cursor }: &Source<'_>) -> io::Result<()> {
        let pops = self.pops;
        let offset = start_offsets::begin(&pops.consumers, &cursor.group, queue, self.pop.request.start, self.mode)?;
        // The cursor is no longer in the table if the offsets were deleted meanwhile.
        cursor.begin(&pops.core.offsets, offset, pops.core.now_ms());

        // After a crash or an election the group must not start again at a later offset than it has popped.
        pops.core.persister.changed(Table::Offsets);
        quorum::on_confirmation(&pops.core, Scope::Metadata, drop);
        Ok(())
    }

    /// Makes the messages invisible; `false` when another pop has taken them, or the cursor has moved past them.
    fn claim(&mut self, state: &mut State, batch: &Batch, next_offset: i64) -> bool {
        if state.next != Some(batch.start_offset) || !self.is_open(state) {
            return false;
        }

        // The group no longer pops in order.
        state.end_order();
        if batch.offsets.is_empty() {
            state.move_to(next_offset);
            return true;
        }

        let receipt = Receipt { start_offset: batch.start_offset, ..self.popped.receipt };
        state.pop(&self.pops.buffer, receipt, batch.offsets.clone(), next_offset);
        true
    }

    /// Adds a batch to the response.
    fn add(&mut self, Source { queue, cursor }: &Source<'_>, mut batch: Batch, result: &GetResult) {
        let pops = self.pops;
        let Pop { request, allowed, reader, .. } = self.pop;
        self.remaining.count = self.remaining.count.saturating_sub(result.count);
        self.remaining.bytes = self.remaining.bytes.saturating_sub(result.bytes);
        self.space.take(result);

        let delivery = Delivery {
            group: &allowed.group,
            queue,
            progress: Some(&cursor.progress),
            from: batch.start_offset,
            result,
            took: Duration::ZERO,
        };
        reader.account(&pops.consumers, &delivery);

        let config = &pops.core.settings().broker;
        let origin = request.target.topic.as_str();
        let is_renamed = if queue.topic == origin {
            // A consumer that has not asked for order looks for the count of its attempts in the record.
            !batch.counts.is_empty() && !request.asks_for_order
        } else {
            request.kind == Kind::Pop && !config.pop_response_return_actual_retry_topic
        };
        if is_renamed {
            let receipt = Receipt { start_offset: batch.start_offset, ..self.popped.receipt };
            let handle = |view: &RecordView<'_>| receipt.handle(&config.broker_name, queue, offset_in(queue, view));
            let bounds = retry_limit::bounds(pops, request);
            // If renaming fails, send the records as stored, which clients also accept.
            if let Some(renamed) = as_retries(&batch, origin, handle, bounds) {
                batch.slices = renamed;
            }
        }
        self.popped.batches.push(batch);
    }
}

impl Batch {
    pub(crate) fn new(queue: &Arc<Queue>, start_offset: i64, result: &GetResult) -> Batch {
        let offsets = Batch::offsets_of(queue, start_offset, result);
        Batch { queue: queue.clone(), start_offset, offsets, counts: BTreeMap::new(), slices: result.slices.to_vec() }
    }

    /// The offsets of the messages that were read from `start_offset` on.
    #[inline]
    fn offsets_of(queue: &Queue, start_offset: i64, result: &GetResult) -> Vec<i64> {
        let is_unfiltered = result.next_offset - start_offset == result.count as i64;
        if is_unfiltered && queue.queue_type == QueueType::Simple {
            // The offsets are consecutive, so no record needs to be parsed.
            return (start_offset..result.next_offset).collect();
        }
        records(&result.slices).map(|view| offset_in(queue, &view)).collect()
    }
}

/// Applies [`retry::under_origin`] to each record, with its `handle` and its count. `None` if that fails for one of them.
fn as_retries(
    batch: &Batch,
    origin: &str,
    handle: impl Fn(&RecordView<'_>) -> String,
    bounds: retry_limit::Bounds,
) -> Option<Vec<Bytes>> {
    let mut renamed = Vec::new();
    for stored in &batch.slices {
        for mut view in records(slice::from_ref(stored)) {
            if let Some(count) = batch.counts.get(&offset_in(&batch.queue, &view)) {
                view.reconsume_times = *count;
            }
            renamed.push(retry::under_origin(stored, &view, origin, &handle(&view), bounds)?);
        }
    }
    Some(renamed.into_flattened())
}

fn records(slices: &[Bytes]) -> impl Iterator<Item = RecordView<'_>> {
    slices.iter().flat_map(|slice| {
        let mut rest: &[u8] = slice;
        std::iter::from_fn(move || {
            let view = RecordView::parse(rest).ok()?;
            rest = &rest[view.size..];
            Some(view)
        })
    })
}
