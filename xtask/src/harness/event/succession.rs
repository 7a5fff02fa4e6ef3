//! A slave with a configured role must be fit to replace its master, whether that crashes, stops or hangs.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::json;
use raptormq_protocol::route::ClusterInfo;
use raptormq_remoting::Request;

use super::{Scene, access, operator, restore, topics};
use crate::harness::ledger::Allowance;
use crate::harness::net::CLIENT_ADDRESS;
use crate::harness::oracle::{Kind, Violation};
use crate::harness::replicas::Replicas;
use crate::harness::stage::create_group;
use crate::harness::topology::{OPERATOR, Topology, broker_name, pair_keys};
use crate::harness::workload::remoting::Remoting;
use crate::harness::workload::{Path, Workload};
use crate::harness::{sequence, until, within, witness};

const TOPIC: &str = "succession";
/// How long a master waits for its slaves before it acknowledges a change.
const COPY_WAIT_MAX: Duration = Duration::from_secs(2);
const ASYNC_MASTER: &str = "brokerId=0\nbrokerRole=ASYNC_MASTER\n";

pub(super) fn prepare(topology: &mut Topology, workload: &mut Workload) {
    topics::without_other_senders(topology, workload);
    (topology.has_access_control, topology.has_acting_master) = (true, true);
    (topology.has_large_tables, topology.has_limits) = (false, false);
}

pub(super) fn replace_master(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow(Allowance { broker: Some(scene.broker), ..Allowance::rewind() });
    scene.replicas().command(&witness::create_topic(TOPIC, 1))?;
    create_topics(scene.replicas())?;
    access::start_slave_without_keys(scene)?;
    commit_beside_lagging_slave(scene)?;
    if stop_slowly(scene)? {
        stand_in(scene)?;
    }
    scene.replicas().settle()?;
    promote_during_pause(scene)
}

/// The master could crash right after each response.
fn create_topics(replicas: &mut Replicas) -> Result<()> {
    replicas.share_metadata()?;
    for topic in ["new0", "new1", "new2"] {
        let begun = Instant::now();
        replicas.command(&witness::create_topic(topic, 1))?;
        if begun.elapsed() >= COPY_WAIT_MAX {
            break;
        }
        let is_copied = !lacks_topic(replicas, 1 - replicas.master, topic);
        replicas.expect(is_copied, Kind::Metadata, format!("{topic} is acknowledged before the slave has it"));
    }
    Ok(())
}

/// The log that the slave lacks may have retries of the messages before an offset.
fn commit_beside_lagging_slave(scene: &mut Scene<'_>) -> Result<()> {
    let (master, slave, silent) = (scene.master, scene.slave(), TcpListener::bind((CLIENT_ADDRESS, 0))?);
    let commit = |replicas: &mut Replicas, group, offset| {
        replicas.command(&create_group(group, false, 16, &serde_json::json!({})))?;
        let request = Request::new(RequestCode::UPDATE_CONSUMER_OFFSET).field("topic", TOPIC).field("queueId", "0");
        replicas.command(&request.field("consumerGroup", group).field("commitOffset", offset))
    };
    let copied = |replicas: &Replicas, group: &str| {
        until("the slave copies an offset", || {
            let response = replicas.call(slave, Request::new(RequestCode::GET_ALL_CONSUMER_OFFSET));
            let table = response.and_then(|response| json::parse_value(&response.body).ok());
            Ok(table.and_then(|table| table["offsetTable"][format!("{TOPIC}@{group}")]["0"].as_i64()))
        })
    };
    let replicas = scene.replicas();
    replicas.command(&sequence::send(TOPIC, "", 0))?;
    commit(replicas, "readers", "0")?;
    copied(replicas, "readers")?;
    replicas.members[slave].stop()?;
    let end = replicas.log_end(master)?;
    until("the master's log grows", || Ok((replicas.log_end(master)? > end).then_some(())))?;
    commit(replicas, "readers", "1")?;
    commit(replicas, "marker", "1")?;
    replicas.members[slave].role_keys += &format!("haMasterAddress={}\n", silent.local_addr()?);
    replicas.members[slave].start()?;
    copied(replicas, "marker")?;
    replicas.expect(copied(replicas, "readers")? == 0, Kind::Lost, "a lagging slave advances an offset".to_owned());
    replicas.members[slave].role_keys = pair_keys(slave, master).to_owned();
    replicas.stop_all()
}

