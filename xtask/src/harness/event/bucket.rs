//! A broker and its bucket do not fit together, through a mistake of the operator.

use std::fs;
use std::time::Duration;

use anyhow::Result;

use super::{Scene, disk};
use crate::harness::archive::{self, FirstRetention};
use crate::harness::node::Node;
use crate::harness::oracle::Kind;
use crate::harness::topology::Topology;
use crate::harness::workload::Workload;
use crate::harness::{TIMEOUT, timeout, until, within};

pub(super) fn with_archive(topology: &mut Topology, _: &mut Workload) {
    (topology.is_tiered, topology.archive) = (true, Some(FirstRetention::Year));
    (topology.has_static_topic, topology.has_local_proxies, topology.is_migrated) = (false, false, false);
}

/// Waiting, popped and lite messages would keep log files that the event deletes.
pub(super) fn without_pending_messages(topology: &mut Topology, workload: &mut Workload) {
    with_archive(topology, workload);
    workload.keep_one_pulled_topic();
}

/// In place of the master, first an empty store runs without the bucket, and then a restored copy with it.
pub(super) fn start_other_stores(scene: &mut Scene<'_>) -> Result<()> {
    let outages = scene.stage.outage_lock.clone();
    let _no_outage = outages.lock();
    scene.allow_crash();
    let (master, replicas) = (scene.master, scene.replicas());
    let last_offset = archive::send(replicas, "", "before the mistakes")?;
    archive::wait_for_upload(replicas)?;
    replicas.members[master].stop()?;
    let (keys, home) = (replicas.members[master].keys.clone(), replicas.members[master].home.clone());
    let (other, home) = (home.join("other-store"), home.display());
    let other_keys = format!("{keys}storePathRootDir={}\nnamesrvAddr=\n", other.display());

    replicas.members[master].keys = format!("{other_keys}tieredStoreUrl=file://{home}/not-mounted\n");
    replicas.members[master].start()?;
    let accepted = within(Duration::from_secs(4), || {
        Ok(replicas.call(master, archive::request("", "at an empty master")).filter(|response| response.is_success()))
    })?;
    replicas.expect(accepted.is_none(), Kind::Diverged, "an empty master accepts sends without its bucket".to_owned());
    replicas.members[master].kill()?;
    fs::remove_dir_all(&other)?;

    let copy = &mut replicas.members[master];
    copy.keys = format!("{other_keys}listenPort=20911\nhaListenPort=20912\n");
    copy.restore()?;
    copy.start()?;
    // It uploads its tables after it has recorded the gaps.
    let tables = || Ok::<_, anyhow::Error>(fs::read_dir(copy.home.join("cold/bucket/metadata"))?.flatten());
    let is_of_copy = |object: fs::DirEntry| object.file_name().to_string_lossy().starts_with("0000000002-");
    until("the copy takes the bucket over", || Ok(tables()?.any(is_of_copy).then_some(())))?;
    copy.stop()?;
    fs::remove_dir_all(&other)?;

    copy.keys = keys;
    copy.start()?;
    replicas.configure(master, "brokerRole=SLAVE\nbrokerId=1")?;
    until("it is a slave", || Ok(replicas.find_master().is_none().then_some(())))?;
    replicas.configure(master, "brokerRole=ASYNC_MASTER\nbrokerId=0")?;
    if !archive::evict(replicas, TIMEOUT)? {
        return Err(timeout("the master deletes its files"));
    }
    archive::wait_for_upload(replicas)?;
    let offset = archive::send(replicas, "", "after the mistakes")?;
    let detail = format!("offset {offset} follows {last_offset}, so the queue has taken the gap of the copy");
    replicas.expect(offset < last_offset + 1000, Kind::Diverged, detail);
    Ok(())
}

/// The member that would win the next election has a mistyped URL.
pub(super) fn mistype_url(scene: &mut Scene<'_>) -> Result<()> {
    let outages = scene.stage.outage_lock.clone();
    let _no_outage = outages.lock();
    scene.allow_crash();
    let (master, replicas) = (scene.master, scene.replicas());
    let member = usize::from(master == 0);
    let (keys, other) = (replicas.members[member].keys.clone(), replicas.members[member].home.join("other-bucket"));
    fs::create_dir_all(&other)?;
    reset_tier(&mut replicas.members[member], format!("{keys}tieredStoreUrl=file://{}\n", other.display()))?;
    replicas.settle()?;
    until("the member notices that", || {
        let errors = replicas.statistic(member, "tieredStoreErrors");
        Ok(errors.filter(|count| *count > 0).map(drop))
    })?;
    replicas.members[master].stop()?;
    replicas.serves_without(master)?;
    replicas.settle()?;
    reset_tier(&mut replicas.members[member], keys)
}

fn reset_tier(member: &mut Node, keys: String) -> Result<()> {
    member.stop()?;
    member.keys = keys;
    Ok(fs::remove_dir_all(member.store().join("raptormq.tier"))?)
}

/// The slave is replaced while the upload is more than a file behind.
pub(super) fn replace_slave_before_upload(scene: &mut Scene<'_>) -> Result<()> {
    let outages = scene.stage.outage_lock.clone();
    let _no_outage = outages.lock();
    scene.allow_crash();
    let (master, slave) = (scene.master, scene.slave());
    scene.replicas().configure(master, "tieredStoreUploadInterval=3600000")?;
    archive::fill_file(scene.replicas())?;
    scene.member(slave).stop()?;
    disk::empty_slave(scene, slave)?;
    let replicas = scene.replicas();
    let start = replicas.statistic(slave, "commitLogMinOffset");
    let uploaded = replicas.statistic(master, "tieredStoreUploadedOffset");
    let detail = format!("the new slave begins at {start:?}, but the upload is at {uploaded:?}");
    replicas.expect(start.zip(uploaded).is_none_or(|(start, uploaded)| start <= uploaded), Kind::Lost, detail);
    replicas.configure(master, "tieredStoreUploadInterval=2000")
}
