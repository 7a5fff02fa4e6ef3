//! Obtains the broker's id, and registers it with the controllers.

use tokio::time::sleep;

use super::identity::{Application, IdentityFile};
use super::problem::Problem;
use super::requests::{Failure, Leader};
use super::view::Vendor;
use super::{DISK_RETRY_DELAY, Node};
use crate::{MemberId, Role};

/// RocketMQ's controller creates a group only with this id.
const FIRST_ID: MemberId = 1;
/// The limit for ids that are tried in one round.
const APPLICATIONS_MAX: usize = 16;

/// Returns the broker's id. `application` is the content of its file; it survives a failure, because the request may
/// have been granted.
pub(super) async fn obtain_id(leader: &Leader<'_>, application: &mut Option<Application>) -> Result<MemberId, Problem> {
    let node = leader.node;
    if let Some(id) = node.view().read(|view| view.id) {
        return Ok(id);
    }
    let mut taken = 0;
    for _ in 0..APPLICATIONS_MAX {
        let current = match application {
            Some(current) => current,
            None => {
                // RocketMQ's controller only counts the ids, so the one that it offers may be taken. Once it has lost
                // the group, it accepts only the first.
                let offered = leader.next_id().await?;
                let id = if offered == FIRST_ID { offered } else { offered.max(taken + 1) };
                let next = new_application(node, id);
                write(node, IdentityFile::Application, Some(&next)).await?;
                application.insert(next)
            }
        };
        let id = current.id;
        if leader.apply_for_id(current).await? {
            write(node, IdentityFile::Assigned, Some(current)).await?;
            tracing::info!(id, "the controllers have assigned this broker its id");
            node.shared.change(|view| view.id = Some(id));
            return Ok(id);
        }
        (*application, taken) = (None, id.min(MemberId::MAX - 1));
    }
    Err(Failure::Invalid { address: leader.address.clone(), reason: "it grants no id that it offers".to_owned() }
        .into())
}

pub(super) async fn register(leader: &Leader<'_>, id: MemberId) -> Result<(), Problem> {
    let node = leader.node;
    let is_rocketmq = leader.vendor == Vendor::RocketMq;
    // RocketMQ's controller would give the id to this process too. Later on, its own heartbeats keep the id alive.
    if is_rocketmq && !node.view().read(|view| view.is_registered) {
        let mut replicas = leader.replicas().await?.into_iter().filter(|it| it.broker_id == i64::from(id));
        if let Some(holder) = replicas.find(|it| it.alive && it.broker_address != node.options().broker_address) {
            return Err(Problem::IdInUse { id, address: holder.broker_address });
        }
    }
    match leader.register(id).await {
        Err(failure) if is_rocketmq && failure.is_unknown_broker() => {
            apply_again(leader, id).await?;
            leader.register(id).await?;
        }
        result => result?,
    }
    node.shared.change(|view| view.is_registered = true);
    Ok(())
}

/// RocketMQ's controller adopts no id after it has lost its data, but grants any that is free.
async fn apply_again(leader: &Leader<'_>, id: MemberId) -> Result<(), Failure> {
    if id != FIRST_ID && leader.next_id().await? == FIRST_ID {
        // The holder of the first id can still register, which corrects the address.
        leader.apply_for_id(&new_application(leader.node, FIRST_ID)).await?;
    }
    leader.apply_for_id(&new_application(leader.node, id)).await.map(drop)
}

/// RocketMQ's controller mixes up the groups of two clusters that have the same name. The only sign is that it looks up
/// heartbeats under the name of the first cluster.
pub(super) async fn check_cluster(leader: &Leader<'_>, id: MemberId) -> Result<(), Problem> {
    let node = leader.node;
    if leader.vendor == Vendor::RaptorMq
        || !node.view().read(|view| view.sends_heartbeats(leader.vendor))
        || leader.replicas().await?.iter().any(|it| it.broker_id == i64::from(id) && it.alive)
    {
        return Ok(());
    }
    let (cluster_name, broker_name) = (node.options().cluster_name.clone(), node.options().broker_name.clone());
    Err(Problem::OtherCluster { cluster_name, broker_name })
}

/// Removes the application once the broker serves in an epoch.
pub(super) async fn finish(node: &Node) {
    let serves = |role, log_epoch| match role {
        Role::Master { epoch, .. } | Role::Slave { epoch, .. } => epoch == log_epoch,
        Role::None => false,
    };
    node.view().until(|view| view.is_new && serves(view.role(), view.replica.log.epoch)).await;
    node.shared.change(|view| view.is_new = false);
    while let Err(problem) = write(node, IdentityFile::Application, None).await {
        node.warn(&problem);
        sleep(DISK_RETRY_DELAY).await;
    }
}

fn new_application(node: &Node, id: MemberId) -> Application {
    Application { id, check_code: format!("{};{}", node.options().broker_address, node.platform.now_ms()) }
}

async fn write(node: &Node, file: IdentityFile, application: Option<&Application>) -> Result<(), Problem> {
    let options = node.options();
    let content = application.map(|it| it.content(file, &options.cluster_name, &options.broker_name));
    node.platform.write(file, content).await.map_err(|error| Problem::IdentityFile {
        path: file.path(&options.identity_path).display().to_string(),
        error: error.to_string(),
    })
}
