//! A group with standbys on another side: a cluster with its own name servers, and in controller mode its own controllers.
//!
//! A standby is a slave of the other side's master that this master does not count. Its promotion is therefore an
//! ordinary succession. What is new is who decides: an operator, whose tool sends [`commands`]. Each promotion has a
//! higher number than the last, and the [state](crate::metadata::standby) of every broker records the number that it
//! descends from.
//!
//! Every broker with `peerNamesrvAddr` looks at both [`sides`] each second. A [`member`] steps aside if it finds a later
//! promotion, or if the promoted master [finds it](old_side) first. A standby joins its own side once that has a master, and otherwise follows the [`source`], which may be
//! [RocketMQ's](rocketmq).

mod commands;
pub(super) mod copy;
mod elector;
mod group_id;
mod member;
mod old_side;
mod pause;
pub(super) mod replication;
mod rocketmq;
mod settings;
mod sides;
mod source;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raptormq_config::TERMINAL;
use raptormq_leadership::machine::Event;
use raptormq_leadership::sides::record::Record;
use raptormq_protocol::standby::StandbyState;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

pub(crate) use self::elector::SourceElector;
use self::sides::{Observer, Scope};
pub(super) use self::sides::{promoted_master, standbys};
pub(super) use self::source::last_stored_ms;
use super::replica::Replica;
use super::{Cluster, owner};
use crate::base::last_warning::LastWarning;
use crate::core::quorum::Destination;
use crate::metadata::standby::FILE;

/// How often a broker looks at both sides.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a restart waits for the I/O threads to respond to the last commands.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The end of the broker's present state.
pub(super) enum Change {
    /// The next state is in the store.
    Saved,
    /// The broker must stop serving at once, even if its disk cannot take this state.
    Unsaved(Box<Record>),
}

/// Before the broker takes its role: looks for a promotion that has replaced it while it was down.
pub(super) async fn look_first(replica: &Replica) -> Result<(), Change> {
    let cluster = &replica.cluster;
    let scope = match cluster.core.standby.state() {
        StandbyState::Active if cluster.has_peer() => Some(Scope::WithoutPeerSlaves),
        StandbyState::Detached => Some(Scope::OwnSide),
        _ => None,
    };
    if let Some(scope) = scope {
        let sides = Observer::new(replica).look(scope).await;
        if let Some(record) = member::replacement(cluster, &sides) {
            return Err(Change::Unsaved(Box::new(record)));
        }
    }

    apply_consent(cluster);
    cluster.standby.has_looked.send_replace(true);
    Ok(())
}

/// Watches both sides and carries out commands, until the broker's state must change.
pub(super) async fn until_change(replica: &Arc<Replica>) -> Change {
    let sources_due = Notify::new();
    tokio::select! {
        change = watch_sides(replica, &sources_due) => change,
        () = commands::serve(replica) => Change::Saved,
        never = group_id::maintain(replica) => match never {},
        never = old_side::watch_sources(replica, &sources_due) => match never {},
    }
}

async fn watch_sides(replica: &Replica, sources_due: &Notify) -> Change {
    let cluster = &replica.cluster;
    let mut observer = Observer::new(replica);
    let mut follower = source::Follower::new(replica);
    let mut rival_warning = LastWarning::default();

    loop {
        let state = cluster.core.standby.state();
        if state.is_member() {
            end_rejoin(cluster);
        }
        if old_side::has_sources_to_watch(cluster) {
            sources_due.notify_one();
        }

        if state == StandbyState::Active && !cluster.has_peer() {
            cluster.standby.registers_at_peer.send_if_modified(std::mem::take);
        } else if state.is_member() {
            let scope = if state == StandbyState::Active { Scope::Everyone } else { Scope::OwnSide };
            let sides = observer.look(scope).await;
            if let Some(record) = member::replacement(cluster, &sides) {
                return Change::Unsaved(Box::new(record));
            }
            old_side::tell_listed(replica, &sides).await;
            member::update_registration(replica, &sides, &mut rival_warning).await;
        } else {
            let scope = if state == StandbyState::Standby { Scope::WithoutPeerSlaves } else { Scope::OwnSide };
            let sides = observer.look(scope).await;
            if let Some(record) = member::membership(cluster, &sides) {
                return Change::Unsaved(Box::new(record));
            }
            follower.update(&sides).await;
        }

        // Without a request, the timeout begins the next look.
        let _ = timeout(LOOK_INTERVAL, cluster.standby.look_again.notified()).await;
    }
}

/// Lets replication save a diverged log without an operator, for as long as the record says that this broker rejoins.
fn apply_consent(cluster: &Cluster) {
    cluster.configured.consents_to_saving.store(cluster.core.standby.record().is_rejoining, Ordering::Relaxed);
}

/// Ends a rejoin once the broker is connected, which needs a log that is a part of its master's, or is the master itself.
fn end_rejoin(cluster: &Cluster) {
    if cluster.core.is_slave() && !cluster.following.status().is_connected {
        return;
    }

    let ended = cluster.core.standby.update(|record| {
        record.is_rejoining = false;
        record.has_trial_data = false;
    });
    match ended {
        Ok(()) => apply_consent(cluster),
        Err(error) => tracing::debug!(%error, "cannot write {FILE}; retrying"),
    }
}

/// Ends the broker's role, and has the process start it again in its next state. The tasks of that role have stopped.
pub(super) async fn restart(cluster: &Cluster, change: Change) {
    let core = &*cluster.core;
    cluster.standby.registers_at_peer.send_replace(false);
    owner::report(cluster, Event::Follow(core.standby.standby_id));
    if let Some(elected) = &cluster.elected {
        elected.master.aim(Destination::Nowhere);
        elected.has_left.send_replace(true);
    }

    if let Change::Unsaved(next) = change {
        let mut warning = LastWarning::default();
        while let Err(error) = core.standby.update(|record| record.clone_from(&next)) {
            if warning.is_first() {
                tracing::error!(target: TERMINAL, "this broker serves nothing until it can write {FILE}: {error}");
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    // Without the response to a step, the tool would stop halfway through its procedure.
    let _ = timeout(RESPONSE_TIMEOUT, cluster.standby.finish_requests()).await;

    tracing::warn!(target: TERMINAL, "this broker is now {}; restarting within its process", core.standby.state());
    cluster.standby.has_changed_state.store(true, Ordering::Release);
    cluster.configured.start_over.notify_one();
}
