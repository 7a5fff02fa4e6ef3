//! The thread `broker-timer`, and `broker-wheel`, which flushes so that no delivery waits for a sync.
//!
//! The wheel is loaded when there is a timer message, and again after each term as master: deliveries that no quorum
//! has confirmed are not in the checkpoint, and may be truncated.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use raptormq_protocol::message::record::RecordView;
use raptormq_store::timer::{Dequeue, Destination, TimerStatistics};
use raptormq_store::{Queue, Staging, Term};

use super::{TimerTerm, Wheel};
use crate::deferred::alarm::Alarm;
use crate::deferred::repeats::EarlierDeliveries;
use crate::deferred::{Deferred, redelivery};
use crate::metadata::names;

/// Maximum wait while messages arrive, so that few are left to enqueue when a slot ends. Sends do not wake the thread.
const WAIT_BUSY: Duration = Duration::from_millis(10);
/// Maximum wait while none arrive.
const WAIT_IDLE: Duration = Duration::from_millis(100);
/// Maximum wait without a wheel, and after an error.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The window for measuring rates.
const RATE_SPAN: Duration = Duration::from_secs(3);
/// The interval between writes of `config/timermetrics`.
const METRICS_INTERVAL: Duration = Duration::from_secs(10);

/// The timer thread. Runs until the timer's alarm is stopped.
pub(crate) fn run(deferred: &Deferred) {
    let core = &*deferred.core;
    let timer = &deferred.timer;
    let mut error_log = ErrorLog::default();
    while core.settings().store.timer_wheel_enable && timer.alarm.begin() {
        let now_ms = core.now_ms();
        match core.store.discard_outdated_timer().and_then(|()| Wheel::load(&core.store, timer.options)) {
            Ok(None) if core.is_slave() => timer.delivered_until_ms.store(i64::MIN, Ordering::Release),
            Ok(None) => timer.delivered_until_ms.store(now_ms, Ordering::Release),
            Ok(Some(wheel)) => error_log.note(serve(deferred, Arc::new(wheel))),
            Err(error) => error_log.note(Err(error)),
        }
        wait(deferred, now_ms, WAIT_MAX);
    }
}

/// Waits until the slot that contains `time_ms` ends, for at most `timeout`.
fn wait(deferred: &Deferred, time_ms: i64, timeout: Duration) {
    let options = &deferred.timer.options;
    let end_ms = options.floor_ms(time_ms).saturating_add(options.precision_ms());
    let left_ms = u64::try_from(end_ms.saturating_sub(deferred.core.now_ms())).unwrap_or(0);
    deferred.timer.alarm.wait(end_ms, timeout.min(Duration::from_millis(left_ms)));
}

/// Works on a wheel until the broker stops, or the wheel must be loaded again.
fn serve(deferred: &Deferred, wheel: Arc<Wheel>) -> io::Result<()> {
    deferred.timer.wheel.store(Some(Arc::clone(&wheel)));
    let shared =
        Shared { deferred, wheel: &wheel, terms: OnceLock::new(), earlier: OnceLock::new(), flusher: Arc::default() };
    *deferred.timer.flusher.lock() = Some(Arc::clone(&shared.flusher));

    std::thread::scope(|scope| {
        let _guard = StopGuard(&shared);
        std::thread::Builder::new().name("broker-wheel".to_owned()).spawn_scoped(scope, || shared.flush())?;
        shared.work()
    })
}

/// The state that the two threads share.
struct Shared<'a> {
    deferred: &'a Deferred,
    wheel: &'a Arc<Wheel>,
    /// Set before the first step as master.
    terms: OnceLock<Terms>,
    /// Set before the first delivery. An earlier wheel of the same term counts as an earlier run.
    earlier: OnceLock<EarlierDeliveries>,
    flusher: Arc<Alarm>,
}

/// The terms in which a wheel delivers.
struct Terms {
    of_broker: Arc<TimerTerm>,
    /// The store has a term only with elections.
    of_store: Option<Arc<Term>>,
}

/// Withdraws the wheel and ends the flushing, also after a panic.
struct StopGuard<'a>(&'a Shared<'a>);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        if let Some(terms) = self.0.terms.get() {
            terms.of_broker.withdraw(self.0.wheel);
        }

        let timer = &self.0.deferred.timer;
        timer.wheel.store(None);
        timer.has_delivered.store(false, Ordering::Release);
        timer.delivered_until_ms.store(i64::MIN, Ordering::Release);
        self.0.flusher.stop();
    }
}

