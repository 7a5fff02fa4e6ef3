//! Broker-wide metrics: tables, waiting requests, store and replication.

use raptormq_metrics::{Metric, Snapshot};

use crate::broker::Broker;
use crate::peers::copy_status::SlaveLag;
use crate::stats::labels::STORAGE;

const PERMISSION: Metric = Metric::gauge("rocketmq_broker_permission", "brokerPermission: 4 read, 2 write, 6 both.");
const TOPICS: Metric = Metric::gauge("rocketmq_topic_number", "Topics, including system topics.");
const GROUPS: Metric = Metric::gauge("rocketmq_consumer_group_number", "Subscription groups, including system groups.");
const LMQS: Metric = Metric::gauge("rocketmq_lmq_number", "LMQs, including lite topics.");
const WAITING: Metric = Metric::gauge("rocketmq_processor_watermark", "Requests waiting for the disk or a peer.");

pub(super) fn tables_and_requests(broker: &Broker, out: &mut Snapshot) {
    let core = &*broker.core;
    out.add(PERMISSION, &[], core.settings().broker.broker_permission.into());
    out.add(TOPICS, &[], core.topics.len() as f64);
    out.add(GROUPS, &[], core.groups.len() as f64);
    out.add(LMQS, &[], core.lmq_count() as f64);
    let (limits, readers) = (&core.limits, &broker.consumers.read_pools);
    let waiting = [
        ("send", limits.sends.len() + readers.send_backs.waiting().0),
        ("pull", readers.pulls.waiting().0),
        ("lite_pull", readers.lite_pulls.waiting().0),
        ("query_message", readers.queries.waiting().0),
        ("transaction", readers.ends.waiting().0),
        ("admin", limits.admin.len() + readers.admin.waiting().0),
        ("reply", limits.replies.len()),
    ];
    // These requests are handled in the turn in which they arrive, so they never queue.
    let unqueued =
        ["async_put", "ack", "client_manager", "heartbeat", "consumer_manager"].map(|processor| (processor, 0));
    for (processor, count) in waiting.into_iter().chain(unqueued) {
        out.add(WAITING, &[("processor", processor)], count as f64);
    }
}

pub(super) fn connections(broker: &Broker, out: &mut Snapshot) {
    broker.watchdog_sample.load().connections.iter().for_each(|connections| connections.collect(out));
}

pub(super) const USED: Metric =
    Metric::gauge("rocketmq_storage_size", "Used space of the store's file system, or of a topic in tiered storage.")
        .unit("bytes");
const UNFLUSHED: Metric =
    Metric::gauge("rocketmq_storage_flush_behind_bytes", "Bytes written but not yet flushed.").unit("bytes");
const UNDISPATCHED: Metric =
    Metric::gauge("rocketmq_storage_dispatch_behind_bytes", "Commit log bytes not yet dispatched to consume queues.")
        .unit("bytes");
const OLDEST: Metric = Metric::age("rocketmq_storage_message_reserve_time", "Age of the oldest message.");
const DISK: Metric = Metric::gauge("raptormq_disk_used", "Used fraction of a directory's file system.").unit("ratio");
const LOG: Metric = Metric::gauge("raptormq_commit_log_size", "Size of the commit log.").unit("bytes");

pub(super) fn store(broker: &Broker, out: &mut Snapshot) {
    let statistics = broker.core.store.statistics();
    let bytes_from = |log_offset: i64| (statistics.log_max_offset - log_offset).max(0) as f64;
    out.add(UNFLUSHED, &STORAGE, bytes_from(statistics.flushed_offset));
    out.add(UNDISPATCHED, &STORAGE, bytes_from(statistics.dispatched_offset));
    out.add(LOG, &[], bytes_from(statistics.log_min_offset));
    if statistics.earliest_ms >= 0 {
        out.add(OLDEST, &STORAGE, (broker.core.now_ms() - statistics.earliest_ms) as f64);
    }
    if let Ok([log, root]) = broker.core.store.disk_usage() {
        out.add(USED, &STORAGE, root.used_bytes as f64);
        out.add(DISK, &[("folder", "commitlog")], log.used_ratio());
        out.add(DISK, &[("folder", "store")], root.used_ratio());
    }
}

const MASTER: Metric = Metric::gauge("raptormq_master", "1 if the broker is a master that accepts messages, else 0.");
const EPOCH: Metric = Metric::gauge("raptormq_master_epoch", "Master epoch; increases with each election.");
const IN_SYNC: Metric = Metric::gauge("raptormq_slaves_in_sync", "Connected slaves within haMaxGapNotInSync.");
const BEHIND: Metric = Metric::gauge("raptormq_slave_behind", "Replication lag of this slave.").unit("bytes");

/// A standby has none of these, or its side would look like a group without a master.
pub(super) fn replication(broker: &Broker, out: &mut Snapshot) {
    let core = &*broker.core;
    if core.standby.is_standby() {
        return;
    }

    let is_stalled = broker.watchdog_sample.load().blocks_requests();
    let takes_messages = core.role.takes_sends() && core.store.is_writeable() && !is_stalled;
    out.add(MASTER, &[], takes_messages.into());
    if core.role.is_elected() {
        out.add(EPOCH, &[], core.store.position().epoch.into());
    }
    if !core.is_slave() {
        out.add(IN_SYNC, &[], core.slaves.in_sync_count(core.store.log_max_offset()) as f64);
    } else if let SlaveLag::Bytes(bytes) = *broker.cluster.slave_lag.lock() {
        out.add(BEHIND, &[], bytes as f64);
    }
}
