//! The broker's runtime statistics, as `mqadmin brokerStatus` prints them.
//! Java: `processor/AdminBrokerProcessor.java`.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use raptormq_config::BrokerConfig;
use raptormq_protocol::command::Version;
use raptormq_protocol::release;

use crate::base::readable_bytes;
use crate::broker::Broker;
use crate::core::role::Admission;
use crate::stats::Totals;

/// The lines of `mqadmin brokerStatus`.
pub(crate) fn runtime_table(broker: &Broker) -> BTreeMap<String, String> {
    let core = &*broker.core;
    let statistics = core.store.statistics();
    let counters = &broker.stats.counters;
    let totals = broker.stats.totals(core);
    let now_ms = core.now_ms();
    let settings = core.settings();
    let mut table: BTreeMap<String, String> = BTreeMap::new();
    let mut put = |key: &str, value: String| table.insert(key.to_owned(), value);
    put("bootTimestamp", statistics.opened_at_ms.to_string());
    put("runtime", run_time(now_ms - statistics.opened_at_ms));
    put("putMessageTimesTotal", statistics.appended_count.to_string());
    put("putMessageSizeTotal", statistics.appended_bytes.to_string());
    // `Debug` always prints a decimal point, as Java does.
    let average_bytes = statistics.appended_bytes as f64 / statistics.appended_count.max(1) as f64;
    put("putMessageAverageSize", format!("{average_bytes:?}"));
    put("putMessageFailedTimes", counters.sends_failed.load(Ordering::Relaxed).to_string());
    let rates: [(&str, Rate); 6] = [
        ("putTps", |totals| totals.messages_in),
        ("getFoundTps", |totals| totals.pulls_found),
        ("getMissTps", |totals| totals.pulls_missed),
        ("getTotalTps", |totals| totals.pulls_found + totals.pulls_missed),
        ("getTransferredTps", |totals| totals.messages_out),
        // The 4.x spelling. Its `mqadmin` cannot list a cluster without this key.
        ("getTransferedTps", |totals| totals.messages_out),
    ];
    for (key, of) in rates {
        put(key, broker.stats.history.rates(of));
    }
    let (this_morning, yesterday_morning) = broker.stats.history.mornings();
    for (when, totals) in
        [("YesterdayMorning", yesterday_morning), ("TodayMorning", this_morning), ("TodayNow", totals)]
    {
        // A slave's messages were sent to its master.
        let sent_here = if core.is_slave() { 0 } else { totals.user_messages_in() };
        put(&format!("msgPutTotal{when}"), sent_here.to_string());
        put(&format!("msgGetTotal{when}"), totals.user_messages_out().to_string());
    }
    put_queue_sizes(broker, &settings.broker, &mut put);
    let put_times = &broker.stats.put_times;
    put("putMessageEntireTimeMax", put_times.max_ms().to_string());
    put("putMessageDistributeTime", put_times.distribution());
    put("putLatency99", format!("{:.2}", put_times.percentile(0.99)));
    put("putLatency999", format!("{:.2}", put_times.percentile(0.999)));
    put("getMessageEntireTimeMax", broker.stats.get_time_max_ms().to_string());
    // The append itself fills the consume queues, so there is no dispatch buffer.
    put("dispatchMaxBuffer", "0".to_owned());
    // Without a transient store pool, RocketMQ reports the maximum value.
    put("remainTransientStoreBufferNumbs", i32::MAX.to_string());
    for (key, value) in broker.deferred.timer.status(core).into_iter().chain(super::tier::runtime_entries(broker)) {
        put(key, value);
    }
    for (key, value) in super::dedup::runtime_entries(broker) {
        put(key, value);
    }
    for (key, value) in super::compaction::runtime_entries(broker) {
        put(key, value);
    }
    if let Some(term) = broker.deferred.transactions.current.get() {
        for (key, value) in term.undecided.lock().runtime_entries() {
            put(key, value);
        }
    }
    if let Some((key, value)) = super::standby::runtime_entry(broker) {
        put(key, value);
    }
    // RocketMQ reports -1 until the first message is stored.
    let log_min_offset = if statistics.log_max_offset == 0 { -1 } else { statistics.log_min_offset };
    put("commitLogMinOffset", log_min_offset.to_string());
    put("commitLogMaxOffset", statistics.log_max_offset.to_string());
    put("dispatchBehindBytes", (statistics.log_max_offset - statistics.dispatched_offset).max(0).to_string());
    put("remainHowManyDataToFlush", readable_bytes(statistics.log_max_offset - statistics.flushed_offset));
    if let Some(failure) = core.store.failure() {
        put("storeFailure", format!("{failure}; writes are rejected until the broker is restarted"));
    }
    if let Admission::Closed(obstacle) = core.role.admission()
        && !core.is_slave()
    {
        put("masterObstacle", obstacle.rejection());
    }
    if let Some((path, took)) = core.store.long_sync() {
        put("storeSyncing", format!("{} for {} ms", path.display(), took.as_millis()));
    }
    put("earliestMessageTimeStamp", statistics.earliest_ms.to_string());
    put("pageCacheLockTimeMills", "0".to_owned());
    put("brokerActive", core.role.is_writable().to_string());
    if let Some(confirmed) = core.store.confirmed() {
        put("confirmOffset", confirmed.value().to_string());
        put("masterEpoch", core.store.position().epoch.to_string());
    }
    put("brokerVersion", Version::CURRENT.0.to_string());
    put("brokerVersionDesc", Version::CURRENT.to_string());
    put(release::VERSION_KEY, release::VERSION.to_owned());
    put(release::COMMIT_KEY, release::commit().to_owned());
    put("startAcceptSendRequestTimeStamp", settings.broker.start_accept_send_request_time_stamp.to_string());
    put("pullRequestsHeld", broker.consumers.suspended_pulls.len().to_string());
    for (level, offset, end) in broker.deferred.schedule.status() {
        put(&format!("scheduleMessageOffset_{level}"), format!("{offset},{end}"));
    }
    if let Ok([log, root]) = core.store.disk_usage() {
        if !settings.store.store_path_commit_log.is_empty() {
            for (directory, usage) in core.store.log_directory_usages().unwrap_or_default() {
                put(&format!("commitLogDiskRatio_{}", directory.display()), usage.used_ratio().to_string());
            }
        }
        put("commitLogDiskRatio", log.used_ratio().to_string());
        put("consumeQueueDiskRatio", root.used_ratio().to_string());
        let total = readable_bytes(i64::try_from(log.total_bytes).unwrap_or(i64::MAX));
        // Unlike RocketMQ's figure, this excludes reserved space, as the ratios do.
        let free = readable_bytes(i64::try_from(log.free_bytes).unwrap_or(i64::MAX));
        put("commitLogDirCapacity", format!("Total : {total}, Free : {free}."));
    }
    table
}