impl Shared<'_> {
    fn work(&self) -> io::Result<()> {
        let Shared { deferred, wheel, .. } = *self;
        let mut dequeue = Dequeue::new(wheel, &deferred.core.store);
        let mut sample = (Instant::now(), wheel.statistics());
        let mut error_log = ErrorLog::default();
        let mut timeout = WAIT_IDLE;
        loop {
            let is_stopped = !deferred.timer.alarm.begin();
            // A shutdown waits for the current slot to finish, unless the steps are failing.
            if is_stopped && (!dequeue.is_within_slot() || error_log.is_failing()) {
                break;
            }
            if wheel.is_stale() || deferred.core.store.is_timer_outdated() {
                break;
            }

            let now_ms = deferred.core.now_ms();
            let Some(stepped) = self.step(&mut dequeue, now_ms) else { break };
            self.measure(&mut sample);
            if wheel.wants_flush() {
                self.flusher.ring(i64::MIN);
            }

            match stepped {
                Ok(true) => {
                    timeout = WAIT_BUSY;
                    error_log = ErrorLog::default();
                }
                Ok(false) => {
                    wait(deferred, now_ms, timeout);
                    timeout = WAIT_IDLE;
                }
                Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(error),
                Err(error) => {
                    error_log.note(Err(error));
                    wait(deferred, now_ms, WAIT_IDLE);
                }
            }
        }
        Ok(())
    }

    /// Runs one step in the broker's current role. Returns whether there is more to do; `None` if its term has ended.
    fn step(&self, dequeue: &mut Dequeue<'_>, now_ms: i64) -> Option<io::Result<bool>> {
        let master = match self.terms.get() {
            Some(terms) => Some(Arc::clone(&terms.of_broker)),
            None => self.deferred.timer.current.get(),
        };
        if let Some(master) = master
            && let Some(stepped) = master.term.step(|| self.deliver(&master, dequeue, now_ms))
        {
            return stepped;
        }

        if let Some(terms) = self.terms.get() {
            // A wheel that has delivered must be loaded again after its term, because its deliveries may be truncated.
            // A pause truncates nothing, and only this wheel knows how much of its current slot it has delivered.
            return if terms.of_broker.term.is_over() { None } else { self.stand_still() };
        }
        self.follow_master(now_ms);
        Some(self.wheel.catch_up(&self.deferred.core.store, now_ms))
    }

    /// Like [`Shared::step`], while the broker's term is serving.
    fn deliver(&self, master: &Arc<TimerTerm>, dequeue: &mut Dequeue<'_>, now_ms: i64) -> Option<io::Result<bool>> {
        let core = &*self.deferred.core;
        let timer = &self.deferred.timer;

        // While the store is paused for a hand-over it has no term.
        let store_term = core.store.term();
        if !core.members.is_online() || (store_term.is_none() && core.store.confirmed().is_some()) {
            return self.stand_still();
        }

        self.terms.get_or_init(|| {
            self.follow_master(now_ms);
            timer.has_delivered.store(true, Ordering::Release);
            master.wheel.store(Some(Arc::clone(self.wheel)));
            Terms { of_broker: Arc::clone(master), of_store: store_term }
        });

        let config = &core.settings().store;
        // RocketMQ stops its wheel in favor of its RocksDB engine, but here the wheel is the only one.
        dequeue.stops_enqueue = config.timer_stop_enqueue && !config.timer_rocksdb_enable;
        dequeue.stops_dequeue = config.timer_stop_dequeue;

        let stepped = core.deletions.while_redelivering(|| dequeue.step(self, now_ms));
        timer.delivered_until_ms.store(dequeue.delivered_until_ms(), Ordering::Release);
        Some(stepped)
    }

    /// A step that cannot deliver. The slot cannot be finished now, so a shutdown must not wait for it.
    fn stand_still(&self) -> Option<io::Result<bool>> {
        let is_stopped = !self.deferred.timer.alarm.begin();
        if is_stopped { None } else { Some(Ok(false)) }
    }

    /// Gives the wheel the progress that a master last reported.
    fn follow_master(&self, now_ms: i64) {
        let of_master = *self.deferred.timer.of_master.lock();
        self.wheel.follow(of_master, now_ms);
    }

    /// Updates the rates, if the last sample is [`RATE_SPAN`] old.
    fn measure(&self, (since, before): &mut (Instant, TimerStatistics)) {
        let span = since.elapsed();
        if span < RATE_SPAN {
            return;
        }

        let now = self.wheel.statistics();
        let counts = [now.enqueued_count - before.enqueued_count, now.dequeued_count - before.dequeued_count];
        *self.deferred.timer.rates.lock() = counts.map(|count| count as f32 / span.as_secs_f32());
        *since += span;
        *before = now;
    }

    /// The thread `broker-wheel`: flushes at once, then every `timerFlushIntervalMs`, and once more when it is stopped.
    fn flush(&self) {
        let Shared { deferred, wheel, .. } = *self;
        let mut error_log = ErrorLog::default();
        let mut metrics_at = Instant::now();
        let mut metrics_version = None;
        loop {
            let is_last = !self.flusher.begin();
            if is_last && deferred.timer.alarm.is_killed() {
                return;
            }

            let mut flushed = wheel.flush(&deferred.core.store, |log_end| self.is_final(log_end));
            let version = Some(wheel.checkpoint().version);
            if is_last || (version != metrics_version && metrics_at.elapsed() >= METRICS_INTERVAL) {
                flushed = flushed.and_then(|()| wheel.write_metrics(&deferred.core.store));
                metrics_at = Instant::now();
                metrics_version = version;
            }
            error_log.note(flushed);
            if is_last {
                return;
            }

            let interval = Duration::from_millis(deferred.core.settings().store.timer_flush_interval_ms);
            self.flusher.wait(0, interval);
        }
    }

    /// Whether the deliveries before `log_end` would survive a failover. Waits briefly for the quorum.
    fn is_final(&self, log_end: i64) -> bool {
        let Some(terms) = self.terms.get() else { return true };
        let Some(term) = &terms.of_store else { return true };
        // The log may have been truncated before its end was read.
        if term.is_over() {
            return false;
        }

        let deadline = Instant::now() + WAIT_MAX;
        while term.confirmed().value() < log_end && Instant::now() < deadline {
            std::thread::sleep(WAIT_BUSY);
        }
        term.confirmed().value() >= log_end
    }
}

