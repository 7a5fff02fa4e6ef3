//! Transaction checks: queries producers about the transactions that they left open.
//!
//! Every `transactionCheckInterval`, a round scans the half messages from the first one that is not done, skipping the
//! ended ones. One that is old enough is appended to the queue again, and the [`Dispatcher`] sends its check. The round
//! ends at the first one that is too young. It runs in steps, so that it does not block delayed messages.
//!
//! A copy [rests](rest) in its place during the pause before its next check, and while no producer takes a check. Only
//! with a written `transactionCheckMax`, one that was checked too often moves to TRANS_CHECK_MAX_TIME_TOPIC.
//!
//! When retention waits for half messages, an extra round carries them forward: it appends them again, without a check.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_config::BrokerSettings;
use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_store::{NewMessage, PutStatus, Queue, ReadError, Slot, Staging, Store, is_damage_error};

use super::copies::TRANSACTIONS_MAX;
use super::dispatcher::{Audience, Dispatcher, check_count};
use super::rest::{self, PROMPT_CHECK_COUNT, REST_MAX};
use super::undecided::Undecided;
use super::verdict::{Verdict, check_limit, decide, is_copy, is_overage, postponed, unchecked};
use super::{GROUP, TransactionTerm, done, superseded};
use crate::consume::long_polling;
use crate::core::Core;
use crate::deferred::{Deferred, redelivery};
use crate::metadata::names;
use crate::metadata::offsets::QueueOffset;

/// Maximum number of half or op messages that a step reads.
const STEP_COUNT_MAX: usize = 64;
/// A step ends after this many bytes, because it holds a copy of each half message in memory.
const STEP_BYTES_MAX: usize = 256 << 10;
/// Maximum number of ended half messages that a step skips. Skipping is cheap.
const SKIPPED_MAX: usize = 65_536;
/// Maximum duration of a round, after it has passed the resting half messages.
const ROUND_MAX: Duration = Duration::from_secs(60);
/// The delay before a retry, and between two checks of the flushed offset.
const RETRY_MS: i64 = 1_000;

/// Runs the rounds. A term has one.
pub(crate) struct Checker {
    transactions: Arc<TransactionTerm>,
    staging: Staging,
    /// The next op message to read for recovery; `None` once all are read.
    ops_from: Option<i64>,
    /// The recovery search for copies of open half messages; `None` once it is complete.
    search: Option<CopySearch>,
    /// The first half message and the first op message that are not done.
    half_done: i64,
    op_done: i64,
    /// The current round.
    round: Option<Round>,
    next_round_ms: i64,
    /// The size of the open half messages that the last round has found.
    open_bytes: u64,
    /// The [`superseded`] half messages behind a resting one that have no op message yet.
    unlisted: Vec<i64>,
    /// When carrying forward last stopped short.
    carry_failed_at: Option<Instant>,
    /// The offsets that a round has reached, to be committed once the log is flushed.
    pending_offsets: Option<PendingOffsets>,
    dispatcher: Dispatcher,
}

struct Round {
    started_ms: i64,
    /// The end of the queue at the start. Store timestamps cannot identify newer messages: they may be ahead of the
    /// clock.
    end: i64,
    position: i64,
    /// The round only carries the half messages before `end` forward.
    is_carrying: bool,
    /// With tiered storage, the log offset at which it ends.
    log_limit: Option<i64>,
    /// The size of the open half messages so far.
    open_bytes: u64,
    undecided: Undecided,
}

impl Round {
    fn new(started_ms: i64, offsets: Range<i64>, is_carrying: bool) -> Round {
        Round {
            started_ms,
            end: offsets.end,
            position: offsets.start,
            is_carrying,
            log_limit: None,
            open_bytes: 0,
            undecided: Undecided::default(),
        }
    }

