//! What a member of an active side does after a look: it steps aside, tells the old side, and registers at the other side.

use std::rc::Rc;

use raptormq_leadership::sides::look::{Listed, Sides};
use raptormq_leadership::sides::{member, old_side};
use raptormq_leadership::switch::command::Command;
use raptormq_protocol::standby::StandbyState;

use super::look::{blinded, contact};
use super::{LOOK_INTERVAL_MS, send_command};
use crate::broker::Broker;
use crate::broker::registration::{PERIOD_MS, TICK_MS};
use crate::executor::{join_all, now_ms, race, sleep};
use crate::network::Address;
use crate::setup::Defect;

/// Restarts the broker if the group has gone on without it.
pub(super) async fn check_replacement(broker: &Broker, sides: &Sides) {
    let blinded = blinded(broker, sides, Defect::ReplacedByOtherGroup);
    if let Some(replacement) = member::replacement(&broker.own(), blinded.as_ref().unwrap_or(sides)) {
        broker.check_is_fellow(replacement.witness);
        broker.change_state(replacement.record).await;
    }
}

pub(super) async fn update(broker: &Broker, sides: &Sides) {
    let own = broker.own();
    for address in old_side::to_tell(&own, sides) {
        tell(broker, address).await;
    }

    if own.record.state == StandbyState::Detached {
        let production = sides.brokers.iter().find(|listed| member::is_production_at_copy(&own, listed));
        if let Some(production) = production
            && own.is_master
        {
            evict(broker, &production.address).await;
        }
        return;
    }

    let blinded = blinded(broker, sides, Defect::RegistersAtOtherGroup);
    let sides = blinded.as_ref().unwrap_or(sides);
    if let Some(is_wanted) = member::is_wanted_at_peer(&own, sides) {
        broker.disk_mut().record.registers_at_peer = is_wanted;
    }

    // A registration begins only after a look that has reached the other side. A failed look does not end it.
    let is_wanted = broker.has_term() && member::rival(&own, sides).is_none() && broker.disk().record.registers_at_peer;
    let registers = &broker.standby.registers_at_peer;
    let next = is_wanted && (registers.get() || sides.has_peer_listing);
    if registers.replace(next) != next {
        broker.changed.notify();
    }
}

/// After a failover: queries each former source until it has stepped aside.
pub(super) async fn watch_sources(broker: Rc<Broker>) {
    let mut sources = old_side::unfenced_sources(&broker.disk().record);
    while !sources.is_empty() {
        broker.changed.until(|| !broker.is_slave()).await;
        let checks = join_all(sources.iter().map(|address| is_settled(&broker, address))).await;

        let mut checks = checks.into_iter();
        sources.retain(|_| checks.next() == Some(false));
        sleep(LOOK_INTERVAL_MS).await;
    }
}

async fn is_settled(broker: &Broker, address: &str) -> bool {
    let mut source = Listed { address: address.to_owned(), ..Listed::default() };
    contact(broker, &mut source).await;
    let Some(report) = source.report() else { return false };
    if !old_side::is_replaced(&broker.own(), &source) {
        return !broker.is_slave();
    }

    if broker.config().peer_name_servers.iter().any(|name| report.name_servers.iter().any(|other| other == name)) {
        tell(broker, address).await;
    }
    false
}

async fn tell(broker: &Broker, address: &str) {
    let command = Command::StepAside { promotion: broker.disk().record.promotion };
    if send_command(&broker.world, broker.address, address, command).await.is_ok() {
        evict(broker, address).await;
    }
}

/// Removes another master from this broker's name servers, which have rejected this one.
async fn evict(broker: &Broker, address: &str) {
    for name_server in broker.config().name_servers {
        broker.call(broker.world.name_server(name_server), |server| server.unregister(address)).await;
    }
    broker.registrar.note_change(broker);
}

/// Models `registration/peer.rs`.
pub(super) async fn register_at_peer(broker: Rc<Broker>) {
    let is_wanted = || broker.standby.registers_at_peer.get() && !broker.is_slave();
    loop {
        broker.changed.until(is_wanted).await;
        let names = broker.config().peer_name_servers;
        let registering = join_all(names.iter().map(|name| keep_registered(&broker, name)));
        let is_over = || !is_wanted() || names != broker.config().peer_name_servers;
        race(broker.changed.until(is_over), async { drop(registering.await) }).await;

        // A name server drops the broker of a closed connection.
        for name in names {
            if let Some(server) = broker.world.network.reach(broker.address, broker.world.name_server(name)) {
                server.unregister(broker.address);
            }
        }
    }
}

async fn keep_registered(broker: &Rc<Broker>, name_server: Address) {
    loop {
        let node = broker.world.name_server(name_server);
        let accepted = broker.call(node, |server| server.register(broker).ok().map(|_| Rc::downgrade(server))).await;
        let renew_ms = now_ms() + PERIOD_MS;

        sleep(TICK_MS).await;
        while now_ms() < renew_ms && accepted.iter().flatten().any(|server| server.strong_count() > 0) {
            sleep(TICK_MS).await;
        }
    }
}