/// Reports the requests waiting for each read pool. For sends, it includes pending responses.
fn put_queue_sizes(broker: &Broker, config: &BrokerConfig, put: &mut impl FnMut(&str, String) -> Option<String>) {
    let readers = &broker.consumers.read_pools;
    let (backs, back_wait_ms) = readers.send_backs.waiting();
    let limits = [
        ("send", config.send_thread_pool_queue_capacity, (broker.core.limits.sends.len() + backs, back_wait_ms)),
        ("pull", config.pull_thread_pool_queue_capacity, readers.pulls.waiting()),
        ("litePull", config.lite_pull_thread_pool_queue_capacity, readers.lite_pulls.waiting()),
        ("query", config.query_thread_pool_queue_capacity, readers.queries.waiting()),
        ("ack", config.ack_thread_pool_queue_capacity, (0, 0)),
    ];
    for (pool, capacity, (waiting, head_wait_ms)) in limits {
        put(&format!("{pool}ThreadPoolQueueSize"), waiting.to_string());
        put(&format!("{pool}ThreadPoolQueueCapacity"), capacity.to_string());
        put(&format!("{pool}ThreadPoolQueueHeadWaitTimeMills"), head_wait_ms.to_string());
    }
    put("EndTransactionQueueSize", readers.ends.waiting().0.to_string());
    put("EndTransactionThreadPoolQueueCapacity", config.end_transaction_pool_queue_capacity.to_string());
}

/// Selects the counter that a rate is computed from.
type Rate = fn(&Totals) -> u64;

/// Formats a time span as RocketMQ does.
fn run_time(span_ms: i64) -> String {
    let seconds = span_ms.max(0) / 1000;
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60);
    format!("[ {days} days, {hours} hours, {minutes} minutes, {} seconds ]", seconds % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_times_are_formatted_as_in_rocketmq() {
        assert_eq!((readable_bytes(0), readable_bytes(1536)), ("0 B".to_owned(), "1.5 KiB".to_owned()));
        assert_eq!(readable_bytes(5 << 30), "5.0 GiB");
        assert_eq!(run_time(90_061_000), "[ 1 days, 1 hours, 1 minutes, 1 seconds ]");
    }
}
