//! Gives a broker that may copy nothing its group's current users: a master that has stepped aside, a replaced broker, and a
//! standby with a configured role. No change of the users reaches these, so they would accept revoked passwords, and reject
//! the administrator who comes to repair them.
//!
//! The stored users stay as they are, because they may have changes that only this broker knows.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::standby::StandbyState;
use tokio::time::sleep;

use super::replica::Replica;
use super::{Cluster, standby};
use crate::peers::standby::Stream;
use crate::tables::peer::{INTERVAL, INTERVAL_SHORT};
use crate::tables::users;

/// Runs until the future is dropped.
pub(super) async fn run(replica: Arc<Replica>) {
    let cluster = &*replica.cluster;
    let access = &cluster.core.access;
    if !access.is_on || access.control.users().is_none() {
        return;
    }

    loop {
        if is_aside(cluster) {
            use_masters_users(&replica).await;
            access.file.use_own(&access.control);
        }
        sleep(INTERVAL_SHORT).await;
    }
}

/// An elected broker that follows a master has `elected::master_users` instead.
fn is_aside(cluster: &Cluster) -> bool {
    let core = &*cluster.core;
    if core.role.is_elected() {
        return core.standby.state() == StandbyState::Replaced;
    }
    core.standby.is_standby() || core.role.successor().is_some()
}

/// Returns when the broker is no longer aside. While no master responds, the last one's users stay in force.
async fn use_masters_users(replica: &Replica) {
    let mut pause = Duration::ZERO;
    while is_aside(&replica.cluster) {
        if pause.is_zero() {
            pause = refresh(replica).await;
        }

        sleep(INTERVAL_SHORT).await;
        pause = pause.saturating_sub(INTERVAL_SHORT);
    }
}

/// Returns when to repeat this.
async fn refresh(replica: &Replica) -> Duration {
    let core = &*replica.cluster.core;
    let Some(master) = find_master(replica).await else { return INTERVAL_SHORT };

    match users::of_peer(core, &replica.client, &master).await {
        Ok(Some(table)) => {
            core.access.file.anticipate(&core.access.control, table);
            INTERVAL
        }
        Ok(None) => INTERVAL,
        Err(error) => error.retry_pause(),
    }
}

async fn find_master(replica: &Replica) -> Option<String> {
    let cluster = &*replica.cluster;
    if cluster.core.standby.state() == StandbyState::Replaced {
        return standby::promoted_master(replica).await;
    }

    let source = cluster.standby.source.borrow().clone();
    match source {
        // RocketMQ records no revisions, so its users never count as newer.
        Some(source) if matches!(source.stream, Stream::RocketMq { .. }) => None,
        Some(source) => Some(source.address),
        None => cluster.core.role.successor(),
    }
}
