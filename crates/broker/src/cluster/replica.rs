//! The broker, as the host of the replication crate.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use raptormq_controller::Tls;
use raptormq_remoting::Client;
use raptormq_replication::{Following, Host, Slaves};
use raptormq_store::{Arrival, Store};

use super::log_comparison::compare_logs;
use super::{Cluster, bucket_slave};
use crate::consume::long_polling;
use crate::metadata::names::METADATA_TOPIC;
use crate::metadata::offsets::{Selection, split_key};
use crate::pop::revive;

pub(super) struct Replica {
    pub(super) cluster: Arc<Cluster>,
    pub(super) client: Client,
    /// For a slave's requests to its master, without elections.
    pub(super) master_client: Client,
}

impl Host for Replica {
    fn store(&self) -> &Store {
        &self.cluster.core.store
    }

    fn slaves(&self) -> &Slaves {
        &self.cluster.core.slaves
    }

    fn following(&self) -> &Following {
        &self.cluster.following
    }

    fn now_ms(&self) -> i64 {
        self.cluster.core.now_ms()
    }

    fn arrived(&self, arrivals: &[Arrival<'_>]) {
        let log_end = arrivals.last().map_or(0, |last| last.log_offset + last.record.len() as i64);
        long_polling::wake_for(&self.cluster.consumers, arrivals.iter().copied(), log_end);
    }

    async fn same_past(&self, _ha_address: &str) -> Result<(), String> {
        compare_logs(&self.cluster, &self.master_client).await?;
        bucket_slave::skip_deleted(&self.cluster, &self.master_client).await;
        Ok(())
    }

    async fn resolve(&self, ha_address: &str) -> io::Result<Vec<SocketAddr>> {
        raptormq_remoting::resolve(ha_address).await
    }

    fn alternate_secret(&self) -> String {
        self.cluster.core.settings().store.ha_alternate_shared_secret.clone()
    }

    fn lacks_archive(&self) -> bool {
        self.cluster.tiering.lacks_bucket()
    }

    fn backlog_start(&self, before: i64) -> i64 {
        if self.cluster.core.settings().store.sync_from_last_file {
            return before;
        }
        backlog_start(&self.cluster, before).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot find the oldest unconsumed message; the empty slave gets the whole log");
            0
        })
    }

    fn tls(&self) -> Option<&dyn Tls> {
        self.cluster.ha_tls.as_deref().map(|tls| tls as _)
    }
}

/// See [`Host::backlog_start`]. Compacted topics are left out, because a slave copies them separately.
fn backlog_start(Cluster { core, deferred, .. }: &Cluster, before: i64) -> io::Result<i64> {
    let (store, transactions) = (&core.store, &deferred.transactions);
    let mut unread = Vec::from_iter(deferred.schedule.undelivered().map(|(queue, from)| (Arc::clone(queue), from)));
    unread.push((Arc::clone(&transactions.half), transactions.first_not_done(&core.offsets)));
    for (key, offsets) in core.offsets.snapshot_of(Selection::WithoutSessions).offset_table {
        let Some((topic, group)) = split_key(&key) else { continue };
        if topic == METADATA_TOPIC || core.topics.get(topic).is_some_and(|topic| topic.policy.is_compacted) {
            continue;
        }
        // This group's offset is that of the last settled record.
        let settled = i64::from(group == revive::GROUP);
        let of_queue = |(id, offset): (i32, i64)| Some((store.queue(topic, id)?, offset.saturating_add(settled)));
        unread.extend(offsets.into_iter().filter_map(of_queue));
    }
    let mut start = before;
    for (queue, from) in unread {
        if let Some(first) = store.offsets_in_log(&queue, from, store.log_min_offset()..start)?.next() {
            start = start.min(store.local_log_offset_of(&queue, first)?.unwrap_or(0));
        }
    }
    Ok(start)
}
