//! A broker's own record of the [voters](crate::voters). RocketMQ's controllers know none, and ours can lose their data.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::timeout;

use super::Node;
use super::identity::IdentityFile;
use super::problem::Problem;
use super::requests::Leader;
use super::view::{Vendor, View};
use crate::MemberId;

/// How often a broker looks whether an absent voter was removed.
const INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(node: &Node) {
    let mut saved = node.view().read(|view| view.voters.clone());
    let mut seen = saved.clone();

    loop {
        // The timeout only ends the pause.
        let _ = timeout(INTERVAL, node.view().until(|view| view.voters != seen)).await;
        seen = node.view().read(|view| view.voters.clone());

        if seen != saved {
            match save(node, &seen).await {
                Ok(()) => saved.clone_from(&seen),
                Err(problem) => node.warn(&problem),
            }
        }

        let leader = node.links.read(|links| links.leader().map(|(address, vendor)| (address.to_owned(), vendor)));
        if let Some((address, vendor @ Vendor::RocketMq)) = leader {
            forget_removed(&Leader { node, address, vendor }).await;
        }
    }
}

async fn save(node: &Node, voters: &BTreeSet<MemberId>) -> Result<(), Problem> {
    let content = serde_json::json!(voters).to_string();
    node.platform.write(IdentityFile::Voters, Some(content)).await.map_err(|error| Problem::IdentityFile {
        path: IdentityFile::Voters.path(&node.options().identity_path).display().to_string(),
        error: error.to_string(),
    })
}

/// Forgets the voters that `cleanBrokerMetadata` has removed. After a failed request, they stay until the next attempt.
async fn forget_removed(leader: &Leader<'_>) {
    let node = leader.node;
    let mut removed = node.view().read(absent_voters);
    if removed.is_empty() {
        return;
    }

    let Ok(replicas) = leader.replicas().await else { return };
    let is_registered = |id: MemberId| replicas.iter().any(|replica| replica.broker_id == i64::from(id));
    // Controllers that do not know this broker have lost their data.
    if !node.view().read(|view| view.id).is_some_and(is_registered) {
        return;
    }

    removed.retain(|id| !is_registered(*id));
    node.shared.change(|view| view.voters = &view.voters - &removed);
}

fn absent_voters(view: &View) -> BTreeSet<MemberId> {
    &view.voters - &view.group.sync_state.members
}
