//! The lag of a lite group. Java: `metrics/LiteConsumerLagCalculator.java`.
//!
//! A wildcard group's lag counts in all lite topics of the parent. Another group's counts where it has an offset or a
//! subscriber, and in the *unread* lite topics: no group has an offset there, so they may be waiting for a client of
//! this one that is offline.
//!
//! Everything here visits all lite topics and may wait for the disk.

use std::collections::{BTreeMap, BinaryHeap};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use parking_lot::Mutex;
use raptormq_protocol::attributes::LiteGroup;
use raptormq_protocol::body::{LiteLag, OffsetWrapper};
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::lite::queue_name;
use raptormq_store::Queue;

use super::{Lite, address_of, is_of};
use crate::metadata::lite_offsets::Start;
use crate::pop::inspect::{Popped, Unacked};

/// The time limit for finding the oldest messages. After it, the oldest that were found by then are reported.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(1);
/// Beyond this product of lite topics and groups, totals are reused for this multiple of the time that they took.
const CACHED_COUNT_MIN: usize = 10_000;
const CACHE_TIME_FACTOR: u32 = 20;

/// A group's position in one lite topic.
pub(crate) struct Position {
    pub(crate) queue: Arc<Queue>,
    /// The first offset that is not consumed and still exists.
    pub(crate) offset: i64,
    /// The offset after the last message that consumers can read.
    pub(crate) end: i64,
    /// The message at `offset` is not before this log offset.
    log_offset_min: i64,
}

/// The sums over a group's lite topics.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) end: i64,
    pub(crate) consumed: i64,
    pub(crate) in_flight: i64,
    /// The store time of the oldest message that is not consumed.
    pub(crate) oldest_ms: Option<i64>,
    /// The latest store time in a lite topic that is consumed to its end.
    pub(crate) last_consumed_ms: i64,
}

/// A group's totals, and the lite topics in which it is furthest behind.
pub(crate) struct Report {
    pub(crate) totals: Totals,
    pub(crate) by_count: Vec<LiteLag>,
    pub(crate) by_age: Vec<LiteLag>,
}

/// The totals of large groups. Consoles and metrics request them periodically, for one group after the other.
#[derive(Default)]
pub(crate) struct TotalsCache {
    /// With the time until which they are valid; `None` while they are computed.
    groups: Mutex<BTreeMap<String, Option<(Totals, Instant)>>>,
    /// Held during a computation, whose results the next request probably needs too. Locked before `groups`.
    computing: Mutex<()>,
}

/// A group's positions in some lite topics.
#[derive(Default)]
struct Tally {
    /// The sums over those that are consumed to their end.
    finished: Totals,
    behind: Vec<Position>,
}

impl Totals {
    pub(crate) fn messages(&self) -> i64 {
        self.end - self.consumed
    }

    fn add(&mut self, other: &Totals) {
        self.end += other.end;
        self.consumed += other.consumed;
        self.oldest_ms = self.oldest_ms.into_iter().chain(other.oldest_ms).min();
        self.last_consumed_ms = self.last_consumed_ms.max(other.last_consumed_ms);
    }

    fn with_in_flight(self, lite: &Lite, group: &str) -> Totals {
        Totals { in_flight: (lite.total_in_flight(group) as i64).min(self.messages()), ..self }
    }

    /// As the progress in a single queue.
    pub(crate) fn to_offsets(self) -> OffsetWrapper {
        OffsetWrapper {
            broker_offset: self.end,
            consumer_offset: self.consumed,
            pull_offset: self.consumed + self.in_flight,
            last_timestamp: self.last_consumed_ms,
        }
    }
}

impl TotalsCache {
    /// Makes the next totals of the group current.
    pub(crate) fn forget(&self, group: &str) {
        self.groups.lock().remove(group);
    }

    fn get(&self, group: &str) -> Option<Totals> {
        let (totals, valid_until) = (*self.groups.lock().get(group)?)?;
        (Instant::now() < valid_until).then_some(totals)
    }
}

