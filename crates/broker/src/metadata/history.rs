//! Why a group's offset has passed each message, persisted in `config/consumerHistory.json`.
//!
//! An offset passes a message that was consumed, but also one that was filtered out or skipped. So the broker records
//! each move of an offset that is not the result of consuming, and each change of a subscription. Ordinary consumption
//! records nothing. The oldest records are dropped, and the messages that they cover are then reported as unknown.

mod queue_map;
mod table;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use raptormq_protocol::heartbeat::{EXPRESSION_TAG, SUBSCRIBE_ALL};
use raptormq_protocol::state::ConsumeMode;
use serde::{Deserialize, Serialize};

use self::queue_map::QueueMap;
pub(crate) use self::table::Histories;

/// The moves and the subscriptions that are kept for a group in a topic.
const MOVES_MAX: usize = 32;
const PERIODS_MAX: usize = 8;
/// The different filters that the members of a group can have at once, and the length of each. Beyond these limits a
/// filter is recorded as unknown.
const FILTERS_MAX: usize = 4;
const EXPRESSION_BYTES_MAX: usize = 8 << 10;
/// Moves of one kind in different queues within this time are one operation, and share an entry.
const OPERATION_MS_MAX: i64 = 60_000;

/// The histories by `topic@group`.
pub(crate) type HistoryTable = BTreeMap<String, History>;

/// The history of one group in one topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct History {
    /// How the group last read the topic. Never `Orderly`, which only the queue locks show.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mode: Option<ConsumeMode>,
    /// The group has popped without order, so the log may have its checkpoints.
    pub(crate) has_popped: bool,
    /// The group has locked a queue, as orderly consumers do. Unlike a lock, this outlasts them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_locked: bool,
    /// The members pass messages to a listener, and change an invisible time only to request a retry.
    pub(crate) is_push: bool,
    /// They are push consumers without the gRPC proxy, so nothing but the broker limits the retries of their pops.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_remoting_push: bool,
    /// An administrator has deleted the offsets, and the group has not read the topic since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_deleted: bool,
    /// The last skip of all queues.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_skip: Option<RetrySkip>,
    /// By queue id: the offset from which the history is complete.
    known_from: QueueMap<i64>,
    /// Oldest first.
    moves: Vec<Move>,
    periods: Vec<Period>,
    /// By queue id: messages that the group's pulls have passed because of its filter, and that it has not committed.
    #[serde(skip_serializing_if = "QueueMap::is_empty")]
    unwanted: QueueMap<Range<i64>>,
    /// One of the six fields above has changed.
    #[serde(skip)]
    is_changed: bool,
    /// The filter of each member, by a hash of its client id.
    #[serde(skip)]
    pub(crate) subscribers: BTreeMap<u64, Arc<Filter>>,
    /// By queue id: the filter that the pulls of its present consumer carry, if any.
    #[serde(skip)]
    queue_filters: QueueMap<Option<Filter>>,
    /// The queues in which a client was told that the group has no offset, so that its next pull shows where it starts.
    #[serde(skip)]
    pub(crate) unstarted: Vec<i32>,
}

/// The waiting retries that a skip has discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RetrySkip {
    /// The time to which the group has skipped.
    pub(crate) sent_before_ms: i64,
    /// The end of the commit log at the skip.
    pub(crate) log_end: i64,
    /// When the skip was made. After the log has lost its tail, later retries can have offsets before `log_end`.
    pub(crate) time_ms: i64,
}

impl RetrySkip {
    /// Whether it covers a waiting retry whose original message was sent at `sent_ms`.
    pub(crate) fn covers(self, log_offset: i64, stored_ms: i64, sent_ms: i64) -> bool {
        log_offset < self.log_end && stored_ms <= self.time_ms && sent_ms < self.sent_before_ms
    }
}

/// A move of a group's offsets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Move {
    kind: MoveKind,
    time_ms: i64,
    /// By queue id: the messages between the old and the new offset.
    queues: QueueMap<Range<i64>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum MoveKind {
    /// The group started after these messages.
    Start,
    /// A reset passed them.
    Reset,
    /// An operator skipped this message.
    Skip,
    /// A reset went back before them.
    Rewind,
    /// They may or may not have been consumed.
    #[serde(other)]
    Jump,
}

/// The time during which a group had the same filters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Period {
    since_ms: i64,
    filters: Vec<Filter>,
    /// By queue id: the messages in flight at its start. Queues that the group had not read are omitted.
    in_flight: QueueMap<Range<i64>>,
}

