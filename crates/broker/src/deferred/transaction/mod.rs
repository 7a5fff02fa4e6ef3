//! Transactions: half messages wait in the queue of RMQ_SYS_TRANS_HALF_TOPIC until their producer ends them.
//!
//! An ended half message is listed by an op message in RMQ_SYS_TRANS_OP_HALF_TOPIC; the others are checked with their
//! producers ([`checker`]). The progress in both queues is stored as the consumer offsets of the group
//! CID_RMQ_SYS_TRANS. In memory, an ended half message is one bit. Java:
//! `transaction/queue/TransactionalMessageServiceImpl.java`, `transaction/queue/TransactionalMessageBridge.java`.
//!
//! Unlike in RocketMQ, op messages are written at the end of the turn rather than seconds later, and a repeated commit
//! does not deliver the message twice. Ending any copy of a half message that was appended again for a check ends all
//! of them. As in RocketMQ, the producer's own commit still counts after a check has rolled it back. Both hold after a
//! crash.

mod check_request;
pub(crate) mod checker;
mod copies;
mod dispatcher;
mod ended_set;
mod rest;
mod superseded;
mod undecided;
pub(crate) mod verdict;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::iter::successors;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use raptormq_protocol::message::properties::{self, name};
use raptormq_store::{NewMessage, PutStatus, Queue, QueueNameError, Slot, Staging, Store};

use self::copies::{Copies, TRANSACTIONS_MAX};
use self::ended_set::Ended;
use self::undecided::Undecided;
use super::repeats::EarlierDeliveries;
use super::{Deferred, redelivery};
use crate::core::Core;
use crate::core::term::{MasterTerm, TermSlot};
use crate::metadata::names;
use crate::metadata::offsets::Offsets;

/// The group whose offsets record the progress in the half and op queues.
pub(crate) const GROUP: &str = names::TRANSACTION_GROUP;
/// The tag of an op message.
const OP_TAGS: &str = "d";
/// Separates the offsets in an op message. RocketMQ before 5.1 reads only one that has a single offset and no separator.
const OP_SEPARATOR: char = ',';
/// The number of done half messages for which it is remembered whether they were ended (128 KiB of bits), because a
/// repeated commit may arrive late.
const DONE_RETAINED_COUNT: i64 = 1 << 20;
/// Maximum wait for the recovery of the op messages.
const KNOWN_WAIT_MAX: Duration = Duration::from_secs(3);

/// The half and op queues.
pub(crate) struct Transactions {
    pub(crate) half: Arc<Queue>,
    op: Arc<Queue>,
    pub(crate) current: TermSlot<TransactionTerm>,
}

/// The state that a master derives from the two queues.
pub(crate) struct TransactionTerm {
    pub(crate) term: Arc<MasterTerm>,
    /// A commit among these may lack its op message.
    pub(crate) earlier: EarlierDeliveries,
    half: Arc<Queue>,
    op: Arc<Queue>,
    state: Mutex<State>,
    /// Signalled when the op messages of earlier runs have been read.
    known: Condvar,
    /// From the last round of checks.
    pub(crate) undecided: Mutex<Undecided>,
}

#[derive(Debug)]
struct State {
    ended: Ended,
    /// The half messages that an op message lists as [`superseded`].
    superseded: Ended,
    /// The op messages of earlier runs were read.
    is_known: bool,
    /// Half messages that are being ended in a turn that is still running.
    pending: HashSet<i64>,
    /// The op messages that are not done: their offset, and the highest half message offset that they list.
    ops: BTreeMap<i64, i64>,
    copies: Copies,
    /// The rounds have inspected the half messages before this one.
    inspected_end: i64,
    /// Those among them that [rest](rest). The others are done.
    resting: BTreeSet<i64>,
    /// Maps the offset of a half message to that of the producer's next attempt to send it.
    retries: HashMap<i64, i64>,
    /// The inverse of `retries`.
    retried: HashMap<i64, i64>,
    /// The half messages that a check has rolled back, and that their producers may still commit. At most
    /// [`TRANSACTIONS_MAX`], the newest.
    revocable: BTreeSet<i64>,
}

