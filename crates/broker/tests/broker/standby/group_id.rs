//! A group's id: who shares it, and what it keeps out. Every group here is `broker-a` of the same cluster name.

use raptormq_broker::switchover::Procedure;
use raptormq_config::{BrokerRole, BrokerSettings};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Language;
use raptormq_protocol::json;
use raptormq_protocol::route::ClusterInfo;
use raptormq_remoting::{Request, Response};
use raptormq_testkit::{Cluster, Impostor};
use serde_json::Value;

use super::failover::lose_the_east;
use super::operator::SWITCH;
use super::sides::{EAST, MODES, Mode, Sides, WEST, bodies_at, has_saved, report, until_report};
use crate::compaction::replicas::name_server;
use crate::group::{self, Group, create};
use crate::metrics;
use crate::support::*;

const FILE: &str = "config/groupId.json";

/// Waits until the brokers have one id, and returns it.
async fn shared_id(addresses: &[String]) -> Value {
    until("the brokers share an id", async || {
        let mut ids = Vec::new();
        for address in addresses {
            ids.push(report(address).await["groupId"].take());
        }
        let is_shared = ids.iter().all(|id| id.is_string() && *id == ids[0]);
        if is_shared { Ok(ids.remove(0)) } else { Err(format!("{ids:?}")) }
    })
    .await
}

async fn id_of_sides(sides: &Sides) -> Value {
    shared_id(&[sides.addresses(EAST), sides.addresses(WEST)].concat()).await
}

async fn set_peer(address: &str, name_server: &str) {
    let update = Request::new(RequestCode::UPDATE_BROKER_CONFIG).body(format!("peerNamesrvAddr={name_server}"));
    Peer::new(address).ok(update).await;
}

async fn until_problem(address: &str, words: &str) {
    until_report(address, words, |report| report["problem"].as_str().is_some_and(|text| text.contains(words))).await;
}

async fn listed_master(names: &Cluster) -> Option<String> {
    let response = Peer::new(names.namesrv_addr()).ok(Request::new(RequestCode::GET_BROKER_CLUSTER_INFO)).await;
    let mut cluster: ClusterInfo = json::from_slice(&response.body).unwrap();
    cluster.broker_addr_table.remove("broker-a")?.broker_addrs.remove(&0)
}

fn on_loopback(settings: &mut BrokerSettings, names: &Cluster) {
    metrics::serve(settings);
    settings.broker.namesrv_addr = names.namesrv_addr().into();
    settings.broker.broker_ip1 = "127.0.0.1".into();
    settings.broker.broker_ip2 = "127.0.0.1".into();
}

/// A single master with an id and one message.
async fn master_with(names: &Cluster, body: &'static str) -> Rig {
    let master = Rig::with(|settings| on_loopback(settings, names));
    shared_id(&[master.addr()]).await;
    master.peer().send("T", 0, body).await;
    master
}

async fn elected_group(mode: group::Mode, names: &Cluster) -> (Group, Value) {
    let group = Group::in_mode(mode, 3, |settings| on_loopback(settings, names));
    group.ok(create("T")).await;
    let id = shared_id(&Vec::from_iter(group.rigs.iter().map(Rig::addr))).await;
    (group, id)
}

#[tokio::test]
async fn both_sides_keep_one_id_across_a_drill_and_a_switch() {
    for mode in MODES {
        let mut sides = Sides::start(mode).await;
        let id = id_of_sides(&sides).await;

        sides.complete(WEST, Procedure::Detach).await;
        sides.master(WEST).await.send("T", 0, "in the drill").await;
        sides.complete(WEST, Procedure::Rejoin).await;
        sides.complete(WEST, SWITCH).await;
        sides.until_listed(EAST, WEST).await;

        assert_eq!(id_of_sides(&sides).await, id, "{mode:?}");
        sides.end().await;
    }
}

