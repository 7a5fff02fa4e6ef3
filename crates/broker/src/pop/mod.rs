//! Pop consumption: the broker delivers messages with a deadline for their ack, and redelivers the unacknowledged ones.
//!
//! A [`request`] claims messages at its group's [`cursor`] in each queue, or waits for some ([`polling`]). The claim is
//! a checkpoint in memory, which its [`ack`]s close without any write. If it stays open for seconds, the [`worker`]
//! writes it and its later acks to the log, as timer messages in RocketMQ's format ([`record`]). When they are due they
//! are matched in the revive topic, and [`revive`] stores the unacknowledged messages in the group's [`retry`] topic.
//! Ordered pops ([`order`]) block their queue instead. An [`acting_master`] serves pops from memory alone.
//! [`inspect`] tells whether a message is acknowledged. Only queues in use have a cursor ([`cursors`]).
//!
//! Layer: above `consume` and `deferred`. Its state is [`Pops`]. Requests are decoded in `handlers::pop` and
//! `handlers::ack`.

pub(crate) mod ack;
pub(crate) mod acting_master;
mod cursor;
mod cursors;
pub(crate) mod fetch;
pub(crate) mod inspect;
pub(crate) mod order;
pub(crate) mod polling;
pub(crate) mod pull_retries;
mod queue_order;
pub(crate) mod record;
pub(crate) mod request;
pub(crate) mod retry;
pub(crate) mod revive;
pub(crate) mod withdrawal;
pub(crate) mod worker;
mod written_checkpoints;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering};

use parking_lot::Mutex;
use raptormq_protocol::code::ResponseCode;

use self::cursor::{Active, Buffer, Cursor};
use self::cursors::Cursors;
use self::order::OrderTable;
use self::pull_retries::Poppers;
use self::withdrawal::Withdrawals;
use self::worker::Worker;
use crate::base::failure::{self, Failure};
use crate::consume::Consumers;
use crate::core::Core;
use crate::deferred::Deferred;
use crate::metadata::offsets::{GroupQueue, Offsets, Progress};
use crate::stats::Stats;

/// The master's state for the groups that pop.
pub(crate) struct Pops {
    pub(crate) core: Arc<Core>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) consumers: Arc<Consumers>,
    pub(crate) deferred: Arc<Deferred>,
    pub(crate) withdrawals: Withdrawals,
    /// Held while an operator skips a message, so that a repeated request stores no second dead letter. It is taken
    /// before any other lock.
    pub(crate) skipping: Mutex<()>,
    cursors: Cursors,
    /// Since when this broker has served all pops.
    since_ms: AtomicI64,
    active: Active,
    poppers: Poppers,
    buffer: Buffer,
    /// The buffer is half full, and the worker was notified.
    is_crowded: AtomicBool,
    /// Pops since the start.
    count: AtomicU32,
    is_order_dirty: AtomicBool,
    /// Whether this slave serves pops in place of its master. See [`acting_master`].
    is_acting: AtomicBool,
    worker: Mutex<Worker>,
}

/// A group's pop position in one queue, and its unacknowledged messages.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PopPosition {
    /// The group's [offset](Pops::offset).
    pub(crate) next: Option<i64>,
    /// Unacknowledged messages before `next`.
    pub(crate) unacked_count: usize,
    /// The offset of the oldest unacknowledged message, if it is known.
    pub(crate) oldest_unacked: Option<i64>,
    /// Unacknowledged messages of a FIFO pop, from `next` on.
    pub(crate) fifo_count: usize,
}

impl Pops {
    pub(crate) fn new(deferred: Arc<Deferred>, persisted: OrderTable) -> Pops {
        let pops = Pops {
            core: Arc::clone(&deferred.core),
            stats: Arc::clone(&deferred.stats),
            consumers: Arc::clone(&deferred.consumers),
            since_ms: AtomicI64::new(deferred.core.now_ms()),
            deferred,
            withdrawals: Withdrawals::default(),
            skipping: Mutex::default(),
            cursors: Cursors::default(),
            active: Active::default(),
            poppers: Poppers::default(),
            buffer: Buffer::default(),
            is_crowded: AtomicBool::new(false),
            count: AtomicU32::new(0),
            is_order_dirty: AtomicBool::new(false),
            is_acting: AtomicBool::new(false),
            worker: Mutex::default(),
        };
        pops.add_order(&pops.core.offsets, persisted);
        pops
    }

    /// Forgets all pops, and blocks the queues listed in `order`. Only called while the broker is not serving pops.
    pub(crate) fn replace_order(&self, offsets: &Offsets, order: OrderTable) {
        self.forget(|_| true);
        self.add_order(offsets, order);
        self.order_changed();
    }

