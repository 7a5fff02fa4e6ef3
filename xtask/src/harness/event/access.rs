//! Mishaps that concern the users of access control.

use std::fs;

use anyhow::Result;
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;

use super::Scene;
use crate::harness::oracle::Kind;
use crate::harness::topology::{APPLICATION, Topology};
use crate::harness::workload::Workload;

pub(super) fn with_users(topology: &mut Topology, _: &mut Workload) {
    (topology.has_access_control, topology.is_tiered) = (true, false);
}

/// The master starts before its volume is mounted, and so has only the users of its settings.
pub(super) fn start_without_volume(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let (master, slave) = (scene.master, scene.slave());
    let store = scene.member(master).store();
    let unmounted = store.with_extension("unmounted");
    scene.member(master).stop()?;
    fs::rename(&store, &unmounted)?;
    scene.member(master).start()?;
    // The slave copies the users every ten seconds.
    scene.wait(12_000..14_000);
    let replicas = scene.replicas();
    let user = replicas.call(slave, Request::new(RequestCode::AUTH_GET_USER).field("username", APPLICATION.0));
    let has_user = user.is_some_and(|user| user.is_success() && !user.body.is_empty());
    replicas.expect(has_user, Kind::Metadata, "the slave has lost the application's user".to_owned());
    scene.member(master).kill()?;
    fs::remove_dir_all(&store)?;
    Ok(fs::rename(&unmounted, &store)?)
}
