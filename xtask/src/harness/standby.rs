//! A standby side in a second region: its own name servers and controller, and a standby for each member.
//!
//! The [`Stage`] always describes the active side, so every event and check applies to whichever side that is. After a
//! promotion, the two sides [exchange](Stage::exchange_sides) their servers.

use std::fs;
use std::mem::swap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::standby::{StandbyState, StandbyStatus};
use raptormq_remoting::Request;
use serde_json::Value;

use super::controllers::Controllers;
use super::net::{Host, create_far_bridge};
use super::node::{Node, Program};
use super::oracle::{Kind, Violation};
use super::replicas::Replicas;
use super::stage::Stage;
use super::topology::{ControllerAddress, LOG_FILE_BYTES, Topology};
use super::until;
use crate::process::check_store;

/// Half of the round-trip time between the regions. The clients are in the first region.
const ONE_WAY_DELAY: Duration = Duration::from_millis(50);
/// Above the numbers of the first region's hosts.
const FIRST_HOST: usize = 20;

pub(super) struct StandbySide {
    pub(super) name_servers: Vec<Node>,
    pub(super) members: Vec<Node>,
    /// Empty outside controller mode.
    standalone_controllers: Vec<Node>,
    pub(super) controllers: Option<Arc<Controllers>>,
}

impl StandbySide {
    /// Creates the second region, with its hosts and disks. Nothing runs yet.
    pub(super) fn new(topology: &Topology, directory: &Path, binary: &Path) -> Result<StandbySide> {
        create_far_bridge(directory, ONE_WAY_DELAY)?;

        let mut next_host = FIRST_HOST;
        let mut create = |program, name: &str, count: usize, keys: String| {
            let mut nodes = Vec::new();
            for number in 0..count {
                let host = Host::new(next_host)?;
                host.move_far()?;
                next_host += 1;

                let mut node = Node::new(program, directory.join(format!("far-{name}-{number}")), binary, host)?;
                node.mount(false)?;
                node.keys.clone_from(&keys);
                nodes.push(node);
            }
            anyhow::Ok(nodes)
        };

        let controller_count = topology.control.map_or(0, |control| control.controller_count);
        let controller_keys = topology.standalone_controller_keys();
        Ok(StandbySide {
            name_servers: create(
                Program::NameServer,
                "namesrv",
                topology.name_server_count(),
                topology.name_server_keys(),
            )?,
            members: create(Program::Broker, "broker", topology.size(0), String::new())?,
            standalone_controllers: create(Program::Controller, "controller", controller_count, controller_keys)?,
            controllers: None,
        })
    }

    pub(super) fn nodes(&mut self) -> impl Iterator<Item = &mut Node> {
        self.name_servers.iter_mut().chain(&mut self.standalone_controllers).chain(&mut self.members)
    }

    pub(super) fn hosts(&self) -> Vec<&Host> {
        let nodes = self.name_servers.iter().chain(&self.standalone_controllers).chain(&self.members);
        nodes.map(|node| &node.host).collect()
    }

    pub(super) fn name_server_addresses(&self) -> Vec<String> {
        self.name_servers.iter().map(Node::address).collect()
    }

    /// Starts the servers that are down.
    pub(super) fn start(&mut self) -> Result<()> {
        self.nodes().try_for_each(Node::start)
    }

    /// Stops the standbys and checks their stores.
    pub(super) fn check_stores(&mut self) -> Result<()> {
        for standby in &mut self.members {
            standby.stop()?;
            check_store(&standby.binary, &standby.store())
                .map_err(|error| Violation::new(Kind::Store, format!("{}: {error:#}", standby.name)))?;
        }
        Ok(())
    }
}

impl Stage {
    pub(super) fn standby_side(&mut self) -> Result<&mut StandbySide> {
        self.standby.as_mut().context("the topology has no standby side")
    }

