//! Continues the queues that have no message in a slave's log where they end at its master. As master, the slave would
//! otherwise reuse their offsets. LMQs and compacted queues are copied together with their other state.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;

use raptormq_protocol::names::is_lmq;
use raptormq_remoting::Client;
use raptormq_store::QueueType;
use raptormq_store::unstable::log_restart_count;

use super::report::Source;
use crate::cluster::Cluster;
use crate::core::Core;
use crate::tables::rows::{self, Rows};

/// Whether they have not been copied since the start, or since the log has skipped a part.
pub(crate) fn are_missing(cluster: &Cluster) -> bool {
    let core = &*cluster.core;
    !core.role.is_elected()
        && core.store.log_min_offset() > 0
        && cluster.configured.queue_ends_copied.load(Ordering::Relaxed) <= log_restart_count(&core.store)
}

/// Copies the ends if they are missing. The master's deletions must have been applied.
pub(crate) async fn copy(cluster: &Cluster, client: &Client, master: &str) -> Result<(), String> {
    let store = &cluster.core.store;
    let restart_count = log_restart_count(store);
    if are_missing(cluster)
        && let Some(rows) = (Source::QueueEnds { log_start: store.log_min_offset() }).fetch(client, master).await?
    {
        apply(&cluster.core, &rows).map_err(|error| format!("cannot continue the queues without messages: {error}"))?;
    }
    cluster.configured.queue_ends_copied.store(restart_count + 1, Ordering::Relaxed);
    Ok(())
}

/// By topic and queue id.
pub(super) fn read(core: &Core, log_start: i64) -> io::Result<Rows> {
    let mut ends = BTreeMap::<String, BTreeMap<i32, i64>>::new();
    for queue in core.store.empty_queues(log_start)? {
        if !is_lmq(&queue.topic) && !core.store.is_compacted(&queue.topic) {
            ends.entry(queue.topic).or_default().insert(queue.queue_id, queue.next_offset);
        }
    }
    Ok(rows::encode(ends)?)
}

fn apply(core: &Core, rows: &Rows) -> io::Result<()> {
    for (topic, ends) in rows::decode::<BTreeMap<i32, i64>>(rows)? {
        ends.into_iter().try_for_each(|(id, end)| core.store.continue_queue_at(&topic, id, QueueType::Simple, end))?;
    }
    core.store.sync_queues()
}
