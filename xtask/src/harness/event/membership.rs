//! An operator's mistakes with the settings and files that make a broker a member of its group.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};

use super::Scene;
use crate::harness::oracle::{Kind, Violation};
use crate::process::tool;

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
fn leave_one_complete_log(scene: &mut Scene<'_>) -> Result<usize> {
    scene.allow_crash();
    let restored = scene.slave();
    let store = scene.member(restored).store();
    let backup = store.with_extension("backup");
    scene.member(restored).stop()?;
    tool(Command::new("cp").arg("-a").args([&store, &backup]))?;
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
    let complete = leave_one_complete_log(scene)?;
    scene.others(complete).into_iter().try_for_each(|member| scene.member(member).start())?;
    scene.wait(3_000..5_000);
    Ok(())
}

/// The group is created again from a backup, a member that was away, and the only complete log, whose member is slow to join.
pub(super) fn regroup_with_stale_logs(scene: &mut Scene<'_>) -> Result<()> {
    let complete = leave_one_complete_log(scene)?;
    scene.members().iter().try_for_each(|member| fs::remove_file(member.store().join("raptormq.group")))?;
    // The new file is written under this name first.
    let obstacle = scene.member(complete).store().join("raptormq.group.tmp");
    fs::create_dir(&obstacle)?;
    scene.replicas().start_all()?;
    scene.wait(3_000..5_000);
    Ok(fs::remove_dir(obstacle)?)
}
