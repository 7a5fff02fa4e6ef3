//! The delivery thread. It delivers delayed messages when they are due ([`schedule`](crate::deferred::schedule)),
//! checks open transactions ([`checker`](crate::deferred::transaction::checker)), and runs the rounds of
//! [`pop::worker`](crate::pop::worker).
//!
//! Each step does a bounded amount of due work and returns when to run next. There is no timer per message.

use std::time::Duration;

use crate::broker::Broker;

/// The longest sleep, because the clock may jump forward.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// How often to check whether the broker is online.
const OFFLINE_WAIT: Duration = Duration::from_millis(100);

/// The thread's body. Runs until the alarm is stopped.
pub(crate) fn run(broker: &Broker) {
    let core = &*broker.core;
    // Slaves may have delivered messages while this broker was down, so wait for their progress.
    while !core.members.is_online() {
        if !broker.deferred.alarm.begin() {
            return;
        }
        broker.deferred.alarm.wait(core.now_ms(), OFFLINE_WAIT);
    }
    let delivery = &broker.cluster.terms.delivery;
    while broker.deferred.alarm.begin() {
        // A slave receives due messages from its master.
        let next_ms = delivery.get().and_then(|delivery| delivery.step(&broker.deferred)).unwrap_or(i64::MAX);
        let wait_ms = next_ms.saturating_sub(core.now_ms());
        if wait_ms > 0 {
            // The cast is safe: `wait_ms` is positive.
            broker.deferred.alarm.wait(next_ms, Duration::from_millis(wait_ms as u64).min(WAIT_MAX));
        }
    }
    if let Some(delivery) = delivery.get().filter(|_| !broker.deferred.alarm.is_killed()) {
        delivery.shut_down(&broker.deferred);
    }
}
