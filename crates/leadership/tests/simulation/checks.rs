//! What must hold of a group as a whole. The [ledger](crate::ledger) checks for lost messages, and the brokers and name
//! servers check at once that no other group stops them, is copied, or takes a route.

use std::rc::Rc;

use raptormq_protocol::standby::StandbyState;

use crate::broker::Broker;
use crate::executor::{eventually, now_ms};
use crate::operator::Operator;
use crate::world::{Group, World};

/// A group that serves acknowledges a send within this time.
pub(crate) const GAP_MS_MAX: u64 = 3000;
/// Covers the end of a master's pause, and the return of its slaves.
const UNDO_MS_MAX: u64 = 25_000;
/// Covers two registration periods, and a name server's probe.
const RECOVERY_MS_MAX: u64 = 80_000;
/// How long the operator waits before each remedy.
const REMEDY_INTERVAL_MS: u64 = 5000;
const REMEDY_COUNT_MAX: usize = 20;

/// Waits until a group serves and all of its brokers follow.
pub(crate) async fn until_healthy(world: &World, group: Group) -> Rc<Broker> {
    eventually(RECOVERY_MS_MAX, async || is_healthy(world, group)).await;
    healthy_master(world, group).unwrap_or_else(|problem| panic!("the group {group:?} does not recover: {problem}"))
}

pub(crate) fn is_healthy(world: &World, group: Group) -> bool {
    healthy_master(world, group).is_ok()
}

/// A group that has had no fault must serve, whatever other groups do and whatever `peerNamesrvAddr` says.
pub(crate) fn check_serves(world: &World, group: Group) {
    assert!(world.ledger(group).has_served_within(GAP_MS_MAX), "the healthy group {group:?} does not serve");
}

/// After a switch has failed or was canceled: production serves, unless a fault has come in between.
pub(crate) async fn after_unfinished_switch(operator: &Operator) {
    let ledger = operator.world.ledger(Group::Own);
    let ended_ms = now_ms();
    let is_fine = async || !operator.is_switch_calm.get() || ledger.served_ms.get() > Some(ended_ms);
    assert!(eventually(UNDO_MS_MAX, is_fine).await, "an unfinished switch stops all sends");
}

/// After the last fault has ended.
pub(crate) async fn after_healing(operator: &Rc<Operator>) {
    let world = &*operator.world;
    let has_one_master = eventually(RECOVERY_MS_MAX, async || has_no_rivals(world)).await;
    assert!(has_one_master, "two masters remain");

    if operator.may_be_needed.get() {
        follow_manual(operator).await;
    }

    for group in [Group::Own, Group::Foreign] {
        if world.machines(group).next().is_some() {
            let master = until_healthy(world, group).await;
            world.ledger(group).check(&master);
        }
    }
}

async fn follow_manual(operator: &Rc<Operator>) {
    let world = &*operator.world;
    for _ in 0..REMEDY_COUNT_MAX {
        if eventually(REMEDY_INTERVAL_MS, async || is_healthy(world, Group::Own)).await {
            return;
        }

        // Only the group itself may decide between two masters.
        if has_no_rivals(world) {
            operator.finish_switch();
            operator.until_idle().await;
            operator.apply_remedies().await;
        }
    }
}

/// Masters meet only through the name servers. While those list one that waits for an operator, no client finds the others.
fn has_no_rivals(world: &World) -> bool {
    let masters = masters(world, Group::Own);
    if masters.len() <= 1 {
        return true;
    }

    let mut name_servers = world.sides(Group::Own).iter().flat_map(|side| &side.name_servers);
    name_servers.all(|name_server| {
        let listed = name_server.process().and_then(|server| server.master());
        listed.is_some_and(|listed| masters.iter().all(|master| master.address != listed))
    })
}

/// The masters of production that accept sends.
fn masters(world: &World, group: Group) -> Vec<Rc<Broker>> {
    let is_production = |broker: &Broker| broker.machine().state() == StandbyState::Active;
    world.brokers(group).filter(|broker| broker.accepts_sends() && is_production(broker)).collect()
}

fn healthy_master(world: &World, group: Group) -> Result<Rc<Broker>, String> {
    let [master] = &masters(world, group)[..] else { return Err("it has no master, or several".to_owned()) };
    if !world.ledger(group).has_served_within(GAP_MS_MAX) {
        return Err(format!("{} acknowledges nothing", master.address));
    }

    for name_server in world.sides(group).iter().flat_map(|side| &side.name_servers) {
        if name_server.process().and_then(|server| server.master()) != Some(master.address) {
            return Err(format!("{} does not list {}", name_server.address, master.address));
        }
    }

    for machine in world.machines(group).filter(|machine| machine.node.address != master.address) {
        let is_connected = machine.node.process().is_some_and(|broker| broker.master_heard_ms.get().is_some());
        let disk = machine.disk.borrow();
        let is_copy = disk.log == master.disk().log && disk.group_id == master.disk().group_id;
        if !is_connected || !is_copy {
            return Err(format!("{} does not follow {}", machine.node.address, master.address));
        }
    }
    Ok(master.clone())
}
