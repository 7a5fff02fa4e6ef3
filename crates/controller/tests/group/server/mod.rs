//! The controllers alone, with a script in place of the brokers. Its requests reach them without the network.

mod brokers;
mod loopback;
mod members;
mod requests;

use std::time::Duration;

use raptormq_protocol::body::BrokerGroupStatus;
use raptormq_protocol::code::ResponseCode;
use raptormq_remoting::{Request, Response};
use raptormq_wait::{repeat_until, until};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::requests::Broker;
use crate::simulation::{FIRST_CONTROLLER, Vendor, World, controller_settings, ms};

/// The machines of the controllers `n0` to `n2`.
const N0: usize = FIRST_CONTROLLER;
const N1: usize = N0 + 1;
const N2: usize = N0 + 2;
const ALL: [usize; 3] = [N0, N1, N2];
const ONE: &str = "n0-host8:2";
const THREE: &str = "n0-host8:2;n1-host9:2;n2-host10:2";

fn id_of(host: usize) -> String {
    format!("n{}", host - N0)
}

/// The connection of a broker's heartbeats, which is numbered above those of the network.
fn connection_of(broker_id: i64) -> u64 {
    (1 << 32) + broker_id as u64
}

/// Stopped machines for three controllers, and two spare ones.
fn stopped() -> World {
    let mut world = World::new(1, 0);
    world.add_controllers(Vendor::RaptorMq(5));
    world
}

async fn one() -> World {
    let mut world = stopped();
    world.boot(N0, ONE).await;
    world
}

async fn three() -> World {
    let mut world = stopped();
    world.boot_three().await;
    world.ready(&ALL).await;
    world
}

impl World {
    async fn boot(&mut self, host: usize, peers: &str) {
        self.boot_with(host, controller_settings(&id_of(host), peers)).await;
    }

    async fn boot_three(&mut self) {
        for host in ALL {
            self.boot(host, THREE).await;
        }
    }

    async fn elected_leader(&self) -> usize {
        until("a leader", async || self.reachable_leader()).await
    }

    async fn ready(&self, hosts: &[usize]) {
        for host in hosts {
            let is_ready = timeout(ms(30_000), until("readiness", async || self.is_ready(*host))).await;
            assert!(is_ready.is_ok(), "host{host}:\n{}", self.node(*host).health());
        }
    }

    /// Sends a request to the leader.
    async fn call(&self, request: Request) -> Response {
        self.node(self.elected_leader().await).handle(0, request).await
    }

    /// Sends a request that must succeed, and repeats it while the controller is listening for running brokers.
    async fn ok(&self, request: Request) -> Response {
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
    fn run_broker(&self, broker: &Broker) {
        let roster = self.roster.clone();
        let connection = connection_of(broker.id);
        let heartbeat = broker.heartbeat();
        let send = move || roster.lock().nodes().for_each(|node| drop(node.handle(connection, heartbeat.clone())));
        send();
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                sleep(ms(1000)).await;
                send();
            }
        });
        self.heartbeats.lock().insert(broker.id, task);
    }

    fn silence_broker(&self, id: i64) {
        self.heartbeats.lock().remove(&id);
    }

    fn kill_broker(&self, id: i64) {
        self.silence_broker(id);
        for node in self.roster.lock().nodes() {
            node.closed(connection_of(id));
        }
    }

    /// Makes broker 1 the master of epoch 1, and broker 2 its slave in the set of epoch 2.
    async fn pair(&self, kind: fn(i64) -> Broker) {
        for broker in [kind(1), kind(2)] {
            self.ok(broker.apply()).await;
            self.ok(broker.register()).await;
            self.run_broker(&broker);
        }
        self.ok(kind(1).elect()).await;
        self.ok(kind(1).alter(1, &[1, 2], 1)).await;
    }

    /// `broker-a` at the leader.
    fn group(&self) -> Option<BrokerGroupStatus> {
        self.node(self.reachable_leader()?).status().groups.into_iter().find(|group| group.broker_name == "broker-a")
    }

    /// Its master, master epoch and set.
    async fn roles(&self) -> (Option<i64>, i32, Vec<i64>) {
        let group = until("the group", async || self.group()).await;
        let set = group.replicas.iter().filter(|replica| replica.in_sync).map(|replica| replica.broker_id);
        (group.master_broker_id, group.master_epoch, set.collect())
    }

    /// Returns how long it takes until this is the master.
    async fn master_becomes(&self, id: Option<i64>) -> Duration {
        let since = Instant::now();
        repeat_until("the master", async || self.group().filter(|group| group.master_broker_id == id)).await;
        since.elapsed()
    }
}
