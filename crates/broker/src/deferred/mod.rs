//! Messages that wait before they reach their queue: for a delay level ([`schedule`]), for a delivery time ([`timer`]),
//! or as half messages for the end of a [`transaction`]. [`redelivery`] stores them again when they are due, and an
//! [`alarm`] wakes the threads that do so. [`repeats`] keeps them from reaching a compacted topic twice.
//! [`waiting_retries`] counts and discards the retries among them, and [`damaged_delays`] lists those that a level has
//! passed.
//!
//! The thread `broker-deliver` delivers delayed messages in short steps, between which it checks open transactions. It
//! sleeps until the next one is due, or a turn stages an earlier one. Progress is persisted only after the records that
//! it produced are on disk, so a crash repeats deliveries.
//!
//! Layer: above `consume`, whose long polls it wakes. Its state is [`Deferred`].

pub(crate) mod alarm;
mod arrivals;
pub(crate) mod damaged_delays;
pub(crate) mod redelivery;
pub(crate) mod repeats;
pub(crate) mod schedule;
pub(crate) mod timer;
pub(crate) mod transaction;
pub(crate) mod waiting_retries;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use raptormq_protocol::body::DelayOffsetSerializeWrapper;

use self::alarm::Alarm;
use self::damaged_delays::DamagedDelays;
use self::schedule::Schedule;
use self::timer::Timer;
use self::transaction::Transactions;
use self::waiting_retries::search::RetryIndex;
use crate::consume::Consumers;
use crate::core::Core;
use crate::stats::Stats;

/// The messages that wait for a delay level, a timer or the end of a transaction.
pub(crate) struct Deferred {
    pub(crate) core: Arc<Core>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) consumers: Arc<Consumers>,
    pub(crate) schedule: Schedule,
    pub(crate) damaged_delays: DamagedDelays,
    pub(crate) retry_index: RetryIndex,
    pub(crate) timer: Timer,
    pub(crate) transactions: Transactions,
    /// Wakes the thread `broker-deliver`.
    pub(crate) alarm: Alarm,
    /// With elections: the offsets are not known to be the journal's, so they may count deliveries that were truncated.
    pub(crate) has_own_offsets: AtomicBool,
}

impl Deferred {
    /// Whether a slave's progress is its master's, and nothing remains of a term of its own.
    pub(crate) fn follows_master(&self) -> bool {
        !self.has_own_offsets.load(Ordering::Acquire) && !self.timer.has_delivered.load(Ordering::Acquire)
    }

    /// Whether another broker may follow this one's progress. A standby does, and a bucket does not.
    fn may_have_replica(&self) -> bool {
        let core = &*self.core;
        if core.role.is_elected() || !core.settings().broker.peer_namesrv_addr.is_empty() {
            return true;
        }

        let record = core.lineage.snapshot(&core.store);
        // A broker that no other broker can find has no history.
        record.slave_count > 0 && !record.history.terms.is_empty()
    }

    /// The progress of the delay levels, as far as their deliveries are flushed.
    pub(crate) fn delay_offsets(&self) -> DelayOffsetSerializeWrapper {
        self.schedule.snapshot(self.core.store.watermarks().flushed.value())
    }
}
