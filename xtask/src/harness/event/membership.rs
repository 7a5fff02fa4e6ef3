//! Mishaps with the settings and files that make a broker a member of its group, and that decide whether its vote counts.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{Scene, disk, topics};
use crate::harness::ledger::Allowance;
use crate::harness::node::{Hang, Node};
use crate::harness::oracle::{Kind, Violation};
use crate::harness::replicas::Replicas;
use crate::harness::topology::{LOG_FILE_BYTES, Topology, group_keys};
use crate::harness::workload::Workload;
use crate::harness::{sequence, until, within};
use crate::process::{Flush, tool};

/// With tiered storage, the bucket decides who may lead.
pub(super) fn without_bucket(topology: &mut Topology, _: &mut Workload) {
    (topology.is_tiered, topology.archive) = (false, None);
}

pub(super) fn with_unread_slaves(topology: &mut Topology, workload: &mut Workload) {
    topics::without_other_senders(topology, workload);
    (topology.slaves_serve_reads, topology.has_limits) = (false, false);
}

pub(super) fn with_async_flush(topology: &mut Topology, _: &mut Workload) {
    topology.flush = Flush::Async;
}

/// The messages that it acknowledged alone would be truncated after its return.
pub(super) fn start_without_elections(scene: &mut Scene<'_>) -> Result<()> {
    let member = scene.any_member();
    let node = scene.member(member);
    node.stop()?;
    let role_keys = std::mem::take(&mut node.role_keys);
    let failure = node.start().err().map(|error| error.to_string());
    node.role_keys = role_keys;
    let detail = format!("a member's start without elections must fail and name raptormq.fence; it gave {failure:?}");
    ensure!(failure.is_some_and(|failure| failure.contains("raptormq.fence")), Violation::new(Kind::Store, detail));
    Ok(())
}

/// Leaves all members down: one restored from a backup, and one that was away. Returns the third, which has the whole log.
fn leave_one_complete_log(scene: &mut Scene<'_>, back_up: fn(&Node, &Path) -> Result<()>) -> Result<usize> {
    scene.allow_crash();
    let restored = scene.slave();
    let store = scene.member(restored).store();
    let backup = store.with_extension("backup");
    scene.member(restored).stop()?;
    back_up(scene.member(restored), &backup)?;
    scene.replicas().settle()?;
    let complete = if scene.replicas().master == restored { scene.master } else { scene.replicas().master };
    scene.member(3 - complete - restored).stop()?;
    scene.replicas().serves()?;
    scene.member(restored).kill()?;
    scene.member(complete).kill()?;

    fs::remove_dir_all(&store)?;
    fs::rename(backup, store)?;
    Ok(complete)
}

/// The backup includes `raptormq.group`. Its member and the one that was away must wait for the third.
pub(super) fn restore_whole_backup(scene: &mut Scene<'_>) -> Result<()> {
    let complete =
        leave_one_complete_log(scene, |node, to| tool(Command::new("cp").arg("-a").arg(node.store()).arg(to)))?;
    scene.others(complete).into_iter().try_for_each(|member| scene.member(member).start())?;
    scene.wait(3_000..5_000);
    Ok(())
}

/// The group is created again from a backup, a member that was away, and the only complete log, whose member is slow to join.
pub(super) fn regroup_with_stale_logs(scene: &mut Scene<'_>) -> Result<()> {
    let complete = leave_one_complete_log(scene, Node::back_up)?;
    let group_files = scene.members().iter().map(|member| member.store().join("raptormq.group"));
    group_files.filter(|path| path.exists()).try_for_each(fs::remove_file)?;
    // The new file is written under this name first.
    let obstacle = scene.member(complete).store().join("raptormq.group.tmp");
    fs::create_dir(&obstacle)?;
    scene.replicas().start_all()?;
    scene.wait(3_000..5_000);
    Ok(fs::remove_dir(obstacle)?)
}

