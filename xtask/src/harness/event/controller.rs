//! Faults of the controllers, and an operator's commands to them.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::Result;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{CleanControllerBrokerDataRequestHeader, ElectMasterRequestHeader};
use raptormq_remoting::{Request, Response};

use super::Scene;
use super::network::{between, without};
use super::process::{Fault, hand_over, restart};
use crate::harness::ledger::Allowance;
use crate::harness::node::{Hang, Node};
use crate::harness::topology::{CLUSTER, Shape, Topology, broker_name};
use crate::harness::workload::Workload;
use crate::harness::{Draw as _, until, within};

/// How long the controllers wait for a master to hand over, before they elect its successor anyway.
const HAND_OVER_MAX: Duration = Duration::from_secs(2);

/// The other two of three controllers can still replace a master.
pub(super) fn fail_leader(scene: &mut Scene<'_>) -> Result<()> {
    let (leader, fault) = (scene.controllers()?.leader()?, scene.random.pick(&Fault::ALL));
    scene.log(&format!("{fault:?} controller {leader}"));
    fault.inflict(scene.controller(leader))?;
    scene.wait(0..4_000);
    scene.replicas().serves()?;
    if scene.controller_count() > 1 && scene.random.one_in(2) {
        fail_over(scene)?;
    }
    fault.repair(scene.controller(leader))
}

/// A healthy group keeps serving. One that loses a member waits for the controllers.
pub(super) fn fail_all(scene: &mut Scene<'_>) -> Result<()> {
    let fault = scene.random.pick(&Fault::ALL);
    scene.log(&format!("{fault:?} all controllers"));
    scene.stage.controller_nodes().iter_mut().try_for_each(|node| fault.inflict(node))?;
    // Sometimes for longer than the heartbeat timeout.
    scene.wait(1_000..14_000);
    scene.replicas().serves()?;
    if scene.random.one_in(2) {
        let victim = scene.any_member();
        scene.log(&format!("member {victim} is restarted"));
        scene.allow_crash();
        scene.member(victim).kill()?;
        scene.member(victim).start()?;
        scene.wait(0..4_000);
    }
    scene.stage.controller_nodes().iter_mut().try_for_each(|node| fault.repair(node))
}

/// The leader fails just before, during or after the election that replaces the master.
pub(super) fn fail_leader_and_master(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let leader = scene.controllers()?.leader()?;
    let faults = [Fault::Kill, Fault::Kill, Fault::Pause, Fault::Cut];
    let (of_leader, of_master) = (scene.random.pick(&faults), scene.random.pick(&faults));
    scene.log(&format!("{of_leader:?} controller {leader}, {of_master:?} the master"));
    if scene.random.one_in(2) {
        of_leader.inflict(scene.controller(leader))?;
        of_master.inflict(scene.member(scene.master))?;
    } else {
        of_master.inflict(scene.member(scene.master))?;
        scene.wait(0..20);
        of_leader.inflict(scene.controller(leader))?;
    }
    let is_alone = scene.controller_count() == 1;
    if is_alone {
        scene.wait(0..3_000);
        of_leader.repair(scene.controller(leader))?;
    }
    scene.serve_without(scene.master)?;
    of_master.repair(scene.member(scene.master))?;
    if is_alone { Ok(()) } else { of_leader.repair(scene.controller(leader)) }
}

/// The master is replaced while it still reaches its slaves and its clients.
pub(super) fn cut_master_from_controllers(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    without(scene, &between(&[scene.master], &scene.controller_hosts()), |scene| {
        scene.serve_without(scene.master)?;
        scene.wait(0..4_000);
        Ok(())
    })
}

/// The set shrinks to the master. If that dies then, no slave may take over.
pub(super) fn cut_master_from_slaves(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let slaves = scene.others(scene.master);
    without(scene, &between(&[scene.master], &slaves), |scene| {
        scene.serve_alone()?;
        if scene.random.one_in(2) { scene.member(scene.master).kill() } else { Ok(()) }
    })?;
    scene.wait(0..4_000);
    Ok(())
}

/// With three controllers the master's side has no majority, and must not shrink the set. With one, it has.
pub(super) fn split(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let leader = scene.controller_hosts()[scene.controllers()?.leader()?];
    let side = [scene.master, leader];
    let rest = Vec::from_iter((0..scene.host_count()).filter(|host| !side.contains(host)));
    without(scene, &between(&side, &rest), |scene| {
        if scene.controller_count() == 1 {
            return scene.serve_alone();
        }
        scene.serve_without(scene.master)?;
        scene.wait(0..4_000);
        Ok(())
    })
}