    /// How much the round may still append. Checks leave half of the disk's space to the commits that they cause.
    fn bytes_left(&mut self, store: &Store) -> i64 {
        let Some(left) = store.due_bytes_left() else { return i64::MAX };
        if self.is_carrying {
            return i64::MAX;
        }

        let log_end = store.log_max_offset();
        let log_limit = *self.log_limit.get_or_insert(log_end + left / 2);
        log_limit - log_end
    }
}

#[derive(Clone, Copy)]
struct PendingOffsets {
    half: i64,
    /// Lags by one round, so that neither offset is too far ahead if the table is persisted between the two commits.
    op: i64,
    log_end: i64,
}

/// How a round continues with a half message that stays open.
struct Renewal {
    /// The properties of its next copy.
    text: String,
    /// A producer gets a check for that copy.
    is_checked: bool,
    /// How long it may rest before that.
    rest: Duration,
}

/// A half message that a step has staged.
struct Staged {
    position: i64,
    slot: Slot,
    /// The record and its new properties, if a check is to be sent.
    check: Option<(bytes::Bytes, String)>,
    /// The message is appended to the half queue again, rather than discarded.
    is_copy: bool,
}

impl Checker {
    pub(crate) fn new(deferred: &Arc<Deferred>, transactions: Arc<TransactionTerm>, now_ms: i64) -> Checker {
        let core = &*deferred.core;
        let op_done = done(&core.offsets, &deferred.transactions.op);
        Checker {
            transactions,
            staging: core.store.staging().for_stored(),
            ops_from: Some(op_done),
            search: Some(CopySearch {
                position: done(&core.offsets, &deferred.transactions.half),
                end: deferred.transactions.half.max_offset(),
                last: HashMap::new(),
            }),
            half_done: done(&core.offsets, &deferred.transactions.half),
            op_done,
            round: None,
            next_round_ms: now_ms + interval_ms(&core.settings()),
            open_bytes: 0,
            unlisted: Vec::new(),
            carry_failed_at: None,
            pending_offsets: None,
            dispatcher: Dispatcher::new(deferred),
        }
    }

    /// Does a bounded amount of due work, and returns when to call again.
    pub(crate) fn step(&mut self, deferred: &Deferred, now_ms: i64) -> i64 {
        self.dispatcher.collect_confirmations(&self.transactions);
        let round_due_ms = self.step_rounds(deferred, now_ms);
        round_due_ms.min(self.dispatcher.step(deferred, &self.transactions, now_ms))
    }

    fn step_rounds(&mut self, deferred: &Deferred, now_ms: i64) -> i64 {
        if let Some(from) = self.ops_from {
            return self.read_ops(deferred, from, now_ms);
        }
        if let Some(search) = &mut self.search {
            let has_more = match search.step(deferred, &self.transactions) {
                Ok(has_more) => has_more,
                Err(error) => {
                    tracing::error!(%error, "cannot read a half message; will retry");
                    return now_ms + RETRY_MS;
                }
            };
            if has_more {
                return now_ms;
            }
            self.search = None;
        }

        self.commit_offsets(deferred, deferred.core.store.watermarks().flushed.value());

        if self.round.is_none() {
            self.round = self.carrying_round(deferred, now_ms);
        }
        if self.round.is_none() {
            // The clock may have been set back.
            self.next_round_ms = self.next_round_ms.min(now_ms + interval_ms(&deferred.core.settings()));
            if now_ms < self.next_round_ms {
                let commit_ms = if self.pending_offsets.is_some() { now_ms + RETRY_MS } else { i64::MAX };
                return self.next_round_ms.min(commit_ms);
            }

            let end = deferred.transactions.half.max_offset();
            self.round = Some(Round::new(now_ms, self.half_done..end, false));
            self.dispatcher.begin_round();
        }

        let continues = self.step_round(deferred, now_ms);
        if continues {
            return now_ms;
        }
        self.end_round(deferred, now_ms);
        self.next_round_ms
    }

