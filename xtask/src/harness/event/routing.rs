//! Mishaps of the name servers and of addresses that clients must not notice.

use std::fs::{self, File};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Result, bail};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::route::TopicRouteData;
use raptormq_remoting::Request;
use raptormq_testkit::raw::{self, Outcome, Raw};
use serde_json::json;

use super::{Scene, topics};
use crate::harness::oracle::Kind;
use crate::harness::stage::{Stage, create_group};
use crate::harness::topology::{BROKER_PORT, Topology, broker_name};
use crate::harness::workload::{Path, Workload, is_told_to_keep_order};
use crate::harness::{sequence, until, within, witness};

pub(super) fn with_grpc_producer(_: &mut Topology, workload: &mut Workload) {
    workload.topics[0].path = Path::Grpc;
}

/// A proxy, and only clients that name their broker and notice its errors.
pub(super) fn with_current_clients(topology: &mut Topology, workload: &mut Workload) {
    with_grpc_producer(topology, workload);
    let paths = workload.topics.iter_mut().map(|it| &mut it.path);
    let paths = paths.chain(workload.consumers.iter_mut().map(|it| &mut it.path));
    paths.filter(|path| **path == Path::Port8080Legacy).for_each(|path| *path = Path::Port8080);
    workload.spread_over(topology);
}

pub(super) fn with_open_proxy(topology: &mut Topology, workload: &mut Workload) {
    (topology.has_access_control, topology.has_static_topic) = (false, false);
    with_current_clients(topology, workload);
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
    let is_serving = accepts_sends(scene)?;
    let detail = "the proxy accepts no sends, although a name server has the broker".to_owned();
    scene.replicas().expect(is_serving, Kind::Stuck, detail);
    scene.members().iter().try_for_each(|member| member.host.unblock(&scene.stage.name_servers[1].host))
}

/// Whether the proxy acknowledges a new message of the gRPC producer.
fn accepts_sends(scene: &Scene<'_>) -> Result<bool> {
    let (load, since) = (&scene.stage.load, scene.stage.load.now());
    let sent = within(Duration::from_secs(20), || {
        let ledger = load.ledger.lock();
        Ok(ledger.messages.iter().position(|it| it.topic == 0 && it.sent > since && it.acknowledged.is_some()))
    })?;
    Ok(sent.is_some())
}

/// The proxy has the default `rocketMQClusterName`, and its cluster has another name. The second broker name is down, and
/// returns in a cluster of its own.
pub(super) fn add_cluster(scene: &mut Scene<'_>) -> Result<()> {
    (0..2).for_each(|broker| scene.allow(scene.crash(broker)));
    scene.proxy()?.stop()?;
    for (replicas, name) in scene.stage.brokers.iter_mut().zip(["Shop", "Logs"]) {
        replicas.stop_all()?;
        replicas.members[0].role_keys = format!("brokerClusterName={name}\n");
    }
    scene.replicas().settle()?;
    scene.proxy()?.start()?;
    until("the proxy accepts sends", || Ok(accepts_sends(scene)?.then_some(())))?;
    query_as_4_x_client(scene)?;
    scene.stage.brokers[1].settle()?;
    // The proxy's copy of the access control settings lasts for a minute.
    scene.wait(62_000..64_000);
    let is_serving = accepts_sends(scene)?;
    scene.replicas().expect(is_serving, Kind::Stuck, "the proxy accepts no sends beside a second cluster".to_owned());
    for replicas in &mut scene.stage.brokers {
        replicas.stop_all()?;
        replicas.members[0].role_keys.clear();
    }
    Ok(())
}

/// Java's client 4.x takes any error for a missing offset, and skips its backlog. Only the first broker name runs.
fn query_as_4_x_client(scene: &Scene<'_>) -> Result<()> {
    let replicas = &scene.stage.brokers[0];
    let query = async |broker| {
        let header = json!({
            "code": RequestCode::QUERY_CONSUMER_OFFSET.0, "language": "JAVA", "version": 409, "opaque": 1, "flag": 0,
            "extFields": {
                "consumerGroup": witness::GROUP, "topic": witness::TOPIC, "queueId": "0", "bname": broker_name(broker),
            },
        });
        let mut client = Raw::connect(&replicas.load.proxy_address()).await.ok()?;
        client.say(&raw::frame(header.to_string().as_bytes(), &[])).await;
        match tokio::time::timeout(Duration::from_secs(5), client.outcome()).await.ok()? {
            Outcome::Answered(code, _) => Some(code),
            Outcome::Closed => None,
        }
    };
    until("a 4.x client gets its offset", || {
        Ok(replicas.runtime.block_on(query(0)).filter(|code| *code == ResponseCode::SUCCESS))
    })?;
    let code = replicas.runtime.block_on(query(1));
    replicas.expect(code.is_none(), Kind::Lost, format!("a 4.x client gets {code:?} for a broker that is down"));
    Ok(())
}

/// Clients cannot find the master, so it must hand over to a member that is registered.
pub(super) fn hide_master(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let master = scene.master;
    scene.stage.name_servers.iter().try_for_each(|it| scene.host(master).block(&it.host))?;
    scene.replicas().serves_without(master)?;
    scene.stage.name_servers.iter().try_for_each(|it| scene.host(master).unblock(&it.host))
}

