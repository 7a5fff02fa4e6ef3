//! Mishaps of the name servers that a proxy must hide from its clients.

use std::time::Duration;

use anyhow::Result;

use super::Scene;
use crate::harness::oracle::Kind;
use crate::harness::topology::Topology;
use crate::harness::within;
use crate::harness::workload::{Path, Workload};

pub(super) fn with_grpc_producer(_: &mut Topology, workload: &mut Workload) {
    workload.topics[0].path = Path::Grpc;
}

/// A restart of the first name server sends the proxy to the second, which responds but has no brokers.
pub(super) fn strand_at_empty_name_server(scene: &mut Scene<'_>) -> Result<()> {
    // Clients that use the name servers directly lose their routes and rebalance.
    scene.allow_crash();
    scene.members().iter().try_for_each(|member| member.host.block(&scene.stage.name_servers[1].host))?;
    for name_server in [1, 0] {
        scene.stage.name_servers[name_server].kill()?;
        scene.wait(2_000..3_000);
        scene.stage.name_servers[name_server].start()?;
    }
    // The proxy keeps a lost route for ten seconds.
    scene.wait(12_000..13_000);
    let (load, since) = (&scene.stage.load, scene.stage.load.now());
    let sent = within(Duration::from_secs(20), || {
        let ledger = load.ledger.lock();
        Ok(ledger.messages.iter().position(|it| it.topic == 0 && it.sent > since && it.acknowledged.is_some()))
    })?;
    let detail = "the proxy accepts no sends, although a name server has the broker".to_owned();
    scene.replicas().expect(sent.is_some(), Kind::Stuck, detail);
    scene.members().iter().try_for_each(|member| member.host.unblock(&scene.stage.name_servers[1].host))
}