    /// The round that empties the commit log file which retention waits for, if one is needed.
    fn carrying_round(&self, deferred: &Deferred, now_ms: i64) -> Option<Round> {
        if self.carry_failed_at.is_some_and(|at| at.elapsed() < Duration::from_millis(RETRY_MS as u64)) {
            return None;
        }

        let store = &deferred.core.store;
        // `broker-pending` reads the same entries, and reports an error.
        let offsets =
            store.offsets_in_log(&deferred.transactions.half, self.half_done, 0..store.carries_before()).ok()?;
        if offsets.is_empty() {
            return None;
        }
        Some(Round::new(now_ms, self.half_done..offsets.end, true))
    }

    fn is_carrying(&self) -> bool {
        self.round.as_ref().is_some_and(|round| round.is_carrying)
    }

    /// Commits all offsets at shutdown, when the whole log is about to be flushed.
    pub(crate) fn end(&mut self, deferred: &Deferred) {
        self.pending_offsets = Some(PendingOffsets { half: self.half_done, op: self.op_done, log_end: 0 });
        self.commit_offsets(deferred, 0);
    }

    fn commit_offsets(&mut self, deferred: &Deferred, flushed: i64) {
        let Some(pending) = self.pending_offsets else { return };
        if pending.log_end > flushed {
            return;
        }
        self.pending_offsets = None;

        let half = &deferred.transactions.half;
        let op = &deferred.transactions.op;
        let now_ms = deferred.core.now_ms();
        deferred.core.offsets.commit(GROUP, &half.topic, QueueOffset::new(half.queue_id, pending.half), now_ms);
        deferred.core.offsets.commit(GROUP, &op.topic, QueueOffset::new(op.queue_id, pending.op), now_ms);
    }

    /// Reads op messages of earlier runs.
    fn read_ops(&mut self, deferred: &Deferred, from: i64, now_ms: i64) -> i64 {
        let op = &deferred.transactions.op;
        let entries = match deferred.core.store.entries(op, from, STEP_COUNT_MAX) {
            Ok(entries) => entries,
            Err(error) => {
                tracing::error!(%error, "cannot read the transaction op queue; will retry");
                return now_ms + RETRY_MS;
            }
        };

        for (offset, entry) in (from..).zip(&entries) {
            let record = match deferred.core.store.record_of_entry(op, offset, entry) {
                Ok(record) => record,
                Err(ReadError::Io(error)) if is_damage_error(&error) => {
                    tracing::error!(offset, "a transaction op message is damaged; its transactions are checked again");
                    bytes::Bytes::new()
                }
                Err(ReadError::Io(error)) => {
                    tracing::error!(%error, "cannot read a transaction op message; will retry");
                    self.ops_from = Some(offset);
                    return now_ms + RETRY_MS;
                }
                Err(error) => {
                    tracing::error!(offset, %error, "transaction op message is no longer in the commit log");
                    bytes::Bytes::new()
                }
            };
            let body = RecordView::parse(&record).map(|view| view.body).unwrap_or_default();
            self.transactions.note_stored(offset, body);
        }

        if entries.is_empty() {
            self.ops_from = None;
            self.transactions.note_known();
        } else {
            self.ops_from = Some(from + entries.len() as i64);
        }
        now_ms
    }

