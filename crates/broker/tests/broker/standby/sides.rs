//! Two clusters, each with a name server and two brokers of one group.

use std::sync::Arc;

use raptormq_broker::switchover::Procedure;
use raptormq_config::{BrokerRole, BrokerSettings};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::json;
use raptormq_protocol::route::ClusterInfo;
use raptormq_remoting::Request;
use raptormq_store::disk::Disk;
use raptormq_store::disk::real::RealDisk;
use raptormq_testkit::{Cluster, Controllers};
use serde_json::Value;

use super::operator::{self, Outcome, Tool};
use crate::compaction::replicas::name_server;
use crate::group::{Group, create};
use crate::metrics;
use crate::support::*;

/// The side that is active at first, and its standby.
pub(super) const EAST: usize = 0;
pub(super) const WEST: usize = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// A `SYNC_MASTER` and its slave.
    Configured,
    Controller,
}

pub(super) const MODES: [Mode; 2] = [Mode::Configured, Mode::Controller];

pub(super) struct Sides {
    pub(super) groups: [Group; 2],
    names: [Cluster; 2],
}

impl Sides {
    /// Starts both sides, with the topic `T` and the group `g`, and waits until the standbys follow.
    pub(super) async fn start(mode: Mode) -> Sides {
        let sides = Sides::start_with(mode, Arc::new(RealDisk), |_| ()).await;
        sides.caught_up(EAST).await;
        sides
    }