/// A subscription's expression. The default is an unknown one.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Filter {
    /// `TAG` or `SQL92`.
    pub(crate) kind: String,
    pub(crate) expression: String,
}

/// How a group's offset has passed a message.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Passage {
    /// For each time that the group has read it, oldest first: when the rewind before that was, or 0.
    pub(crate) reads_since_ms: Vec<i64>,
    /// It passed at least once before the history began.
    pub(crate) is_before_history: bool,
    /// The moves over the message, oldest first.
    pub(crate) moves: Vec<(MoveKind, i64)>,
}

impl History {
    /// A copy without the state that is only in memory.
    fn persisted(&self) -> History {
        History {
            known_from: self.known_from.clone(),
            moves: self.moves.clone(),
            periods: self.periods.clone(),
            unwanted: self.unwanted.clone(),
            subscribers: BTreeMap::new(),
            queue_filters: QueueMap::default(),
            unstarted: Vec::new(),
            ..*self
        }
    }

    pub(crate) fn note_pop(&mut self, is_order: bool) {
        self.mode = Some(if is_order { ConsumeMode::PopOrderly } else { ConsumeMode::Pop });
        self.has_popped |= !is_order;
    }

    pub(crate) fn note_retry_skip(&mut self, skip: RetrySkip) {
        self.retry_skip = Some(skip);
        self.is_changed = true;
    }

    /// Forgets everything, except that the offsets were deleted.
    pub(crate) fn note_deletion(&mut self) {
        *self = History { is_deleted: true, is_changed: true, ..History::default() };
    }

    /// Begins the history of a queue at the group's current offset, unless it has begun.
    pub(crate) fn observe(&mut self, queue_id: i32, offset: i64) {
        if self.known_from.get(queue_id).is_none() {
            self.known_from.insert(queue_id, offset);
            self.is_deleted = false;
            self.is_changed = true;
        }
    }

    /// Records a move over these messages, if there are any.
    pub(crate) fn add(&mut self, kind: MoveKind, queue_id: i32, offsets: Range<i64>, now_ms: i64) {
        self.observe(queue_id, if kind == MoveKind::Rewind { offsets.end } else { offsets.start });
        let last = self.moves.iter().rposition(|known| known.queues.get(queue_id).is_some());
        if offsets.is_empty() || self.last_move(queue_id) == Some((kind, offsets.clone())) {
            return;
        }
        self.is_changed = true;
        let is_same = |known: &&mut Move| known.kind == kind && now_ms - known.time_ms < OPERATION_MS_MAX;
        match self.moves[last.map_or(0, |last| last + 1)..].iter_mut().rfind(is_same) {
            Some(operation) => operation.queues.insert(queue_id, offsets),
            None => self.moves.push(Move { kind, time_ms: now_ms, queues: QueueMap::from_iter([(queue_id, offsets)]) }),
        }
        if self.moves.len() > MOVES_MAX {
            let dropped = self.moves.remove(0);
            self.forget_before(&dropped.queues);
        }
    }

    /// Records that the group reads from `offset`. If the last move has passed that offset, the move was lost in a crash
    /// or undone by a client, and no longer proves that its messages were skipped.
    pub(crate) fn note_read_from(&mut self, queue_id: i32, offset: i64, now_ms: i64) {
        if let Some((MoveKind::Start | MoveKind::Reset | MoveKind::Skip, passed)) = self.last_move(queue_id) {
            self.add(MoveKind::Jump, queue_id, offset.max(passed.start)..passed.end, now_ms);
        }
    }

    /// Records the filter in the first pull of a queue's consumer.
    pub(crate) fn note_queue_filter(&mut self, queue_id: i32, filter: Option<Filter>) {
        if filter.is_some() || self.queue_filters.get(queue_id).is_some() {
            self.queue_filters.insert(queue_id, filter);
        }
    }

    /// Records messages that the group has passed and does not want. They extend the known ones, or replace them.
    pub(crate) fn note_unwanted(&mut self, queue_id: i32, offsets: Range<i64>) {
        let start = match self.unwanted.get(queue_id) {
            Some(known) if (known.start..=known.end).contains(&offsets.start) => known.start,
            _ => offsets.start,
        };
        self.unwanted.insert(queue_id, start..offsets.end);
        self.is_changed = true;
    }

    /// Records that the group needs all messages from `offset` on again, perhaps with another filter.
    pub(crate) fn want_from(&mut self, queue_id: i32, offset: i64) {
        let Some(known) = self.unwanted.get(queue_id).filter(|known| offset < known.end).cloned() else { return };
        self.unwanted.insert(queue_id, known.start.min(offset)..offset);
        self.is_changed = true;
    }

