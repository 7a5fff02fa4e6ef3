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

/// Whether the master's settings put such state in RocksDB; `None` if it does not disclose them.
pub(super) async fn selects_rocksdb(client: &Client, master: &str) -> Result<Option<bool>, CallError> {
    let response = client.call(master, Request::new(RequestCode::GET_BROKER_CONFIG), peer::TIMEOUT).await?;
    let settings = Properties::parse(Path::new(master), &response.body).ok().filter(|_| response.is_success());
    Ok(settings.map(|settings| {
        let is = |key, value| settings.get(key) == Some(value);
        is("popConsumerKVServiceEnable", "true")
            || is("transRocksDBEnable", "true") && is("transWriteOriginTransHalfEnable", "false")
    }))
}

/// In controller mode: sets or removes the mark, which the heartbeats report.
pub(super) fn report(cluster: &Cluster, is_set: bool) {
    if cluster.controlled().is_some_and(|it| it.has_rocksdb_master.swap(is_set, Ordering::Relaxed) != is_set) {
        if is_set {
            tracing::warn!(target: TERMINAL, "this slave must not be elected: {FINDING}; to replace that master, {REMEDY}");
        }
        mark(&cluster.core, is_set);
    }
}

/// Sets or removes the mark, and logs a failure.
pub(super) fn mark(core: &Core, is_set: bool) {
    if let Err(error) = master_state::mark(&core.settings(), core.persister.disk(), is_set) {
        tracing::warn!(%error, "cannot write or remove {FILE} in the store");
    }
}