    /// Only the first standby has this disk, and these changed settings.
    pub(super) async fn start_with(mode: Mode, disk: Arc<dyn Disk>, change: impl Fn(&mut BrokerSettings)) -> Sides {
        let names = [name_server().await, name_server().await];
        let clock = still_clock();
        let controllers = (mode == Mode::Controller).then(|| Controllers::start(1).unwrap());

        let rigs = [(0, BrokerRole::SyncMaster), (1, BrokerRole::Slave)].map(|(id, role)| {
            Rig::with_clock(clock.clone(), |settings| {
                metrics::serve(settings);
                settings.broker.namesrv_addr = names[EAST].namesrv_addr().into();
                settings.broker.broker_ip1 = "127.0.0.1".into();
                settings.broker.broker_ip2 = "127.0.0.1".into();
                settings.store.forward_sends_on_stop_millis = 0;
                settings.store.clean_resource_interval = 50;

                if let Some(controllers) = &controllers {
                    settings.broker.enable_controller_mode = true;
                    settings.broker.controller_addr = controllers.addresses();
                } else {
                    settings.broker.broker_id = id;
                    settings.store.broker_role = role;
                }
            })
        });
        let mut east = Group { rigs: rigs.into(), clock, controllers };

        let west_names = names[WEST].namesrv_addr();
        let west = add_standbys(&mut east, west_names, disk, change).await;
        let sides = Sides { groups: [east, west], names };
        let master = sides.master(EAST).await;
        master.ok(create("T")).await;
        master.ok(Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).body(r#"{"groupName":"g"}"#)).await;
        sides
    }

    pub(super) async fn end(mut self) {
        self.rigs().for_each(Rig::kill);
        for names in self.names {
            names.shutdown().await;
        }
    }

    pub(super) fn rigs(&mut self) -> impl Iterator<Item = &mut Rig> {
        self.groups.iter_mut().flat_map(|group| &mut group.rigs)
    }

    pub(super) fn name_server(&self, side: usize) -> String {
        self.names[side].namesrv_addr().to_owned()
    }

    pub(super) fn addresses(&self, side: usize) -> Vec<String> {
        self.groups[side].running().map(|(_, rig)| rig.addr()).collect()
    }

    /// Runs the tool once for a side.
    pub(super) async fn run(&mut self, tool: &Tool, side: usize, procedure: Procedure) -> Outcome {
        let name_server = self.name_server(side);
        operator::supervised(self.rigs(), tool.run(&name_server, procedure, false)).await
    }

    /// Runs the tool until it succeeds, and returns its output.
    pub(super) async fn complete(&mut self, side: usize, procedure: Procedure) -> String {
        let name_server = self.name_server(side);
        operator::supervised(self.rigs(), operator::complete(&name_server, procedure)).await
    }

    /// Asserts that the tool refuses with these words.
    pub(super) async fn assert_refused(&mut self, side: usize, procedure: Procedure, words: &str) {
        let outcome = self.run(&Tool::default(), side, procedure).await;
        assert!(matches!(&outcome, Outcome::Stopped(reason) if reason.contains(words)), "{outcome:?}");
    }

    /// Waits until each running broker of a side has restarted in this state.
    pub(super) async fn until_state(&mut self, side: usize, state: &str) {
        let addresses = self.addresses(side);
        let waiting = async {
            for address in &addresses {
                until_report(address, state, |report| report["state"] == state && report["isRestarting"] == false)
                    .await;
            }
        };
        operator::supervised(self.rigs(), waiting).await;
    }

    /// The member of a side that acknowledges sends.
    pub(super) async fn master_index(&self, side: usize) -> usize {
        until("a member acknowledges sends", async || {
            let mut reports = Vec::new();
            for (index, rig) in self.groups[side].running() {
                let report = report(&rig.addr()).await;
                if report["acceptsSends"] == true && rig.peer().try_send("Probe", "x").await.is_success() {
                    return Ok(index);
                }
                reports.push(report);
            }
            Err(format!("{reports:?}"))
        })
        .await
    }

    pub(super) async fn master(&self, side: usize) -> Peer {
        self.groups[side].rigs[self.master_index(side).await].peer()
    }

    /// Waits until all running brokers of both sides have what the master of this side has.
    pub(super) async fn caught_up(&self, side: usize) {
        let master = self.groups[side].rigs[self.master_index(side).await].addr();
        for address in self.addresses(EAST).iter().chain(&self.addresses(WEST)) {
            until_caught_up(address, &master).await;
        }
    }

    /// The master that a side's name server lists.
    pub(super) async fn listed_master(&self, side: usize) -> Option<String> {
        self.listed(side, 0).await
    }

    /// The broker that a side's name server lists with this id.
    pub(super) async fn listed(&self, side: usize, broker_id: i64) -> Option<String> {
        let response = Peer::new(self.name_server(side)).ok(Request::new(RequestCode::GET_BROKER_CLUSTER_INFO)).await;
        let mut cluster: ClusterInfo = json::from_slice(&response.body).unwrap();
        cluster.broker_addr_table.remove("broker-a")?.broker_addrs.remove(&broker_id)
    }

    /// Waits until a side's name server lists the master of `master_side`.
    pub(super) async fn until_listed(&self, side: usize, master_side: usize) {
        let master = self.groups[master_side].rigs[self.master_index(master_side).await].addr();
        until("the master is listed", async || self.listed_master(side).await.as_ref() == Some(&master)).await;
    }
}

/// Starts a standby for each member of `source`, and gives both sides their `peerNamesrvAddr`. Only the first standby has
/// `first_disk`, and the changed settings.
pub(crate) async fn add_standbys(
    source: &mut Group,
    name_server: &str,
    first_disk: Arc<dyn Disk>,
    change_first: impl Fn(&mut BrokerSettings),
) -> Group {
    let controllers = source.controllers.as_ref().map(|_| Controllers::start(1).unwrap());
    let mut rigs = Vec::new();

    for (index, member) in source.rigs.iter_mut().enumerate() {
        let disk = if index == 0 { first_disk.clone() } else { Arc::new(RealDisk) };
        rigs.push(Rig::with_disk(disk, source.clock.clone(), |settings| {
            let own = std::mem::replace(settings, member.settings.clone());
            settings.server.listen_port = own.server.listen_port;
            settings.store.ha_listen_port = own.store.ha_listen_port;
            settings.store.store_path_root_dir = own.store.store_path_root_dir;

            settings.broker.peer_namesrv_addr =
                std::mem::replace(&mut settings.broker.namesrv_addr, name_server.into());
            settings.broker.controller_addr = controllers.as_ref().map(Controllers::addresses).unwrap_or_default();
            if index == 0 {
                std::fs::create_dir(&settings.store.store_path_root_dir).unwrap();
                change_first(settings);
            }
        }));

        member.settings.broker.peer_namesrv_addr = name_server.into();
        let update = Request::new(RequestCode::UPDATE_BROKER_CONFIG).body(format!("peerNamesrvAddr={name_server}"));
        member.peer().ok(update).await;
    }
    Group { rigs, clock: source.clock.clone(), controllers }
}

/// A broker's response to GET_STANDBY_STATE, or `null` while it restarts.
pub(crate) async fn report(address: &str) -> Value {
    let response = Peer::new(address).try_call(Request::new(RequestCode::GET_STANDBY_STATE)).await;
    response.ok().and_then(|response| serde_json::from_slice(&response.body).ok()).unwrap_or_default()
}

pub(crate) async fn until_report(address: &str, what: &str, is_met: impl Fn(&Value) -> bool) -> Value {
    until(&format!("{address}: {what}"), async || {
        let report = report(address).await;
        if is_met(&report) { Ok(report) } else { Err(report.to_string()) }
    })
    .await
}

/// Waits until a broker has the log and the changes of a master, and reports no problem.
pub(crate) async fn until_caught_up(address: &str, master: &str) {
    until(&format!("{address} has caught up with {master}"), async || {
        let expected = report(master).await;
        let report = report(address).await;
        let has_caught_up =
            !report.is_null() && report["position"] == expected["position"] && report["problem"].is_null();
        if has_caught_up { Ok(()) } else { Err(format!("{report} behind {}", expected["position"])) }
    })
    .await;
}

/// The bodies in the first queue of `T`.
pub(super) async fn bodies_at(master: &Peer) -> Vec<String> {
    let mut bodies = Vec::new();
    while (bodies.len() as i64) < master.max_offset("T", 0).await {
        bodies.extend(
            until("a pull", async || {
                Some(master.pull("T", 0, bodies.len() as i64).await.texts()).filter(|texts| !texts.is_empty())
            })
            .await,
        );
    }
    bodies
}

/// Whether a file in a broker's `raptormq.saved` contains this text.
pub(crate) fn has_saved(rig: &Rig, text: &str) -> bool {
    fn contains(path: &std::path::Path, text: &[u8]) -> bool {
        match std::fs::read_dir(path) {
            Ok(mut entries) => entries.any(|entry| contains(&entry.unwrap().path(), text)),
            Err(_) => std::fs::read(path).is_ok_and(|bytes| {
                let written = bytes.iter().take(1 << 20).copied().collect::<Vec<u8>>();
                written.windows(text.len()).any(|window| window == text)
            }),
        }
    }
    contains(&rig.store_path("raptormq.saved"), text.as_bytes())
}