/// The controllers' decisions do not depend on their wall clocks.
pub(super) fn jump_clocks(scene: &mut Scene<'_>) -> Result<()> {
    for minutes in [60, -60, 10] {
        let leader = scene.controllers()?.leader()?;
        scene.controller(leader).set_skew(minutes * 60)?;
        scene.wait(1_000..3_000);
        scene.replicas().serves()?;
    }
    fail_over(scene)
}

/// One of three controllers returns empty. Sometimes it has just helped to commit an election that a second one has
/// missed, and the third is away: the first two must not form a majority that has forgotten the election.
pub(super) fn wipe_one(scene: &mut Scene<'_>) -> Result<()> {
    if scene.controller_count() == 1 {
        return wipe_all(scene);
    }
    let victim = scene.random.below(3);
    let (behind, whole) = ((victim + 1) % 3, (victim + 2) % 3);
    if scene.random.one_in(2) {
        scene.log(&format!("controller {behind} misses an election"));
        scene.controller(behind).kill()?;
        fail_over(scene)?;
        scene.controller(whole).kill()?;
    }
    scene.log(&format!("controller {victim} loses its data"));
    wipe(scene.controller(victim))?;
    [victim, behind].into_iter().try_for_each(|controller| scene.controller(controller).start())?;
    scene.wait(2_000..8_000);
    Ok(())
}

pub(super) fn with_three_standalone(topology: &mut Topology, _: &mut Workload) {
    for control in topology.control.iter_mut() {
        (control.controller_count, control.is_in_name_server) = (3, false);
    }
}

/// A rollout with new volumes, which trusts `/readyz`. Slow disks prolong each change of the voters.
pub(super) fn wipe_in_turn(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    scene.stage.controller_nodes().iter().try_for_each(|node| node.hang(Hang::SyncsBriefly))?;
    let mut number = 0;
    for _ in 0..6 {
        // The leader is next, unless it has just been replaced.
        let leader = scene.controllers()?.leader()?;
        number = if leader == number { (leader + 1) % 3 } else { leader };
        let node = scene.controller(number);
        wipe(node)?;
        node.spawn()?;
        // The inner wait keeps the polls frequent.
        until("an emptied controller is ready", || {
            within(Duration::from_millis(300), || Ok(node.is_ready().then_some(())))
        })?;
    }
    scene.stage.controller_nodes().iter().try_for_each(|node| node.hang(Hang::Nothing))
}

/// The controllers rebuild their state from a running master. If that has been restarted too, the operator elects it.
pub(super) fn wipe_all(scene: &mut Scene<'_>) -> Result<()> {
    scene.stage.controller_nodes().iter_mut().try_for_each(wipe)?;
    let controllers = scene.controllers()?;
    controllers.history.lock().reset();
    // Without controllers the master cannot change any more.
    let master = scene.replicas().serves()?;
    let slave = scene.others(master)[0];
    let all = Vec::from_iter(0..scene.members().len());
    let victims = scene.random.pick(&[&[][..], &[], &[slave], &[master], &all]).to_vec();
    scene.log(&format!("the members {victims:?} are killed"));
    if !victims.is_empty() {
        scene.allow_crash();
    }
    victims.iter().try_for_each(|victim| scene.member(*victim).kill())?;
    scene.stage.start_controllers()?;
    scene.wait(0..4_000);
    scene.replicas().start_all()?;
    if victims.contains(&master) {
        scene.wait(2_000..6_000);
        elect(scene, master)?;
    }
    scene.replicas().settle()?;
    fail_over(scene)
}

fn wipe(controller: &mut Node) -> Result<()> {
    controller.kill()?;
    Ok(fs::remove_dir_all(controller.store())?)
}

/// One of three controllers is removed, and an empty one joins under another id and port. A single one is replaced by
/// starting it empty.
pub(super) fn replace_controller(scene: &mut Scene<'_>) -> Result<()> {
    if scene.controller_count() == 1 {
        return wipe_all(scene);
    }
    let controllers = scene.controllers()?;
    let victim = if scene.random.one_in(2) { controllers.leader()? } else { scene.random.below(3) };
    let old = controllers.peers.lock()[victim].clone();
    let (new, control) = (old.successor(), controllers.control);
    scene.log(&format!("controller {victim} moves to {}", new.for_brokers()));
    let change = |action: &str, id: &str| {
        Request::new(RequestCode::CHANGE_CONTROLLER_PEERS).field("action", action).field("id", id)
    };
    // An earlier attempt may have succeeded without a response.
    let is_peer = |id: &String| controllers.peer_ids().map(|ids| ids.contains(id));
    if scene.random.one_in(2) {
        scene.controller(victim).kill()?;
    }
    let id = old.id(control);
    controllers.command(&change("remove", &id), |response| response.is_success() || is_peer(&id) == Some(false))?;
    wipe(scene.controller(victim))?;

    controllers.peers.lock()[victim] = new.clone();
    scene.stage.configure_controllers();
    scene.controller(victim).start()?;
    let id = new.id(control);
    let mut add = change("add", &id).field("address", &new.for_brokers());
    if control.is_jraft {
        add = add.field("peerAddress", &id);
    }
    controllers.command(&add, |response| response.is_success() || is_peer(&id) == Some(true))?;
    let update = Request::new(RequestCode::UPDATE_BROKER_CONFIG)
        .body(format!("controllerAddr={}", controllers.addresses().join(";")));
    for replicas in scene.stage.brokers.iter().filter(|replicas| replicas.shape == Shape::Controlled) {
        for member in 0..replicas.members.len() {
            until("a broker accepts the new address", || {
                Ok(replicas.call(member, update.clone()).filter(Response::is_success))
            })?;
        }
    }
    controllers.settle()?;
    // The next election needs the new controller's vote.
    scene.controller((victim + 1) % 3).kill()?;
    fail_over(scene)
}