    /// The offset to which the last move took the group, or 0.
    pub(crate) fn moved_to(&self, queue_id: i32) -> i64 {
        let target = |(kind, offsets): (MoveKind, Range<i64>)| {
            if kind == MoveKind::Rewind { offsets.start } else { offsets.end }
        };
        self.last_move(queue_id).map_or(0, target)
    }

    /// The offsets from which the group was moved back.
    pub(crate) fn rewound_from(&self, queue_id: i32) -> impl Iterator<Item = i64> {
        let rewinds = self.moves.iter().filter(|known| known.kind == MoveKind::Rewind);
        rewinds.filter_map(move |rewind| Some(rewind.queues.get(queue_id)?.end))
    }

    /// Whether the last move over this message was an operator's skip of it.
    fn is_skipped(&self, queue_id: i32, offset: i64) -> bool {
        let covers = |known: &&Move| known.queues.get(queue_id).is_some_and(|offsets| offsets.contains(&offset));
        self.moves.iter().rfind(covers).is_some_and(|last| last.kind == MoveKind::Skip)
    }

    fn last_move(&self, queue_id: i32) -> Option<(MoveKind, Range<i64>)> {
        self.moves.iter().rev().find_map(|known| Some((known.kind, known.queues.get(queue_id)?.clone())))
    }

    fn forget_before(&mut self, queues: &QueueMap<Range<i64>>) {
        for (queue_id, offsets) in queues.iter() {
            let known_from = self.known_from.get(queue_id).copied().unwrap_or(0);
            self.known_from.insert(queue_id, offsets.end.max(known_from));
        }
    }

    /// When the group began to read the topic, as far as the history goes back.
    pub(crate) fn since_ms(&self) -> Option<i64> {
        Some(self.periods.first()?.since_ms)
    }

    /// The filters that the group has now, or had when it was last online.
    pub(crate) fn filters(&self) -> &[Filter] {
        self.periods.last().map_or(&[], |period| &period.filters)
    }

    /// Records the filters of the group's members. `in_flight` is only called if they have changed.
    pub(crate) fn set_filters(
        &mut self,
        mut filters: Vec<Filter>,
        now_ms: i64,
        in_flight: impl FnOnce() -> BTreeMap<i32, Range<i64>>,
    ) {
        filters.sort();
        filters.dedup();
        if filters.len() > FILTERS_MAX {
            filters = vec![Filter::default()];
        }
        if filters.is_empty() || filters == self.filters() {
            return;
        }
        self.is_changed = true;
        // Most groups only ever have one filter.
        filters.shrink_to_fit();
        self.periods.reserve_exact(1);
        self.periods.push(Period { since_ms: now_ms, filters, in_flight: in_flight().into_iter().collect() });
        if self.periods.len() > PERIODS_MAX {
            self.periods.remove(0);
            self.forget_before(&self.periods[0].in_flight.clone());
        }
    }

    /// The filters that may have applied when the group read a message after `since_ms`.
    pub(crate) fn filters_at(&self, queue_id: i32, offset: i64, since_ms: i64) -> Vec<&Filter> {
        let in_flight = |period: &Period| period.in_flight.get(queue_id).cloned().unwrap_or(0..0);
        let has_begun = |period: &Period| period.since_ms <= since_ms || offset >= in_flight(period).start;
        let has_ended = |next: &Period| next.since_ms <= since_ms || offset >= in_flight(next).end;
        let applies = |(index, period): &(usize, &Period)| {
            has_begun(period) && !self.periods.get(index + 1).is_some_and(has_ended)
        };
        self.periods.iter().enumerate().filter(applies).flat_map(|(_, period)| &period.filters).collect()
    }

    /// The filters that the group has had since a time.
    pub(crate) fn filters_since(&self, since_ms: i64) -> Vec<&Filter> {
        let first = self.periods.iter().rposition(|period| period.since_ms < since_ms).unwrap_or(0);
        self.periods[first..].iter().flat_map(|period| &period.filters).collect()
    }