    /// Inspects a batch of half messages; `false` if the round is complete.
    fn step_round(&mut self, deferred: &Deferred, now_ms: i64) -> bool {
        let Some(round) = &mut self.round else { return false };
        let half = &deferred.transactions.half;
        let from = round.position;
        // The resting half messages come first in every round, and must not use up the time of the others.
        if from < self.transactions.state.lock().inspected_end {
            round.started_ms = now_ms;
        }
        if now_ms - round.started_ms > ROUND_MAX.as_millis() as i64 {
            return false;
        }

        let first = self.transactions.state.lock().next_to_inspect(from);
        let mut position = skip_ended(&self.transactions, first);
        let round_end = round.end;
        let carries_until = if round.is_carrying { round.end } else { i64::MAX };
        let bytes_left = round.bytes_left(&deferred.core.store);

        self.staging.clear();
        let mut staged: Vec<Staged> = Vec::new();
        let mut resting = Vec::new();
        let mut passed = Vec::new();
        let mut continues = true;
        for _ in 0..STEP_COUNT_MAX {
            position = self.transactions.state.lock().next_to_inspect(position);
            let is_end = position >= half.max_offset().min(carries_until) || self.staging.bytes() as i64 >= bytes_left;
            if is_end || self.transactions.is_pending(position) {
                continues = false;
                break;
            }
            if self.staging.bytes() >= STEP_BYTES_MAX {
                break;
            }

            if !self.transactions.is_ended(position) && !self.transactions.is_superseded(position) {
                match self.inspect(deferred, position, round_end) {
                    Inspection::Skipped => passed.push(position),
                    Inspection::Resting => resting.push(position),
                    Inspection::Staged(one) => {
                        passed.push(position);
                        staged.push(*one);
                    }
                    Inspection::Stop => {
                        continues = false;
                        break;
                    }
                }
            }
            position += 1;
        }

        let (reached, continues) = match self.store(deferred, &staged) {
            Ok(()) => (position, continues),
            Err(AppendError::Ended(first)) => (first, true),
            Err(AppendError::Rejected(first)) => (first, false),
        };
        if let Some(round) = &mut self.round {
            round.position = reached;
        }

        resting.retain(|offset| *offset < reached);
        self.transactions.state.lock().note_inspected(from..reached, &resting);
        self.dispatcher.forget(from..reached, &resting);

        passed.retain(|offset| *offset < reached);
        self.list_superseded(deferred, passed);
        continues
    }

    /// Writes op messages for those of the `passed` half messages that the stored offset cannot pass.
    fn list_superseded(&mut self, deferred: &Deferred, passed: Vec<i64>) {
        let half_done = self.transactions.state.lock().next_to_inspect(self.half_done);
        self.unlisted.extend(passed);
        self.unlisted.retain(|offset| *offset >= half_done);
        superseded::list(deferred, &self.transactions, &mut self.unlisted);
    }

    /// Appends the staged messages and queues their checks.
    fn store(&mut self, deferred: &Deferred, staged: &[Staged]) -> Result<(), AppendError> {
        let Some(first) = staged.first() else { return Ok(()) };
        if !self.append_unless_ended(&deferred.core.store, staged) {
            return Err(AppendError::Ended(first.position));
        }

        long_polling::wake(&deferred.consumers, &self.staging);
        if staged.iter().any(|one| one.check.is_some()) {
            self.dispatcher.await_quorum(&deferred.core);
        }

        for one in staged {
            let placed = *self.staging.placed(one.slot);
            if placed.status != PutStatus::PutOk {
                if !deferred.core.is_fenced() {
                    tracing::error!(
                        offset = one.position,
                        "cannot re-append the half message of an open transaction; will retry"
                    );
                }
                return Err(AppendError::Rejected(one.position));
            }
            if let Some((record, text)) = &one.check
                && let Ok(view) = RecordView::parse(record)
            {
                self.dispatcher.push(&view, Properties(text), &placed);
            }
        }
        Ok(())
    }

    /// Appends the staged messages and records their copies. Does nothing and returns `false` if one of them was ended
    /// or claimed in the meantime.
    fn append_unless_ended(&mut self, store: &Store, staged: &[Staged]) -> bool {
        // No half message may be ended while its copy is being appended, or the copy would be checked.
        let mut state = self.transactions.state.lock();
        if staged.iter().any(|one| state.is_taken(one.position)) {
            return false;
        }

        if self.is_carrying() {
            store.append_carried(&mut self.staging);
        } else {
            store.append_due(&mut self.staging);
        }

        for one in staged {
            let placed = self.staging.placed(one.slot);
            if placed.status != PutStatus::PutOk {
                continue;
            }
            if one.is_copy {
                state.copies.add(one.position, placed.queue_offset, one.check.is_some());
            } else {
                state.copies.note_discarded(one.position);
            }
        }
        true
    }