    fn add_order(&self, offsets: &Offsets, order: OrderTable) {
        for (key, queues) in order.table {
            let Some((topic, group)) = key.split_once('@') else { continue };
            for (queue_id, info) in queues {
                self.cursor(offsets, group, topic, queue_id).with(|state| state.order = Some(info));
            }
        }
    }

    fn is_acting(&self) -> bool {
        self.is_acting.load(Ordering::Acquire)
    }

    /// Called when a slave starts or stops acting as master.
    pub(crate) fn set_acting(&self, is_acting: bool) {
        self.is_acting.store(is_acting, Ordering::Release);
        if !is_acting {
            self.forget_evicted();
            self.forget(|_| true);
        }
        self.consumers.pop_polls.wake_all();
    }

    fn cursor(&self, offsets: &Offsets, group: &str, topic: &str, queue_id: i32) -> Arc<Cursor> {
        self.cursor_of(GroupQueue { group, topic, queue_id }, &offsets.progress_or_new(group, topic, queue_id))
    }

    /// The cursor for the group's shared progress in the queue, created if necessary.
    fn cursor_of(&self, queue: GroupQueue<'_>, progress: &Arc<Progress>) -> Arc<Cursor> {
        self.cursors.get_or_insert(progress, || Cursor::new(self, queue, progress.clone()))
    }

    /// Drops the cursors that are not in use, and packs their offsets.
    fn evict(&self) {
        let now_ms = self.core.now_ms();
        self.cursors.evict(|cursor| {
            let had_order = cursor.evict(now_ms);
            if had_order == Some(true) {
                self.order_changed();
            }
            had_order.is_some()
        });
        self.core.offsets.pack();
    }

    /// Forgets what evicted cursors have left in the offset table.
    fn forget_evicted(&self) {
        self.since_ms.store(self.core.now_ms(), Ordering::Relaxed);
        self.core.offsets.forget_pops();
    }

    /// A group's offset as reported to clients and tools. For a group that pops it is the next offset to pop, which is
    /// ahead of the stored one while checkpoints are only in memory.
    pub(crate) fn offset(&self, progress: &Progress) -> Option<i64> {
        match self.cursors.get(progress) {
            Some(cursor) => cursor.with(|state| state.next),
            None => progress.consumed(),
        }
    }

    /// The group's pop position; `None` if the stored offset says everything.
    pub(crate) fn position(&self, progress: &Progress) -> Option<PopPosition> {
        Some(self.cursors.get(progress)?.with(|state| state.position(progress.skipped())))
    }

    /// Messages that were popped and not acknowledged or revived; `None` if the group does not pop from that queue.
    pub(crate) fn in_flight(&self, progress: &Progress) -> Option<usize> {
        let of_cursor = self.cursors.get(progress).map(|cursor| cursor.with(|state| state.in_flight));
        of_cursor.or(progress.is_popped().then_some(0))
    }

    /// Checkpoints and acks in memory.
    pub(crate) fn buffered_count(&self) -> usize {
        self.buffer.len()
    }

    /// Queues in which a group has popped beyond its stored offset.
    pub(crate) fn unstored_offset_count(&self) -> usize {
        self.cursors.all().filter(|cursor| cursor.with(|state| state.next) > cursor.progress.consumed()).count()
    }

    /// Stores the offset at which the group continues. Does nothing and returns `false` if it does not pop from that
    /// queue.
    pub(crate) fn reset(&self, queue: GroupQueue<'_>, progress: &Arc<Progress>, offset: i64) -> bool {
        // Only a cursor remembers a rewind.
        let cursor =
            if progress.is_popped() { Some(self.cursor_of(queue, progress)) } else { self.cursors.get(progress) };
        let Some(cursor) = cursor else { return false };
        if cursor.reset(&self.core.offsets, offset, self.core.now_ms()) {
            self.order_changed();
        }
        true
    }

    /// Whether these new offsets undo a rewind: the group has not caught up since, and moves no farther than it was.
    pub(crate) fn undoes_rewind(&self, offsets: impl Iterator<Item = (Arc<Progress>, i64)>) -> bool {
        let mut is_rewound = false;
        for (progress, offset) in offsets {
            let (next, before) = match self.cursors.get(&progress) {
                Some(cursor) => cursor.with(|state| (state.next, state.rewound_from)),
                None if progress.is_popped() => (progress.consumed(), None),
                None => continue,
            };
            if Some(offset) > next.max(before) {
                return false;
            }
            is_rewound |= next < before;
        }
        is_rewound
    }

    /// Forgets the pops of topics and groups whose offsets were deleted.
    pub(crate) fn forget_deleted(&self, offsets: &Offsets) {
        self.forget(|cursor| {
            let current = offsets.view(&cursor.group, &cursor.topic, cursor.queue_id);
            !current.is_some_and(|current| Arc::ptr_eq(&current, &cursor.progress))
        });
    }

