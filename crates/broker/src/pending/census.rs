//! Counts the pending messages in the oldest log file. A message counts unless it is known to be done.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use raptormq_store::timer::{Timer as Wheel, Waiting};
use raptormq_store::{Inquiry, PendingCounts, PendingKind, Queue};

use crate::core::Core;
use crate::deferred::{Deferred, timer};
use crate::lite::backlog::Backlog;
use crate::metadata::names::{SCHEDULE_TOPIC, TIMER_TOPIC};
use crate::pop::{Pops, revive};

pub(super) struct Census {
    pub(super) counts: PendingCounts,
    /// The timer's records among them.
    pub(super) timers: Option<(Arc<Wheel>, Waiting)>,
}

/// The wheel that earlier censuses have used while `timerWheelEnable` is false. Loading it reads the whole timer log.
#[derive(Default)]
pub(super) struct IdleWheel(Option<Arc<Wheel>>);

impl Census {
    /// Waits for the disk. A message that moves on meanwhile gets a record at the end of the log, outside the file.
    pub(super) fn take(pops: &Pops, idle: &mut IdleWheel, inquiry: Inquiry) -> io::Result<Census> {
        let deferred = &*pops.deferred;
        let core = &*deferred.core;
        let log = core.store.log_min_offset()..inquiry.file_end;
        let count = |queue: &Arc<Queue>, from| {
            core.store.offsets_in_log(queue, from, log.clone()).map(|offsets| offsets.count() as u64)
        };
        let mut counts = PendingCounts::default();
        for (queue, offset) in deferred.schedule.undelivered() {
            counts.add(PendingKind::Delayed, count(queue, offset)?);
        }
        counts.add(PendingKind::Delayed, damaged_count(deferred, &log)?);
        counts.add(PendingKind::Half, half_count(deferred, &log)?);
        let revive_topic = revive::topic(&core.settings().broker);
        for queue in core.store.queues_of(&revive_topic) {
            let settled = core.offsets.get(revive::GROUP, &queue.topic, queue.queue_id);
            counts.add(PendingKind::Pop, count(&queue, settled.map_or(0, |last| last.saturating_add(1)))?);
        }
        if !inquiry.is_archived {
            counts.add(PendingKind::Lite, Backlog::new(core).count_in(&log)?);
        }
        let has_timers = core.store.queue(TIMER_TOPIC, 0).map_or(Ok(0), |queue| count(&queue, 0))? > 0;
        let Some(wheel) = wheel(deferred, idle, has_timers)? else { return Ok(Census { counts, timers: None }) };
        let waiting = wheel.waiting_before(&core.store, log.end).inspect_err(|_| idle.0 = None)?;
        let pop_count = waiting.count_of(&revive_topic);
        counts.add(PendingKind::Timer, waiting.count() - pop_count);
        counts.add(PendingKind::Pop, pop_count + if inquiry.is_archived { 0 } else { waiting.referring_count() });
        Ok(Census { counts, timers: Some((wheel, waiting)) })
    }
}

/// At least the numbers of delayed and half messages that are pending in the whole log. Reads only memory.
pub(super) fn estimate(deferred: &Deferred) -> PendingCounts {
    let count = |queue: &Queue, from: i64| (queue.max_offset() - from.max(queue.min_offset())).max(0).unsigned_abs();
    let (mut counts, transactions) = (PendingCounts::default(), &deferred.transactions);
    counts.add(PendingKind::Delayed, deferred.schedule.undelivered().map(|(queue, from)| count(queue, from)).sum());
    counts.add(PendingKind::Delayed, deferred.damaged_delays.list().len() as u64);
    counts.add(PendingKind::Half, count(&transactions.half, transactions.first_not_done(&deferred.core.offsets)));
    counts
}

/// The damaged messages that their levels have passed. A level's offset must be read before this, because it passes a
/// message only once that is listed.
fn damaged_count(deferred: &Deferred, log: &Range<i64>) -> io::Result<u64> {
    let store = &deferred.core.store;
    let mut count = 0;
    for message in deferred.damaged_delays.list() {
        let Some(queue) = store.queue(SCHEDULE_TOPIC, message.level.saturating_sub(1)) else { continue };
        count += u64::from(store.offsets_in_log(&queue, 0, log.clone())?.contains(&message.offset));
    }
    Ok(count)
}

/// Only a master knows which transactions have ended since the last round of checks.
fn half_count(deferred: &Deferred, log: &Range<i64>) -> io::Result<u64> {
    let (Core { store, offsets, .. }, transactions) = (&*deferred.core, &deferred.transactions);
    let unchecked = store.offsets_in_log(&transactions.half, transactions.first_not_done(offsets), log.clone())?;
    Ok(match transactions.current.get().filter(|term| term.is_known()) {
        Some(term) => term.open_among(unchecked).count(),
        None => unchecked.count(),
    } as u64)
}

/// The wheel; `None` if it is not needed. Fails with `WouldBlock` while the file has timer records and it is loading.
fn wheel(deferred: &Deferred, idle: &mut IdleWheel, has_timers: bool) -> io::Result<Option<Arc<Wheel>>> {
    let (core, store) = (&*deferred.core, &deferred.core.store);
    let is_current = |wheel: &Arc<Wheel>| !wheel.is_stale() && !store.is_timer_outdated();
    match deferred.timer.wheel.load_full().filter(is_current) {
        None if has_timers && core.settings().store.timer_wheel_enable => Err(io::ErrorKind::WouldBlock.into()),
        // The messages wait until the wheel is enabled again.
        None if has_timers => {
            let mut wheel = idle.0.take().filter(is_current);
            if wheel.is_none() {
                store.discard_outdated_timer()?;
                wheel = Wheel::load(store, deferred.timer.options)?.map(Arc::new);
            }
            if let Some(wheel) = &wheel {
                timer::catch_up_idle(deferred, wheel)?;
            }
            idle.0.clone_from(&wheel);
            Ok(wheel)
        }
        wheel => Ok(wheel),
    }
}