    /// Decides what becomes of the open half message at `position`, and stages it accordingly.
    fn inspect(&mut self, deferred: &Deferred, position: i64, round_end: i64) -> Inspection {
        // A half message that an earlier run appended again is inspected at its copy instead.
        if self.transactions.is_copied(position) {
            return Inspection::Skipped;
        }

        let record = match read(&deferred.core, &deferred.transactions.half, position) {
            Ok(record) => record,
            // The half message stays open in its place until a repair or a void, and later ones are checked meanwhile.
            Err(ReadError::Io(error)) if is_damage_error(&error) && !self.is_carrying() => return Inspection::Resting,
            Err(ReadError::Io(error)) => {
                tracing::error!(offset = position, %error, "cannot read a half message; will retry");
                return Inspection::Stop;
            }
            Err(error) => {
                tracing::error!(offset = position, %error, "half message is no longer in the commit log");
                return Inspection::Skipped;
            }
        };
        let Ok(view) = RecordView::parse(&record) else { return Inspection::Skipped };

        let mut text = view.properties();
        if let Some(count) = self.dispatcher.corrected_count(position, Properties(&text)) {
            text = properties::changed(&text, &[(name::TRANSACTION_CHECK_TIMES, Some(&count.to_string()))]).into();
        }

        // A copy from an earlier run may have been ended under its first offset.
        let first = Properties(&text).get(name::TRAN_PREPARED_QUEUE_OFFSET).and_then(|text| text.parse().ok());
        let is_ended = first.is_some_and(|first| self.transactions.is_ended(first));
        if is_ended || redelivery::is_of_earlier_topic(&deferred.core, &view) {
            return Inspection::Skipped;
        }

        let verdict = if self.is_carrying() {
            Verdict::Postpone(postponed(&view, Properties(&text)))
        } else {
            decide(&deferred.core, &view, Properties(&text), round_end)
        };
        let renewal = match verdict {
            Verdict::Young => return Inspection::Stop,
            Verdict::Discard => return self.discard(&deferred.core, &view, &text, position),
            Verdict::Check(counted) => {
                self.note_if_undecided(&deferred.core, &view, Properties(&text));
                self.renewal_for_check(deferred, &view, Properties(&text), counted)
            }
            Verdict::Postpone(text) => Renewal { text, is_checked: false, rest: REST_MAX },
        };

        if let Some(round) = &mut self.round {
            round.open_bytes += view.size as u64;
        }
        let may_rest = !self.is_carrying() && is_copy(Properties(&text));
        if may_rest && rest::continues(&deferred.core, &view, renewal.rest, self.open_bytes) {
            return Inspection::Resting;
        }

        let Renewal { text, is_checked, .. } = renewal;
        match self.staging.put(&deferred.transactions.half, &NewMessage::again(&view, &[&text])) {
            Ok(slot) => {
                let check = is_checked.then(|| (record.clone(), text));
                Inspection::Staged(Box::new(Staged { position, slot, check, is_copy: true }))
            }
            // The half message keeps its file until the next round of checks.
            Err(_) if self.is_carrying() => Inspection::Stop,
            Err(error) => {
                tracing::error!(offset = position, %error, "cannot re-append a half message; discarding it");
                self.discard(&deferred.core, &view, &text, position)
            }
        }
    }

