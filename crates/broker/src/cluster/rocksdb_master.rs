//! Finds out whether a slave's master has [state that replication does not carry](master_state).

use std::path::Path;

use raptormq_config::{Properties, TERMINAL};
use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::release;
use raptormq_remoting::{Client, Request};

use crate::core::Core;
use crate::metadata::master_state::{self, FILE, FINDING, REMEDY};
use crate::tables::peer;

/// Marks this slave's store according to the master's settings. Returns `false` if the master has not responded.
pub(super) async fn examine(core: &Core, client: &Client, master: &str) -> bool {
    if core.role.is_elected() {
        return true;
    }
    let request = Request::new(RequestCode::GET_BROKER_CONFIG);
    let Ok(response) = client.call(master, request, peer::TIMEOUT).await else { return false };
    let settings = Properties::parse(Path::new(master), &response.body);
    let Some(settings) = settings.ok().filter(|_| response.is_success()) else { return true };
    let is = |key, value| settings.get(key) == Some(value);
    let mut uses_rocksdb = is("popConsumerKVServiceEnable", "true")
        || is("transRocksDBEnable", "true") && is("transWriteOriginTransHalfEnable", "false");
    if uses_rocksdb {
        // RaptorMQ reports these keys too, but ignores them.
        let info: Result<KVTable, String> = peer::fetch(client, master, RequestCode::GET_BROKER_RUNTIME_INFO).await;
        let Ok(info) = info else { return false };
        uses_rocksdb = !info.table.contains_key(release::VERSION_KEY);
    }
    if uses_rocksdb {
        tracing::warn!(target: TERMINAL, "this slave cannot be promoted: {FINDING}; to replace that master, {REMEDY}");
    }
    mark(core, uses_rocksdb);
    true
}

/// Sets or removes the mark, and logs a failure.
pub(super) fn mark(core: &Core, is_set: bool) {
    if let Err(error) = master_state::mark(&core.settings(), core.persister.disk(), is_set) {
        tracing::warn!(%error, "cannot write or remove {FILE} in the store");
    }
}
