//! Controllers on a simulated network and disks. Tests run in paused time, so waiting costs nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_config::ControllerSettings;
use raptormq_controller::{BoxFuture, Disk};
use raptormq_controller_server::simulation::{Machine, Network, Node};
use raptormq_protocol::body::BrokerGroupStatus;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{Request, Response};
use raptormq_wait::repeat_until;
pub(crate) use raptormq_wait::until;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::broker::{Broker, settings};

pub(crate) const THREE: &str = "n0-n0:1;n1-n1:1;n2-n2:1";
pub(crate) const ALL: [&str; 3] = ["n0", "n1", "n2"];
const LATENCY: Duration = Duration::from_millis(1);

/// Hosts are named like their controllers, and listen on port 1.
#[derive(Clone, Default)]
pub(crate) struct World(Arc<Mutex<Hosts>>);

#[derive(Default)]
pub(crate) struct Hosts {
    /// Dropping the sender ends the process.
    running: BTreeMap<String, (Node, watch::Sender<()>)>,
    pub disks: BTreeMap<String, Vec<u8>>,
    pub full_disks: BTreeSet<String>,
    /// Hosts that no other controller can reach.
    pub isolated: BTreeSet<String>,
    /// What other servers respond to any call, by address.
    pub servers: BTreeMap<String, Response>,
    pub notices: Vec<(String, Request)>,
    /// The brokers that send heartbeats, by id, which is also their connection's.
    brokers: BTreeMap<i64, Broker>,
    /// Added to the time that each message and each write takes.
    pub delay: Duration,
    starts: u64,
}

struct Process {
    world: World,
    host: String,
    is_alive: watch::Receiver<()>,
}

impl World {
    pub(crate) fn new() -> World {
        let world = World::default();
        let brokers = world.clone();
        tokio::spawn(async move {
            loop {
                brokers.send_heartbeats();
                sleep(Duration::from_secs(1)).await;
            }
        });
        world
    }

    /// Three ready controllers.
    pub(crate) async fn three() -> World {
        let world = World::new();
        for host in ALL {
            world.start(host, THREE).await;
        }
        world.ready(&ALL).await;
        world
    }

    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut Hosts) -> T) -> T {
        work(&mut self.0.lock())
    }

    pub(crate) async fn start(&self, host: &str, peers: &str) {
        self.start_with(host, settings(host, peers)).await;
    }

    pub(crate) async fn start_with(&self, host: &str, settings: ControllerSettings) {
        let (alive, mut is_alive) = watch::channel(());
        let process = Arc::new(Process { world: self.clone(), host: host.to_owned(), is_alive: is_alive.clone() });
        let (content, seed) = self.with(|hosts| {
            hosts.starts += 1;
            (hosts.disks.get(host).cloned(), hosts.starts)
        });
        let now_ms = Arc::new(|| 1_800_000_000_000);
        let machine = Machine { network: process.clone(), disk: process, content, now_ms, seed };
        let node = Node::open(&settings, machine).await.unwrap();
        self.with(|hosts| hosts.running.insert(host.to_owned(), (node.clone(), alive)));
        tokio::spawn(async move {
            tokio::select! { biased; _ = is_alive.changed() => {} () = node.run() => {} }
        });
    }

    pub(crate) fn kill(&self, host: &str) {
        self.with(|hosts| hosts.running.remove(host));
    }

    pub(crate) fn wipe(&self, host: &str) {
        self.kill(host);
        self.with(|hosts| hosts.disks.remove(host));
    }

    pub(crate) fn node(&self, host: &str) -> Node {
        self.with(|hosts| hosts.running[host].0.clone())
    }

    /// The leader that is not isolated.
    pub(crate) fn current_leader(&self) -> Option<String> {
        self.with(|hosts| {
            let mut running = hosts.running.iter().filter(|(host, _)| !hosts.isolated.contains(*host));
            running.find(|(_, (node, _))| node.is_leader()).map(|(host, _)| host.clone())
        })
    }

    pub(crate) async fn leader(&self) -> String {
        until("a leader", async || self.current_leader()).await
    }

    pub(crate) async fn ready(&self, hosts: &[&str]) {
        for host in hosts {
            let node = self.node(host);
            let is_ready =
                timeout(Duration::from_secs(30), until(host, async || node.health().is_ready().then_some(()))).await;
            assert!(is_ready.is_ok(), "{host}:\n{}", node.health());
        }
    }

    /// Sends a request to the leader.
    pub(crate) async fn call(&self, request: Request) -> Response {
        self.node(&self.leader().await).handle(0, request).await
    }

    /// Sends a request that must succeed, and repeats it while the controller is listening for running brokers.
    pub(crate) async fn ok(&self, request: Request) -> Response {
        let mut response = self.call(request.clone()).await;
        for _ in 0..3 {
            if response.code == ResponseCode::SYSTEM_BUSY {
                response = self.call(request.clone()).await;
            }
        }
        assert!(response.is_success(), "{response:?}");
        response
    }

    /// Lets a broker send heartbeats, the first one now.
    pub(crate) fn run_broker(&self, broker: &Broker) {
        self.with(|hosts| hosts.brokers.insert(broker.id, broker.clone()));
        self.send_heartbeats();
    }

    pub(crate) fn silence_broker(&self, id: i64) {
        self.with(|hosts| hosts.brokers.remove(&id));
    }

    pub(crate) fn kill_broker(&self, id: i64) {
        self.silence_broker(id);
        self.nodes().iter().for_each(|node| node.closed(id as u64));
    }

    /// Makes broker 1 the master of epoch 1, and broker 2 its slave in the set of epoch 2.
    pub(crate) async fn pair(&self, kind: fn(i64) -> Broker) {
        for broker in [kind(1), kind(2)] {
            self.ok(broker.apply()).await;
            self.ok(broker.register()).await;
            self.run_broker(&broker);
        }
        self.ok(kind(1).elect()).await;
        self.ok(kind(1).alter(1, &[1, 2], 1)).await;
    }

    /// `broker-a` at the leader.
    pub(crate) fn group(&self) -> Option<BrokerGroupStatus> {
        self.node(&self.current_leader()?).status().groups.into_iter().find(|group| group.broker_name == "broker-a")
    }

    /// Its master, master epoch and set.
    pub(crate) async fn roles(&self) -> (Option<i64>, i32, Vec<i64>) {
        let group = until("the group", async || self.group()).await;
        let set = group.replicas.iter().filter(|replica| replica.in_sync).map(|replica| replica.broker_id);
        (group.master_broker_id, group.master_epoch, set.collect())
    }

    /// Returns how long it takes until this is the master.
    pub(crate) async fn master_becomes(&self, id: Option<i64>) -> Duration {
        let since = Instant::now();
        repeat_until("the master", async || self.group().filter(|group| group.master_broker_id == id)).await;
        since.elapsed()
    }

    fn nodes(&self) -> Vec<Node> {
        self.with(|hosts| hosts.running.values().map(|(node, _)| node.clone()).collect())
    }

    fn send_heartbeats(&self) {
        for broker in self.with(|hosts| hosts.brokers.clone()).values() {
            self.nodes().iter().for_each(|node| drop(node.handle(broker.id as u64, broker.heartbeat())));
        }
    }
}

