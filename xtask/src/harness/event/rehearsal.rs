//! The operator rehearses recoveries of tiered storage on another machine, with a copy of the master's configuration.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use raptormq_testkit::process::STDOUT_LOG;

use super::Scene;
use crate::harness::node::Node;
use crate::harness::oracle::Kind;
use crate::harness::replicas::Replicas;
use crate::harness::{TIMEOUT, archive, timeout, until};
use crate::process::tool;

pub(super) fn rehearse(scene: &mut Scene<'_>) -> Result<()> {
    let outages = scene.stage.outage_lock.clone();
    let _no_outage = outages.lock();
    scene.allow_crash();
    let mut spare = scene.member(0).spare()?;
    restore_read_only(scene.replicas(), &mut spare)?;
    put_back_older_catalog(scene, &mut spare)
}

/// Neither the master's files nor its address may be used.
fn restore_read_only(replicas: &Replicas, spare: &mut Node) -> Result<()> {
    const READ_ONLY: &str = "tieredStoreReadOnly=true\n";
    let master = &replicas.members[0];
    spare.role_keys = format!("{READ_ONLY}readOnlyCommitLogStorePaths={}/commitlog\n", master.store().display());
    let is_rejected = spare.restore().is_err_and(|error| error.to_string().contains("readOnlyCommitLogStorePaths"));
    replicas.expect(is_rejected, Kind::Store, "a restore opens the log of a running broker".to_owned());
    spare.role_keys = READ_ONLY.to_owned();
    spare.restore()?;
    spare.start()?;
    let is_misleading = fs::read_to_string(spare.home.join(STDOUT_LOG))?.contains(&master.address());
    replicas.expect(!is_misleading, Kind::Misrouted, "a rehearsal advertises the master's address".to_owned());
    spare.stop()?;
    Ok(fs::remove_dir_all(spare.store())?)
}

/// Copies of the store and the bucket run with a backup of the catalog. A later segment may be deleted only if its
/// messages are uploaded again.
fn put_back_older_catalog(scene: &mut Scene<'_>, spare: &mut Node) -> Result<()> {
    const BODIES: [&str; 2] = ["only in the bucket", "also on the disk"];
    let replicas = scene.replicas();
    let original = replicas.members[0].home.join("cold/bucket");
    let [bucket, backup] = ["bucket", "catalog"].map(|name| spare.home.join(name));
    replicas.members[0].signal("STOP")?;
    copy(&original.join("catalog"), &backup)?;
    replicas.members[0].signal("CONT")?;
    archive::send(replicas, "", BODIES[0])?;
    if !archive::evict(replicas, TIMEOUT)? {
        return Err(timeout("the master deletes its files"));
    }
    archive::send(replicas, "", BODIES[1])?;
    archive::wait_for_upload(replicas)?;
    replicas.stop_all()?;
    copy(&original, &bucket)?;
    copy(&replicas.members[0].store(), &spare.store())?;
    replicas.start_all()?;

    fs::remove_dir_all(bucket.join("catalog"))?;
    fs::rename(backup, bucket.join("catalog"))?;
    let state = fs::read_dir(spare.store().join("raptormq.tier"))?.flatten();
    let mut cached = state.filter(|file| file.file_name().to_string_lossy().starts_with("catalog."));
    cached.try_for_each(|file| fs::remove_file(file.path()))?;
    let (unique, redundant) = (segment_with(&bucket, BODIES[0])?, segment_with(&bucket, BODIES[1])?);
    spare.role_keys =
        format!("namesrvAddr=\ntieredStoreUrl=file://{}\ntieredStoreReclaimDelay=60000\n", bucket.display());
    spare.start()?;
    until("a redundant segment is deleted", || {
        spare.set_skew(spare.skew_s + 10)?;
        Ok((!redundant.exists()).then_some(()))
    })?;
    // The same sweep examines the other segments.
    scene.wait(3_000..4_000);
    scene.replicas().expect(unique.exists(), Kind::Lost, "a segment that an older catalog lacks is deleted".to_owned());
    spare.stop()
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    tool(Command::new("cp").args(["-a", "--sparse=always"]).args([from, to]))
}

fn segment_with(bucket: &Path, body: &str) -> Result<PathBuf> {
    let has_body = |path: &PathBuf| fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(body));
    let mut segments = fs::read_dir(bucket.join("segments"))?.flatten().map(|entry| entry.path());
    segments.find(has_body).with_context(|| format!("no segment has {body:?}"))
}
