//! With tiered storage, a slave checks that it shares its master's bucket, and skips what the master has only there.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use raptormq_config::TERMINAL;
use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Client;
use raptormq_store::PendingCounts;
use raptormq_tier::Tier;
use tokio::time::{Instant, sleep};

use super::{Cluster, group_clients};
use crate::tables::peer;
use crate::tiering::{CATALOG_ID_FIELD, UPLOADED_OFFSET_FIELD, UPLOADER_FIELD};

/// How often a slave looks for a new connection to its master.
const TICK: Duration = Duration::from_millis(250);
/// How often it asks a master that has no catalog yet, and one that has.
const UNKNOWN_INTERVAL: Duration = Duration::from_secs(5);
const KNOWN_INTERVAL: Duration = Duration::from_secs(60);
/// How often a full slave asks a master that still has the file which it waits for.
const FULL_INTERVAL: Duration = Duration::from_secs(1);
/// How long one attempt to connect waits for the log to be compared with the bucket, and how often it asks.
const COMPARISON_MAX: Duration = Duration::from_secs(30);
const COMPARISON_INTERVAL: Duration = Duration::from_millis(10);

/// Learns whether the master has a bucket, and which catalog it uses, until the future is dropped.
pub(super) async fn compare_catalogs(cluster: Arc<Cluster>, client: Client) {
    let client = group_clients::group_client(&cluster, &client, true);
    let mut asked: Option<(String, Instant)> = None;
    loop {
        sleep(TICK).await;
        let is_following = cluster.core.is_slave() && cluster.following.status().is_connected;
        let Some(master) = cluster.registrar.log_master_addr().filter(|_| is_following) else {
            asked = None;
            continue;
        };
        if asked.as_ref().is_some_and(|(address, until)| *address == master && Instant::now() < *until) {
            continue;
        }
        let info = runtime_info(&client, &master).await;
        let Some(tier) = cluster.tiering.tier() else {
            if !info.table.is_empty() {
                cluster.tiering.note_master(info.table.contains_key(UPLOADED_OFFSET_FIELD));
            }
            asked = Some((master, Instant::now() + KNOWN_INTERVAL));
            continue;
        };
        let id = field(&info, CATALOG_ID_FIELD);
        // Release 0.3.0 reports no id.
        let has_catalog = id.is_some() || field::<i64>(&info, UPLOADED_OFFSET_FIELD) > Some(0);
        if has_catalog {
            tier.expect_catalog(id);
        }
        asked = Some((master, Instant::now() + if has_catalog { KNOWN_INTERVAL } else { UNKNOWN_INTERVAL }));
    }
}

/// Lets a slave with a full disk delete the files that its master has emptied and deleted, until the future is dropped.
///
/// A slave learns that their messages are no longer pending from later records, for which it may have no space.
pub(super) async fn release_emptied_files(cluster: Arc<Cluster>, client: Client) {
    let (Some(tier), core) = (cluster.tiering.tier(), &cluster.core) else { return };
    let client = group_clients::group_client(&cluster, &client, true);
    let blocked = || {
        let is_stuck = core.is_slave() && !core.store.is_writeable();
        let inquiry = is_stuck.then(|| core.store.inquiry()).flatten().filter(|inquiry| inquiry.is_archived)?;
        Some((inquiry, core.store.pending_statistics().blocking)).filter(|(_, pending)| !pending.is_empty())
    };
    loop {
        sleep(TICK).await;
        let master = || cluster.registrar.log_master_addr().or_else(|| tier.uploader_address());
        let Some(master) = blocked().and_then(|_| master()) else { continue };
        let info = runtime_info(&client, &master).await;
        // A broker that reports this catalog has the same log, and keeps a file until it is emptied.
        let has_same_catalog = tier.catalog_id().is_some_and(|id| field::<u64>(&info, CATALOG_ID_FIELD) == Some(id));
        let start = field::<i64>(&info, "commitLogMinOffset").filter(|_| has_same_catalog);
        match blocked().filter(|(inquiry, _)| start.is_some_and(|start| inquiry.file_end <= start)) {
            Some((inquiry, pending)) => {
                tracing::warn!(
                    inquiry.file_end,
                    %pending,
                    "the disk is full, so this slave releases a commit log file that its master has deleted; until it \
                     has caught up, it may lack that file's pending messages"
                );
                core.store.answer_inquiry(inquiry, PendingCounts::default());
            }
            None => sleep(FULL_INTERVAL).await,
        }
    }
}

/// At a slave with a configured role whose master has deleted the rest of its log: drops the log, if the bucket has all
/// of its messages, and begins again where the master's does.
pub(super) async fn skip_deleted(cluster: &Cluster, client: &Client) {
    let (Some(tier), store) = (cluster.tiering.tier(), &cluster.core.store) else { return };
    let (registered, end) = (cluster.registrar.log_master_addr(), store.log_max_offset());
    // Without a name server, the catalog names the master.
    let Some(master) = registered.clone().or_else(|| tier.uploader_address()).filter(|_| end > 0) else { return };
    let info = runtime_info(client, &master).await;
    let is_master = registered.is_some() || field(&info, UPLOADER_FIELD) == Some(true);
    let Some(start) = field::<i64>(&info, "commitLogMinOffset").filter(|start| is_master && *start > end) else {
        return;
    };
    let has_same_catalog = match field(&info, CATALOG_ID_FIELD) {
        Some(id) => tier.catalog_id() == Some(id),
        None => field::<i64>(&info, UPLOADED_OFFSET_FIELD) >= Some(end),
    };
    let deadline = Instant::now() + COMPARISON_MAX;
    let is_uploaded = loop {
        match tier.has_uploaded_log() {
            None if Instant::now() < deadline => sleep(COMPARISON_INTERVAL).await,
            answer => break answer,
        }
    };
    match is_uploaded {
        Some(true) if has_same_catalog => match store.restart_log_at(start) {
            Ok(()) => tracing::warn!(
                target: TERMINAL,
                "this slave's commit log ended at offset {end}, but the master has deleted its own up to {start}; \
                 continuing there, with the older messages in the bucket"
            ),
            Err(error) => cluster.report_gap(start, &format!("the log cannot be dropped: {error}")),
        },
        None => cluster.report_gap(start, "it continues there when it can read the bucket"),
        Some(_) => cluster.report_gap(
            start,
            "the master's bucket is not known to have this slave's messages. Check tieredStoreUrl, or run `raptormq \
             replicas resume`",
        ),
    }
}

/// Whether the master has found this slave's catalog to have its own log, up to this offset at least.
pub(super) async fn has_master_verified(tier: &Tier, client: &Client, master: &str, log_offset: i64) -> bool {
    let info = runtime_info(client, master).await;
    field(&info, CATALOG_ID_FIELD) == tier.catalog_id() && field(&info, UPLOADED_OFFSET_FIELD) >= Some(log_offset)
}

/// Empty if the master does not respond.
async fn runtime_info(client: &Client, master: &str) -> KVTable {
    peer::fetch(client, master, RequestCode::GET_BROKER_RUNTIME_INFO).await.unwrap_or_default()
}

fn field<T: FromStr>(info: &KVTable, key: &str) -> Option<T> {
    info.table.get(key)?.parse().ok()
}