    /// Configures each standby like its member, and starts the side. The members must be running, because an empty store
    /// with `peerNamesrvAddr` would become a standby too.
    pub(super) fn start_standby_side(&mut self) -> Result<()> {
        let Some(side) = &mut self.standby else { return Ok(()) };
        let replicas = &mut self.brokers[0];
        let near_names = replicas.name_servers.join(";");
        let far_names = side.name_server_addresses().join(";");

        for (number, standby) in side.members.iter_mut().enumerate() {
            let member = &mut replicas.members[number];
            let keys =
                member.keys.replace(&format!("={}\n", member.host.address), &format!("={}\n", standby.host.address));
            let keys = keys.replace(&*member.store().to_string_lossy(), &standby.store().to_string_lossy());
            standby.keys = format!("{}peerNamesrvAddr={near_names}\n", keys.replace(&near_names, &far_names));
            standby.role_keys.clone_from(&member.role_keys);

            let peer_key = format!("peerNamesrvAddr={far_names}\n");
            member.keys += &peer_key;
            replicas.configure(number, &peer_key)?;
        }

        if let Some(near) = &self.controllers {
            let hosts = side.standalone_controllers.iter().map(|node| node.host.address.clone());
            let peers = hosts.enumerate().map(|(serial, host)| ControllerAddress { host, serial });
            side.controllers = Some(Arc::new(Controllers {
                control: near.control,
                peers: Mutex::new(peers.collect()),
                history: Mutex::default(),
                client: near.client.clone(),
                runtime: near.runtime.clone(),
            }));
        }

        // Only the active side's controllers can be configured.
        self.exchange_sides()?;
        self.configure_controllers();
        self.exchange_sides()?;
        self.settle_standbys()
    }

    /// Makes the standby side the one that the stage describes, and the reverse.
    pub(super) fn exchange_sides(&mut self) -> Result<()> {
        let side = self.standby.as_mut().context("the topology has no standby side")?;
        let replicas = &mut self.brokers[0];
        replicas.name_servers = side.name_server_addresses();
        replicas.controllers.clone_from(&side.controllers);

        swap(&mut self.name_servers, &mut side.name_servers);
        swap(&mut self.standalone_controllers, &mut side.standalone_controllers);
        swap(&mut self.controllers, &mut side.controllers);
        swap(&mut replicas.members, &mut side.members);
        replicas.witness.set_sides(&replicas.members, &side.members);
        Ok(())
    }

    /// Starts the standby side's servers, and waits until each standby has the log that the master has now.
    pub(super) fn settle_standbys(&mut self) -> Result<()> {
        let Some(side) = &mut self.standby else { return Ok(()) };
        side.start()?;

        let replicas = &mut self.brokers[0];
        replicas.master = until("the active side has a master", || Ok(replicas.find_master()))?;
        let end = replicas.log_end(replicas.master)?;
        for standby in &mut side.members {
            let mut last = None;
            let caught_up = until(&format!("{} follows its source", standby.name), || {
                standby.check_alive()?;
                last = status(replicas, standby);
                let is_ready = |(status, log_end): &(StandbyStatus, u64)| {
                    status.state == StandbyState::Standby && status.problem.is_none() && *log_end >= end
                };
                Ok(last.as_ref().is_some_and(is_ready).then_some(()))
            });
            caught_up.with_context(|| format!("the master's log ends at {end}, and the standby reports {last:?}"))?;
            compare_logs(replicas, standby, end)?;
        }
        Ok(())
    }
}

/// A broker's status, and the end of its log.
pub(super) fn status(replicas: &Replicas, broker: &Node) -> Option<(StandbyStatus, u64)> {
    let request = Request::new(RequestCode::GET_STANDBY_STATE);
    let response = replicas.runtime.block_on(replicas.witness.client.success(&broker.address(), request))?;
    let report: Value = serde_json::from_slice(&response.body).ok()?;
    let log_end = report["position"]["logEnd"].as_u64()?;
    Some((serde_json::from_value(report).ok()?, log_end))
}

fn compare_logs(replicas: &Replicas, standby: &Node, end: u64) -> Result<()> {
    for start in (0..end).step_by(LOG_FILE_BYTES as usize) {
        let length = (end - start).min(LOG_FILE_BYTES) as usize;
        let original = fs::read(replicas.members[replicas.master].log_file(start))?;
        let copy = fs::read(standby.log_file(start)).unwrap_or_default();

        let detail = format!("{} differs from its source in log file {start}", standby.name);
        replicas.expect(copy.get(..length) == original.get(..length), Kind::Diverged, detail);
    }
    Ok(())
}
