//! The rolling upgrade from the last release, as docs/operating/upgrading.md describes it.

use std::path::Path;

use anyhow::{Context as _, Result};

use super::Scene;
use super::process::restart;
use crate::harness::Draw as _;
use crate::harness::ledger::{Allowance, Keys};
use crate::harness::node::Node;
use crate::harness::recreated::RecreatedTopics;
use crate::harness::topology::broker_name;

/// Replaces the name servers, the controllers, the standby side, the brokers and the proxy, in this order.
pub(super) fn upgrade(scene: &mut Scene<'_>) -> Result<()> {
    // This allowance begins with the schedule.
    scene.stage.load.ledger.lock().allowances.push(Allowance { keys: Keys::Unknown, ..Allowance::default() });

    let binary = scene.stage.binary.clone();
    for number in 0..scene.stage.name_servers.len() {
        replace(&mut scene.stage.name_servers[number], &binary)?;
        settle(scene)?;
    }
    for number in 0..scene.stage.standalone_controllers.len() {
        replace(&mut scene.stage.standalone_controllers[number], &binary)?;
        settle(scene)?;
    }
    upgrade_standby_side(scene, &binary)?;
    for broker in 0..scene.stage.brokers.len() {
        (scene.broker, scene.master) = (broker, scene.stage.brokers[broker].serves()?);
        upgrade_members(scene, &binary)?;
    }
    (0..scene.stage.brokers.len()).for_each(|broker| scene.allow(scene.crash(broker)));
    scene.stage.proxy.iter_mut().try_for_each(|proxy| replace(proxy, &binary))
}

fn replace(node: &mut Node, binary: &Path) -> Result<()> {
    node.stop()?;
    node.binary = binary.to_owned();
    node.start()
}

fn settle(scene: &mut Scene<'_>) -> Result<()> {
    scene.stage.controllers.iter().try_for_each(|controllers| controllers.settle())?;
    scene.stage.brokers.iter_mut().try_for_each(|replicas| replicas.settle().map(drop))
}

/// Replaces that side's name servers, controllers and standbys, in this order.
fn upgrade_standby_side(scene: &mut Scene<'_>, binary: &Path) -> Result<()> {
    let count = scene.stage.standby.as_mut().map_or(0, |side| side.nodes().count());
    for number in 0..count {
        let node = scene.stage.standby_side()?.nodes().nth(number).context("the side has fewer servers")?;
        replace(node, binary)?;
        scene.stage.settle_standbys()?;
    }
    Ok(())
}

/// Every kind of topic is recreated while the members have different versions, afterwards, and sometimes before.
fn upgrade_members(scene: &mut Scene<'_>, binary: &Path) -> Result<()> {
    // Sometimes the master goes earlier, so that each binary leads the other.
    let mut order = scene.others(scene.master);
    order.insert(if scene.random.one_in(2) { order.len() } else { scene.random.below(order.len() + 1) }, scene.master);
    let mixed_at = 1 + scene.random.below((order.len() - 1).max(1));
    scene.with_recreated(RecreatedTopics::fill)?;
    for (at, member) in order.into_iter().enumerate() {
        let recreates = at == mixed_at || scene.random.one_in(2);
        if recreates {
            recreate_topics(scene)?;
        }
        scene.log(&format!("member {member} of {}", broker_name(scene.broker)));
        restart(scene, member, |node| {
            node.binary = binary.to_owned();
            Ok(())
        })?;
        scene.stage.check_recreated(scene.broker)?;
        if recreates {
            scene.with_recreated(RecreatedTopics::check_clients)?;
            scene.with_recreated(RecreatedTopics::fill)?;
        }
        scene.wait(2_000..8_000);
    }
    recreate_topics(scene)?;
    scene.with_recreated(RecreatedTopics::check_clients)
}

fn recreate_topics(scene: &mut Scene<'_>) -> Result<()> {
    scene.log("the topics are recreated");
    scene.with_recreated(|topics, replicas| {
        topics.delete(replicas)?;
        topics.create(replicas)?;
        topics.send(replicas, 3)?;
        replicas.share_metadata()?;
        replicas.settle().map(drop)
    })
}
