//! Connects a standby's [source](super::source) to the tasks with which a slave copies its master.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use raptormq_replication::{SourceKind, StandbyLink};
use tokio::task::JoinSet;

use super::rocketmq;
use crate::cluster::configured::FollowError;
use crate::cluster::replica::Replica;
use crate::cluster::{Cluster, bucket_master, slave};
use crate::peers::standby::Stream;

/// How often a standby with a configured role copies the tables. Its offsets are older by up to this much.
const TABLES_INTERVAL: Duration = Duration::from_secs(2);

/// Copies the source's log and tables without elections, until the future is dropped.
pub(in crate::cluster) async fn follow_configured(replica: Arc<Replica>) {
    let cluster = &replica.cluster;
    bucket_master::start_tier(cluster);

    let mut sources = cluster.standby.source.subscribe();
    loop {
        let source = sources.borrow_and_update().clone();
        let mut tasks = JoinSet::new();
        if let Some(source) = source {
            cluster.registrar.set_master(&cluster.following, &source.address, &source.ha_address);
            tasks.spawn(raptormq_replication::follow(Arc::clone(&replica)));
            tasks.spawn(slave::run(Arc::clone(cluster), replica.master_client.clone(), TABLES_INTERVAL));
        }

        if sources.changed().await.is_err() {
            pending::<()>().await;
        }
        tasks.shutdown().await;
        cluster.configured.end_wait();
    }
}

/// How this broker copies the log; `None` unless it is a standby.
pub(in crate::cluster) fn link(cluster: &Cluster) -> Option<StandbyLink> {
    if !cluster.core.standby.is_standby() {
        return None;
    }

    let source = match cluster.standby.source.borrow().as_ref().map(|source| &source.stream) {
        Some(Stream::RocketMq { log_start, .. }) => SourceKind::RocketMq { log_start: *log_start },
        _ => SourceKind::RaptorMq,
    };
    let rate = cluster.core.settings().broker.standby_bytes_per_second;
    Some(StandbyLink { source, bytes_per_second_max: (rate > 0).then_some(rate) })
}

/// Runs before each connection for the log, at any slave.
pub(in crate::cluster) async fn prepare_connection(replica: &Replica) -> Result<(), FollowError> {
    let cluster = &*replica.cluster;
    let Some(source) = cluster.standby.source.borrow().clone() else { return Ok(()) };

    // The source would fill the socket's buffers across the regions for each attempt.
    if !cluster.core.store.is_writeable() {
        return Err(FollowError::Unwritable);
    }
    rocketmq::prepare_connection(replica, &source).await
}
