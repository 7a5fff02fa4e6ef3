//! Delays or rejects a pull that is over a rate limit, or that would read more cold messages than its group may.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::heartbeat::ConsumeType;
use raptormq_remoting::Responder;
use tokio::time::{Instant, sleep};

use super::{Pull, resume};
use crate::base::failure::Failure;
use crate::base::responses::reject_pending;
use crate::consume::Consumers;
use crate::consume::long_polling::SUSPEND_MAX;
use crate::flow_control::quota::{RECHECK_MS, WAITER_BYTES};

/// How long a pull consumer waits for cold messages before it gets a single one. RocketMQ's minimum.
const COLD_WAIT: Duration = Duration::from_secs(3);

/// Reduces the pull to what its limits allow at once, and returns whether it must wait.
#[inline]
pub(crate) fn apply(pull: &mut Pull) -> bool {
    let Some(quota) = pull.reader.quota() else { return false };
    pull.limits = quota.clamp(pull.limits);
    let must_wait = quota.must_wait() || quota.is_cold_blocked(&pull.queue, pull.queue_offset);
    // A reset returns no messages, and its redirect must not be late.
    must_wait && !pull.progress.is_reset()
}

/// Executes the pull once the limits allow it, with what is left of its poll time.
#[cold]
pub(crate) fn spawn(consumers: &Arc<Consumers>, pull: Pull, responder: Responder, wait_ms: Option<i64>) {
    tokio::task::spawn_local(wait(Arc::clone(consumers), pull, responder, wait_ms));
}

async fn wait(consumers: Arc<Consumers>, mut pull: Pull, responder: Responder, wait_ms: Option<i64>) {
    let timeout = Duration::from_millis(wait_ms.unwrap_or(0).max(0).unsigned_abs()).min(SUSPEND_MAX);
    let began = Instant::now();
    match admit(&consumers, &pull, timeout).await {
        Ok(count) => pull.limits.count = count,
        Err(failure) => return reject_pending(responder, &failure),
    }

    let left_ms = timeout.saturating_sub(began.elapsed()).as_millis() as i64;
    // An offset reset resumes only suspended pulls, so it has missed this one.
    let has_nothing = pull.queue_offset == pull.queue.max_offset() && !pull.progress.is_reset();
    if left_ms > 0 && has_nothing && !responder.connection().is_closed() {
        super::suspend(&consumers, pull, responder, left_ms);
    } else {
        resume(&consumers, pull, responder, None);
    }
}

/// Returns how many messages the pull may read.
async fn admit(consumers: &Consumers, pull: &Pull, timeout: Duration) -> Result<usize, Failure> {
    let Some(quota) = pull.reader.quota() else { return Ok(pull.limits.count) };
    let is_blocked = || quota.is_cold_blocked(&pull.queue, pull.queue_offset);
    let mut count = pull.limits.count;
    let began = Instant::now();

    if is_blocked() {
        let group = consumers.clients.consumer_group(&pull.group.group_name);
        if group.is_some_and(|group| group.mode().consume_type == ConsumeType::ConsumePassively) {
            return Err(quota.reject_cold());
        }

        let _reservation = consumers.pop_polls.budget.take(WAITER_BYTES).map_err(|_| quota.reject_cold())?;
        quota.count_cold_delay();
        while is_blocked() {
            if began.elapsed() >= COLD_WAIT {
                count = 1;
                break;
            }
            sleep(Duration::from_millis(RECHECK_MS)).await;
        }
    }

    quota.wait(timeout.saturating_sub(began.elapsed())).await?;
    Ok(count)
}