pub(crate) fn change_peers(action: &str, id: &str) -> Request {
    let request = Request::new(RequestCode::CHANGE_CONTROLLER_PEERS).field("action", action);
    request.field("id", id).field("address", &format!("{id}:1"))
}

impl Process {
    /// Passes a message between this host and another. It never arrives if either is isolated, or this one is dead.
    async fn transmit(&self, other: &str) {
        sleep(LATENCY + self.world.with(|hosts| hosts.delay)).await;
        let is_cut = self.world.with(|hosts| hosts.isolated.contains(other) || hosts.isolated.contains(&self.host));
        if is_cut || self.is_alive.has_changed().is_err() {
            std::future::pending::<()>().await;
        }
    }

    async fn exchange(&self, address: String, request: Request) -> io::Result<Response> {
        let host = address.trim_end_matches(":1");
        self.transmit(host).await;
        if let Some(response) = self.world.with(|hosts| hosts.servers.get(&address).cloned()) {
            return Ok(response);
        }
        let target =
            self.world.with(|hosts| hosts.running.get(host).map(|(node, alive)| (node.clone(), alive.subscribe())));
        let (node, mut is_alive) = target.ok_or(io::ErrorKind::ConnectionRefused)?;
        let response = tokio::select! {
            biased;
            _ = is_alive.changed() => Err(io::ErrorKind::ConnectionReset.into()),
            response = node.handle(0, request) => Ok(response),
        };
        self.transmit(host).await;
        response
    }
}

impl Network for Process {
    fn call(&self, address: &str, request: Request, limit: Duration) -> BoxFuture<'_, io::Result<Response>> {
        let exchange = self.exchange(address.to_owned(), request);
        Box::pin(async move { timeout(limit, exchange).await? })
    }

    fn oneway(&self, address: &str, request: Request) -> BoxFuture<'_, io::Result<()>> {
        self.world.with(|hosts| hosts.notices.push((address.to_owned(), request)));
        Box::pin(async { Ok(()) })
    }
}

impl Disk for Process {
    fn write(&self, content: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            sleep(LATENCY + self.world.with(|hosts| hosts.delay)).await;
            if self.is_alive.has_changed().is_err() {
                std::future::pending::<()>().await;
            }
            if self.world.with(|hosts| hosts.full_disks.contains(&self.host)) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.world.with(|hosts| hosts.disks.insert(self.host.clone(), content));
            Ok(())
        })
    }
}