/// A member gets the volume of another group without `raptormq.group`, and joins before the others have elected a master.
pub(super) fn start_foreign_log(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let member = scene.slave();
    let foreign = write_longer_log(scene.replicas())?;
    fs::remove_file(foreign.store().join("raptormq.group"))?;
    let keys = scene.member(member).keys.clone();
    scene.member(member).keys += &format!("storePathRootDir={}\n", foreign.store().display());
    let others = scene.others(member);
    scene.host(others[0]).block(scene.host(others[1]))?;
    scene.replicas().start_all()?;
    scene.wait(3_000..4_000);
    scene.host(others[0]).unblock(scene.host(others[1]))?;
    let master = until("the group has a master", || Ok(scene.replicas().find_master()))?;
    ensure!(master != member, Violation::new(Kind::Lost, "the log of another group is elected".to_owned()));
    scene.replicas().serves_without(member)?;
    scene.member(member).keys = keys;
    scene.member(member).kill()
}

/// Kills the members, and returns the only member of another group, whose log is longer than theirs.
fn write_longer_log(replicas: &mut Replicas) -> Result<Node> {
    const BODY_BYTES: u64 = LOG_FILE_BYTES / 4;
    let goal = replicas.log_end(replicas.master)? + 2 * LOG_FILE_BYTES;
    replicas.members.iter_mut().try_for_each(Node::kill)?;
    let mut spare = replicas.members[0].spare()?;
    let host = spare.host.address.clone();
    spare.keys += &format!("namesrvAddr=\nbrokerIP1={host}\nbrokerIP2={host}\n");
    spare.role_keys = group_keys(replicas.broker, 0, &[host]);
    spare.start()?;
    let (address, send) = (spare.address(), sequence::send("foreign", "", 0).body(vec![0; BODY_BYTES as usize]));
    for _ in 0..goal / BODY_BYTES {
        until("the other group stores a message", || {
            Ok(replicas.runtime.block_on(replicas.witness.client.success(&address, send.clone())))
        })?;
    }
    spare.stop().map(|()| spare)
}

/// A slave loses records that only it and the master have. It must not elect the member that was away.
pub(super) fn lose_power_beside_stale_log(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let behind = scene.slave();
    scene.member(behind).kill()?;
    let master = scene.replicas().serves_without(behind)?;
    let victim = 3 - master - behind;

    // A slave syncs a new topic before it acknowledges that topic or any later send.
    let witness = scene.replicas().witness.clone();
    let creation_pause = witness.pause_topic_creation();
    scene.member(victim).sync_disk()?;
    scene.member(victim).hang(Hang::Syncs)?;
    scene.replicas().serves()?;
    scene.member(master).kill()?;
    drop(creation_pause);

    disk::cut_power(scene, victim)?;
    scene.member(victim).hang(Hang::Nothing)?;
    start_others_in_vain(scene, master, "a crashed member and a stale one")
}

/// The master continues as a single broker, and the other members start again, first beside it and then while it is
/// down. At the end the group is formed again.
pub(super) fn start_removed_members(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow(Allowance { loses_index: true, ..scene.crash(scene.broker) });
    let (single, removed) = (scene.master, scene.others(scene.master));
    let stop_removed = |scene: &mut Scene<'_>| removed.iter().try_for_each(|member| scene.member(*member).stop());
    stop_removed(scene)?;
    let node = scene.member(single);
    node.stop()?;
    let (store, group_keys) = (node.store(), std::mem::take(&mut node.role_keys));
    let files = ["epochFileCheckpoint", "raptormq.fence", "raptormq.group"];
    files.iter().try_for_each(|name| fs::remove_file(store.join(name)))?;
    node.start()?;
    scene.replicas().serves()?;
    start_others_in_vain(scene, single, "removed members beside their successor")?;
    stop_removed(scene)?;
    scene.member(single).stop()?;
    start_others_in_vain(scene, single, "removed members that have seen their successor")?;
    stop_removed(scene)?;

    for member in removed {
        let other = scene.member(member).store();
        fs::remove_dir_all(&other)?;
        fs::create_dir(&other)?;
        tool(Command::new("cp").arg("-a").arg(store.join("config")).arg(other))?;
    }
    // The epochs begin again.
    scene.stage.is_restored = true;
    scene.member(single).role_keys = group_keys;
    scene.member(single).start()
}

/// Starts the members besides the one with the whole log, and gives them the time for an election.
fn start_others_in_vain(scene: &mut Scene<'_>, complete: usize, voters: &str) -> Result<()> {
    scene.others(complete).into_iter().try_for_each(|member| scene.member(member).start())?;
    let master = within(Duration::from_secs(6), || Ok(scene.replicas().master_besides(complete)))?;
    ensure!(master.is_none(), Violation::new(Kind::Lost, format!("{voters} have elected a master")));
    Ok(())
}
