//! The events: faults of [`process`]es, the [`network`], [`disk`]s, [`clock`]s and [`controller`]s, and an [`operator`]'s
//! commands, also in a member's [`absence`], changes of the [`retention`], the [`upgrade`], and servers that are [`degraded`].
//! Four presets have their own events: [`deployments`] of Java consumers, changes with [`previews`], those of a
//! [`standby`] side, and [`damage`] and [`small_disks`].
//! The other modules have the [`MISHAPS`].
//!
//! An event starts when every server runs and every slave has caught up. It first declares what the documentation
//! allows to happen because of it, and never destroys more copies than the topology can lose. It repairs the network
//! and the disks before it returns. Servers that it leaves down are started afterwards.

mod absence;
mod access;
mod backlog;
mod bucket;
mod clock;
mod controlled_mishaps;
mod controller;
mod damage;
mod degraded;
mod deployments;
mod disk;
mod grpc_clients;
mod lite;
mod lmqs;
mod membership;
mod network;
mod operator;
mod previews;
mod process;
mod rehearsal;
mod restore;
mod retention;
mod retries;
mod returning;
mod routing;
mod small_disks;
mod standby;
mod succession;
mod topics;
mod transactions;
mod upgrade;
mod waiting;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result};
use raptormq_testkit::Random;

use super::controllers::Controllers;
use super::ledger::{Allowance, Keys};
use super::net::Host;
use super::node::Node;
use super::oracle::Kind;
use super::recreated::RecreatedTopics;
use super::replicas::Replicas;
use super::stage::Stage;
use super::topology::Shape::{self, Controlled, Group, Pair, Single};
use super::topology::Topology;
use super::workload::Workload;
use super::{Draw as _, timeout, until};

