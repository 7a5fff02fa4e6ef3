//! Hooks for RaptorMQ's own binary and tests. Any release may change them.
//!
//! Layer: the highest. Nothing in this crate uses it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use raptormq_config::{BrokerRole, BrokerSettings, TERMINAL};

pub use crate::backup::copier::Copier;
pub use crate::backup::{Backup, back_up};
use crate::broker::Broker;
use crate::core::Core;
use crate::pop;
pub use crate::rocketmq_store::dledger::convert_dledger_log;
pub use crate::rocketmq_store::root::check_finished;
use crate::startup::{RunningBroker, saved_store};

/// The procedures of `raptormq standby`.
pub mod switchover {
    pub use crate::switchover::{
        BrokerStatus, CallFailure, FailureKind, Operator, Procedure, Selection, Stopped, SwitchOptions, run, status,
    };
}

/// How long a thread may take before it counts as hung.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The hooks poll, so that the broker's threads have nobody to wake.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const STILL_OPEN: &str = "timed out waiting for a stopped broker's threads to release its store";

/// Returns when delayed delivery, the pop worker, the timer, the flush, compaction, the persister and the upload have
/// each finished a round that began after the call.
///
/// No round waits for its interval, and each sees the results of those before it. A round that fails has finished too.
/// The clock does not move. Retention, replication and elections are not waited for. The flush blocks the caller.
///
/// # Panics
/// A thread hangs, or is never out of work.
pub async fn settle(running: &RunningBroker) {
    let broker = &*running.broker;
    // Pop checkpoints are written, pass through the timer, and are revived. Their offsets are stored after a flush.
    deliver(broker).await;
    run_timer(broker).await;
    deliver(broker).await;
    broker.core.store.step(broker.core.now_ms());
    deliver(broker).await;
    wait_for("compaction", broker.compaction.request_round()).await;
    wait_for("the persister", broker.core.persister.request_round()).await;
    if let Some(tier) = broker.tiering.tier() {
        // The first round may only complete a write of older metadata.
        for _ in 0..2 {
            wait_for("the upload", raptormq_tier::unstable::request_round(tier)).await;
        }
    }
}

/// Stops the broker without a final flush of its log, its timer or its offsets, and waits until its threads have
/// released the store, the ports and the bucket. Unlike a killed process, it completes queued writes of its tables, and
/// unregisters.
///
/// # Panics
/// A thread keeps the store open, or has panicked.
pub fn kill(running: RunningBroker) {
    let broker = &running.broker;
    let core = Arc::clone(&broker.core);
    let bucket = broker.tiering.tier().map(|tier| tier.bucket().clone());
    core.persister.kill();
    broker.deferred.alarm.kill();
    broker.deferred.timer.alarm.kill();
    // The runtimes of these threads may close their sockets after they have released the core.
    let threads = [&running.replication, &running.housekeeping].map(|thread| thread.handle.lock().take());
    drop(running);
    let Some(core) = take_from_threads(core) else { panic!("{STILL_OPEN}") };
    raptormq_store::unstable::stop_flushing(&core.store);
    drop(core);
    for thread in threads.into_iter().flatten() {
        assert!(thread.join().is_ok(), "a broker thread panicked");
    }
    bucket.iter().for_each(raptormq_tier::unstable::join_threads);
}

/// Like [`RunningBroker::shutdown`], but also waits for the threads that are still reading, which keep the store locked.
///
/// # Panics
/// A thread keeps the store open.
pub async fn shutdown(running: RunningBroker) {
    let core = Arc::clone(&running.broker.core);
    running.shutdown().await;
    assert!(take_from_threads(core).is_some(), "{STILL_OPEN}");
}

/// Returns when an operator has told this slave to save its store and copy its master's, or when the broker has become a
/// standby or has ceased to be one. The caller then [stops it](stop_to_start_over), and starts it again.
pub async fn until_told_to_start_over(running: &RunningBroker) {
    running.broker.cluster.configured.start_over.notified().await;
}

/// Stops a broker, and has its next start save the store if an operator has asked for that. Returns its current settings,
/// for that start.
///
/// The store is left unchanged if a thread keeps it open.
pub async fn stop_to_start_over(running: RunningBroker) -> BrokerSettings {
    let core = Arc::clone(&running.broker.core);
    let keeps_store = running.broker.cluster.standby.has_changed_state.load(Ordering::Acquire);
    running.shutdown().await;

    let mut settings = BrokerSettings::clone(&core.settings());
    let was_promoted = !settings.elects_master() && settings.store.broker_role != BrokerRole::Slave;
    core.standby.restore(&mut settings);
    let Some(core) = take_from_threads(core) else {
        tracing::error!(target: TERMINAL, "{STILL_OPEN}, so it is unchanged; check the disk, restart the broker and repeat the command");
        return settings;
    };
    if !keeps_store
        && !was_promoted
        && let Err(error) = saved_store::begin(&settings, core.now_ms())
    {
        tracing::error!(target: TERMINAL, "cannot create a directory in raptormq.saved, so the store is unchanged: {error}");
    }
    settings
}

/// Waits until no other thread has the core. Each one that can reach the store has it.
fn take_from_threads(mut core: Arc<Core>) -> Option<Core> {
    let began = Instant::now();
    while began.elapsed() < TIMEOUT {
        match Arc::try_unwrap(core) {
            Ok(core) => return Some(core),
            Err(shared) => core = shared,
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    None
}

async fn deliver(broker: &Broker) {
    if let Some(delivery) = broker.cluster.terms.delivery.get() {
        pop::worker::make_due(&delivery.pops);
    }
    wait_for("delivery", broker.deferred.alarm.request_round()).await;
}

async fn run_timer(broker: &Broker) {
    let timer = &broker.deferred.timer;
    if !broker.core.settings().store.timer_wheel_enable {
        return;
    }
    // The first round may stop at an end of the timer's queue that was read earlier.
    for _ in 0..2 {
        wait_for("the timer", timer.alarm.request_round()).await;
    }
    let flusher = timer.flusher.lock().clone();
    if let Some(flusher) = flusher {
        wait_for("the timer's flush", flusher.request_round()).await;
    }
}

async fn wait_for(what: &str, is_finished: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_finished() {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting for a round of {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
