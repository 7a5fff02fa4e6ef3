//! Ordinary operations that must not cost the [`archive`] a message. They happen at the first broker name, and
//! while the bucket is reachable, since they mostly wait for uploads.

use std::fs;
use std::time::Duration;

use anyhow::Result;

use super::{Scene, absence, disk};
use crate::harness::archive::{self, Archive, YEAR_HOURS};
use crate::harness::ledger::{Allowance, Loses, Repeats};
use crate::harness::node::{DELETING, Node};
use crate::harness::oracle::Kind;
use crate::harness::replicas::Replicas;
use crate::harness::{Draw as _, within};

/// The schedule gives the other replicas another retention than the master's.
pub(super) fn promote_other(scene: &mut Scene<'_>) -> Result<()> {
    let outages = scene.stage.outage_lock.clone();
    let _no_outage = outages.lock();
    scene.allow_crash();
    let successor = (scene.master + 1) % scene.replicas().voter_count();
    absence::promote(scene, successor)?;
    let_master_act(scene)
}

/// The value is too short or unreadable for some seconds, which is well within the reclaim delay.
pub(super) fn correct_mistake(scene: &mut Scene<'_>) -> Result<()> {
    let outages = scene.stage.outage_lock.clone();
    let _no_outage = outages.lock();
    let corrected = scene.random.pick(&[200, YEAR_HOURS, 2 * YEAR_HOURS]);
    if let Some(typo) = scene.random.pick(&[None, None, None, Some("2y"), Some("17,520"), Some("one year")]) {
        restart_with(scene, typo)?;
        let_master_act(scene)?;
        restart_with(scene, &corrected.to_string())?;
    } else {
        scene.log("the retention is set to 87 hours");
        with_archive(scene, |archive, replicas| archive.choose(replicas, 87))?;
        let_master_act(scene)?;
    }
    scene.log(&format!("the retention is set to {corrected} hours"));
    with_archive(scene, |archive, replicas| archive.choose(replicas, corrected))?;
    let_master_act(scene)
}

fn restart_with(scene: &mut Scene<'_>, retention: &str) -> Result<()> {
    scene.log(&format!("all members restart with a retention of {retention}"));
    scene.allow_crash();
    let replicas = scene.replicas();
    replicas.members.iter_mut().for_each(|member| archive::write_retention(member, retention));
    replicas.stop_all()?;
    replicas.start_all()
}

/// Every file has expired and the disks are above 85 %. That allows no loss, in the workload either.
pub(super) fn shorten_local_retention(scene: &mut Scene<'_>) -> Result<()> {
    let outages = scene.stage.outage_lock.clone();
    let _no_outage = outages.lock();
    scene.allow(Allowance { repeats: Repeats::Popped, loses_index: true, ..scene.crash(scene.broker) });
    let deletes_forcibly = scene.stage.topology.deletes_forcibly;
    with_archive(scene, Archive::send_pending)?;
    absence::configure_all(scene, "fileReservedTime=1\ncleanFileForciblyEnable=true")?;
    scene.members().iter().try_for_each(|member| member.fill_disk(DELETING))?;
    let is_deleted = archive::evict(scene.replicas(), Duration::from_secs(5))?;
    scene.log(if is_deleted { "the files are deleted" } else { "some files stay" });
    scene.members().iter().try_for_each(Node::free_disk)?;
    absence::configure_all(scene, &format!("cleanFileForciblyEnable={deletes_forcibly}"))?;
    disk::wait_for_refill(scene)
}

/// A supervisor starts the master on a new volume before the operator restores it.
pub(super) fn lose_volume(scene: &mut Scene<'_>) -> Result<()> {
    lose_and_restore(
        scene,
        |_| Ok(()),
        |scene, end| {
            let master = scene.master;
            scene.member(master).start()?;
            let replicas = scene.replicas();
            // A master without its slave stores the message too, but responds with another code.
            let offset = within(Duration::from_secs(3), || {
                let response = replicas.call(master, archive::request("", "at an empty master"));
                Ok(response.and_then(|response| response.fields.get("queueOffset")?.parse::<i64>().ok()))
            })?;
            let detail = format!("an empty master gave out offset {offset:?} of a queue that ended at {end}");
            replicas.expect(offset.is_none_or(|offset| offset >= end), Kind::Diverged, detail);
            replicas.members[master].kill()?;
            Ok(fs::remove_dir_all(replicas.members[master].store())?)
        },
    )
}

pub(super) fn restore(scene: &mut Scene<'_>) -> Result<()> {
    lose_and_restore(scene, |_| Ok(()), |_, _| Ok(()))
}

/// All volumes are lost while the clients keep running. `meanwhile` gets the uploaded end of the archive's queue.
pub(super) fn lose_and_restore(
    scene: &mut Scene<'_>,
    after_upload: impl FnOnce(&mut Scene<'_>) -> Result<()>,
    meanwhile: impl FnOnce(&mut Scene<'_>, i64) -> Result<()>,
) -> Result<()> {
    // A broker that has neither a store nor its bucket is a new one.
    let outages = scene.stage.outage_lock.clone();
    let _no_outage = outages.lock();
    let (master, broker) = (scene.master, Some(scene.broker));
    scene.allow(Allowance { broker, loses: Loses::Everything, clears_offsets: true, ..Allowance::rewind() });
    let uploaded_end = with_archive(scene, |archive, replicas| archive.send(replicas, 0))? + 1;
    let compacted_count = scene.stage.compacted[scene.broker].acknowledged_count();
    let witnessed_count = scene.replicas().witness.record.lock().acknowledged.len();
    let_master_act(scene)?;
    after_upload(scene)?;
    let last_offset = archive::send(scene.replicas(), "", "probably not uploaded")?;
    for member in &mut scene.replicas().members {
        member.kill()?;
        fs::remove_dir_all(member.store())?;
    }
    meanwhile(scene, uploaded_end)?;

    // The manual requires only the names and the URL.
    if scene.random.one_in(2) {
        scene.log("the new configuration lacks the retention");
        scene.replicas().members.iter_mut().for_each(archive::remove_retention);
    }
    scene.member(master).restore()?;
    scene.stage.compacted[scene.broker].keep_acknowledged(compacted_count);
    scene.replicas().witness.record.lock().restart_after(witnessed_count);
    scene.stage.is_restored = true;
    scene.member(master).start()?;
    for request in scene.stage.user_requests() {
        scene.replicas().command(&request)?;
    }
    scene.replicas().start_all()?;
    let offset = with_archive(scene, |archive, replicas| {
        archive.forget_pending();
        archive.send(replicas, 0)
    })?;
    let detail = format!("offset {offset} follows {last_offset} after a restore, so running consumers skip it");
    scene.replicas().expect(offset > last_offset, Kind::Lost, detail);
    let_master_act(scene)
}

/// Waits for two uploads, between which the master has applied its retention and has uploaded its tables.
fn let_master_act(scene: &mut Scene<'_>) -> Result<()> {
    let replicas = scene.replicas();
    replicas.settle()?;
    archive::wait_for_upload(replicas)?;
    replicas.serves()?;
    archive::wait_for_upload(replicas)
}

fn with_archive<T>(scene: &mut Scene<'_>, work: impl FnOnce(&mut Archive, &mut Replicas) -> Result<T>) -> Result<T> {
    work(&mut scene.stage.archive, &mut scene.stage.brokers[scene.broker])
}
