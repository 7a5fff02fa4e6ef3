//! A slave polls its master's timer progress (60) and advances its own wheel to that point.
//!
//! The master's progress, for timer messages and for delay levels, is adopted only once the deliveries are in the
//! slave's commit log. Otherwise a lagging slave that is promoted would have neither the waiting message nor its
//! delivery.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::body::{DelayOffsetSerializeWrapper, EpochEntryCache, KVTable};
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::{Client, Request};
use raptormq_store::timer::{Progress, TimerCheckpoint};

use super::Cluster;
use super::slave::{self, TIMEOUT};
use crate::core::Core;
use crate::deferred::timer;

/// A response field that only RaptorMQ sends: all deliveries that the checkpoint covers are before this log offset.
pub(crate) const LOG_END_FIELD: &str = "commitLogMaxOffset";

/// The polling interval. A promoted slave repeats what the master delivered in the last interval.
const INTERVAL: Duration = Duration::from_millis(500);

/// How long a slave waits for its commit log to cover the master's offsets, and how often it checks.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(10);

/// Polls while there are timer messages, until the future is dropped.
pub(crate) async fn run(cluster: Arc<Cluster>, client: Client) {
    // A response that is ahead of the local log.
    let mut ahead = None;
    while cluster.core.settings().store.timer_wheel_enable {
        tokio::time::sleep(INTERVAL).await;
        if timer::queue_end(&cluster.core) == 0 {
            continue;
        }
        let newest = fetch(&cluster, &client).await;
        for (progress, log_end) in [ahead.take(), newest].into_iter().flatten() {
            if log_end <= cluster.core.settled_log_end() && progress.queue_offset <= timer::queue_end(&cluster.core) {
                timer::take_progress(&cluster.deferred, progress.queue_offset, progress.read_ms);
                ahead = None;
            } else {
                ahead = ahead.or(Some((progress, log_end)));
            }
        }
    }
}

/// Errors are ignored here, because the task that copies topics logs an unreachable master.
async fn fetch(cluster: &Cluster, client: &Client) -> Option<(Progress, i64)> {
    let master = cluster.registrar.master_addr().filter(|master| !master.is_empty())?;
    let response = client.call(&master, Request::new(RequestCode::GET_TIMER_CHECK_POINT), TIMEOUT).await.ok()?;
    let checkpoint = TimerCheckpoint::decode(&response.body).filter(|_| response.is_success())?;
    let log_end = match response.fields.get(LOG_END_FIELD) {
        Some(text) => text.parse().ok()?,
        None => log_end_of(&cluster.core, client, &master).await.ok()?,
    };
    Some((checkpoint.progress, log_end))
}

/// Adopts the delay offsets that the master has just reported, or earlier ones if the commit log here lags.
pub(super) async fn take_delays(
    cluster: &Cluster,
    client: &Client,
    master: &str,
    delays: DelayOffsetSerializeWrapper,
) -> Result<(), String> {
    let is_known = |(level, offset): (&i32, &i64)| {
        cluster.deferred.schedule.progress().any(|of| (of.0, of.1) == (*level, *offset))
    };
    let log_end =
        if delays.offset_table.iter().all(is_known) { 0 } else { log_end_of(&cluster.core, client, master).await? };
    wait_for_log(&cluster.core, log_end).await;
    cluster.deferred.schedule.follow_master(delays, log_end, cluster.core.settled_log_end());
    Ok(())
}

/// Whether the local commit log reaches the master's current end offset within [`CATCH_UP_TIMEOUT`].
pub(super) async fn has_log_of(core: &Core, client: &Client, master: &str) -> bool {
    let Ok(log_end) = log_end_of(core, client, master).await else { return false };
    wait_for_log(core, log_end).await;
    core.settled_log_end() >= log_end
}

pub(super) async fn wait_for_log(core: &Core, log_end: i64) {
    let deadline = tokio::time::Instant::now() + CATCH_UP_TIMEOUT;
    while core.settled_log_end() < log_end && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(CATCH_UP_INTERVAL).await;
    }
}

/// Queries the end offset of the master's commit log. All deliveries that the master has reported precede it.
async fn log_end_of(core: &Core, client: &Client, master: &str) -> Result<i64, String> {
    // RocketMQ reads its whole timer wheel for the runtime information, but outside controller mode it has no epochs.
    if core.role.is_elected() {
        let epochs: EpochEntryCache = slave::fetch(client, master, RequestCode::GET_BROKER_EPOCH_CACHE).await?;
        return Ok(epochs.max_offset);
    }
    let info: KVTable = slave::fetch(client, master, RequestCode::GET_BROKER_RUNTIME_INFO).await?;
    let log_end = info.table.get(LOG_END_FIELD).and_then(|text| text.parse().ok());
    log_end.ok_or_else(|| format!("the master's runtime information has no {LOG_END_FIELD}"))
}