    /// How a half message continues that is old enough for a check. `counted` is its properties with that check.
    fn renewal_for_check(
        &self,
        deferred: &Deferred,
        half: &RecordView<'_>,
        half_properties: Properties<'_>,
        counted: String,
    ) -> Renewal {
        let settings = deferred.core.settings();
        let has_limit = check_limit(&settings, half_properties).is_some();
        let waiting = || Renewal { text: unchecked(half_properties), is_checked: false, rest: REST_MAX };

        if !Audience::of(half_properties).has_producer(deferred) {
            let group = half_properties.get(name::PGROUP);
            if !has_limit || (group.is_some() && !is_overage(&deferred.core, half)) {
                return waiting();
            }
            tracing::warn!(group, "no producer is available for a transaction check; will retry");
            return Renewal { text: counted, is_checked: false, rest: Duration::ZERO };
        }
        if self.dispatcher.is_full() {
            return waiting();
        }

        let rest = if self.dispatcher.is_unsent(half.queue_offset) {
            REST_MAX
        } else if has_limit {
            Duration::ZERO
        } else {
            rest::pause(&settings, check_count(half_properties).unwrap_or(0))
        };
        Renewal { text: counted, is_checked: true, rest }
    }

    /// Counts a half message as undecided if it has been open for as long as the prompt checks take.
    fn note_if_undecided(&mut self, core: &Core, half: &RecordView<'_>, half_properties: Properties<'_>) {
        let Some(round) = &mut self.round else { return };
        let usual_ms = interval_ms(&core.settings()).saturating_mul(PROMPT_CHECK_COUNT);
        if is_copy(half_properties) && core.now_ms().saturating_sub(half.born_timestamp_ms) >= usual_ms {
            round.undecided.add(half, half_properties);
        }
    }

    /// Moves a half message to the topic for discarded transactions.
    fn discard(&mut self, core: &Core, view: &RecordView<'_>, text: &str, position: i64) -> Inspection {
        let topic = names::TRANS_CHECK_MAX_TIME_TOPIC;
        tracing::error!(
            offset = position,
            topic = Properties(text).get(name::REAL_TOPIC),
            group = Properties(text).get(name::PGROUP),
            id = Properties(text).get(name::UNIQ_KEY),
            moved_to = topic,
            "discarding an open transaction: it exceeded transactionCheckMax"
        );

        if let Err(failure) = core.group_topic(topic, 1, 0) {
            tracing::error!(topic, reason = %failure.remark, "cannot create the topic; dropping a discarded half message");
            return Inspection::Skipped;
        }
        let Some(queue) = core.queue_for_redelivery(topic, 0) else { return Inspection::Skipped };

        match self.staging.put(&queue, &NewMessage::again(view, &[text])) {
            Ok(slot) => Inspection::Staged(Box::new(Staged { position, slot, check: None, is_copy: false })),
            Err(error) => {
                tracing::error!(offset = position, %error, "cannot store a discarded half message; dropping it");
                Inspection::Skipped
            }
        }
    }

    fn end_round(&mut self, deferred: &Deferred, now_ms: i64) {
        let Some(round) = self.round.take() else { return };
        assert!(round.position >= self.half_done, "a round must not reopen the half messages that are done");
        let half_done = self.transactions.state.lock().next_to_inspect(self.half_done);

        if round.is_carrying {
            let has_stopped_short = round.position < round.end;
            self.carry_failed_at = has_stopped_short.then(Instant::now);
        } else {
            self.next_round_ms = now_ms + interval_ms(&deferred.core.settings());
            self.transactions.state.lock().forget_retries_before(half_done);

            // A round that has stopped among the resting half messages has not counted them all.
            let inspected_end = self.transactions.state.lock().inspected_end;
            if round.position >= inspected_end {
                self.open_bytes = round.open_bytes;
                self.report(round.undecided);
            }
        }

        // The copies are forgotten in steps, because commits need the lock.
        while self.transactions.state.lock().copies.forget_before(half_done) {}

        let old_half_done = self.half_done;
        let old_op_done = self.op_done;
        self.half_done = half_done;
        self.op_done = self.transactions.state.lock().advance(half_done, old_op_done);

        let has_moved = self.half_done != old_half_done || self.op_done != old_op_done;
        // A slave keeps its files until the stored offset has passed their half messages.
        let needs_commit = has_moved || deferred.transactions.first_not_done(&deferred.core.offsets) < self.half_done;
        if needs_commit && self.pending_offsets.is_none() {
            let log_end = deferred.core.store.watermarks().appended.value();
            self.pending_offsets = Some(PendingOffsets { half: self.half_done, op: old_op_done, log_end });
        }
    }

