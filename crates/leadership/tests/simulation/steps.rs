//! The faults and the mistakes of which schedules consist.

use std::rc::Rc;

use crate::broker::{Machine, Standing};
use crate::checks;
use crate::executor::{now_ms, sleep};
use crate::name_server::NameServer;
use crate::network::Address;
use crate::operator::{self, Operator, Procedure};
use crate::setup::Mode;
use crate::trace::note;
use crate::world::{Cluster, Group, World};

/// Production counts as steady if it serves this long after the last fault, which has shown its effect by then.
const STEADY_MS: u64 = 6000;

/// A duration is a mean, which the seed varies. A step that does not apply to the setup does nothing.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Wait(u64),
    /// Waits until the last fault has shown its effect.
    Settle,
    /// A random step for one side.
    AnyFault,
    Kill(Target),
    CutPower(Target),
    /// A clean stop and a start.
    Restart(Target),
    Pause(Target, u64),
    /// A standby or a slave with a configured role starts with an empty store, while its group is healthy.
    Wipe(Target),
    KillNameServer,
    RestartNameServer,
    /// Those of the active side.
    KillControllers,
    KillAnyControllers,
    KillActiveSide,
    StartAll,

    Isolate(Target),
    /// Cuts the link to a random process of the group.
    CutLink(Target),
    CutFromNameServers(Target),
    CutSides,
    /// Also from the operator.
    IsolateActiveSide,
    Heal,

    BucketObjects(Target, Standing),

    Promote,
    SwapRoles,
    StartAsMaster(Target),
    Begin(Procedure),
    Repeat(Procedure),
    Interrupt,
    /// Interrupts a switch for good. Production must serve again, unless its master has handed over.
    Abandon,
    AwaitCommand,

    /// Sets `peerNamesrvAddr` to a side of the other group.
    MistypePeer(Target),
    /// The foreign master restarts with the name servers of the own group.
    MistypeNameServer,
    CorrectMistakes,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    /// A master of the active side.
    Master,
    /// Another broker of that side.
    Slave,
    /// A broker of the other side.
    Standby,
    /// A broker of the own group.
    Any,
    /// The target of the last step that had one.
    Same,
    ForeignBroker,
}

/// Takes steps, and knows what they have done to each group.
pub(crate) struct Director {
    world: Rc<World>,
    operator: Rc<Operator>,
    last_target: Option<Address>,
    /// For each group.
    last_fault_ms: [Option<u64>; 2],
    has_begun_procedure: bool,
}

impl Director {
    pub(crate) fn new(operator: Rc<Operator>) -> Director {
        let world = operator.world.clone();
        Director { world, operator, last_target: None, last_fault_ms: [None; 2], has_begun_procedure: false }
    }

    pub(crate) async fn take(&mut self, step: Step) {
        let world = self.world.clone();
        let target = step.target().and_then(|target| self.find(target));
        if step.target().is_some() && target.is_none() {
            return;
        }
        note!("--- {step:?} {}", target.unwrap_or_default());
        self.last_target = target.or(self.last_target);

        if step.is_fault() {
            self.note_fault(Group::Own);
        }
        match target {
            Some(address) => self.take_at(step, world.machine(address)).await,
            None => self.take_without_target(step).await,
        }

        if self.is_undisturbed() {
            checks::check_serves(&world, Group::Own);
        }
        if world.setup.has_foreign_group && self.last_fault_ms[Group::Foreign as usize].is_none() {
            checks::check_serves(&world, Group::Foreign);
        }
    }

    async fn take_at(&mut self, step: Step, machine: &Machine) {
        let world = &self.world;
        let address = machine.node.address;
        let side = &world.clusters[machine.side];

        match step {
            Step::Kill(_) => machine.kill(world),
            Step::CutPower(_) => self.operator.may_be_needed.update(|is_needed| is_needed | machine.cut_power(world)),
            Step::Restart(_) => {
                machine.stop(world);
                machine.start(world);
            }
            Step::Pause(_, ms) => machine.node.pause(self.vary(ms)),
            Step::Wipe(_) => self.wipe(machine).await,
            Step::Isolate(_) => self.cut(&[address], &self.group_addresses()),
            Step::CutLink(_) => self.cut(&[address], world.choose(self.group_addresses()).as_slice()),
            Step::CutFromNameServers(_) => self.cut(&[address], &side.name_server_addresses()),
            Step::BucketObjects(_, standing) if world.setup.has_bucket => {
                world.ledger(side.group).note_setback(side, address);
                machine.bucket_standing.set(Some((standing, now_ms() + self.vary(5000))));
            }
            Step::StartAsMaster(_) if side.mode == Mode::Configured => self.operator.start_as_master(machine),
            Step::MistypePeer(_) => self.mistype_peer(machine),
            _ => {}
        }
    }