    /// What has happened to a message, assuming that the group's offset is past it now.
    pub(crate) fn passage(&self, queue_id: i32, offset: i64) -> Passage {
        let covers = |known: &&Move| known.queues.get(queue_id).is_some_and(|offsets| offsets.contains(&offset));
        let moves: Vec<_> = self.moves.iter().filter(covers).map(|known| (known.kind, known.time_ms)).collect();
        let is_known = self.known_from.get(queue_id).is_some_and(|from| offset >= *from);
        // The offset is before the message at first and after each rewind. It was read unless a move comes next.
        let is_read = |next: usize| moves.get(next).is_none_or(|(kind, _)| *kind == MoveKind::Rewind);
        let rewinds =
            moves.iter().enumerate().filter(|(index, (kind, _))| *kind == MoveKind::Rewind && is_read(index + 1));
        let first = (is_known && is_read(0)).then_some(0);
        let reads_since_ms = first.into_iter().chain(rewinds.map(|(_, (_, time_ms))| *time_ms)).collect();
        Passage { reads_since_ms, is_before_history: !is_known && is_read(0), moves }
    }
}

impl Filter {
    /// The filter of a heartbeat or a request.
    pub(crate) fn new(kind: &str, expression: &str) -> Filter {
        if kind.len() + expression.len() > EXPRESSION_BYTES_MAX {
            return Filter::default();
        }
        match expression {
            "" | SUBSCRIBE_ALL => Filter { kind: EXPRESSION_TAG.to_owned(), expression: SUBSCRIBE_ALL.to_owned() },
            _ => {
                let kind = if kind.is_empty() { EXPRESSION_TAG } else { kind };
                Filter { kind: kind.to_owned(), expression: expression.to_owned() }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::MoveKind::{Jump, Reset, Rewind, Start};
    use super::*;

    #[test]
    fn a_message_counts_as_read_unless_a_move_took_the_offset_past_it() {
        for (moves, reads_since_ms) in [
            (&[][..], &[0][..]),
            (&[Start], &[]),
            (&[Start, Rewind], &[2]),
            (&[Rewind, Reset], &[0]),
            (&[Reset, Rewind, Jump], &[]),
            (&[Rewind], &[0, 1]),
        ] {
            let mut history = History::default();
            history.observe(0, 0);
            (1..).zip(moves).for_each(|(time_ms, kind)| history.add(*kind, 0, 0..10, time_ms));
            assert_eq!(history.passage(0, 5).reads_since_ms, reads_since_ms, "{moves:?}");
            assert_eq!(history.passage(0, 10).reads_since_ms, [0], "{moves:?}");
            assert!(history.passage(1, 5).is_before_history, "{moves:?}");
        }
    }

    #[test]
    fn dropped_moves_and_filters_leave_their_messages_unknown() {
        let mut history = History::default();
        for number in 0..=MOVES_MAX as i64 {
            (0..100).for_each(|queue_id| history.add(Reset, queue_id, number * 10..number * 10 + 5, number));
        }
        assert_eq!(history.moves.len(), MOVES_MAX);
        assert_eq!(history.passage(7, 4), Passage { is_before_history: true, ..Passage::default() });
        assert_eq!(history.passage(7, 5).reads_since_ms, [0]);
        assert_eq!(history.passage(7, 10).moves, [(Reset, 1)]);

        for number in 0..=PERIODS_MAX as i64 {
            let filters = vec![Filter::new("", &number.to_string())];
            history.set_filters(filters, number + 1, || [(7, number * 1000..number * 1000 + 10)].into());
        }
        assert!(history.passage(7, 1009).is_before_history);
        let at = |offset| Vec::from_iter(history.filters_at(7, offset, 0).iter().map(|filter| &*filter.expression));
        assert_eq!([at(1010), at(2005), at(2010)], [vec!["1"], vec!["1", "2"], vec!["2"]]);
    }

    #[test]
    fn a_skip_covers_only_the_earlier_retries_of_earlier_messages() {
        let skip = RetrySkip { sent_before_ms: 50, log_end: 1000, time_ms: 100 };
        assert!(skip.covers(999, 100, 49));
        assert!(!skip.covers(1000, 100, 49), "it was sent back after the skip");
        assert!(!skip.covers(999, 101, 49), "it has the offset of a lost record");
        assert!(!skip.covers(999, 100, 50), "the group has not skipped its message");
    }

    #[test]
    fn a_skip_that_a_crash_has_undone_proves_nothing() {
        let mut history = History::default();
        history.add(Reset, 0, 0..10, 1);
        history.note_read_from(0, 10, 2);
        history.note_read_from(0, 4, 3);
        assert_eq!(history.passage(0, 3).moves, [(Reset, 1)]);
        assert_eq!(history.passage(0, 4).moves, [(Reset, 1), (Jump, 3)]);
    }
}