/// A half message that a turn ends: the offsets of all its copies and, for a commit, the staged message.
pub(crate) struct End {
    /// Where the half message was claimed.
    pub(crate) transactions: Arc<TransactionTerm>,
    pub(crate) half_offsets: Vec<i64>,
    pub(crate) slot: Option<Slot>,
    /// A check has rolled it back. The op message then omits the first half message, so that the next master accepts
    /// its producer's commit. The stored offset passes that one, or it is listed as [`superseded`].
    pub(crate) is_revocable: bool,
}

impl Transactions {
    /// Opens both queues.
    pub(crate) fn new(store: &Store) -> Result<Transactions, QueueNameError> {
        let half = store.queue_or_create(names::TRANS_HALF_TOPIC, 0)?;
        let op = store.queue_or_create(names::TRANS_OP_HALF_TOPIC, 0)?;
        Ok(Transactions { half, op, current: TermSlot::default() })
    }

    /// The first half message that the checks have not passed.
    pub(crate) fn first_not_done(&self, offsets: &Offsets) -> i64 {
        done(offsets, &self.half)
    }

    /// The properties of a half message that name its destination.
    pub(crate) fn routing(topic: &str, queue_id: i32, unique_key: &str) -> String {
        let mut text = String::new();
        if !unique_key.is_empty() {
            properties::append(&mut text, name::TRANSACTION_ID, unique_key);
        }
        properties::append(&mut text, name::REAL_TOPIC, topic);
        properties::append(&mut text, name::REAL_QID, &queue_id.to_string());
        text
    }
}

impl TransactionTerm {
    /// The [`checker`] recovers the state from the queues.
    pub(crate) fn new(deferred: &Deferred, term: Arc<MasterTerm>) -> TransactionTerm {
        let Transactions { half, op, .. } = &deferred.transactions;
        let state = Mutex::new(State::new(done(&deferred.core.offsets, half)));
        let earlier = EarlierDeliveries::new(&deferred.core);
        TransactionTerm {
            term,
            earlier,
            half: Arc::clone(half),
            op: Arc::clone(op),
            state,
            known: Condvar::new(),
            undecided: Mutex::default(),
        }
    }

    /// Whether recovery is complete. Before that, a repeated end would be mistaken for the first.
    pub(crate) fn is_known(&self) -> bool {
        self.state.lock().is_known
    }

    /// Waits for recovery, at most as long as a client waits for its response.
    pub(crate) fn wait_until_recovered(&self) {
        let mut state = self.state.lock();
        self.known.wait_while_for(&mut state, |state| !state.is_known, KNOWN_WAIT_MAX);
    }

    /// Records that all op messages of earlier runs have been read.
    fn note_known(&self) {
        self.state.lock().is_known = true;
        self.known.notify_all();
    }

    /// Records that the half message at `retry` repeats the one at `first`. A commit of either then ends both. A rollback
    /// ends only its own, because the producer rolls back an attempt to which it has had no response.
    pub(crate) fn link_attempts(&self, first: i64, retry: i64) {
        let mut state = self.state.lock();
        if !state.ended.contains(first) && state.retries.len() < TRANSACTIONS_MAX && first < retry {
            state.retries.insert(first, retry);
            state.retried.insert(retry, first);
        }
    }

    /// Claims a half message in order to end it, and returns the offsets of all its copies, oldest first. `None` if it
    /// is ended or claimed.
    ///
    /// A check may overtake a slow local transaction. So the rollback of a copy, which only a check names, does not
    /// prevent a commit of the first half message.
    pub(crate) fn claim(&self, half_offset: i64, is_commit: bool) -> Option<Vec<i64>> {
        let mut state = self.state.lock();
        let claimed = state.claim(half_offset);
        let was_revocable = state.revocable.remove(&half_offset);
        if is_commit {
            if was_revocable && claimed.is_none() {
                return Some(vec![half_offset]);
            }
            return claimed;
        }

        let claimed = claimed?;
        if let Some(&first) = claimed.first()
            && first != half_offset
        {
            state.revocable.insert(first);
            if state.revocable.len() > TRANSACTIONS_MAX {
                state.revocable.pop_first();
            }
        }
        Some(claimed)
    }

