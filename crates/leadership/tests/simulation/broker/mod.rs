//! A broker's process. Each module models the I/O and the timing of its namesake in `crates/broker/src/cluster`, and takes
//! its decisions from the real rules. When one of those loops changes, change its model too.

mod bucket;
mod configured;
mod disk;
mod elected;
mod group_id;
mod machine;
mod owner;
mod registration;
mod replication;
mod sends;
mod standby;

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::rc::Rc;

use raptormq_leadership::machine::Event;
use raptormq_leadership::sides::record::MemberRole;

pub(crate) use self::bucket::Standing;
pub(crate) use self::disk::Message;
pub(crate) use self::machine::{Config, Machine};
pub(crate) use self::owner::Reason;
pub(crate) use self::standby::send_command;
use crate::electors;
use crate::executor::{Signal, sleep};
use crate::network::{Address, Node};
use crate::setup::Mode;
use crate::trace::note;
use crate::world::{Cluster, World};

/// How long a restart within the process takes at most.
const RESTART_MS_MAX: u64 = 400;

pub(crate) struct Broker {
    pub(crate) world: Rc<World>,
    pub(crate) address: Address,
    pub(crate) process_id: u64,
    /// The indexes of its cluster, and of its machine there.
    place: (usize, usize),
    is_running: Cell<bool>,

    owner: RefCell<owner::Owner>,
    /// `brokerRole` and `brokerId`.
    role: Cell<MemberRole>,
    term_count: Cell<u64>,
    /// Sends wait while this time has passed.
    lease_end_ms: Cell<Option<u64>>,
    /// At a connected slave: when it has last heard its master.
    pub(crate) master_heard_ms: Cell<Option<u64>>,

    pub(crate) configured: configured::Configured,
    pub(crate) elector: elected::Elector,
    pub(crate) registrar: registration::Registrar,
    pub(crate) slaves: replication::Slaves,
    standby: standby::Standby,

    /// Notified when the log has grown, or a slave has confirmed records.
    pub(crate) progressed: Signal,
    /// Notified after any other change that a task waits for.
    pub(crate) changed: Signal,
}

impl Broker {
    fn start(world: &Rc<World>, machine: &Machine) {
        let role = machine.role();
        let broker = Rc::new(Broker {
            world: world.clone(),
            address: machine.node.address,
            process_id: world.unique_id(),
            place: (machine.side, machine.slave_id as usize - 1),
            is_running: Cell::new(true),
            owner: RefCell::new(owner::Owner::new(world.setup.has_bucket, machine.slave_id)),
            role: Cell::new(role),
            term_count: Cell::new(0),
            lease_end_ms: Cell::new(None),
            master_heard_ms: Cell::new(None),
            configured: configured::Configured::default(),
            elector: elected::Elector::default(),
            registrar: registration::Registrar::default(),
            slaves: replication::Slaves::default(),
            standby: standby::Standby::default(),
            progressed: Signal::default(),
            changed: Signal::default(),
        });

        // A promoted standby starts as a slave.
        let is_promoted = broker.disk().record.first_term.is_some();
        if broker.mode() == Mode::Configured && role.is_master() && !is_promoted {
            configured::claim(&broker);
        } else {
            broker.step(Event::Follow(broker.slave_id()));
        }

        // This also ends a restart that is under way.
        machine.node.tasks.cancel();
        machine.node.start(broker.clone());
        machine.node.tasks.spawn(broker.run());
    }

    async fn run(self: Rc<Broker>) {
        standby::look_first(&self).await;

        let tasks = &self.machine().node.tasks;
        for name_server in self.config().name_servers {
            tasks.spawn(registration::run(self.clone(), name_server));
        }
        standby::spawn(&self, tasks);
        if !self.is_member() {
            return;
        }

        tasks.spawn(sends::produce(self.clone()));
        tasks.spawn(group_id::create(self.clone()));
        match self.mode() {
            Mode::Configured => return tasks.spawn(configured::run(self.clone())),
            Mode::Controller => tasks.spawn(electors::run_agent(self.clone())),
            Mode::DLedger => tasks.spawn(electors::run_member(self.clone())),
        }
        tasks.spawn(elected::run(self.clone()));
    }

    /// Ends all tasks, including the caller's, and starts the broker again in its stored state.
    async fn restart(&self) {
        self.step(Event::Follow(self.slave_id()));
        self.machine().stop(&self.world);

        let world = self.world.clone();
        let address = self.address;
        self.machine().node.tasks.spawn(async move {
            sleep(world.random(RESTART_MS_MAX)).await;
            world.machine(address).start(&world);
        });
        std::future::pending().await
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.world.clusters[self.place.0]
    }

    pub(crate) fn machine(&self) -> &Machine {
        &self.cluster().machines[self.place.1]
    }

    pub(crate) fn disk(&self) -> Ref<'_, disk::Disk> {
        self.machine().disk.borrow()
    }

    fn disk_mut(&self) -> RefMut<'_, disk::Disk> {
        self.machine().disk.borrow_mut()
    }

    fn config(&self) -> Config {
        self.machine().config.borrow().clone()
    }

    fn mode(&self) -> Mode {
        self.cluster().mode
    }

    pub(crate) fn is_running(&self) -> bool {
        self.is_running.get()
    }

    pub(crate) fn is_member(&self) -> bool {
        self.machine().state().is_member()
    }

    fn slave_id(&self) -> i64 {
        let role = self.role.get();
        let has_configured_id = !role.is_master() && (self.mode() == Mode::Configured || !self.is_member());
        if has_configured_id { role.broker_id } else { self.machine().slave_id }
    }

    pub(crate) async fn call<P, T>(&self, to: &Node<P>, serve: impl FnOnce(&Rc<P>) -> T) -> Option<T> {
        self.world.network.call(self.address, to, serve).await
    }

    /// Calls another broker.
    async fn query<T>(&self, address: &str, serve: impl FnOnce(&Rc<Broker>) -> T) -> Option<T> {
        self.call(&self.world.machine(address).node, serve).await
    }

    fn append_copy(&self, records: &[Message]) {
        let Some(first) = records.first() else { return };
        assert!(first.group == self.cluster().group, "another group is copied by {}", self.address);
        self.disk_mut().log.extend(records);
        self.progressed.notify();
    }

    fn save_tail(&self, start: usize) {
        note!("{} saves its records from {start} to {}", self.address, self.disk().log.len());
        self.disk_mut().save_tail(start);
        self.slaves.disconnect();
    }

    /// Records that this slave or standby must save what its master lacks. Returns whether an operator has allowed that.
    fn may_save(&self) -> bool {
        let has_consent = self.configured.may_save.take() || self.disk().record.is_rejoining;
        if !has_consent && self.configured.wait.replace(Some(Reason::Diverged)).is_none() {
            note!("{} has diverged, and waits for an operator", self.address);
        }
        has_consent
    }

    /// Saves the whole store and restarts, if an operator has allowed that.
    async fn offer_store(&self) {
        if self.may_save() {
            note!("{} saves its store", self.address);
            self.disk_mut().save_store();
            self.restart().await;
        }
    }

    /// Fails if the broker or operator that stops this one belongs to another group.
    fn check_is_fellow(&self, address: &str) {
        let group = self.world.group_of(address);
        assert!(group == self.cluster().group, "another group stops {}: {address}", self.address);
    }
}
