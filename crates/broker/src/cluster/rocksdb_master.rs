//! Finds out whether a slave's master has [state that replication does not carry](master_state).

use std::path::Path;
use std::sync::atomic::Ordering;

use raptormq_config::{Properties, TERMINAL};
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::{CallError, Client, Request};

use super::Cluster;
use crate::core::Core;
use crate::metadata::master_state::{self, FILE, FINDING, REMEDY};
use crate::tables::peer;

/// Marks this slave's store according to the master's settings. Returns `false` if the master has not responded.
pub(super) async fn examine(core: &Core, client: &Client, master: &str) -> bool {
    if core.role.is_elected() {
        return true;
    }

    let Ok(selected) = selects_rocksdb(client, master).await else { return false };
    let Some(mut uses_rocksdb) = selected else { return true };
    if uses_rocksdb {
        // RaptorMQ reports these keys too, but ignores them.
        let Ok(status) = peer::status(client, master).await else { return false };
        uses_rocksdb = !status.is_raptormq();
    }

    if uses_rocksdb {
        tracing::warn!(target: TERMINAL, "this slave cannot be promoted: {FINDING}; to replace that master, {REMEDY}");
    }
    mark(core, uses_rocksdb);
    true
}

/// Whether the master's settings put pop or transaction state in RocksDB; `None` if it does not disclose them.
pub(super) async fn selects_rocksdb(client: &Client, master: &str) -> Result<Option<bool>, CallError> {
    let response = client.call(master, Request::new(RequestCode::GET_BROKER_CONFIG), peer::TIMEOUT).await?;
    if !response.is_success() {
        return Ok(None);
    }
    let Ok(settings) = Properties::parse(Path::new(master), &response.body) else { return Ok(None) };

    let has_pops = settings.get("popConsumerKVServiceEnable") == Some("true");
    let has_transactions = settings.get("transRocksDBEnable") == Some("true")
        && settings.get("transWriteOriginTransHalfEnable") == Some("false");
    Ok(Some(has_pops || has_transactions))
}

/// In controller mode: sets or removes the mark, which the heartbeats report.
pub(super) fn report(cluster: &Cluster, is_set: bool) {
    let Some(controlled) = cluster.controlled() else { return };
    let was_set = controlled.has_rocksdb_master.swap(is_set, Ordering::Relaxed);
    if was_set == is_set {
        return;
    }

    if is_set {
        tracing::warn!(target: TERMINAL, "this slave must not be elected: {FINDING}; to replace that master, {REMEDY}");
    }
    mark(&cluster.core, is_set);
}

/// Sets or removes the store's mark of a master that uses RocksDB, and logs a failure.
pub(super) fn mark(core: &Core, is_set: bool) {
    if let Err(error) = master_state::mark(&core.settings(), core.persister.disk(), is_set) {
        tracing::warn!(%error, "cannot write or remove {FILE} in the store");
    }
}