    async fn take_without_target(&mut self, step: Step) {
        let world = self.world.clone();
        let active = &world.clusters[world.active_side()];
        let name_servers = || world.sides(Group::Own).iter().flat_map(|side| &side.name_servers);
        let has_sides = world.setup.standby_count > 0;

        match step {
            Step::Wait(ms) => sleep(self.vary(ms)).await,
            Step::Settle => sleep(STEADY_MS).await,
            Step::AnyFault => unreachable!("the schedule has chosen the step"),
            Step::KillNameServer => drop(world.choose(name_servers()).map(|node| node.kill())),
            Step::RestartNameServer => {
                let node = world.choose(name_servers()).expect("a group has a name server");
                node.kill();
                NameServer::start(&world, node);
            }
            Step::KillControllers => drop(active.controllers.node.kill()),
            Step::KillAnyControllers => drop(world.clusters[world.random(2) as usize].controllers.node.kill()),
            Step::KillActiveSide => {
                active.machines.iter().for_each(|machine| machine.kill(&world));
                active.name_servers.iter().for_each(|node| drop(node.kill()));
                active.controllers.node.kill();
            }
            Step::StartAll => world.start_all(),
            Step::CutSides => self.cut(&world.clusters[0].addresses(), &world.clusters[1].addresses()),
            Step::IsolateActiveSide => {
                self.cut(&world.clusters[0].addresses(), &world.clusters[1].addresses());
                self.cut(&active.addresses(), &[operator::ADDRESS]);
            }
            Step::Heal => world.network.heal(),
            Step::Promote | Step::SwapRoles if active.mode == Mode::Configured => self.change_roles(step).await,
            Step::Begin(procedure) if has_sides => self.begin(procedure),
            Step::Repeat(procedure) if has_sides => self.operator.repeat(procedure),
            Step::Interrupt => self.operator.interrupt(),
            Step::Abandon => self.abandon().await,
            Step::AwaitCommand => self.operator.until_idle().await,
            Step::MistypeNameServer => self.mistype_name_server(active),
            Step::CorrectMistakes => self.correct_mistakes(),
            _ => {}
        }
    }

    /// Ends all faults and mistakes, and the command that runs.
    pub(crate) async fn repair(&mut self) {
        for step in [Step::Interrupt, Step::Heal, Step::CorrectMistakes, Step::StartAll] {
            self.take(step).await;
        }
    }

    fn find(&self, target: Target) -> Option<Address> {
        let world = &self.world;
        let active = world.active_side();
        let is_master = |machine: &Machine| match machine.node.process() {
            Some(broker) => !broker.is_slave(),
            None => world.setup.mode == Mode::Configured && machine.role().is_master(),
        };

        let group = if matches!(target, Target::ForeignBroker) { Group::Foreign } else { Group::Own };
        let candidates = world.machines(group).filter(|machine| match target {
            Target::Master => machine.side == active && is_master(machine),
            Target::Slave => machine.side == active && !is_master(machine),
            Target::Standby => machine.side != active,
            Target::Any | Target::ForeignBroker => true,
            Target::Same => Some(machine.node.address) == self.last_target,
        });
        world.choose(candidates).map(|machine| machine.node.address)
    }

    fn begin(&mut self, procedure: Procedure) {
        let is_steady = self.last_fault_ms[Group::Own as usize].is_none_or(|fault_ms| fault_ms + STEADY_MS <= now_ms());
        let is_serving = self.world.ledger(Group::Own).has_served_within(checks::GAP_MS_MAX);

        // A drill leaves production alone.
        if procedure != Procedure::Detach {
            let is_first = !std::mem::replace(&mut self.has_begun_procedure, true);
            self.operator.is_switch_calm.set(procedure == Procedure::Switch && is_first && is_steady && is_serving);
        }
        self.operator.begin(procedure);
    }

    async fn abandon(&self) {
        self.operator.interrupt();
        // A command may be in flight.
        sleep(STEADY_MS).await;

        if self.world.machines(Group::Own).all(|machine| machine.disk.borrow().record.promotion.number == 0) {
            checks::after_unfinished_switch(&self.operator).await;
        }
    }