/// The slave acts as master before the master has written its last checkpoint. Returns whether it has that.
fn stop_slowly(scene: &mut Scene<'_>) -> Result<bool> {
    let (master, slave, replicas) = (scene.master, scene.slave(), scene.replicas());
    replicas.members[master].role_keys +=
        "enableShutdownGracefully=true\nshutdownWaitTimeSeconds=1\nflushConsumerOffsetInterval=60000\n";
    replicas.settle()?;
    restore::leave_pop_open(replicas, "popped")?;
    replicas.members[master].stop()?;
    replicas.members[master].role_keys = pair_keys(master, master).to_owned();
    let has_all = || Ok((!operator::has_record_at(&replicas.members[master], replicas.log_end(slave)?)?).then_some(()));
    let has_all = within(Duration::from_secs(5), has_all)?.is_some();
    replicas.expect(has_all, Kind::Lost, "the slave lacks the end of a stopped master's log".to_owned());
    Ok(has_all)
}

/// The slave leads while the master is down, and is demoted again. The master must copy its topics and users too.
fn stand_in(scene: &mut Scene<'_>) -> Result<()> {
    const NAME: &str = "meanwhile";
    let (master, slave, replicas) = (scene.master, scene.slave(), scene.replicas());
    replicas.configure(slave, ASYNC_MASTER)?;
    replicas.serves_without(master)?;
    replicas.command(&witness::create_topic(NAME, 1))?;
    replicas.command(&access::create_user(NAME))?;
    replicas.configure(slave, pair_keys(slave, master))?;
    wait_until_listed(replicas, slave, 1)?;
    replicas.settle()?;
    let user = replicas.command(&Request::new(RequestCode::AUTH_GET_USER).field("username", NAME))?;
    let has_both = !user.body.is_empty() && !lacks_topic(replicas, master, NAME);
    replicas.expect(has_both, Kind::Metadata, "a returning master drops a newer user or topic".to_owned());
    Ok(())
}

/// An asynchronous master finds a send in its socket when it resumes.
fn promote_during_pause(scene: &mut Scene<'_>) -> Result<()> {
    let (master, slave) = (scene.master, scene.slave());
    scene.set_sending(false);
    scene.replicas().share_metadata()?;
    let replicas = scene.replicas();
    let (producer, address) =
        (Remoting::new(Vec::new(), Path::Direct, Some(OPERATOR)), replicas.members[master].address());
    let send = sequence::send(TOPIC, "", 1);
    until("the producer is connected", || Ok(replicas.runtime.block_on(producer.success(&address, send.clone()))))?;
    replicas.configure(master, ASYNC_MASTER)?;
    until("the slave has the log", || Ok((replicas.log_end(slave)? == replicas.log_end(master)?).then_some(())))?;
    replicas.members[master].signal("STOP")?;
    replicas.configure(slave, pair_keys(slave, slave))?;
    wait_until_listed(replicas, slave, 0)?;
    // A master notices a pause of two seconds.
    scene.wait(2_500..3_000);
    let buffered = scene.replicas().runtime.spawn(async move { producer.success(&address, send).await });
    scene.wait(200..300);
    scene.member(master).signal("CONT")?;
    let response = scene.replicas().runtime.block_on(buffered)?;
    ensure!(response.is_none(), Violation::new(Kind::Lost, "a replaced master acknowledges a send".to_owned()));
    scene.member(master).kill()?;
    for member in [master, slave] {
        scene.member(member).role_keys = pair_keys(member, slave).to_owned();
    }
    scene.set_sending(true);
    scene.replicas().settle()?;
    scene.replicas().share_metadata()
}

fn lacks_topic(replicas: &Replicas, member: usize, topic: &str) -> bool {
    let config = replicas.call(member, Request::new(RequestCode::GET_TOPIC_CONFIG).field("topic", topic));
    config.is_some_and(|response| !response.is_success())
}

fn wait_until_listed(replicas: &Replicas, member: usize, id: i64) -> Result<()> {
    let listed = |name_server: &str| {
        let request = Request::new(RequestCode::GET_BROKER_CLUSTER_INFO);
        let response = replicas.runtime.block_on(replicas.witness.client.success(name_server, request))?;
        let cluster: ClusterInfo = json::from_slice(&response.body).ok()?;
        cluster.broker_addr_table.get(broker_name(replicas.broker))?.broker_addrs.get(&id).cloned()
    };
    let address = Some(replicas.members[member].address());
    until(&format!("member {member} is listed with the id {id}"), || {
        Ok(replicas.load.name_servers.iter().all(|name_server| listed(name_server) == address).then_some(()))
    })
}
