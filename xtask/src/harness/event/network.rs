//! Partitions and bad links.

use anyhow::Result;

use super::Scene;
use crate::harness::topology::{HA_PORT, PEER_PORT, Shape};

/// Drops the packets from the first host of each pair to the second while `meanwhile` runs.
pub(super) fn without(
    scene: &mut Scene<'_>,
    links: &[(usize, usize)],
    meanwhile: impl FnOnce(&mut Scene<'_>) -> Result<()>,
) -> Result<()> {
    links.iter().try_for_each(|(from, to)| scene.host(*from).block(scene.host(*to)))?;
    meanwhile(scene)?;
    links.iter().try_for_each(|(from, to)| scene.host(*from).unblock(scene.host(*to)))
}

/// All links between a member and the other members and controllers.
pub(super) fn links_of(scene: &Scene<'_>, member: usize) -> Vec<(usize, usize)> {
    between(&[member], &Vec::from_iter((0..scene.host_count()).filter(|other| *other != member)))
}

/// All links between two sets of hosts.
pub(super) fn between(some: &[usize], others: &[usize]) -> Vec<(usize, usize)> {
    some.iter().flat_map(|one| others.iter().flat_map(move |other| [(*one, *other), (*other, *one)])).collect()
}

pub(super) fn isolate_master(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    without(scene, &links_of(scene, scene.master), |scene| {
        scene.serve_without(scene.master)?;
        scene.wait(0..4_000);
        Ok(())
    })
}

pub(super) fn lose_links(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let mut ring = scene.others(scene.master);
    ring.push(scene.master);
    for (at, from) in ring.iter().copied().enumerate() {
        let to = ring[(at + 1) % ring.len()];
        let directions = 1 + scene.random.below(2);
        without(scene, &[(from, to), (to, from)][..directions], |scene| {
            scene.wait(0..3_000);
            if scene.survives_one() { scene.replicas().serves().map(drop) } else { Ok(()) }
        })?;
    }
    Ok(())
}

pub(super) fn flap(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let victim = scene.any_member();
    scene.member(victim).host.throttle()?;
    for _ in 0..4 {
        scene.wait(0..1_000);
        scene.member(victim).host.cut()?;
        scene.wait(0..500);
        scene.member(victim).host.reconnect()?;
    }
    // A slow link can keep the slaves out of the sync state set.
    if scene.shape() != Shape::Controlled || scene.is_enough(1) {
        scene.replicas().serves()?;
    }
    scene.member(victim).host.unthrottle()
}

/// Heartbeats pass and the log does not, so the master must give up its role, or its slaves leave the sync state set.
pub(super) fn drop_large_packets(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let slaves = scene.others(scene.master);
    let (master, is_group) = (&scene.members()[scene.master].host, scene.shape() == Shape::Group);
    let port = if is_group { PEER_PORT } else { HA_PORT };
    slaves.iter().try_for_each(|slave| scene.members()[*slave].host.drop_large_packets(master, port))?;
    if is_group {
        scene.serve_without(scene.master)?;
    } else {
        scene.serve_alone()?;
    }
    slaves.iter().try_for_each(|slave| scene.members()[*slave].host.accept_large_packets())
}
