//! The controllers' machines, and an operator's requests to them.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_config::{ControllerSettings, Environment};
use raptormq_controller::{BoxFuture, Elector as _, SyncState};
use raptormq_controller_server::simulation::{self, Node};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::ElectMasterRequestHeader;
use raptormq_remoting::{Request, Response};
use raptormq_wait::until;
use tokio::time::{Instant, sleep};

use super::agent::{AgentSettings, BROKER_NAME, CLUSTER};
use super::hardware::{Hardware, Threads, VoteFile};
use super::remoting::{self, Client, Service, address_of};
use super::rocketmq::{self, RocketMq};
use super::{START_MS, World, ms, note};

/// The machines of the controllers have the numbers from this one on.
pub(crate) const FIRST_CONTROLLER: usize = 8;
const OPERATOR: usize = 15;

/// Which controllers a group has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Vendor {
    /// This many real ones.
    RaptorMq(usize),
    /// One model of RocketMQ's.
    RocketMq,
}

pub(crate) struct ControllerMachine {
    pub hardware: Arc<Mutex<Hardware>>,
    /// The disk of RocketMQ's controller; `None` for RaptorMQ's.
    rocketmq: Option<Arc<Mutex<rocketmq::Group>>>,
    pub(super) process: Option<(Arc<Controller>, Threads)>,
}

pub(super) enum Controller {
    /// Empty while it starts.
    RaptorMq(OnceLock<Node>),
    RocketMq(Arc<RocketMq>),
}

impl Controller {
    pub(super) fn node(&self) -> Option<&Node> {
        if let Controller::RaptorMq(node) = self { node.get() } else { None }
    }

    pub(super) fn sync_state(&self) -> Option<SyncState> {
        match self {
            Controller::RocketMq(model) => Some(model.sync_state()),
            Controller::RaptorMq(node) => {
                let group = node.get()?.status().groups.pop()?;
                let members = group.replicas.iter().filter(|it| it.in_sync).map(|it| it.broker_id as u32).collect();
                Some(SyncState { master_epoch: group.master_epoch, epoch: group.sync_state_set_epoch, members })
            }
        }
    }
}

impl World {
    /// Puts the stopped brokers in controller mode, and adds the controllers' machines.
    pub(crate) fn add_controllers(&mut self, vendor: Vendor) {
        let count = if let Vendor::RaptorMq(count) = vendor { count } else { 1 };
        let machine = |_| ControllerMachine {
            hardware: Arc::default(),
            rocketmq: (vendor == Vendor::RocketMq).then(Arc::default),
            process: None,
        };
        self.controllers = (0..count).map(machine).collect();
        let addresses: Vec<_> = self.all_controllers().into_iter().map(address_of).collect();
        for (at, machine) in self.machines.iter_mut().enumerate() {
            machine.agent = Some(AgentSettings::new(at, addresses.clone()));
        }
    }

    pub(crate) fn all_controllers(&self) -> Vec<usize> {
        (FIRST_CONTROLLER..FIRST_CONTROLLER + self.controllers.len()).collect()
    }

    /// The machine of a controller that considers itself the leader.
    pub(crate) fn leader(&self) -> Option<usize> {
        self.all_controllers().into_iter().find(|it| self.passes(*it, Node::is_leader))
    }

    /// The same among those that are not isolated, which cuts a machine's route to itself too.
    pub(crate) fn reachable_leader(&self) -> Option<usize> {
        self.all_controllers().into_iter().find(|it| self.passes(*it, Node::is_leader) && self.net.reaches((*it, *it)))
    }

    /// Whether a controller runs, and its `/readyz` passes.
    pub(crate) fn is_ready(&self, machine: usize) -> bool {
        self.passes(machine, |node| node.health().is_ready())
    }

    pub(crate) fn node(&self, machine: usize) -> Node {
        self.running(machine).and_then(Controller::node).unwrap().clone()
    }

    pub(crate) fn has_own_controllers(&self) -> bool {
        self.controllers.first().is_some_and(|machine| machine.rocketmq.is_none())
    }

    pub(crate) fn settings(&mut self, machine: usize) -> &mut AgentSettings {
        self.machines[machine].agent.as_mut().unwrap()
    }

    pub(crate) fn controller(&mut self, machine: usize) -> &mut ControllerMachine {
        &mut self.controllers[machine - FIRST_CONTROLLER]
    }

    /// Kills a controller if it runs, starts it with these settings, and waits until it has loaded its state.
    pub(crate) async fn boot_with(&mut self, machine: usize, settings: ControllerSettings) {
        self.kill_controller(machine).await;
        self.start_controller(machine, settings);
        until("the controller's start", async || self.passes(machine, |_| true)).await;
    }

