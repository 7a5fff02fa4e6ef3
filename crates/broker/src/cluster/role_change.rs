//! Carries out changes of the [role](crate::core::role) in all layers: promotion, pause, drain and demotion.

use super::Cluster;
use crate::consume::start_log;
use crate::core::members::MASTER_ID;
use crate::group_state::queue_deletions::Deletions;

/// Begins a term. Nothing is copied from a master any more.
pub(super) fn promote(cluster: &Cluster) {
    let core = &*cluster.core;
    cluster.stats.events.promoted(core);
    // First, because it continues the queues that exist only in the bucket.
    cluster.tiering.promote(|| cluster.deletions().map(Deletions::completed));
    // New messages will reuse the offsets after the ends of the queues.
    core.offsets.clamp_to(|topic, id| core.store.max_possible_offset(topic, id));
    start_log::restore(core);
    cluster.deferred.schedule.clamp_to_queues();
    cluster.deferred.transactions.forget(&core.offsets);
    change(cluster, MASTER_ID);
}

/// Stops storing messages and serving pops until [`resume`]. The term continues.
pub(super) fn pause(cluster: &Cluster) {
    cluster.core.role.set_writable(false);
    crate::pop::paused(&cluster.pops);
    cluster.lite.paused();
}

/// Pauses a master and appends the state that exists only in memory, before a planned change of role.
pub(super) fn drain(cluster: &Cluster) {
    pause(cluster);
    cluster.core.role.wait_for_steps();
    crate::pop::worker::write_all(&cluster.pops);
    crate::pop::worker::commit(&cluster.pops, i64::MAX);
}

/// Ends a master's pause.
pub(super) fn resume(cluster: &Cluster) {
    cluster.core.role.set_writable(true);
    cluster.deferred.alarm.ring(i64::MIN);
}

/// Makes the broker a slave with this id.
pub(super) fn demote(cluster: &Cluster, broker_id: i64) {
    assert_ne!(broker_id, MASTER_ID, "a slave cannot have the master's id");
    change(cluster, broker_id);
    if let Some(tier) = cluster.tiering.tier() {
        tier.demote();
    }
}

fn change(cluster: &Cluster, broker_id: i64) {
    cluster.core.role.change(broker_id, || {
        crate::pop::role_changed(&cluster.pops);
        cluster.lite.role_changed();
    });
    cluster.deferred.alarm.ring(i64::MIN);
    cluster.registrar.topics_changed();
}