    fn forget(&self, chosen: impl Fn(&Cursor) -> bool) {
        for cursor in self.cursors.all().filter(|cursor| chosen(cursor)) {
            self.cursors.remove(&cursor);
            // A request may keep the cursor alive, but retiring it releases its buffer capacity now.
            if cursor.retire() {
                self.order_changed();
            }
        }
    }

    fn order_changed(&self) {
        self.is_order_dirty.store(true, Ordering::Release);
    }

    /// Whether [`Pops::order_table`] changed since the last call.
    pub(crate) fn take_order_dirty(&self) -> bool {
        self.is_order_dirty.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn order_table(&self) -> OrderTable {
        let mut all = OrderTable::default();
        for cursor in self.cursors.all() {
            if let Some(info) = cursor.with(|state| state.order.clone()) {
                let key = format!("{}@{}", cursor.topic, cursor.group);
                all.table.entry(key).or_default().insert(cursor.queue_id, info);
            }
        }
        all
    }
}

/// Called after a role change. Earlier pops only count as far as the log, the stored offsets and the FIFO table record
/// them.
pub(crate) fn role_changed(pops: &Pops) {
    let core = &*pops.core;
    // Under the worker's lock, so that no cursor of the last term is evicted meanwhile.
    let mut worker = pops.worker.lock();
    *worker = Worker::default();
    pops.is_acting.store(false, Ordering::Release);
    pops.forget_evicted();
    pops.replace_order(&core.offsets, pops.order_table());
    drop(worker);
    revive::clamp_offsets(&core.settings().broker, &core.store, &core.offsets, core.now_ms());
    core.persister.rules_changed();
    pops.consumers.pop_polls.wake_all();
}

/// Called when the master stops accepting writes. Suspended pops are rejected, so that their clients find the next
/// master.
pub(crate) fn paused(pops: &Pops) {
    pops.consumers.pop_polls.wake_all();
}

/// Maximum invisible time, because a checkpoint is a timer message.
pub(crate) fn invisible_ms_max(core: &Core) -> i64 {
    crate::deferred::timer::delay_ms_max(core)
}

/// No message that was popped here is invisible beyond this time. The extra day allows for a clock that was set back or
/// a limit that was lowered.
fn latest_visible_ms(core: &Core) -> i64 {
    const DAY_MS: i64 = 86_400_000;
    (core.now_ms() + DAY_MS).saturating_add(invisible_ms_max(core))
}

/// Maps a number to a revive queue.
fn revive_queue_id(core: &Core, number: u32) -> i32 {
    (number % core.settings().broker.revive_queue_num.clamp(1, record::ORDER_QUEUE_ID as u32)) as i32
}

/// Whether pops and acks are served here now. Code that changes a cursor checks this again under the cursor's lock, so
/// that no change follows the final write of that cursor during a handover.
pub(crate) fn is_served(pops: &Pops) -> bool {
    pops.core.role.is_writable() || pops.is_acting()
}

pub(crate) fn require_master(pops: &Pops) -> Result<(), Failure> {
    if is_served(pops) { Ok(()) } else { Err(not_master(&pops.core)) }
}

/// Like [`require_master`], for acks. The other members of a group with elections forward those to the master, as they
/// do sends.
pub(crate) fn require_master_to_ack(pops: &Pops) -> Result<(), Failure> {
    if is_served(pops) { Ok(()) } else { Err(not_master_to_ack(&pops.core)) }
}

/// Like [`not_master`], for acks. The other members of a group with elections forward those to the master, as they do
/// sends.
#[cold]
pub(crate) fn not_master_to_ack(core: &Core) -> Failure {
    if core.role.is_elected() { failure::not_master() } else { not_master(core) }
}

/// The error for a pop at a broker that has no term, or has paused it.
#[cold]
pub(crate) fn not_master(core: &Core) -> Failure {
    let role = if core.is_slave() { "is a slave" } else { "has lost its quorum or is handing its role over" };
    let remark = format!("this broker {role}; pop and ack at the master of {}", core.settings().broker.broker_name);
    Failure::new(ResponseCode::SLAVE_NOT_AVAILABLE, remark)
}

/// Rejects a request that needs another checkpoint while the buffer is full, because the log is not keeping up.
fn require_capacity(pops: &Pops) -> Result<(), Failure> {
    let (count, max) = (pops.buffer.len(), pops.core.settings().broker.pop_ck_max_buffer_size as usize);
    if count > max / 2 && !pops.is_crowded.swap(true, Ordering::AcqRel) {
        pops.deferred.alarm.ring(i64::MIN);
    }
    if count < max.max(1) {
        return Ok(());
    }
    let remark = "too many pop checkpoints are waiting to be stored; check the broker's disk and popCkMaxBufferSize";
    Err(Failure::new(ResponseCode::SYSTEM_BUSY, remark))
}