    pub(super) fn start_controller(&mut self, machine: usize, settings: ControllerSettings) {
        let (net, seed) = (self.net.clone(), self.random.u64(..));
        let at = self.controller(machine);
        if at.process.is_some() {
            return;
        }
        let mut threads = Threads::new(machine, at.hardware.clone());
        let (client, connections) = Client::new(threads.interface(&net));
        let port = net.listen_on(machine, remoting::PORT);
        threads.spawn(connections);
        let controller = if let Some(group) = &at.rocketmq {
            let model = Arc::new(RocketMq::new(machine, group.clone(), client));
            threads.spawn(model.clone().run());
            threads.spawn(remoting::serve(net, port, model.clone()));
            Arc::new(Controller::RocketMq(model))
        } else {
            // Clocks differ by minutes.
            let (began, start_ms) = (Instant::now(), START_MS + (seed % 600_000) as i64);
            let parts = simulation::Machine {
                network: client,
                disk: Arc::new(VoteFile::new(&threads, 1 << 20)),
                content: at.hardware.lock().saved.clone(),
                now_ms: Arc::new(move || start_ms + began.elapsed().as_millis() as i64),
                seed,
            };
            let controller = Arc::new(Controller::RaptorMq(OnceLock::new()));
            let starting = controller.clone();
            threads.spawn(async move {
                let Controller::RaptorMq(slot) = &*starting else { unreachable!() };
                let node = Node::open(&settings, parts).await.unwrap();
                let node = slot.get_or_init(|| node);
                tokio::join!(biased; node.run(), remoting::serve(net, port, Arc::new(node.clone())));
            });
            controller
        };
        at.process = Some((controller.clone(), threads));
        self.roster.lock().add_controller(&controller);
    }

    pub(super) async fn kill_controller(&mut self, machine: usize) {
        if let Some((_, threads)) = self.controller(machine).process.take() {
            self.net.reset(machine);
            threads.kill().await;
        }
    }

    pub(crate) async fn kill_controllers(&mut self) {
        for machine in self.all_controllers() {
            self.kill_controller(machine).await;
        }
    }

    pub(super) async fn wipe_controller(&mut self, machine: usize) {
        self.kill_controller(machine).await;
        let at = self.controller(machine);
        at.hardware = Arc::default();
        at.rocketmq = at.rocketmq.take().map(|_| Arc::default());
        self.roster.lock().forget();
    }

    /// A planned stop.
    pub(crate) async fn stop_controller(&mut self, machine: usize) {
        if let Some(node) = self.running(machine).and_then(Controller::node) {
            node.leave().await;
        }
        self.kill_controller(machine).await;
    }

    /// `mqadmin electMaster`. Returns the leader's response, if there is one.
    pub(crate) async fn elect_master(&self, machine: usize) -> Option<Response> {
        let broker_id = self.machines[machine].process.as_ref()?.broker.agent().slave_id()?;
        let header = ElectMasterRequestHeader {
            cluster_name: CLUSTER,
            broker_name: BROKER_NAME,
            broker_id,
            designate_elect: true,
            invoke_time: START_MS,
            drained_epoch: None,
        };
        let response = self.ask_leader(Request::new(RequestCode::CONTROLLER_ELECT_MASTER).header(&header)).await;
        note(format!("electMaster n{machine}: {:?}", response.as_ref().map(|it| (it.code, &it.remark))));
        response
    }

    pub(crate) async fn ask_leader(&self, request: Request) -> Option<Response> {
        let mut threads = Threads::new(OPERATOR, Arc::default());
        let (client, connections) = Client::new(threads.interface(&self.net));
        threads.spawn(connections);
        for _ in 0..10 {
            if let Some(leader) = self.leader() {
                return client.call(&address_of(leader), request, ms(5000)).await.ok();
            }
            sleep(ms(300)).await;
        }
        None
    }

    fn running(&self, machine: usize) -> Option<&Controller> {
        Some(&self.controllers[machine - FIRST_CONTROLLER].process.as_ref()?.0)
    }

    /// RocketMQ's only controller passes every check while it runs.
    fn passes(&self, machine: usize, check: fn(&Node) -> bool) -> bool {
        self.running(machine).is_some_and(|it| matches!(it, Controller::RocketMq(_)) || it.node().is_some_and(check))
    }
}

pub(crate) fn controller_settings(id: &str, peers: &str) -> ControllerSettings {
    let mut settings = ControllerSettings::new(&Environment::example());
    settings.controller.controller_dleger_group = "group1".to_owned();
    settings.controller.controller_dleger_self_id = id.to_owned();
    settings.controller.controller_dleger_peers = peers.to_owned();
    settings.server.bind_address = "127.0.0.1".to_owned();
    settings
}

impl Service for Node {
    fn handle(&self, connection: u64, request: Request) -> BoxFuture<'static, Response> {
        Node::handle(self, connection, request)
    }

    fn closed(&self, connection: u64) {
        Node::closed(self, connection);
    }
}

impl simulation::Network for Client {
    fn call(&self, address: &str, request: Request, timeout: Duration) -> BoxFuture<'_, io::Result<Response>> {
        let address = address.to_owned();
        Box::pin(async move { Client::call(self, &address, request, timeout).await.map_err(io::Error::other) })
    }

    fn oneway(&self, address: &str, request: Request) -> BoxFuture<'_, io::Result<()>> {
        let call = simulation::Network::call(self, address, request, ms(3000));
        Box::pin(async { call.await.map(|response| assert_eq!(response.code, ResponseCode::SUCCESS)) })
    }
}