#[tokio::test]
async fn a_mistyped_peer_neither_stops_production_nor_feeds_a_standby() {
    for mode in MODES {
        let mut other = Sides::start(mode).await;
        other.complete(WEST, SWITCH).await;
        other.master(WEST).await.send("T", 0, "theirs").await;

        let sides = Sides::start(mode).await;
        sides.master(EAST).await.send("T", 0, "ours").await;
        sides.caught_up(EAST).await;
        let id = id_of_sides(&sides).await;
        let master = sides.groups[EAST].rigs[sides.master_index(EAST).await].addr();
        until_report(&master, "it has found its standbys", |report| report["registersAtPeer"] == true).await;

        // These name servers list the other group's standbys, and its master with a later promotion.
        for address in sides.addresses(EAST).iter().chain(&sides.addresses(WEST)) {
            set_peer(address, &other.name_server(EAST)).await;
        }
        until_report(&master, "it has found the other group", |report| report["registersAtPeer"] == false).await;
        for standby in sides.addresses(WEST) {
            until_problem(&standby, "belongs to another group than this store; correct peerNamesrvAddr").await;
        }
        sides.master(EAST).await.send("T", 0, "ours too").await;
        other.until_listed(EAST, WEST).await;

        for standby in sides.addresses(WEST) {
            set_peer(&standby, &sides.name_server(EAST)).await;
        }
        sides.caught_up(EAST).await;
        assert_eq!(id_of_sides(&sides).await, id, "{mode:?}");
        sides.end().await;
        other.end().await;
    }
}

/// As after a failover to a side that still ran release 1.0.0.
#[tokio::test]
async fn a_side_that_has_missed_the_id_still_replaces_its_source() {
    for mode in MODES {
        let mut sides = Sides::start(mode).await;
        let first_id = id_of_sides(&sides).await;
        lose_the_east(&mut sides).await;
        for rig in &mut sides.groups[WEST].rigs {
            rig.stop().await;
            std::fs::remove_file(rig.store_path(FILE)).unwrap();
            rig.start();
        }

        sides.complete(WEST, Procedure::Failover).await;
        let second_id = shared_id(&sides.addresses(WEST)).await;
        assert_ne!(second_id, first_id);

        sides.groups[EAST].rigs.iter_mut().for_each(Rig::start);
        sides.until_state(EAST, "replaced").await;
        sides.until_listed(EAST, WEST).await;
        sides.complete(EAST, Procedure::Rejoin).await;
        assert_eq!(id_of_sides(&sides).await, second_id, "{mode:?}");
        sides.end().await;
    }
}

/// As after the restore of a backup from release 1.0.0.
#[tokio::test]
async fn a_master_without_the_id_takes_its_slaves() {
    let mut sides = Sides::start(Mode::Configured).await;
    sides.master(EAST).await.send("T", 0, "first").await;
    let id = id_of_sides(&sides).await;

    let master = &mut sides.groups[EAST].rigs[0];
    master.stop().await;
    std::fs::remove_file(master.store_path(FILE)).unwrap();
    master.start();

    assert_eq!(id_of_sides(&sides).await, id);
    sides.end().await;
}

#[tokio::test]
async fn a_standby_copies_a_source_that_has_lost_its_store_only_after_a_rejoin() {
    let mut sides = Sides::start(Mode::Configured).await;
    sides.master(EAST).await.send("T", 0, "before the loss").await;
    sides.caught_up(EAST).await;
    let lost_id = id_of_sides(&sides).await;

    for rig in &mut sides.groups[EAST].rigs {
        rig.stop().await;
        std::fs::remove_dir_all(rig.store_path("")).unwrap();
        rig.settings.broker.peer_namesrv_addr.clear();
    }
    sides.groups[EAST].rigs.iter_mut().for_each(Rig::start);
    sides.master(EAST).await.send("T", 0, "after the loss").await;
    for standby in sides.addresses(WEST) {
        until_problem(&standby, "as it does after losing its store").await;
    }

    sides.complete(WEST, Procedure::Rejoin).await;
    sides.caught_up(EAST).await;
    assert_ne!(id_of_sides(&sides).await, lost_id);
    assert!(sides.groups[WEST].rigs.iter().all(|rig| has_saved(rig, "before the loss")));
    sides.end().await;
}

#[tokio::test]
async fn an_elected_group_keeps_its_id_and_takes_no_other_groups_route() {
    for mode in [group::Mode::Dledger, group::Mode::Controller] {
        let own_names = name_server().await;
        let (mut group, id) = elected_group(mode, &own_names).await;

        let names = name_server().await;
        let master = master_with(&names, "ours").await;
        for rig in &mut group.rigs {
            rig.stop().await;
            rig.settings.broker.namesrv_addr = names.namesrv_addr().into();
        }
        group.rigs.iter_mut().for_each(Rig::start);

        let elected = &group.rigs[group.settled().await];
        metrics::probe(elected, "/readyz", 503, "namesrv: not registered").await;
        assert_eq!(listed_master(&names).await, Some(master.addr()), "{mode:?}");
        assert_eq!(shared_id(&Vec::from_iter(group.rigs.iter().map(Rig::addr))).await, id);
    }
}

