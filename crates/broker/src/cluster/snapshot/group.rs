//! The brokers from which a replica copies.

use std::collections::BTreeMap;
use std::sync::Arc;

use raptormq_remoting::Client;

use crate::base::last_warning::LastWarning;
use crate::cluster::{Cluster, group_clients, membership, standby};

pub(super) struct Group {
    pub(super) cluster: Arc<Cluster>,
    /// The master's address; `None` at a master, and at a slave that knows no master.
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

    /// Looks up the current master, and returns whether it has changed.
    pub(super) fn update_master(&mut self) -> bool {
        let cluster = &self.cluster;
        let master = match cluster.registrar.master_addr() {
            Some(address) if cluster.core.is_slave() && !address.is_empty() => Some(address),
            _ => None,
        };
        if master == self.master {
            return false;
        }

        self.client = group_clients::group_client(cluster, &self.name_server_client, master.is_some());
        self.master = master;
        true
    }

    /// The address of the master, then those of the other members.
    pub(super) async fn others(&self) -> Vec<String> {
        let members = membership::members_of(&self.cluster, &self.name_server_client).await.unwrap_or_default();
        let own = self.cluster.registrar.broker_addr();

        let mut others = Vec::new();
        if let Some(master) = &self.master {
            others.push(master.clone());
        }
        for address in members.broker_addrs.into_values() {
            if address != own && Some(&address) != self.master.as_ref() {
                others.push(address);
            }
        }
        others
    }

    /// The addresses of the standbys on the other side.
    pub(super) async fn standbys(&self) -> Vec<String> {
        standby::standbys(&self.cluster, &self.name_server_client).await
    }

    pub(super) fn warn(&mut self, part: &'static str, error: &dyn std::error::Error) {
        let reason = error.to_string();
        if self.warnings.entry(part).or_default().is_new(&reason) {
            tracing::warn!(reason, master = self.master, "cannot copy {part}; retrying");
        }
    }
}