    /// Adds the other open attempts of its send to a claimed half message that is being committed.
    pub(crate) fn claim_attempts(&self, half_offsets: &mut Vec<i64>) {
        let mut state = self.state.lock();
        let linked = |links: &HashMap<i64, i64>| {
            Vec::from_iter(successors(half_offsets.first().copied(), |offset| links.get(offset).copied()).skip(1))
        };
        let attempts = [linked(&state.retried), linked(&state.retries)].concat();

        for attempt in attempts {
            if let Some(copies) = state.claim(attempt) {
                half_offsets.extend(copies);
            }
        }
    }

    /// The offsets of the open half messages; empty until recovery is complete.
    pub(crate) fn open(&self, offsets: &Offsets) -> impl Iterator<Item = i64> {
        self.open_among(done(offsets, &self.half)..self.half.max_offset())
    }

    /// Like [`TransactionTerm::open`], for some of the half messages that are not done.
    pub(crate) fn open_among(&self, half_offsets: Range<i64>) -> impl Iterator<Item = i64> {
        /// Half messages that are inspected while holding the lock once.
        const STEP: usize = 256;
        let end = half_offsets.end;
        half_offsets.step_by(STEP).flat_map(move |first| {
            let state = self.state.lock();
            let is_open = |offset: &i64| state.is_known && state.is_open(*offset) && !state.copies.is_copied(*offset);
            Vec::from_iter((first..end).take(STEP).filter(is_open))
        })
    }

    /// Whether the transaction of a half message is open; `None` until recovery is complete.
    pub(crate) fn is_open(&self, offsets: &Offsets, half_offset: i64) -> Option<bool> {
        let done = done(offsets, &self.half);
        let state = self.state.lock();
        if !state.is_known {
            return None;
        }

        let newest = state.copies.newest(half_offset);
        Some(newest >= done && state.is_open(newest) && !state.ended.contains(half_offset))
    }

    fn is_ended(&self, half_offset: i64) -> bool {
        self.state.lock().ended.contains(half_offset)
    }

    /// Whether the half message was appended again.
    fn is_copied(&self, half_offset: i64) -> bool {
        self.state.lock().copies.is_copied(half_offset)
    }

    fn is_superseded(&self, half_offset: i64) -> bool {
        self.state.lock().superseded.contains(half_offset)
    }

    fn is_pending(&self, half_offset: i64) -> bool {
        self.state.lock().pending.contains(&half_offset)
    }

    /// Releases half messages that were claimed but not ended.
    pub(crate) fn release(&self, half_offsets: &[i64]) {
        let mut state = self.state.lock();
        for offset in half_offsets {
            state.pending.remove(offset);
        }

        // Only a commit that revokes a rollback claims an ended half message. The producer may repeat it.
        if let Some(&first) = half_offsets.first()
            && state.ended.contains(first)
        {
            state.revocable.insert(first);
        }
    }

    /// Appends op messages for the ended half messages.
    fn write_ops(&self, deferred: &Deferred, ops: &mut Staging, ends: &[End]) {
        ops.clear();
        let staged = self.stage_ops(&deferred.core, ops, ends);
        append_ops(deferred, ops);

        for (slot, offsets) in staged {
            let placed = ops.placed(slot);
            if placed.status == PutStatus::PutOk {
                self.note(placed.queue_offset, &offsets);
            } else {
                if !deferred.core.is_fenced() {
                    tracing::error!("cannot append an op message; its transactions will be checked again");
                }
                self.release(&offsets);
            }
        }
    }

    /// Stages the op messages, and returns each with the half messages that it ends.
    fn stage_ops(&self, core: &Core, ops: &mut Staging, ends: &[End]) -> Vec<(Slot, Vec<i64>)> {
        let max_bytes = core.settings().broker.transaction_op_msg_max_size as usize;
        let mut staged = Vec::new();
        let mut stage = |text: String, offsets: Vec<i64>| match ops.put(&self.op, &op_message(core, text.as_bytes())) {
            Ok(slot) => staged.push((slot, offsets)),
            Err(error) => {
                tracing::error!(%error, "cannot stage an op message; its transactions will be checked again");
                self.release(&offsets);
            }
        };

        let mut offsets = Vec::new();
        let mut text = String::new();
        for end in ends {
            for (index, offset) in end.half_offsets.iter().enumerate() {
                offsets.push(*offset);
                if index == 0 && end.is_revocable {
                    continue;
                }

                if !text.is_empty() {
                    text.push(OP_SEPARATOR);
                }
                text.push_str(&offset.to_string());

                // The copies of a half message end together, unless the limit leaves no space for a second offset.
                let may_split = index + 1 == end.half_offsets.len() || max_bytes <= 1;
                if text.len() >= max_bytes && may_split {
                    stage(std::mem::take(&mut text), std::mem::take(&mut offsets));
                }
            }
        }
        if !offsets.is_empty() {
            stage(text, offsets);
        }
        staged
    }

