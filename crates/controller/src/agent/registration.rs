//! Obtains the broker's id, and registers it with the controllers.

use tokio::time::sleep;

use super::identity::{Application, IdentityFile};
use super::problem::Problem;
use super::requests::{Failure, Leader};
use super::view::{Vendor, View};
use super::{DISK_RETRY_DELAY, Node};
use crate::{MemberId, Role};

/// RocketMQ's controller creates a group only with this id.
const FIRST_ID: MemberId = 1;
/// The maximum number of ids that the broker applies for in one round.
const APPLICATIONS_MAX: usize = 16;

/// Returns the broker's id, and applies for an id if the broker has none.
///
/// `application` mirrors the application file. The application is kept after a failure, because the controller may have
/// granted it.
pub(super) async fn obtain_id(leader: &Leader<'_>, application: &mut Option<Application>) -> Result<MemberId, Problem> {
    let node = leader.node;
    if let Some(id) = node.view().read(|view| view.id) {
        return Ok(id);
    }

    let mut last_taken = 0;
    for _ in 0..APPLICATIONS_MAX {
        let current = match application {
            Some(current) => current,
            None => {
                // RocketMQ's controller only counts the ids, so the id that it offers may be taken. A controller that
                // has lost the group accepts only the first id.
                let offered = leader.next_id().await?;
                let id = if offered == FIRST_ID { offered } else { offered.max(last_taken + 1) };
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
        *application = None;
        last_taken = id.min(MemberId::MAX - 1);
    }

    let reason = "it grants no id that it offers".to_owned();
    Err(Failure::Invalid { address: leader.address.clone(), reason }.into())
}

pub(super) async fn register(leader: &Leader<'_>, id: MemberId) -> Result<(), Problem> {
    let node = leader.node;
    let is_rocketmq = leader.vendor == Vendor::RocketMq;
    // RocketMQ's controller would register this process even if a live broker has the id. Only the first registration
    // is checked, because afterwards this process's own heartbeats keep the id alive.
    if is_rocketmq && !node.view().read(|view| view.is_registered) {
        for replica in leader.replicas().await? {
            let holds_id = replica.broker_id == i64::from(id) && replica.alive;
            if holds_id && replica.broker_address != node.options().broker_address {
                return Err(Problem::IdInUse { id, address: replica.broker_address });
            }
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

/// Applies for the id that the broker already has. After losing its data, RocketMQ's controller rejects the
/// registration of an unknown id, but grants an application for any free id.
async fn apply_again(leader: &Leader<'_>, id: MemberId) -> Result<(), Failure> {
    if id != FIRST_ID && leader.next_id().await? == FIRST_ID {
        // Create the group. The real holder of the first id can still register, which corrects the address.
        leader.apply_for_id(&new_application(leader.node, FIRST_ID)).await?;
    }
    leader.apply_for_id(&new_application(leader.node, id)).await.map(drop)
}

/// Fails if the controller's group belongs to another cluster.
///
/// RocketMQ's controller mixes up groups that have the same name in two clusters. The only sign is that this broker
/// appears dead, because the controller looks up heartbeats under the name of the first cluster.
pub(super) async fn check_cluster(leader: &Leader<'_>, id: MemberId) -> Result<(), Problem> {
    let node = leader.node;
    if leader.vendor == Vendor::RaptorMq || !node.view().read(|view| view.sends_heartbeats(leader.vendor)) {
        return Ok(());
    }

    let replicas = leader.replicas().await?;
    if replicas.iter().any(|replica| replica.broker_id == i64::from(id) && replica.alive) {
        return Ok(());
    }

    let options = node.options();
    Err(Problem::OtherCluster { cluster_name: options.cluster_name.clone(), broker_name: options.broker_name.clone() })
}

/// Removes the application once the broker serves in an epoch.
pub(super) async fn finish(node: &Node) {
    node.view().until(|view| view.is_new && is_serving(view)).await;
    node.shared.change(|view| view.is_new = false);

    while let Err(problem) = write(node, IdentityFile::Application, None).await {
        node.warn(&problem);
        sleep(DISK_RETRY_DELAY).await;
    }
}

/// Whether the broker has a role, and its log has reached the epoch of that role.
fn is_serving(view: &View) -> bool {
    match view.role() {
        Role::Master { epoch, .. } | Role::Slave { epoch, .. } => epoch == view.replica.log.epoch,
        Role::None => false,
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