impl Position {
    pub(crate) fn new(lite: &Lite, queue: &Arc<Queue>, offset: i64) -> io::Result<Position> {
        let end = lite.core.store.visible_end(queue)?.max(0);
        let (offset, log_offset_min) = (offset.max(queue.min_offset()).min(end), queue.lite_generation().max(0));
        Ok(Position { queue: Arc::clone(queue), offset, end, log_offset_min })
    }

    pub(crate) fn of_group(lite: &Lite, group: &str, queue: &Arc<Queue>) -> io::Result<Position> {
        Position::new(lite, queue, lite.core.lite_offsets.search(&lite.core.store, group, queue)?)
    }

    pub(crate) fn messages(&self) -> i64 {
        self.end - self.offset
    }

    /// The store time of the first message that is not consumed; -1 if there is none.
    pub(crate) fn oldest_ms(&self, lite: &Lite) -> io::Result<i64> {
        match &lite.core.store {
            _ if self.messages() <= 0 => Ok(-1),
            store if store.has_archive() => store.approximate_timestamp_at(&self.queue, self.offset),
            store => store.timestamp_at(&self.queue, self.offset),
        }
    }

    fn to_lag(&self, lite: &Lite) -> io::Result<LiteLag> {
        Ok(LiteLag {
            earliest_unconsumed_timestamp: self.oldest_ms(lite)?,
            lag_count: self.messages(),
            lite_topic: self.queue.lite_topic().map(|(_, name)| name.to_owned()).unwrap_or_default(),
        })
    }
}

impl Tally {
    fn add(&mut self, position: Position) {
        if position.messages() > 0 {
            return self.behind.push(position);
        }
        let (end, last_consumed_ms) = (position.end, position.queue.lite_last_stored_ms());
        self.finished.add(&Totals { end, consumed: end, last_consumed_ms, ..Totals::default() });
    }

    /// Moves the positions forward to a start. Searches only the lite topics in which that may skip a message.
    fn advance(&mut self, lite: &Lite, start: Start) -> io::Result<()> {
        let store = &lite.core.store;
        let passed: Vec<_> = self.behind.extract_if(.., |position| position.log_offset_min < start.0).collect();
        for mut position in passed {
            position.offset = start.search(store, &position.queue)?.min(position.end);
            if position.messages() > 0 {
                position.log_offset_min = store.local_log_offset_of(&position.queue, position.offset)?.unwrap_or(0);
            }
            self.add(position);
        }
        Ok(())
    }

    /// The totals without the messages in flight, and lists of up to `count` lite topics.
    fn report(&mut self, lite: &Lite, count: usize, search_time: Duration) -> io::Result<Report> {
        let (mut totals, behind) = (self.finished, &mut self.behind);
        for position in behind.iter() {
            totals.end += position.end;
            totals.consumed += position.offset;
        }
        let oldest = oldest(lite, behind, count.max(1), search_time)?;
        let mut by_age: Vec<_> =
            oldest.into_iter().map(|index| behind[index].to_lag(lite)).collect::<io::Result<_>>()?;
        totals.oldest_ms = by_age.iter().map(|lag| lag.earliest_unconsumed_timestamp).find(|stored_ms| *stored_ms >= 0);
        by_age.truncate(count);
        let order = |one: &Position, other: &Position| {
            other.messages().cmp(&one.messages()).then_with(|| one.queue.topic.cmp(&other.queue.topic))
        };
        if (1..behind.len()).contains(&count) {
            behind.select_nth_unstable_by(count, order);
        }
        let listed = count.min(behind.len());
        behind[..listed].sort_unstable_by(order);
        let by_count = behind[..listed].iter().map(|position| position.to_lag(lite)).collect::<io::Result<_>>()?;
        Ok(Report { totals, by_count, by_age })
    }
}

