//! Stops a broker so that the same process can open its store again.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use raptormq_config::{BrokerRole, BrokerSettings, TERMINAL};
use raptormq_store::{DivergedTail, LogPosition};

use super::thread::{HUNG_AFTER, POLL_INTERVAL};
use super::{RunningBroker, saved_store, saved_tail};
use crate::core::Core;

const STILL_OPEN: &str = "timed out waiting for a stopped broker's threads to release its store";

impl RunningBroker {
    /// Stops the broker without a final flush of its log, its timer or its offsets, and waits until its threads have
    /// released the store, the ports and the bucket. Unlike a killed process, it completes queued writes of its tables, and
    /// unregisters.
    ///
    /// # Panics
    /// A thread keeps the store open, or has panicked.
    pub fn kill(self) {
        let broker = &self.broker;
        let core = Arc::clone(&broker.core);
        let bucket = broker.tiering.tier().map(|tier| tier.bucket().clone());
        core.persister.kill();
        broker.deferred.alarm.kill();
        broker.deferred.timer.alarm.kill();
        // The runtimes of these threads may close their sockets after they have released the core.
        let threads = [&self.replication, &self.housekeeping].map(|thread| thread.handle.lock().take());
        drop(self);
        let Some(core) = take_from_threads(core) else { panic!("{STILL_OPEN}") };
        core.store.stop_flushing();
        drop(core);
        for thread in threads.into_iter().flatten() {
            assert!(thread.join().is_ok(), "a broker thread panicked");
        }
        if let Some(bucket) = bucket {
            bucket.join_threads();
        }
    }

    /// Like [`RunningBroker::shutdown`], but also waits for the threads that are still reading, which keep the store locked.
    ///
    /// # Panics
    /// A thread keeps the store open.
    pub async fn shutdown_and_release(self) {
        let core = Arc::clone(&self.broker.core);
        self.shutdown().await;
        assert!(take_from_threads(core).is_some(), "{STILL_OPEN}");
    }

    /// Returns when an operator has told this slave to save its store and copy its master's, or when the broker has become a
    /// standby or has ceased to be one. The caller then [stops it](RunningBroker::stop_to_start_over), and starts it again.
    pub async fn until_told_to_start_over(&self) {
        self.broker.cluster.configured.start_over.notified().await;
    }

    /// Stops a broker, and has its next start save the store or its tail if an operator has asked for that. Returns its
    /// current settings, for that start.
    ///
    /// The store is left unchanged if a thread keeps it open.
    pub async fn stop_to_start_over(self) -> BrokerSettings {
        let core = Arc::clone(&self.broker.core);
        let elected = self.broker.cluster.elected.as_ref();
        let tail = elected.and_then(|elected| *elected.diverged_tail.lock());
        let keeps_store = self.broker.cluster.standby.has_changed_state.load(Ordering::Acquire);
        self.shutdown().await;

        let mut settings = BrokerSettings::clone(&core.settings());
        let was_promoted = !settings.elects_master() && settings.store.broker_role != BrokerRole::Slave;
        core.standby.restore(&mut settings);
        let Some(core) = take_from_threads(core) else {
            tracing::error!(target: TERMINAL, "{STILL_OPEN}, so it is unchanged; check the disk, restart the broker and repeat the command");
            return settings;
        };
        if !keeps_store
            && !was_promoted
            && let Err(error) = begin_saving(&core, &settings, tail)
        {
            tracing::error!(target: TERMINAL, "cannot create a directory in raptormq.saved, so the store is unchanged: {error}");
        }
        settings
    }
}

/// Commits a stopped broker to saving the tail of its log, its whole store, or both. The tail was found in a log that ended
/// at the given position.
fn begin_saving(core: &Core, settings: &BrokerSettings, tail: Option<(DivergedTail, LogPosition)>) -> io::Result<()> {
    match tail {
        Some((tail, position)) if position == core.store.position() => saved_tail::begin(core, settings, tail),
        _ => saved_store::begin(settings, core.now_ms()),
    }
}

/// Waits until no other thread has the core. Each one that can reach the store has it.
fn take_from_threads(mut core: Arc<Core>) -> Option<Core> {
    let began = Instant::now();
    while began.elapsed() < HUNG_AFTER {
        match Arc::try_unwrap(core) {
            Ok(core) => return Some(core),
            Err(shared) => core = shared,
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    None
}
