//! Lets tests wait for the broker's background work.

use std::time::Instant;

use super::RunningBroker;
use super::thread::{HUNG_AFTER, POLL_INTERVAL};
use crate::broker::Broker;
use crate::pop;

impl RunningBroker {
    /// Returns when delayed delivery, the pop worker, the timer, the flush, compaction, the persister and the upload have
    /// each finished a round that began after the call.
    ///
    /// No round waits for its interval, and each sees the results of those before it. A round that fails has finished too.
    /// The clock does not move. Retention, replication and elections are not waited for. The flush blocks the caller.
    ///
    /// # Panics
    /// A thread hangs, or is never out of work.
    pub async fn settle(&self) {
        let broker = &*self.broker;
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
                wait_for("the upload", tier.request_round()).await;
            }
        }
    }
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
        assert!(began.elapsed() < HUNG_AFTER, "timed out waiting for a round of {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