/// The group's totals, which may be a few seconds old if the parent has many lite topics and groups.
pub(crate) fn totals(lite: &Lite, group: &str, settings: &LiteGroup<'_>) -> io::Result<Totals> {
    let cache = &lite.lag_totals;
    if let Some(totals) = cache.get(group) {
        return Ok(totals);
    }
    let bound = groups_of(lite, settings.parent);
    if lite.core.store.lite_topic_count(None) * bound.len() <= CACHED_COUNT_MIN {
        return Ok(report(lite, group, settings, 0)?.totals);
    }
    let (_computing, began) = (cache.computing.lock(), Instant::now());
    if let Some(totals) = cache.get(group) {
        return Ok(totals);
    }
    let mut cached = cache.groups.lock();
    cached.retain(|_, entry| entry.is_some_and(|(_, valid_until)| began < valid_until));
    // Groups without a wildcard share the unread lite topics, so all of them cost little more than one.
    let is_due = |name: &str| !settings.is_wildcard && name != group && !cached.contains_key(name);
    let others = bound.iter().filter(|(name, is_wildcard)| !is_wildcard && is_due(name));
    let due: Vec<&str> = [group].into_iter().chain(others.map(|(name, _)| name.as_str())).collect();
    cached.extend(due.iter().map(|name| ((*name).to_owned(), None)));
    drop(cached);

    let all = match settings.is_wildcard {
        true => vec![report(lite, group, settings, 0)?.totals],
        false => totals_of(lite, settings.parent, &due)?,
    };
    let valid_until = Instant::now() + began.elapsed() * CACHE_TIME_FACTOR;
    let mut cached = cache.groups.lock();
    for (name, totals) in due.into_iter().zip(&all) {
        // A group that was reset in the meantime has no entry.
        if let Some(entry) = cached.get_mut(name) {
            *entry = Some((*totals, valid_until));
        }
    }
    Ok(all[0])
}

/// The group's current totals, with lists of up to `count` lite topics.
pub(crate) fn report(lite: &Lite, group: &str, settings: &LiteGroup<'_>, count: usize) -> io::Result<Report> {
    let (store, offsets) = (&lite.core.store, &lite.core.lite_offsets);
    let mut tally = Tally::default();
    if settings.is_wildcard {
        for queue in store.lite_topics(settings.parent) {
            tally.add(Position::of_group(lite, group, &queue)?);
        }
    } else {
        let own;
        (tally, own) = survey(lite, settings.parent, &[group])?;
        tally.advance(lite, offsets.start(group, settings.parent))?;
        for mut own in own {
            tally.finished.add(&own.finished);
            tally.behind.append(&mut own.behind);
        }
    }
    let report = tally.report(lite, count, SEARCH_TIME_MAX)?;
    Ok(Report { totals: report.totals.with_in_flight(lite, group), ..report })
}

/// Up to `count` lite topics whose next message was delivered and is not acknowledged. Messages that have failed come
/// first, and then those that were delivered longest ago.
pub(crate) fn unacknowledged(lite: &Lite, group: &str, count: usize) -> io::Result<Vec<(Position, Unacked)>> {
    let queues = lite.group(group).map(|group| group.with(|state| state.batches.queues())).unwrap_or_default();
    let mut all = Vec::new();
    for queue in queues {
        let position = Position::of_group(lite, group, &queue)?;
        if let Some(Popped::Unacked(unacked)) = lite.popped(group, &queue, position.offset) {
            all.push((position, unacked));
        }
    }
    all.sort_by_key(|(_, unacked)| (unacked.repeats == 0 && !unacked.is_postponed, unacked.pop_time_ms));
    all.truncate(count);
    Ok(all)
}