    /// Applies an op message to the state.
    fn note(&self, op_offset: i64, half_offsets: &[i64]) {
        let half_end = self.half.max_offset();
        let mut state = self.state.lock();
        // An op message that lists nothing is done when its predecessors are.
        let highest = half_offsets.iter().copied().filter(|offset| *offset < half_end).max().unwrap_or(-1);
        state.ops.insert(op_offset, highest);

        for offset in half_offsets {
            state.pending.remove(offset);
            // An offset beyond the queue could grow the bit set without bound.
            if *offset < half_end {
                state.ended.insert(*offset);
            }
        }
    }

    /// Applies an op message that lists [`superseded`] half messages.
    fn note_superseded(&self, op_offset: i64, half_offsets: &[i64]) {
        let half_end = self.half.max_offset();
        let mut state = self.state.lock();
        let mut highest = -1;
        for &offset in half_offsets.iter().filter(|offset| **offset < half_end) {
            state.superseded.insert(offset);
            highest = highest.max(offset);
        }
        state.ops.insert(op_offset, highest);
    }

    /// Applies an op message of an earlier run.
    fn note_stored(&self, op_offset: i64, body: &[u8]) {
        let superseded = superseded::parse(body);
        if superseded.is_empty() {
            self.note(op_offset, &parse_op_body(body));
        } else {
            self.note_superseded(op_offset, &superseded);
        }
    }
}

fn append_ops(deferred: &Deferred, ops: &mut Staging) {
    let store = &deferred.core.store;
    if !store.is_writeable() {
        // A commit may have taken the last space for deliveries, and would be repeated without its op message.
        store.append_to_reserve(ops);
    } else {
        redelivery::append(deferred, ops);
    }
}

/// Records the ended half messages, after the committed messages in `staging` were appended: an op message without
/// its message would lose it. Those whose message could not be stored stay open.
pub(crate) fn record_ends(deferred: &Deferred, mut ends: Vec<End>, staging: &Staging, ops: &mut Staging) {
    ends.retain(|end| {
        let is_stored = end.slot.is_none_or(|slot| staging.placed(slot).status == PutStatus::PutOk);
        if !is_stored {
            end.transactions.release(&end.half_offsets);
            return false;
        }
        // After its term, the offset may be that of another half message.
        !end.transactions.term.is_over()
    });

    if let Some(first) = ends.first() {
        first.transactions.write_ops(deferred, ops, &ends);
    }
}

impl State {
    /// The initial state, in which only the half messages before `half_done` are known to be done.
    fn new(half_done: i64) -> State {
        State {
            ended: Ended::new(half_done),
            superseded: Ended::new(half_done),
            is_known: false,
            pending: HashSet::new(),
            ops: BTreeMap::new(),
            copies: Copies::new(half_done),
            inspected_end: half_done,
            resting: BTreeSet::new(),
            retries: HashMap::new(),
            retried: HashMap::new(),
            revocable: BTreeSet::new(),
        }
    }

    /// Whether the half message is neither ended, superseded nor done.
    fn is_open(&self, half_offset: i64) -> bool {
        if self.ended.contains(half_offset) || self.superseded.contains(half_offset) {
            return false;
        }
        half_offset >= self.inspected_end || self.resting.contains(&half_offset)
    }

    /// The first half message from `half_offset` on that rests, or that no round has inspected.
    fn next_to_inspect(&self, half_offset: i64) -> i64 {
        self.resting.range(half_offset..).next().copied().unwrap_or(half_offset.max(self.inspected_end))
    }

