//! Makes a master step aside when its slave was promoted while it was paused or cut off.

use std::sync::atomic::Ordering;

use tokio::time::sleep;

use super::remote::Remote;
use super::report::{self, Report};
use super::rules::{Log, Peer};
use super::survey::examine;
use crate::cluster::replica::Replica;
use crate::cluster::{Cluster, group_clients, membership};
use crate::core::members::MASTER_ID;
use crate::core::obstacle::Obstacle;
use crate::core::role::lease::Renewer;
use crate::core::role::{Admission, Role};
use crate::tables::peer::INTERVAL_SHORT;

/// Returns when this master has been replaced during a pause of its process.
pub(in crate::cluster) async fn watch_pauses(replica: &Replica) {
    let cluster = &*replica.cluster;
    let renewer = Renewer(&cluster.core.role.lease);
    loop {
        renewer.until_expired().await;
        if has_had_slaves(cluster, 1) {
            let _hold = Hold::new(&cluster.core.role);
            // The first attempt may use a connection that was closed during the pause.
            for _ in 0..2 {
                if let Some(master) = successor(replica, true).await {
                    return step_aside(cluster, &master);
                }
            }
        }
    }
}

/// Returns when the name servers have chosen another master, and its log is not this one.
pub(super) async fn watch_listing(replica: &Replica) {
    let cluster = &*replica.cluster;
    loop {
        sleep(INTERVAL_SHORT).await;
        let other = cluster.registrar.other_master.lock().clone();
        if let Some(other) = other
            && cluster.registrar.registered_count() == 0
            && other_master(replica, &Report::of(cluster), &other).await.is_some_and(|it| it.has_other_messages())
        {
            return step_aside(cluster, &other);
        }
        let connected_count = cluster.core.slaves.status(0).len();
        // The next registration may be 30 s away, but a slave that is promoted disconnects.
        if has_had_slaves(cluster, connected_count + 1)
            && let Some(master) = successor(replica, false).await
        {
            return step_aside(cluster, &master);
        }
    }
}

fn has_had_slaves(cluster: &Cluster, count: usize) -> bool {
    cluster.core.slaves.replicated(count).is_some_and(|replicated| replicated.value() > 0)
}

/// The master that the name servers list in place of this one, if it has a later term or later messages. A shared log
/// is enough only after a pause, because two masters with the same log would otherwise both step aside.
async fn successor(replica: &Replica, was_paused: bool) -> Option<String> {
    let members = membership::others_at_any(&replica.cluster, &replica.client).await?;
    let ((_, address), own) = (members.into_iter().find(|(id, _)| *id == MASTER_ID)?, Report::of(&replica.cluster));
    let master = other_master(replica, &own, &address).await?;
    let shares_log = master.log != Log::Other && master.report.log_end() > 0;
    (was_paused && shares_log || master.has_succeeded(&own) || master.is_later_than(&own)).then_some(address)
}

async fn other_master(replica: &Replica, own: &Report, address: &str) -> Option<Peer> {
    let client = group_clients::group_client(&replica.cluster, &replica.client, false);
    let peer = examine(Remote { cluster: &replica.cluster, client: &client, address }, own, MASTER_ID).await;
    peer.filter(|peer| peer.report.role != report::Role::Slave)
}

/// Holds sends until it is dropped, unless they are rejected by then.
struct Hold<'a>(&'a Role);

impl Hold<'_> {
    fn new(role: &Role) -> Hold<'_> {
        if role.admission() == Admission::Open {
            role.set_admission(Admission::Checking);
        }
        Hold(role)
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        if self.0.admission() == Admission::Checking {
            self.0.set_admission(Admission::Open);
        }
    }
}

/// Leaves the group to another master, until this broker is restarted or demoted.
pub(super) fn step_aside(cluster: &Cluster, master: &str) {
    *cluster.registrar.other_master.lock() = Some(master.to_owned());
    cluster.configured.end_wait();
    cluster.core.role.reject_sends(Obstacle::Replaced { master: master.to_owned() });
    cluster.registrar.is_replaced.store(true, Ordering::Release);
}