    /// Publishes a round's undecided transactions, and logs them if the last round had none.
    fn report(&self, undecided: Undecided) {
        let before = std::mem::replace(&mut *self.transactions.undecided.lock(), undecided.clone());
        if before.is_empty() && !undecided.is_empty() {
            tracing::warn!("{undecided}");
        }
    }
}

/// Finds which open half messages are copies of others, so that a transaction is not checked twice after a restart.
struct CopySearch {
    position: i64,
    /// The end of the queue at the start.
    end: i64,
    /// The last half message for each unique key, born timestamp and born host; a producer's retry has the same key.
    /// Bounded by the open transactions and by [`TRANSACTIONS_MAX`].
    last: HashMap<(Box<str>, i64, SocketAddr), i64>,
}

impl CopySearch {
    /// Reads a batch of half messages; `false` if there are no more.
    fn step(&mut self, deferred: &Deferred, transactions: &TransactionTerm) -> io::Result<bool> {
        for _ in 0..STEP_COUNT_MAX {
            self.position = skip_ended(transactions, self.position).min(self.end);
            if self.position >= self.end {
                return Ok(false);
            }

            let offset = self.position;
            match read(&deferred.core, &deferred.transactions.half, offset) {
                Ok(record) => self.note(transactions, offset, &record),
                // At worst, its transaction is checked twice after the repair.
                Err(ReadError::Io(error)) if is_damage_error(&error) => {}
                Err(ReadError::Io(error)) => return Err(error),
                Err(error) => tracing::error!(offset, %error, "half message is no longer in the commit log"),
            }
            self.position += 1;
        }
        Ok(true)
    }

    fn note(&mut self, transactions: &TransactionTerm, offset: i64, record: &[u8]) {
        let Ok(view) = RecordView::parse(record) else { return };
        let text = view.properties();
        let properties = Properties(&text);
        let Some(key) = properties.get(name::UNIQ_KEY) else { return };
        if self.last.len() >= TRANSACTIONS_MAX {
            return;
        }

        let previous = self.last.insert((key.into(), view.born_timestamp_ms, view.born_host), offset);
        if is_copy(properties)
            && let Some(previous) = previous
        {
            transactions.state.lock().copies.add(previous, offset, true);
        }
    }
}

/// Why the half messages of a step were not appended, with the offset of the first.
enum AppendError {
    /// One of them was ended in the meantime; the step is repeated.
    Ended(i64),
    /// The store rejected it.
    Rejected(i64),
}

/// The result of inspecting a half message.
enum Inspection {
    Skipped,
    Resting,
    Staged(Box<Staged>),
    Stop,
}

/// The first half message from `position` on that is not ended, skipping at most [`SKIPPED_MAX`].
fn skip_ended(transactions: &TransactionTerm, position: i64) -> i64 {
    let state = transactions.state.lock();
    let end = transactions.half.max_offset().min(position + SKIPPED_MAX as i64);
    (position..end).find(|offset| !state.ended.contains(*offset)).unwrap_or(end.max(position))
}

fn interval_ms(settings: &BrokerSettings) -> i64 {
    i64::try_from(settings.broker.transaction_check_interval).unwrap_or(i64::MAX / 2).clamp(1, i64::MAX / 2)
}

fn read(core: &Core, queue: &Arc<Queue>, offset: i64) -> Result<bytes::Bytes, ReadError> {
    match core.store.entries(queue, offset, 1)?.first() {
        Some(entry) => core.store.record_of_entry(queue, offset, entry),
        None => Err(ReadError::NotThere(offset)),
    }
}