    /// Records that a round has passed these half messages, and has left those in `resting` where they are.
    fn note_inspected(&mut self, half_offsets: Range<i64>, resting: &[i64]) {
        self.resting.extract_if(half_offsets.clone(), |_| true).for_each(drop);
        self.resting.extend(resting);
        self.inspected_end = self.inspected_end.max(half_offsets.end);
    }

    /// Whether the half message is ended, or claimed by a turn that is ending it.
    fn is_taken(&self, half_offset: i64) -> bool {
        self.ended.contains(half_offset) || self.pending.contains(&half_offset)
    }

    fn claim(&mut self, half_offset: i64) -> Option<Vec<i64>> {
        let newest = self.copies.newest(half_offset);
        if self.is_taken(half_offset) || self.is_taken(newest) {
            return None;
        }

        // Include the earlier copies: after a restart the checks may begin there.
        let offsets = self.copies.all(half_offset);
        self.pending.extend(&offsets);
        Some(offsets)
    }

    /// Forgets the links between attempts of which one has its newest copy before `half_offset`.
    fn forget_retries_before(&mut self, half_offset: i64) {
        self.retries.retain(|first, retry| self.copies.newest(*first).min(self.copies.newest(*retry)) >= half_offset);
        self.retried.retain(|_, first| self.retries.contains_key(first));
    }

    /// Marks all half messages before `half_offset` as done. Returns the first op message from `op_offset` on that is
    /// not done.
    fn advance(&mut self, half_offset: i64, op_offset: i64) -> i64 {
        self.ended.advance(half_offset - DONE_RETAINED_COUNT);
        self.superseded.advance(half_offset);

        let mut first = op_offset;
        while let Some((offset, highest)) = self.ops.first_key_value()
            && *offset <= first
            && *highest < half_offset
        {
            first = first.max(*offset + 1);
            self.ops.pop_first();
        }
        first
    }
}

/// The first message of the queue that is not done.
fn done(offsets: &Offsets, queue: &Queue) -> i64 {
    let persisted = offsets.get(GROUP, &queue.topic, queue.queue_id).unwrap_or_else(|| queue.min_offset());
    persisted.clamp(queue.min_offset(), queue.max_offset())
}

fn op_message<'a>(core: &Core, body: &'a [u8]) -> NewMessage<'a> {
    /// The properties of RocketMQ's op messages.
    const PROPERTIES: &[&str] = &["WAIT\u{1}true\u{2}TAGS\u{1}d\u{2}"];
    debug_assert!(PROPERTIES[0].contains(OP_TAGS), "an op message must carry the op tag");
    core.system_message(body, PROPERTIES)
}

/// The half messages that an op message lists as ended.
fn parse_op_body(body: &[u8]) -> Vec<i64> {
    let text = std::str::from_utf8(body).unwrap_or_default();
    text.split(OP_SEPARATOR).filter_map(|offset| offset.trim().parse().ok()).filter(|offset| *offset >= 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state() -> State {
        State { is_known: true, ..State::new(10) }
    }

    #[test]
    fn a_half_stays_ended_when_the_checks_have_passed_it() {
        let mut state = State::new(0);
        state.ended.insert(1);
        state.advance(2, 0);
        assert!(state.ended.contains(1) && !state.ended.contains(0));
        state.advance(2 + DONE_RETAINED_COUNT, 0);
        assert!(!state.ended.contains(1));
    }

    #[test]
    fn single_and_batched_op_messages_are_read() {
        assert_eq!(parse_op_body(b"17"), [17]);
        assert_eq!(parse_op_body(b"1,2,30,"), [1, 2, 30]);
        assert!(parse_op_body(b"1,x,-4,\xff").is_empty());
        assert_eq!(parse_op_body(b"1,x,-4,"), [1]);
    }

    #[test]
    fn an_op_message_is_done_when_all_before_it_are() {
        let mut state = state();
        state.ops.extend([(5, 12), (6, 11), (7, 20)]);
        assert_eq!(state.advance(12, 5), 5);
        assert_eq!(state.advance(13, 5), 7);
        assert_eq!(state.advance(20, 7), 7);
        assert_eq!(state.advance(21, 7), 8);
    }
}
