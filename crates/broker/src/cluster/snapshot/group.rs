//! The brokers from which a replica copies.

use std::collections::BTreeMap;
use std::sync::Arc;

use raptormq_remoting::Client;

use crate::base::last_warning::LastWarning;
use crate::cluster::{Cluster, group_clients, membership};

pub(super) struct Group {
    pub(super) cluster: Arc<Cluster>,
    /// `None` at a master, and at a slave that knows none.
    pub(super) master: Option<String>,
    pub(super) client: Client,
    name_server_client: Client,
    /// The last warning of each part, which is not repeated.
    warnings: BTreeMap<&'static str, LastWarning>,
}

impl Group {
    /// The group as a master sees it.
    pub(super) fn new(cluster: Arc<Cluster>, name_server_client: Client) -> Group {
        let client = group_clients::group_client(&cluster, &name_server_client, false);
        Group { cluster, master: None, client, name_server_client, warnings: BTreeMap::new() }
    }

    /// Returns whether the master has changed.
    pub(super) fn update_master(&mut self) -> bool {
        let cluster = &self.cluster;
        let master = cluster.registrar.master_addr().filter(|master| cluster.core.is_slave() && !master.is_empty());
        let has_changed = master != self.master;
        if has_changed {
            self.client = group_clients::group_client(cluster, &self.name_server_client, master.is_some());
            self.master = master;
        }
        has_changed
    }

    /// The address of the master, then those of the other members.
    pub(super) async fn others(&self) -> Vec<String> {
        let members = membership::members_of(&self.cluster, &self.name_server_client).await.unwrap_or_default();
        let own = self.cluster.registrar.broker_addr();
        let is_other = |address: &String| *address != own && Some(address) != self.master.as_ref();
        self.master.iter().cloned().chain(members.broker_addrs.into_values().filter(is_other)).collect()
    }

    pub(super) fn warn(&mut self, part: &'static str, error: &dyn std::error::Error) {
        let reason = error.to_string();
        if self.warnings.entry(part).or_default().is_new(&reason) {
            tracing::warn!(reason, master = self.master, "cannot copy {part}; retrying");
        }
    }
}