pub(super) struct Event {
    pub(super) name: &'static str,
    /// Where it can happen.
    pub(super) shapes: &'static [Shape],
    /// How often it is drawn, relative to the others.
    pub(super) weight: usize,
    /// It needs stores on block devices.
    pub(super) needs_device: bool,
    pub(super) run: fn(&mut Scene<'_>) -> Result<()>,
}

/// An event that happens at the first broker name, in a schedule that is adapted to it.
pub(super) struct Mishap {
    pub(super) event: Event,
    /// The shape of a second broker name, if the event needs one.
    pub(super) neighbor: Option<Shape>,
    /// Switches on the features that the event needs, and off those that it excludes.
    pub(super) prepare: fn(&mut Topology, &mut Workload),
}

const ANY: &[Shape] = &[Single, Pair, Group, Controlled];
const REPLICATED: &[Shape] = &[Pair, Group, Controlled];
const ELECTING: &[Shape] = &[Group, Controlled];
const CONTROLLED: &[Shape] = &[Controlled];
/// The shapes that the test gives a standby side.
const PAIRED: &[Shape] = &[Pair, Controlled];

pub(super) static EVENTS: [Event; 45] = [
    KILL_MASTER,
    PAUSE_MASTER,
    event("all are killed", ANY, 1, process::kill_all),
    ROLLING_RESTART,
    STOP_ALL,
    DISTURB_ANY,
    event("a slave is killed, then the master", REPLICATED, 1, process::kill_two),
    event("three masters in a row are killed when elected", ELECTING, 1, process::kill_elected),
    event("a former master is killed while it rejoins", ELECTING, 1, process::kill_rejoining),
    event("a slave and a name server are paused", REPLICATED, 1, process::pause_others),
    ISOLATE_MASTER,
    event("links fail in one direction or both", REPLICATED, 1, network::lose_links),
    event("a link is slow and flaps", ANY, 1, network::flap),
    event("large packets of the master are dropped", ELECTING, 1, network::drop_large_packets),
    event("a clock is set back or forward by seconds", ANY, 4, clock::skew),
    event("clocks jump by up to an hour", ANY, 1, clock::jump),
    event("the master's disk passes 85 % or 90 %", ANY, 1, disk::fill_master),
    event("a slave's disk passes 85 % or 90 %", REPLICATED, 2, disk::fill_slave),
    event("all disks pass 85 % or 90 %", ANY, 2, disk::fill_all),
    event("a disk has no space left", ANY, 1, disk::exhaust).on_device(),
    event("old log files are deleted", ANY, 2, disk::expire_files),
    event("a store is emptied or loses its last files", REPLICATED, 2, disk::lose_store),
    event("files that the broker can rebuild are removed", ANY, 1, disk::lose_derived_files),
    event("a file of the group is damaged", ELECTING, 1, disk::damage_group_file),
    event("a disk dies", ANY, 1, disk::kill_disk).on_device(),
    event("the power fails", ANY, 1, disk::lose_power).on_device(),
    event("syncs are slow, then fail", ELECTING, 1, disk::fail_syncs),
    PROMOTE,
    event("a topic is deleted and created again", ANY, 2, operator::recreate_topic),
    event("a group is deleted and created again", ANY, 1, operator::recreate_group),
    event("queues are added", ANY, 2, operator::add_queues),
    event("queues are removed", ANY, 2, operator::remove_queues),
    event("offsets are reset", ANY, 2, operator::reset_offsets),
    event("the controllers' leader is killed, stopped, paused or cut off", CONTROLLED, 3, controller::fail_leader),
    event("all controllers are killed, stopped, paused or cut off", CONTROLLED, 4, controller::fail_all),
    event("the master and the controllers' leader fail together", CONTROLLED, 5, controller::fail_leader_and_master),
    event("the master is cut off from the controllers", CONTROLLED, 3, controller::cut_master_from_controllers),
    event("the master is cut off from its slaves", CONTROLLED, 3, controller::cut_master_from_slaves),
    event("the master and the controllers' leader are cut off together", CONTROLLED, 3, controller::split),
    event("the clock of the controllers' leader jumps", CONTROLLED, 1, controller::jump_clocks),
    event("a controller loses its data", CONTROLLED, 2, controller::wipe_one),
    event("all controllers lose their data", CONTROLLED, 3, controller::wipe_all),
    event("a controller is replaced", CONTROLLED, 2, controller::replace_controller),
    event("electMaster moves the master back and forth", CONTROLLED, 4, controller::elect_back_and_forth),
    event("a replica is removed and another one added", CONTROLLED, 3, controller::replace_replica),
];

/// Each of these takes as long as several others, and replaces them in a schedule.
pub(super) static ABSENCES: [Event; 2] = [
    event("a member misses the recreation of topics, and is promoted", REPLICATED, 0, absence::miss_deletions),
    event(
        "a member misses the recreation of topics and the whole log, and is promoted",
        REPLICATED,
        0,
        absence::outlast_retention,
    ),
];

/// These need an [archive](super::archive), and are a schedule's last events.
pub(super) static RETENTION: [Event; 5] = [
    event(OTHER_RETENTION, REPLICATED, 0, retention::promote_other),
    event("the retention is wrong, and is corrected", ANY, 0, retention::correct_mistake),
    event("log files expire while messages in them are pending", ANY, 0, retention::shorten_local_retention),
    event("the master starts on an empty volume, and is restored", &[Single, Pair], 0, retention::lose_volume),
    RESTORE,
];
pub(super) const OTHER_RETENTION: &str = "a replica with another retention becomes the master";

/// The events of the preset `degraded`, which has three controllers outside the name servers.
pub(super) static DEGRADED: [Event; 6] = [
    event("the power fails at some members and controllers", CONTROLLED, 1, degraded::lose_power_anywhere).on_device(),
    event("syncs hang", ELECTING, 1, degraded::hang_syncs),
    event("writes hang", ELECTING, 1, degraded::hang_writes),
    event("the log reaches no slave", CONTROLLED, 1, degraded::cut_log),
    event("the controllers' leader misses brokers or its disk hangs", CONTROLLED, 1, degraded::impair_leader),
    event("servers move while DNS has their old addresses", CONTROLLED, 1, degraded::roll_out),
];

/// The events of the preset `java`.
pub(super) static DEPLOYMENTS: [Event; 6] = [
    event("Java consumers change their filter while they run", ANY, 1, deployments::change_filter),
    event("a canary with another filter joins, and is removed", ANY, 1, deployments::remove_canary),
    event("Java consumers join and leave", ANY, 1, deployments::scale),
    event("another filter is rolled out", ANY, 1, deployments::roll_out_filter),
    event("the topic of the Java consumers is deleted and created again", ANY, 1, deployments::recreate_topic),
    event("Java consumers change their filter one after the other", ANY, 1, deployments::change_filter_in_turn),
];

/// The events of the preset `previews`. Each can happen once in a schedule.
pub(super) static PREVIEWS: [Event; 4] = [
    event("offsets are reset after a preview", ANY, 1, previews::reset),
    event("backlogs are skipped after a preview", ANY, 1, previews::skip),
    event("a retention is shortened after a preview", ANY, 1, previews::shorten_retention),
    event("dead letters are resent after a preview", ANY, 1, previews::resend),
];

/// The events of the preset `standby`.
pub(super) static STANDBY: [Event; 4] = [
    event("servers of the standby side are killed, stopped, paused or cut off", PAIRED, 1, standby::disturb),
    SWITCH_SIDES,
    event("the regions are partitioned", PAIRED, 1, standby::partition),
    event("the active side is lost, and rejoins after a failover", PAIRED, 1, standby::fail_over_and_rejoin),
];

/// The events of the preset `storage`, which has an [abandoned](super::abandoned) group.
pub(super) static STORAGE: [Event; 5] = [
    event("a bit flips in the log of a stopped or killed member", ANY, 1, damage::flip_while_down),
    event("a topic writes more than the small disks hold", ANY, 1, small_disks::overwrite),
    event("a bit flips in the log of a running member", ANY, 1, damage::flip_before_scrub),
    event("a group's backlog fills the small disks", ANY, 1, small_disks::hoard),
    event("a bit flips in a side log", REPLICATED, 1, damage::flip_in_side_log),
];

/// Faults that may lose no acknowledged message. They happen between [`DEPLOYMENTS`], [`PREVIEWS`] and [`STANDBY`].
pub(super) static OUTAGES: [Event; 8] = [
    KILL_MASTER,
    PAUSE_MASTER,
    ROLLING_RESTART,
    STOP_ALL,
    DISTURB_ANY,
    ISOLATE_MASTER,
    PROMOTE,
    event("the proxy is killed or stopped", ANY, 1, process::restart_proxy),
];

// These events are in several lists.
const KILL_MASTER: Event = event("the master is killed", ANY, 3, process::kill_master);
const PAUSE_MASTER: Event = event("the master is paused", ANY, 1, process::pause_master);
const ROLLING_RESTART: Event = event("each is stopped in turn", ANY, 4, process::rolling_restart);
const STOP_ALL: Event = event("all are stopped at once", ANY, 3, process::stop_all);
const DISTURB_ANY: Event = event("random servers are killed, stopped, paused or cut off", ANY, 3, process::disturb_any);
const ISOLATE_MASTER: Event = event("the master is cut off with its clients", REPLICATED, 2, network::isolate_master);
const PROMOTE: Event = event("the slave is promoted", &[Pair], 10, operator::promote);
pub(super) const SWITCH_SIDES: Event =
    event("production is switched to the other side, and back", PAIRED, 1, standby::switch_there_and_back);
pub(super) const RESTORE: Event =
    event("all volumes are lost, and the master is restored", &[Single, Pair], 0, retention::restore);

/// The events of the preset `mishaps`: procedures of the manual in which one thing goes wrong.
pub(super) static MISHAPS: &[Mishap] = &[
    mishap("the master starts without its volume and its users", &[Pair], access::start_without_volume)
        .with(access::with_users),
    mishap(
        "a master restarts without its last file, without its store, and after it was replaced",
        &[Pair],
        returning::restart_unfit_master,
    )
    .with(returning::prepare),
    mishap("a member starts without the key of its mode", ELECTING, membership::start_without_elections),
    mishap("a group is created again with a backup and a stale log", &[Group], membership::regroup_with_stale_logs),
    mishap(
        "the master restarts just after its slave fell silent",
        CONTROLLED,
        controlled_mishaps::stop_beside_silent_slave,
    )
    .with(controlled_mishaps::with_two_replicas),
    mishap("the last master returns with an older copy of its store", CONTROLLED, controlled_mishaps::start_older_copy)
        .with(controlled_mishaps::with_two_replicas),
    mishap(
        "a converted slave restarts while its master is down",
        CONTROLLED,
        controlled_mishaps::restart_waiting_slave,
    )
    .with(controlled_mishaps::with_pair_to_convert),
    mishap("settings and the cluster's name change while messages wait", &[Pair], waiting::change_settings)
        .with(waiting::prepare),
    mishap("a proxy fails over to a name server that has no brokers", &[Single], routing::strand_at_empty_name_server)
        .with(routing::with_grpc_producer),
    mishap("a parent of lite topics lacks its type at one broker", &[Single], lite::omit_type)
        .beside(Single)
        .with(lite::with_proxies),
    mishap("a delayed message is due while the ends of LMQs are unknown", &[Single], lite::lack_lmq_ends)
        .with(lite::with_lmqs),
    mishap("a broker name with compacted and static topics is down", ANY, topics::stop_broker_name).beside(Single),
    mishap("an empty store and a restored copy are started by mistake", &[Single], bucket::start_other_stores)
        .with(bucket::without_pending_messages),
    mishap("a member has another bucket, and the master stops", &[Group], bucket::mistype_url)
        .with(bucket::with_archive),
    mishap("the slave is replaced before an upload", &[Pair], bucket::replace_slave_before_upload)
        .with(bucket::with_archive),
    mishap(
        "a master returns with an older copy after a crash of the controllers",
        CONTROLLED,
        controlled_mishaps::start_older_copy_after_crash,
    )
    .with(controlled_mishaps::with_two_replicas),
    mishap("a master with a bucket restarts without its last file", &[Pair], returning::lose_file_with_bucket)
        .with(bucket::with_archive),
    mishap("a backup with raptormq.group returns beside a stale log", &[Group], membership::restore_whole_backup),
    mishap("removed members start again", &[Group], membership::start_removed_members).with(membership::without_bucket),
    mishap("a slave loses power while another is behind", &[Group], membership::lose_power_beside_stale_log)
        .on_device()
        .with(membership::with_async_flush),
    mishap(
        "an empty broker restarts before its master is converted",
        CONTROLLED,
        controlled_mishaps::restart_waiting_newcomer,
    )
    .with(controlled_mishaps::with_pair_to_convert),
    mishap("both disks are full, and the slave gets a new one", CONTROLLED, controlled_mishaps::replace_full_slave)
        .with(controlled_mishaps::with_two_replicas_that_keep_files),
    mishap(
        "a broker with compacted and static topics starts without its volume",
        &[Single],
        topics::start_without_volume,
    )
    .beside(Single)
    .with(topics::without_other_senders),
    mishap("a broker is restored with open pops and a new queue", &[Single], restore::restore_busy_broker)
        .beside(Single)
        .with(restore::prepare),
    mishap("a new slave is promoted before it has the lite backlog", &[Pair], backlog::promote_before_copy)
        .with(backlog::with_only_lite_topics),
    mishap("a slave lacks a key of LMQs, and restarts as master", &[Pair], lmqs::promote_after_missing_key)
        .with(lmqs::prepare),
    mishap(
        "transactions stay open without a producer, and the master crashes",
        &[Single, Pair],
        transactions::leave_open,
    )
    .with(access::with_users),
    mishap("consumers fail in groups with unusual names or settings", ANY, retries::fail_in_unusual_groups)
        .with(retries::prepare),
    mishap("broker names behind a proxy lose their users or miss a deletion", &[Single], access::miss_changes_of_users)
        .beside(Single)
        .with(access::with_users_and_proxy),
    mishap("a broker starts at the address of one that is down", &[Single], routing::take_address)
        .beside(Single)
        .with(routing::with_open_proxy),
    mishap(
        "a slave is misconfigured, lags, and replaces a stopped and a hung master",
        &[Pair],
        succession::replace_master,
    )
    .with(succession::prepare),
    mishap("the master is down beside a copied or incomplete slave", CONTROLLED, controlled_mishaps::leave_unfit_slave)
        .with(controlled_mishaps::with_backlog_only_on_disks),
    mishap("the master reaches no name server", &[Group], routing::hide_master),
    mishap("log files expire while a message waits for its delay level", &[Single], waiting::expire_delayed)
        .with(topics::without_other_senders),
    mishap("a FIFO lock outlives its last message", &[Single], retries::ack_lost_message)
        .with(topics::without_other_senders),
    mishap("gRPC clients fail at servers with low limits", &[Single], grpc_clients::run_at_low_limits)
        .with(grpc_clients::prepare),
    mishap("a second cluster registers beside a proxy's", &[Single], routing::add_cluster)
        .beside(Single)
        .with(grpc_clients::prepare),
    mishap("a restore and an older catalog are rehearsed", &[Single], rehearsal::rehearse)
        .with(bucket::without_pending_messages),
    mishap("a new slave acts as master without the lite backlog", &[Pair], lite::act_without_backlog)
        .with(lite::with_acting_master),
    mishap("all members start together, one with the log of another group", &[Group], membership::start_foreign_log)
        .with(membership::with_unread_slaves),
    mishap("each controller is emptied as soon as the previous one is ready", CONTROLLED, controller::wipe_in_turn)
        .with(controller::with_three_standalone),
];

/// These can only be a schedule's first event.
pub(super) static MIGRATE: Event = event("a single broker becomes a group", &[Group], 0, operator::migrate);
pub(super) static CONVERT: Event = event("the brokers move to controller mode", CONTROLLED, 0, controller::convert);
pub(super) static UPGRADE: Event = event("the servers are upgraded one at a time", ANY, 0, upgrade::upgrade);

const fn event(
    name: &'static str,
    shapes: &'static [Shape],
    weight: usize,
    run: fn(&mut Scene<'_>) -> Result<()>,
) -> Event {
    Event { name, shapes, weight, needs_device: false, run }
}

impl Event {
    const fn on_device(self) -> Event {
        Event { needs_device: true, ..self }
    }
}

const fn mishap(name: &'static str, shapes: &'static [Shape], run: fn(&mut Scene<'_>) -> Result<()>) -> Mishap {
    Mishap { event: event(name, shapes, 0, run), neighbor: None, prepare: |_, _| () }
}

impl Mishap {
    const fn on_device(self) -> Mishap {
        Mishap { event: self.event.on_device(), ..self }
    }

    const fn beside(self, neighbor: Shape) -> Mishap {
        Mishap { neighbor: Some(neighbor), ..self }
    }

    const fn with(self, prepare: fn(&mut Topology, &mut Workload)) -> Mishap {
        Mishap { prepare, ..self }
    }
}

/// What an event acts on.
pub(super) struct Scene<'a> {
    pub(super) stage: &'a mut Stage,
    pub(super) broker: usize,
    /// The master at the start of the event.
    pub(super) master: usize,
    pub(super) random: Random,
}

impl Scene<'_> {
    /// Allows something from now until the cluster has recovered from the event.
    pub(super) fn allow(&self, allowance: Allowance) {
        let ledger = &mut *self.stage.load.ledger.lock();
        ledger.allowances.push(Allowance { from: ledger.now(), ..allowance });
    }

    fn crash(&self, broker: usize) -> Allowance {
        let mut crash = Allowance::crash(broker);
        if self.stage.brokers[broker].shape == Pair {
            // The age of the slave's copy of the offsets.
            crash.reach += Duration::from_secs(12);
            if self.stage.topology.has_acting_master {
                crash.keys = Keys::Released;
            }
        }
        crash
    }

    fn allow_crash(&self) {
        self.allow(self.crash(self.broker));
    }

    fn replicas(&mut self) -> &mut Replicas {
        &mut self.stage.brokers[self.broker]
    }

    fn with_recreated(&mut self, work: impl FnOnce(&mut RecreatedTopics, &mut Replicas) -> Result<()>) -> Result<()> {
        work(&mut self.stage.recreated[self.broker], &mut self.stage.brokers[self.broker])
    }

    fn shape(&self) -> Shape {
        self.stage.brokers[self.broker].shape
    }

    fn members(&self) -> &[Node] {
        &self.stage.brokers[self.broker].members
    }

    fn member(&mut self, member: usize) -> &mut Node {
        &mut self.replicas().members[member]
    }

    fn proxy(&mut self) -> Result<&mut Node> {
        self.stage.proxy.as_mut().context("the event needs a proxy in cluster mode")
    }

    fn controllers(&self) -> Result<Arc<Controllers>> {
        self.stage.brokers[self.broker].controllers.clone().context("the event needs controller mode")
    }

    /// Zero outside controller mode.
    fn controller_count(&self) -> usize {
        self.controllers().map_or(0, |controllers| controllers.control.controller_count)
    }

    fn controller(&mut self, number: usize) -> &mut Node {
        &mut self.stage.controller_nodes()[number]
    }

    /// Hosts are numbered for partitions: first the members, then their controllers.
    fn host_count(&self) -> usize {
        self.members().len() + self.controller_count()
    }

    fn controller_hosts(&self) -> Vec<usize> {
        Vec::from_iter(self.members().len()..self.host_count())
    }

    fn host(&self, number: usize) -> &Host {
        let Stage { standalone_controllers, name_servers, .. } = &*self.stage;
        let controllers = if standalone_controllers.is_empty() { name_servers } else { standalone_controllers };
        &self.members().get(number).unwrap_or_else(|| &controllers[number - self.members().len()]).host
    }

    /// Whether a master accepts sends with this many members in its sync state set.
    fn is_enough(&self, set_size: usize) -> bool {
        let Ok(controllers) = self.controllers() else { return false };
        let voter_count = self.stage.brokers[self.broker].voter_count();
        set_size >= self.stage.topology.sync_state_size_min(controllers.control, voter_count)
    }

    /// Whether sends must be acknowledged while any one member is out.
    fn survives_one(&self) -> bool {
        self.shape() == Group || self.is_enough(self.stage.brokers[self.broker].voter_count() - 1)
    }

    fn any_member(&mut self) -> usize {
        self.random.below(self.members().len())
    }

    /// The other members, in random order.
    fn others(&mut self, member: usize) -> Vec<usize> {
        let mut others: Vec<usize> = (0..self.members().len()).filter(|other| *other != member).collect();
        if self.random.one_in(2) {
            others.reverse();
        }
        others
    }

    fn slave(&mut self) -> usize {
        self.others(self.master)[0]
    }

    fn wait(&mut self, range_ms: std::ops::Range<usize>) {
        std::thread::sleep(self.random.millis(range_ms));
    }

    /// Pauses or resumes the workload's producers, and the witnesses of this broker name.
    fn set_sending(&self, is_sending: bool) {
        self.stage.load.is_sending.store(is_sending, Ordering::Relaxed);
        self.stage.brokers[self.broker].witness.record.lock().is_stopped = !is_sending;
    }

    fn log(&self, text: &str) {
        self.stage.log(&format!("  {text}"));
    }

    /// Lets the workload run while a member is out. A group must keep serving without it, and the slave of a dead master must
    /// have all acknowledged messages. Returns the master.
    fn serve_without(&mut self, member: usize) -> Result<usize> {
        if self.shape() == Group {
            return self.replicas().serves_without(member);
        }
        if self.shape() == Controlled {
            return self.serve_controlled_without(member);
        }
        self.wait(300..5_000);
        let replicas = &self.stage.brokers[self.broker];
        let is_master_dead = member == replicas.master && !replicas.members[member].is_running();
        if replicas.shape == Pair && is_master_dead && self.stage.topology.slaves_serve_reads {
            replicas.check_queue(1 - member)?;
        }
        Ok(replicas.master)
    }

    /// Like [`Scene::serve_without`], for a member that has stopped or cannot write. A master must then hand over, and
    /// not shrink the sync state set to itself.
    fn serve_after_hand_over(&mut self, member: usize) -> Result<usize> {
        if self.shape() == Controlled {
            let replicas = self.replicas();
            until(&format!("member {member} leaves the master role to another"), || {
                Ok(replicas.master_besides(member))
            })?;
        }
        self.serve_without(member)
    }

    fn serve_controlled_without(&mut self, member: usize) -> Result<usize> {
        let Some(master) = self.replicas().successor(member)? else {
            self.log(&format!("member {member} is alone in the sync state set"));
            self.wait(1_000..5_000);
            return Ok(member);
        };
        if self.survives_one() || member >= self.replicas().voter_count() {
            return self.replicas().serves_without(member);
        }
        if self.members()[member].is_running() {
            self.wait(1_000..5_000);
        } else {
            self.reject_sends();
        }
        self.replicas().master = master;
        Ok(master)
    }

    /// Lets the workload run while no slave gets the log of a master in controller mode.
    fn serve_alone(&mut self) -> Result<()> {
        self.wait(2_000..5_000);
        if self.is_enough(1) { self.replicas().serves().map(drop) } else { Ok(()) }
    }

    /// Lets the workload run with fewer brokers than `minInSyncReplicas`.
    fn reject_sends(&mut self) {
        let since = self.stage.load.now();
        self.wait(1_000..5_000);
        let replicas = self.replicas();
        let send = replicas.witness.record.lock().acknowledged.iter().rfind(|send| send.sent > since).copied();
        replicas.expect(send.is_none(), Kind::Lost, format!("acknowledged with too few replicas: {send:?}"));
    }

    /// Pauses these members at a moment when the sync state set is full, so that the caller may destroy one copy.
    fn pause_with_full_set(&mut self, members: &[usize]) -> Result<()> {
        let signal = |scene: &Scene<'_>, name| members.iter().try_for_each(|it| scene.members()[*it].signal(name));
        for _ in 0..5 {
            signal(self, "STOP")?;
            if self.replicas().has_full_set() {
                return Ok(());
            }
            signal(self, "CONT")?;
            self.replicas().settle()?;
        }
        Err(timeout("the sync state set stays full"))
    }
}
