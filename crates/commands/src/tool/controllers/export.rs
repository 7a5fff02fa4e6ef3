//! Reads the broker groups of running controllers, and keeps them in a file.

use std::path::Path;

use anyhow::{anyhow, bail, ensure};
use raptormq_client::{Admin, ControllerAdmin};
use raptormq_protocol::body::BrokerGroupStatus;
use serde::{Deserialize, Serialize};

/// The version of the file's format.
const FORMAT: u32 = 1;

/// The size limit of the file. A group of three takes 1 KiB.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The broker groups to read.
#[derive(Default, clap::Args)]
pub(super) struct Selection {
    /// Only the broker groups of this cluster [default: all]
    #[arg(short = 'c', long = "clusterName", value_name = "NAME")]
    cluster: Option<String>,
    /// Only this broker group, even if no name server lists it; may be repeated
    #[arg(short = 'b', long = "brokerName", value_name = "NAME", requires = "cluster")]
    broker_names: Vec<String>,
}

/// The broker groups of a group of controllers, as the file has them.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct State {
    format: u32,
    pub(super) groups: Vec<BrokerGroupStatus>,
}

impl Selection {
    pub(super) fn includes(&self, cluster: &str, name: &str) -> bool {
        self.cluster.as_ref().is_none_or(|only| only == cluster)
            && (self.broker_names.is_empty() || self.broker_names.iter().any(|only| only == name))
    }

    /// Keeps the selected groups. Fails if one is missing, or none is left.
    pub(super) fn apply(&self, groups: &mut Vec<BrokerGroupStatus>, source: &str) -> anyhow::Result<()> {
        groups.retain(|group| self.includes(&group.cluster_name, &group.broker_name));
        if let Some(name) = self.broker_names.iter().find(|name| !groups.iter().any(|one| one.broker_name == **name)) {
            bail!("the broker group {name} is not in {source}; check -c and -b");
        }
        ensure!(!groups.is_empty(), "found no broker group in {source}; check the addresses and -c");
        Ok(())
    }

    /// The cluster and name of each selected group, from the options or else from the name servers.
    async fn candidates(&self, admin: &Admin) -> anyhow::Result<Vec<(String, String)>> {
        if let Some(cluster) = self.cluster.as_ref().filter(|_| !self.broker_names.is_empty()) {
            return Ok(self.broker_names.iter().map(|name| (cluster.clone(), name.clone())).collect());
        }
        let registered = admin.cluster_info().await.map_err(|error| {
            let advice = "RocketMQ's controllers do not list their broker groups, so give -n HOST:PORT, or -c and -b";
            anyhow!("{}; {advice}", error.text().trim_end_matches('.'))
        })?;
        let groups = registered.broker_addr_table.into_values().map(|group| (group.cluster, group.broker_name));
        Ok(groups.filter(|(cluster, name)| self.includes(cluster, name)).collect())
    }
}

impl State {
    /// Reads the selected groups from the leader of the controllers.
    pub(super) async fn read(
        admin: &Admin,
        controllers: &ControllerAdmin,
        selection: &Selection,
    ) -> anyhow::Result<State> {
        let mut groups = if controllers.metadata().await?.raptormq_version.is_some() {
            // Only the leader is sure to have the latest state, and this request waits for one.
            controllers.sync_state_sets(&[]).await?;
            controllers.status().await?.groups
        } else {
            from_rocketmq(admin, controllers, selection).await?
        };
        selection.apply(&mut groups, &format!("the controllers at {}", controllers.addresses().join(";")))?;
        Ok(State { format: FORMAT, groups })
    }

    pub(super) fn save(&self, path: &Path) -> anyhow::Result<()> {
        let text = serde_json::to_string_pretty(self)? + "\n";
        raptormq_config::file::rewrite(path, text.as_bytes())
            .map_err(|error| anyhow!("cannot write {}: {error}", path.display()))
    }

    pub(super) fn load(path: &Path) -> anyhow::Result<State> {
        let shown = path.display();
        let bytes = raptormq_config::file::read_at_most(path, FILE_BYTES_MAX)
            .map_err(|error| anyhow!("cannot read {shown}: {error}"))?;
        let state: State = serde_json::from_slice(&bytes)
            .map_err(|error| anyhow!("{shown}: {error}; expected a file that `raptormq controllers export` wrote"))?;
        ensure!(
            state.format == FORMAT,
            "{shown} has format {}; import it with the version that wrote it",
            state.format
        );
        Ok(state)
    }
}

/// Assembles the selected groups from RocketMQ's requests, none of which changes anything.
pub(super) async fn from_rocketmq(
    admin: &Admin,
    controllers: &ControllerAdmin,
    selection: &Selection,
) -> anyhow::Result<Vec<BrokerGroupStatus>> {
    let candidates = selection.candidates(admin).await?;
    let names: Vec<String> = candidates.iter().map(|(_, name)| name.clone()).collect();
    let (mut known, mut groups) = (controllers.sync_state_sets(&names).await?, Vec::new());
    for (cluster_name, broker_name) in candidates {
        let Some(info) = known.remove(&broker_name) else { continue };
        let next_broker_id = controllers.next_broker_id(&cluster_name, &broker_name).await?;
        groups.push(BrokerGroupStatus {
            broker_name,
            cluster_name,
            master_broker_id: info.master_broker_id,
            master_epoch: info.master_epoch,
            next_broker_id,
            sync_state_set_epoch: info.sync_state_set_epoch,
            replicas: info.statuses(),
        });
    }
    Ok(groups)
}
