//! Compares the state that is about to be imported with the running brokers.
//!
//! An outdated state is dangerous: a replica that has since left the sync state set could be elected. Brokers report their
//! epochs, their roles and the size of the set. They report neither its members nor its epoch, so an exchange of one
//! member for another goes unnoticed.

use futures_util::{StreamExt as _, stream};
use raptormq_client::{Admin, ErrorKind};
use raptormq_protocol::body::{BrokerGroupStatus, EpochEntryCache, ReplicaStatus};
use raptormq_protocol::route::{BrokerData, MASTER_ID};

const BROKERS_AT_ONCE: usize = 32;

/// Returns the contradictions, one sentence each, and warns about each server that cannot be asked.
pub(super) async fn conflicts(admin: &Admin, groups: &[BrokerGroupStatus]) -> Vec<String> {
    let replicas = groups.iter().flat_map(|group| group.replicas.iter().map(move |replica| (group, replica)));
    let checks = stream::iter(replicas).map(async |(group, replica)| {
        let (name, address) = (&group.broker_name, &replica.broker_address);
        let conflict = ask(admin, group, replica).await.unwrap_or_else(|error| {
            eprintln!("warning: {name}: cannot compare the state with {address}: {}", error.text());
            None
        });
        conflict.map(|conflict| format!("{name}: {address} {conflict}"))
    });
    let mut conflicts: Vec<String> = checks.buffered(BROKERS_AT_ONCE).filter_map(std::future::ready).collect().await;
    match admin.cluster_info().await {
        Ok(cluster) => conflicts.extend(
            groups
                .iter()
                .filter_map(|group| unknown_replica(group, cluster.broker_addr_table.get(&group.broker_name)?)),
        ),
        // The name servers are optional.
        Err(error) if error.kind() == ErrorKind::InvalidArgument => {}
        Err(error) => eprintln!("warning: cannot compare the state with the name servers: {}", error.text()),
    }
    conflicts
}

async fn ask(
    admin: &Admin,
    group: &BrokerGroupStatus,
    replica: &ReplicaStatus,
) -> raptormq_client::Result<Option<String>> {
    let log = admin.broker_epochs(&replica.broker_address).await?;
    let conflict = compare_role(group, replica, &log);
    if conflict.is_some() || log.broker_id != MASTER_ID {
        return Ok(conflict);
    }
    let slaves = admin.ha_status(&replica.broker_address).await?.in_sync_slave_nums;
    let expected = group.replicas.iter().filter(|other| other.in_sync && other.broker_id != replica.broker_id).count();
    Ok((usize::try_from(slaves) != Ok(expected)).then(|| format!("has {slaves} slaves in sync, not {expected}")))
}

fn compare_role(group: &BrokerGroupStatus, replica: &ReplicaStatus, log: &EpochEntryCache) -> Option<String> {
    // A dead replica's address may have passed to a broker of another group.
    if log.broker_name != group.broker_name {
        return replica.alive.then(|| format!("belongs to {}", log.broker_name));
    }
    if log.cluster_name != group.cluster_name {
        return Some(format!("is in the cluster {}, not {}", log.cluster_name, group.cluster_name));
    }
    if let Some(last) = log.epoch_list.last().filter(|last| last.epoch > group.master_epoch) {
        return Some(format!("has reached epoch {}, above {}", last.epoch, group.master_epoch));
    }
    let was_master = group.master_broker_id == Some(replica.broker_id);
    (log.broker_id == MASTER_ID && !was_master).then(|| "has become the master".to_owned())
}

fn unknown_replica(group: &BrokerGroupStatus, registered: &BrokerData) -> Option<String> {
    let is_known = |address: &&String| group.replicas.iter().any(|replica| replica.broker_address == **address);
    let address = registered.broker_addrs.values().find(|address| !is_known(address))?;
    Some(format!("{}: {address} is registered with the name servers, but is not in the state", group.broker_name))
}

#[cfg(test)]
mod tests {
    use raptormq_protocol::body::EpochRange;

    use super::*;

    #[test]
    fn a_higher_epoch_or_another_master_is_a_conflict() {
        let group = BrokerGroupStatus { master_broker_id: Some(1), master_epoch: 5, ..BrokerGroupStatus::default() };
        for (replica_id, reported_id, epoch, expected) in [
            (1, MASTER_ID, 5, None),
            (2, 2, 3, None),
            (1, MASTER_ID, 7, Some("has reached epoch 7, above 5")),
            (2, MASTER_ID, 5, Some("has become the master")),
        ] {
            let replica = ReplicaStatus { broker_id: replica_id, ..ReplicaStatus::default() };
            let epoch_list = vec![EpochRange { epoch, ..EpochRange::default() }];
            let log = EpochEntryCache { broker_id: reported_id, epoch_list, ..EpochEntryCache::default() };
            assert_eq!(compare_role(&group, &replica, &log).as_deref(), expected);
        }
    }
}
