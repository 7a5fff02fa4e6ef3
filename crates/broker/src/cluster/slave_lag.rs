//! Measures a slave's lag. The replication stream does not carry the end of the master's log, so the slave queries it.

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
    match master_log_end(cluster, client, &master).await {
        Some(end) => SlaveLag::Bytes(end.saturating_sub(cluster.core.store.log_max_offset()).try_into().unwrap_or(0)),
        // If the master is too busy to respond, keep the last known lag.
        None => match *cluster.slave_lag.lock() {
            SlaveLag::NotQueried => SlaveLag::Unknown,
            before => before,
        },
    }
}

async fn master_log_end(cluster: &Cluster, client: &Client, master: &str) -> Option<i64> {
    let response = client.call(master, Request::new(RequestCode::GET_BROKER_HA_STATUS), peer::TIMEOUT).await.ok()?;
    if response.code == ResponseCode::REQUEST_CODE_NOT_SUPPORTED {
        return peer::log_end_of(&cluster.core, client, master).await.ok();
    }
    let status: HARuntimeInfo = peer::body_of(&response).ok()?;
    status.master.then_some(status.master_commit_log_max_offset)
}