impl Destination for Shared<'_> {
    fn queue(&self, topic: &str, queue_id: i32) -> Option<Arc<Queue>> {
        match topic {
            names::TRANS_HALF_TOPIC | names::SCHEDULE_TOPIC => None,
            // A pop checkpoint from before `brokerClusterName` was changed must meet the acks that came after.
            _ if topic.starts_with(names::REVIVE_TOPIC_PREFIX) => {
                let core = &*self.deferred.core;
                let own = [names::REVIVE_TOPIC_PREFIX, &core.settings().broker.broker_cluster_name].concat();
                redelivery::destination(core, &own, queue_id)
            }
            _ => redelivery::destination(&self.deferred.core, topic, queue_id),
        }
    }

    fn is_deleted(&self, topic: &str) -> bool {
        redelivery::is_deleted(&self.deferred.core, topic)
    }

    fn is_repeat(&self, record: &RecordView<'_>) -> io::Result<bool> {
        let core = &*self.deferred.core;
        // The timer also calls this before a roll, whose record would no longer show which topic it belongs to.
        if redelivery::is_discarded(core, record) {
            return Ok(true);
        }
        self.earlier.get_or_init(|| EarlierDeliveries::new(core)).contains(core, record, None)
    }

    fn may_have_replica(&self) -> bool {
        self.deferred.may_have_replica()
    }

    fn append(&self, staging: &mut Staging) {
        redelivery::append(self.deferred, staging);
    }

    fn append_carried(&self, staging: &mut Staging) {
        redelivery::append_carried(self.deferred, staging);
    }
}

/// Logs an error once for as long as it lasts.
#[derive(Default)]
struct ErrorLog(Option<String>);

impl ErrorLog {
    fn is_failing(&self) -> bool {
        self.0.is_some()
    }

    fn note(&mut self, outcome: io::Result<()>) {
        let reason = outcome.err().map(|error| error.to_string());
        if reason.is_some() && reason != self.0 {
            tracing::warn!(reason, "timer message processing failed; will retry");
        }
        self.0 = reason;
    }
}