/// The current totals of groups without a wildcard.
fn totals_of(lite: &Lite, parent: &str, groups: &[&str]) -> io::Result<Vec<Totals>> {
    let (mut unread, own) = survey(lite, parent, groups)?;
    let search_time = SEARCH_TIME_MAX.div_f64(groups.len() as f64);
    let starts: Vec<_> = groups.iter().map(|group| lite.core.lite_offsets.start(group, parent)).collect();
    let mut by_start: BTreeMap<_, _> = starts.iter().map(|start| (*start, Totals::default())).collect_tree();
    for (start, totals) in &mut by_start {
        unread.advance(lite, *start)?;
        *totals = unread.report(lite, 0, search_time)?.totals;
    }
    let complete = |((group, start), mut own): ((&&str, Start), Tally)| {
        let mut totals = own.report(lite, 0, search_time)?.totals;
        totals.add(&by_start[&start]);
        Ok(totals.with_in_flight(lite, group))
    };
    groups.iter().zip(starts).zip(own).map(complete).collect()
}

/// Returns the beginnings of the unread lite topics, and for each of these groups its positions in the others that
/// count for it. Visits each lite topic and each offset once.
fn survey(lite: &Lite, parent: &str, groups: &[&str]) -> io::Result<(Tally, Vec<Tally>)> {
    let (store, offsets) = (&lite.core.store, &lite.core.lite_offsets);
    let mut unread: HashMap<_, _> =
        store.lite_topics(parent).into_iter().map(|queue| (address_of(&queue), queue)).collect();
    let mut own: HashMap<_, _> = groups.iter().map(|group| (*group, Tally::default())).collect();
    for (group, _) in groups_of(lite, parent) {
        let mut tally = own.get_mut(group.as_str());
        let Some(rows) = offsets.existing_group(&group).filter(|_| tally.is_some() || !unread.is_empty()) else {
            continue;
        };
        for (queue, offset) in rows.iter(store) {
            unread.remove(&address_of(&queue));
            if let Some(tally) = tally.as_mut().filter(|_| is_of(&queue, parent)) {
                tally.add(Position::new(lite, &queue, offset)?);
            }
        }
    }
    for (group, tally) in &mut own {
        let names = lite.group(group).map(|group| group.subscribed()).unwrap_or_default();
        for queue in names.iter().filter_map(|name| store.queue(&queue_name(parent, name), 0)) {
            if !unread.contains_key(&address_of(&queue)) && offsets.get(group, &queue).is_none() {
                tally.add(Position::of_group(lite, group, &queue)?);
            }
        }
    }
    let mut beginnings = Tally::default();
    for queue in unread.values() {
        beginnings.add(Position::new(lite, queue, 0)?);
    }
    Ok((beginnings, groups.iter().map(|group| own.remove(group).unwrap_or_default()).collect()))
}

/// The groups that are bound to a parent, and whether each has a wildcard.
fn groups_of(lite: &Lite, parent: &str) -> Vec<(String, bool)> {
    let mut groups = Vec::new();
    lite.core.groups.for_each_lite(|name, settings| {
        if settings.parent == parent {
            groups.push((name.to_owned(), settings.is_wildcard));
        }
    });
    groups
}

/// The indexes of the `count` positions whose next message is earliest in the log, earliest first. The search goes in
/// the order of their lower bounds, so it can stop early.
fn oldest(lite: &Lite, behind: &mut [Position], count: usize, search_time: Duration) -> io::Result<Vec<usize>> {
    behind.sort_by_key(|position| position.log_offset_min);
    let (mut found, deadline) = (BinaryHeap::<(i64, usize)>::new(), Instant::now() + search_time);
    for (index, position) in behind.iter().enumerate() {
        let is_later = |(latest, _): &(i64, usize)| position.log_offset_min > *latest;
        if found.len() == count && (found.peek().is_some_and(is_later) || Instant::now() > deadline) {
            break;
        }
        let log_offset = match &lite.core.store {
            store if store.has_archive() => store.local_log_offset_of(&position.queue, position.offset)?,
            store => store.log_offset_of(&position.queue, position.offset)?,
        };
        found.extend(log_offset.map(|at| (at, index)));
        if found.len() > count {
            found.pop();
        }
    }
    Ok(found.into_sorted_vec().into_iter().map(|(_, index)| index).collect())
}
