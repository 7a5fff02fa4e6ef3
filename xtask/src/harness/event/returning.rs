//! A master with a configured role restarts although it should not lead: it has lost the end of its log or its whole
//! store, or its slave has been promoted.

use std::fs;

use anyhow::Result;
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;

use super::{Scene, disk, operator};
use crate::harness::ledger::Allowance;
use crate::harness::oracle::Kind;
use crate::harness::topology::{LOG_FILE_BYTES, Topology, pair_keys};
use crate::harness::until;
use crate::harness::workload::Workload;

/// With tiered storage, the bucket decides who may lead. An empty store would have no users.
pub(super) fn prepare(topology: &mut Topology, _: &mut Workload) {
    (topology.is_tiered, topology.archive) = (false, None);
    (topology.has_access_control, topology.slaves_serve_reads) = (false, true);
}

pub(super) fn restart_unfit_master(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow(Allowance { loses_index: true, ..scene.crash(scene.broker) });
    scene.allow(Allowance { broker: Some(scene.broker), ..Allowance::rewind() });
    promote_too_early(scene);
    lose_last_file(scene)?;
    start_empty(scene)?;
    return_after_promotion(scene)
}

/// The slave would stop copying, and later replace the master without its messages.
fn promote_too_early(scene: &mut Scene<'_>) {
    let slave = scene.slave();
    let request = Request::new(RequestCode::UPDATE_BROKER_CONFIG).body(pair_keys(slave, slave));
    let is_rejected = scene.replicas().call(slave, request).is_none_or(|response| !response.is_success());
    scene.replicas().expect(is_rejected, Kind::Diverged, "a slave is promoted beside its master".to_owned());
}

/// The bucket has only a part of what the master loses.
pub(super) fn lose_file_with_bucket(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow(Allowance { loses_index: true, ..scene.crash(scene.broker) });
    scene.allow(Allowance { broker: Some(scene.broker), ..Allowance::rewind() });
    lose_last_file(scene)
}

/// The master must copy the rest from its slave.
fn lose_last_file(scene: &mut Scene<'_>) -> Result<()> {
    let (master, slave) = (scene.master, scene.slave());
    for _ in 0..4 {
        scene.member(master).kill()?;
        scene.serve_without(master)?;
        let (start, end) = (scene.replicas().statistic(slave, "commitLogMinOffset"), scene.replicas().log_end(slave)?);
        let last_file = end.saturating_sub(1) / LOG_FILE_BYTES * LOG_FILE_BYTES;
        // Consumers may have received messages that only the master has.
        let is_lost =
            start.is_some_and(|start| start < last_file) && !operator::has_record_at(scene.member(master), end)?;
        if is_lost {
            scene.log(&format!("the master loses its log from {last_file}"));
            disk::lose_log(scene.member(master), Some(last_file))?;
        }
        scene.replicas().settle()?;
        if is_lost {
            break;
        }
    }
    Ok(())
}

/// The master's volume is not mounted at first. It must acknowledge nothing, and its slave must keep its topics.
fn start_empty(scene: &mut Scene<'_>) -> Result<()> {
    let (master, slave) = (scene.master, scene.slave());
    let store = scene.member(master).store();
    let away = store.with_extension("away");
    scene.log("the master starts with an empty store");
    scene.member(master).stop()?;
    fs::rename(&store, &away)?;
    scene.member(master).start()?;
    scene.wait(3_000..5_000);
    scene.member(master).kill()?;
    scene.replicas().check_queue(slave)?;
    fs::remove_dir_all(&store)?;
    fs::rename(&away, &store)?;
    scene.replicas().settle().map(drop)
}

/// The former master starts with its old role, and must not take over while its successor restarts.
fn return_after_promotion(scene: &mut Scene<'_>) -> Result<()> {
    operator::swap_roles(scene)?;
    let master = scene.replicas().serves()?;
    let former = 1 - master;
    scene.log(&format!("member {former} starts as a second master"));
    scene.member(former).stop()?;
    // The logs must differ, and a synchronous master stores sends without its slave too.
    let end = scene.replicas().log_end(master)?;
    until("the master's log grows", || Ok((scene.replicas().log_end(master)? > end).then_some(())))?;
    scene.member(former).role_keys = pair_keys(former, former).to_owned();
    scene.member(former).start()?;
    scene.member(master).stop()?;
    scene.wait(4_000..6_000);
    scene.member(master).start()?;
    scene.member(former).stop()?;
    scene.member(former).role_keys = pair_keys(former, master).to_owned();
    scene.replicas().settle()?;
    scene.replicas().share_metadata()
}