/// Kills the master, and waits for its successor.
fn fail_over(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let master = scene.replicas().serves()?;
    scene.log(&format!("the master {master} is killed"));
    scene.member(master).kill()?;
    scene.serve_without(master).map(drop)
}

pub(super) fn elect_back_and_forth(scene: &mut Scene<'_>) -> Result<()> {
    for _ in 0..4 {
        scene.replicas().settle()?;
        let (master, voters) = (scene.replicas().master, scene.replicas().voter_count());
        let next = (master + 1 + scene.random.below(voters - 1)) % voters;
        switch_to(scene, next)?;
        scene.wait(0..2_000);
    }
    Ok(())
}

/// Elects another member while the master is healthy.
fn switch_to(scene: &mut Scene<'_>, member: usize) -> Result<()> {
    scene.allow(hand_over(scene));
    let (replicas, begun) = (scene.replicas(), Instant::now());
    replicas.elections.plan(&replicas.load, 1);
    elect(scene, member)?;
    if begun.elapsed() >= HAND_OVER_MAX {
        scene.log("the master may not have handed over");
        let crash = scene.crash(scene.broker);
        scene.allow(Allowance { reach: crash.reach + begun.elapsed(), ..crash });
    }
    scene.replicas().serves().map(drop)
}

/// `mqadmin electMaster`.
pub(super) fn elect(scene: &mut Scene<'_>, member: usize) -> Result<()> {
    scene.log(&format!("electMaster {member}"));
    let header = ElectMasterRequestHeader {
        cluster_name: CLUSTER,
        broker_name: broker_name(scene.broker),
        broker_id: scene.replicas().wait_for_id(member)?,
        designate_elect: true,
        invoke_time: 0,
        drained_epoch: None,
    };
    let request = Request::new(RequestCode::CONTROLLER_ELECT_MASTER).header(&header);
    let is_elected = |it: &Response| it.is_success() || it.code == ResponseCode::CONTROLLER_MASTER_STILL_EXIST;
    scene.controllers()?.command(&request, is_elected)
}

/// A replica is stopped and removed from the controllers. Later an empty one is added, and becomes the master.
pub(super) fn replace_replica(scene: &mut Scene<'_>) -> Result<()> {
    let (victim, controllers, broker) = (scene.any_member(), scene.controllers()?, scene.broker);
    let id = scene.replicas().wait_for_id(victim)?;
    scene.log(&format!("member {victim} with id {id} is removed"));
    scene.allow(Allowance { loses_index: true, ..Allowance::default() });
    restart(scene, victim, |node| {
        let header = CleanControllerBrokerDataRequestHeader {
            cluster_name: Some(CLUSTER),
            broker_name: broker_name(broker),
            broker_controller_ids_to_clean: Some(&id.to_string()),
            is_clean_living_broker: false,
            invoke_time: 0,
        };
        let is_gone = || controllers.group(broker).is_some_and(|it| it.replicas.iter().all(|it| it.broker_id != id));
        controllers.command(&Request::new(RequestCode::CLEAN_BROKER_DATA).header(&header), |_| is_gone())?;
        Ok(fs::remove_dir_all(node.store())?)
    })?;
    if victim < scene.replicas().voter_count() {
        switch_to(scene, victim)?;
    }
    Ok(())
}

/// A pair or a DLedger group is restarted in controller mode, the slaves first and the master last.
pub(super) fn convert(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let mut order = scene.others(scene.master);
    order.push(scene.master);
    for member in order {
        scene.log(&format!("member {member}"));
        scene.member(member).stop()?;
        scene.member(member).role_keys = scene.stage.controlled_keys(member)?;
        scene.member(member).start()?;
        scene.wait(0..4_000);
    }
    scene.replicas().shape = Shape::Controlled;
    scene.replicas().settle()?;
    scene.replicas().witness.record.lock().is_pair = false;
    Ok(())
}