#[tokio::test]
async fn a_second_group_does_not_get_the_route_while_the_first_restarts() {
    let names = name_server().await;
    let mut master = master_with(&names, "ours").await;

    let own_names = name_server().await;
    let mut unrelated = master_with(&own_names, "theirs").await;
    unrelated.settings.broker.namesrv_addr = format!("{};{}", own_names.namesrv_addr(), names.namesrv_addr());
    unrelated.restart().await;
    unrelated.broker().registered().await;

    master.stop().await;
    unrelated.peer().ok(create("U")).await;
    unrelated.peer().send("T", 0, "still theirs").await;
    assert_eq!(listed_master(&names).await, None);

    master.start();
    until("the first group is listed", async || listed_master(&names).await == Some(master.addr())).await;
    assert_eq!(listed_master(&own_names).await, Some(unrelated.addr()));
}

#[tokio::test]
async fn a_slave_follows_no_master_of_another_group() {
    let names = name_server().await;
    let master = master_with(&names, "ours").await;
    master.peer().send("OnlyOurs", 0, "ours").await;

    let own_names = name_server().await;
    let mut slave = master_with(&own_names, "them").await;
    slave.settings.broker.namesrv_addr = names.namesrv_addr().into();
    slave.settings.broker.broker_id = 1;
    slave.settings.store.broker_role = BrokerRole::Slave;
    slave.restart().await;

    metrics::probe(&slave, "/readyz", 503, "belongs to another group").await;
    assert!(!slave.persisted("topics.json").contains("OnlyOurs"));
}

/// Both logs begin with a record of the same length, so the wrong one would continue the right one.
#[tokio::test]
async fn a_standby_of_rocketmq_reads_only_from_a_port_that_sends_its_sources_record() {
    for (is_own_port, broker_ip2) in [(true, "127.0.0.2"), (false, "127.0.0.1")] {
        let source = Rig::new();
        let other = Rig::new();
        for _ in 0..2 {
            source.peer().send("T", 0, "ours").await;
            other.peer().send("T", 0, "them").await;
        }

        let port = if is_own_port { &source } else { &other }.settings.store.ha_listen_port;
        let settings = format!("brokerRole=ASYNC_MASTER\nbrokerIP2={broker_ip2}\nhaListenPort={port}\n");
        let rocketmq = Impostor::start(&source.addr(), move |request| match request.code {
            RequestCode::GET_STANDBY_STATE | RequestCode::GET_REPLICA_STATE | RequestCode::GET_TABLE_ROWS => {
                Some(Response::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED))
            }
            RequestCode::GET_BROKER_CONFIG => Some(Response::new(ResponseCode::SUCCESS).body(settings.clone())),
            _ => None,
        });
        let rocketmq_names = name_server().await;
        rocketmq.register(rocketmq_names.namesrv_addr(), "broker-a").await;

        let names = name_server().await;
        let standby = Rig::with(|settings| {
            on_loopback(settings, &names);
            settings.broker.peer_namesrv_addr = rocketmq_names.namesrv_addr().into();
            settings.broker.slave_read_enable = true;
        });

        if is_own_port {
            until_report(&standby.addr(), "it has caught up", |report| report["lagBytes"] == 0).await;
            assert_eq!(bodies_at(&standby.peer()).await, ["ours"; 2]);
        } else {
            until_problem(&standby.addr(), "sends another broker's log").await;
            assert_eq!(report(&standby.addr()).await["position"]["logEnd"], 0);
        }
    }
}

#[tokio::test]
async fn a_former_master_forwards_nothing_to_another_group() {
    let names = name_server().await;
    let other_names = name_server().await;
    let former = master_with(&names, "ours").await;
    let other = master_with(&other_names, "theirs").await;

    let both = format!("namesrvAddr={};{}", names.namesrv_addr(), other_names.namesrv_addr());
    for keys in [both, "brokerRole=SLAVE\nbrokerId=2".to_owned()] {
        former.peer().ok(Request::new(RequestCode::UPDATE_BROKER_CONFIG).body(keys)).await;
    }

    let client = Peer::speaking(former.addr(), Language::JAVA);
    assert!(!client.try_send("T", "misdirected").await.is_success());
    assert_eq!(bodies_at(&other.peer()).await, ["theirs"]);
}
