//! Measures a slave's lag. The replication stream does not carry the end of the master's log, so the slave queries it.
//!
//! This task polls only while the log is being copied. [`slave_reads`](super::slave_reads) sends the same request only
//! while a copy fails.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::body::HARuntimeInfo;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{Client, Request};

use super::Cluster;
use crate::peers::copy_status::SlaveLag;
use crate::tables::peer;

const INTERVAL: Duration = Duration::from_secs(1);

/// Keeps `Cluster::slave_lag` up to date until the future is dropped.
pub(crate) async fn run(cluster: Arc<Cluster>, client: Client) {
    *cluster.slave_lag.lock() = SlaveLag::NotQueried;
    loop {
        let behind = fetch(&cluster, &client).await;
        *cluster.slave_lag.lock() = behind;
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn fetch(cluster: &Cluster, client: &Client) -> SlaveLag {
    if !cluster.following.status().is_connected {
        return SlaveLag::NotQueried;
    }
    let Some(master) = cluster.registrar.master_addr() else { return SlaveLag::Unknown };

    if let Some(master_end) = master_log_end(cluster, client, &master).await {
        let behind_bytes = master_end.saturating_sub(cluster.core.store.log_max_offset());
        return SlaveLag::Bytes(behind_bytes.try_into().unwrap_or(0));
    }

    // If the master is too busy to respond, keep the last known lag.
    match *cluster.slave_lag.lock() {
        SlaveLag::NotQueried => SlaveLag::Unknown,
        before => before,
    }
}

/// Where the master's log ends; `None` if that broker does not respond, or is no longer the master.
async fn master_log_end(cluster: &Cluster, client: &Client, master: &str) -> Option<i64> {
    let response = client.call(master, Request::new(RequestCode::GET_BROKER_HA_STATUS), peer::TIMEOUT).await.ok()?;
    if response.code == ResponseCode::REQUEST_CODE_NOT_SUPPORTED {
        return peer::log_end_of(&cluster.core, client, master).await.ok();
    }

    let status: HARuntimeInfo = peer::body_of(&response).ok()?;
    if !status.master {
        return None;
    }
    Some(status.master_commit_log_max_offset)
}