/// The second broker name starts at the address of the first, which is down, as containers do. Members of ordered groups
/// start before, during and after that.
pub(super) fn take_address(scene: &mut Scene<'_>) -> Result<()> {
    // Each is also the name of a group, which is ordered at one broker name.
    const SPREAD: &str = "spread";
    const LOCAL: &str = "local";
    (0..2).for_each(|broker| scene.allow(scene.crash(broker)));
    for (name, ordered_at, broker_count) in [(SPREAD, 1, 2), (LOCAL, 0, 1)] {
        for replicas in &mut scene.stage.brokers[..broker_count] {
            replicas.command(&witness::create_topic(name, 1))?;
        }
        scene.stage.brokers[ordered_at].command(&create_group(name, true, 16, &json!({})))?;
    }
    topics::create_moved(scene, &[0])?;
    let Stage { brokers, proxy, load, name_servers, binary, .. } = &mut *scene.stage;
    let (Some(proxy), [first, second]) = (proxy, &mut brokers[..]) else { bail!("the topology does not fit") };
    let (runtime, client) = (first.runtime.clone(), first.witness.client.clone());
    let is_ordered = |name| runtime.block_on(is_told_to_keep_order(load, name, name));
    let is_served = |address: &str, code, broker| {
        let request = Request::new(code).field("topic", witness::TOPIC).field("queueId", "0");
        runtime.block_on(client.success(address, request.field("bname", broker_name(broker)))).is_some()
    };
    let is_proxied = |broker| is_served(&load.proxy_address(), RequestCode::GET_EARLIEST_MSG_STORETIME, broker);

    // The witnesses stay with the hosts' own addresses, so the first broker moves to another one beforehand.
    let alias = first.members[0].host.alias()?;
    first.stop_all()?;
    first.members[0].start_at(&alias)?;
    proxy.stop()?;
    proxy.start()?;
    until("the proxy reaches the first broker", || Ok(is_proxied(0).then_some(())))?;
    let is_spread_ordered = until("a consumer gets its settings", || Ok(is_ordered(SPREAD)))?;
    first.expect(is_spread_ordered, Kind::Reordered, "a broker that lacks a group makes it unordered".to_owned());

    let has_mapping = || {
        let request = Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).field("topic", topics::MOVED);
        let response = runtime.block_on(client.success(&load.proxy_address(), request))?;
        let route: TopicRouteData = raptormq_protocol::json::from_slice(&response.body).ok()?;
        Some(route.topic_queue_mapping_by_broker.is_some())
    };
    until("the proxy has the static topic's route", || Ok(has_mapping()))?;

    // Without its name server, this consumer keeps the first broker's address.
    second.command(&sequence::send(SPREAD, "", 0))?;
    let receiver = Receiver::start(binary, &name_servers[1].address(), SPREAD)?;
    until("recv prints the message", || Ok((Receiver::count()? > 0).then_some(())))?;
    name_servers[1].kill()?;

    first.stop_all()?;
    second.stop_all()?;
    // This also outlasts the two seconds for which the direct clients keep a route.
    let is_ordinary = within(Duration::from_secs(6), || Ok(has_mapping().filter(|it| !it)))?.is_some();
    first.expect(!is_ordinary, Kind::Misrouted, "the proxy drops a mapping while its brokers are down".to_owned());
    second.members[0].host.take_alias(&first.members[0].host, &proxy.host)?;
    second.members[0].start_at(&alias)?;
    until("the proxy reaches the second broker", || Ok(is_proxied(1).then_some(())))?;
    let is_forgotten = within(Duration::from_secs(20), || Ok((!is_proxied(0)).then_some(())))?.is_some();
    first.expect(is_forgotten, Kind::Misrouted, "the proxy sends one broker's requests to the other".to_owned());
    let is_mistaken = is_served(&format!("{alias}:{BROKER_PORT}"), RequestCode::GET_MAX_OFFSET, 0);
    first.expect(!is_mistaken, Kind::Misrouted, "a broker reports its offset as that of another".to_owned());
    let detail = "a group is reported as unordered while its broker is down".to_owned();
    first.expect(is_ordered(LOCAL) != Some(false), Kind::Reordered, detail);

    let is_repeated = within(Duration::from_secs(10), || Ok((Receiver::count()? > 1).then_some(())))?.is_some();
    first.expect(!is_repeated, Kind::Misrouted, "a Rust consumer reads one broker's queue at the other".to_owned());
    drop(receiver);
    name_servers[1].start()?;

    first.settle()?;
    until("the proxy reaches the first broker again", || Ok(is_proxied(0).then_some(())))?;
    let is_local_ordered = until("a consumer gets its settings", || Ok(is_ordered(LOCAL)))?;
    first.expect(is_local_ordered, Kind::Reordered, "a group stays unordered after its broker's return".to_owned());
    second.stop_all()
}

/// Runs `raptormq recv` until it is dropped.
struct Receiver(Child);

impl Receiver {
    const OUTPUT: &str = "received.txt";

    fn start(binary: &std::path::Path, name_server: &str, topic: &str) -> Result<Receiver> {
        let mut command = Command::new(binary);
        command.args(["recv", topic, "--from", "first", "-n", name_server]).stdout(File::create(Self::OUTPUT)?);
        Ok(Receiver(command.stderr(File::create("recv.log")?).spawn()?))
    }

    /// The number of messages that it has printed.
    fn count() -> Result<usize> {
        Ok(fs::read_to_string(Self::OUTPUT)?.lines().count())
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