    async fn change_roles(&self, step: Step) {
        let Some(slave) = self.find(Target::Slave).map(|slave| self.world.machine(slave)) else { return };
        match (step, self.find(Target::Master)) {
            (Step::SwapRoles, Some(master)) => self.operator.swap_roles(self.world.machine(master), slave).await,
            _ => self.operator.promote(slave),
        }
    }

    async fn wipe(&self, machine: &Machine) {
        let is_replica =
            !machine.state().is_member() || (self.world.setup.mode == Mode::Configured && !machine.role().is_master());
        if is_replica && checks::is_healthy(&self.world, Group::Own) && !self.has_mistakes() && !self.operator.is_busy()
        {
            self.world.network.heal();
            self.world.start_all();
            machine.wipe(&self.world);
            machine.start(&self.world);
            checks::until_healthy(&self.world, Group::Own).await;
        }
    }

    fn mistype_peer(&self, machine: &Machine) {
        let other_group = if machine.side < 2 { Group::Foreign } else { Group::Own };
        let sides = self.world.sides(other_group).iter().filter(|side| !side.name_servers.is_empty());
        let Some(side) = self.world.choose(sides) else { return };
        let Some(broker) = machine.node.process() else { return };

        if self.world.clusters[machine.side].mode != Mode::DLedger {
            note!("{} gets the peer {}", broker.address, side.name_servers[0].address);
            machine.config.borrow_mut().peer_name_servers = side.name_server_addresses();
            broker.changed.notify();
        }
    }

    fn mistype_name_server(&mut self, side: &Cluster) {
        let world = self.world.clone();
        let Some(foreign) = world.clusters[2].machines.first() else { return };
        self.note_fault(Group::Foreign);

        foreign.stop(&world);
        foreign.config.borrow_mut().name_servers = side.name_server_addresses();
        foreign.start(&world);
    }

    fn has_mistakes(&self) -> bool {
        let mut machines = self.world.clusters.iter().flat_map(|cluster| &cluster.machines);
        machines.any(|machine| {
            let config = machine.config.borrow();
            config.name_servers != self.world.clusters[machine.side].name_server_addresses()
                || config.peer_name_servers != self.world.clusters[machine.side ^ 1].name_server_addresses()
        })
    }

    fn correct_mistakes(&self) {
        let world = &self.world;
        for machine in world.clusters.iter().flat_map(|cluster| &cluster.machines) {
            machine.config.borrow_mut().peer_name_servers = world.clusters[machine.side ^ 1].name_server_addresses();
            machine.node.process().inspect(|broker| broker.changed.notify());

            let name_servers = world.clusters[machine.side].name_server_addresses();
            if machine.config.borrow().name_servers != name_servers {
                machine.stop(world);
                machine.config.borrow_mut().name_servers = name_servers;
                machine.start(world);
            }
        }
    }

    fn note_fault(&mut self, group: Group) {
        self.last_fault_ms[group as usize] = Some(now_ms());
        if group == Group::Own {
            self.operator.is_switch_calm.set(false);
        }
    }

    fn is_undisturbed(&self) -> bool {
        self.last_fault_ms[Group::Own as usize].is_none() && !self.has_begun_procedure
    }

    fn group_addresses(&self) -> Vec<Address> {
        self.world.sides(Group::Own).iter().flat_map(Cluster::addresses).collect()
    }

    fn cut(&self, ones: &[Address], others: &[Address]) {
        for one in ones {
            for other in others {
                self.world.network.cut(one, other);
            }
        }
    }

    /// Between none and twice the duration.
    fn vary(&self, ms: u64) -> u64 {
        self.world.random(2 * ms)
    }
}

impl Step {
    fn target(self) -> Option<Target> {
        match self {
            Step::Kill(target)
            | Step::CutPower(target)
            | Step::Restart(target)
            | Step::Pause(target, _)
            | Step::Wipe(target)
            | Step::Isolate(target)
            | Step::CutLink(target)
            | Step::CutFromNameServers(target)
            | Step::BucketObjects(target, _)
            | Step::StartAsMaster(target)
            | Step::MistypePeer(target) => Some(target),
            _ => None,
        }
    }

    /// Whether the step may keep the own group from serving.
    fn is_fault(self) -> bool {
        !matches!(
            self,
            Step::Wait(_)
                | Step::Settle
                | Step::Abandon
                | Step::AwaitCommand
                | Step::StartAll
                | Step::Heal
                | Step::Begin(_)
                | Step::Repeat(_)
                | Step::Interrupt
                | Step::MistypePeer(_)
                | Step::MistypeNameServer
                | Step::CorrectMistakes
        )
    }
}
