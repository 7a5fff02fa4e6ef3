//! A consumer receives its backlog whichever members of the group serve pulls, and pauses if no member does.

use std::collections::BTreeMap;

use raptormq_config::BrokerSettings;
use raptormq_protocol::body::SubscriptionGroupConfig;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::PullMessageResponseHeader;
use raptormq_protocol::json;
use raptormq_remoting::Request;

use crate::compaction::replicas::name_server;
use crate::group::{Group, Mode};
use crate::slave_reads::{as_slave, broker, set, wait_for_copy};
use crate::support::*;

const BACKLOG: [&str; 4] = ["one", "two", "three", "four"];
const READ_SETTINGS: [&str; 3] = ["slaveReadEnable=", "slaveReadEnable=false", "slaveReadEnable=true"];
/// The first line of settings lifts the restrictions of the others.
const RESTRICTIONS: [&str; 3] = [
    "brokerPermission=6\nlitePullMessageEnable=true",
    "brokerPermission=2\nlitePullMessageEnable=true",
    "brokerPermission=6\nlitePullMessageEnable=false",
];

/// Chooses its broker as RocketMQ's Java client does: by the suggestion in the last response that was not an error.
struct Consumer {
    route: BTreeMap<i64, Peer>,
    code: RequestCode,
    suggested_id: i64,
    offset: i64,
    received: Vec<String>,
}

impl Consumer {
    fn new(route: &[(i64, &Rig)]) -> Consumer {
        let route = route.iter().map(|(id, rig)| (*id, rig.peer())).collect();
        Consumer { route, code: RequestCode::PULL_MESSAGE, suggested_id: 0, offset: 0, received: Vec::new() }
    }

    /// Pulls one message. After an error, a real client pauses.
    async fn pull(&mut self) -> Result<(), ResponseCode> {
        let peer = self.route.get(&self.suggested_id).or(self.route.values().next()).unwrap();
        let pull = Pull { count: 1, ..Pull::new("T", self.offset) };
        let response = peer.call(Request::new(self.code).header(&pull.header())).await;
        match response.code {
            ResponseCode::SUCCESS => self.received.extend(bodies(&response)),
            ResponseCode::PULL_NOT_FOUND | ResponseCode::PULL_RETRY_IMMEDIATELY => {}
            code => return Err(code),
        }

        let header: PullMessageResponseHeader = response.header().unwrap();
        self.suggested_id = header.suggest_which_broker_id;
        self.offset = header.next_begin_offset;
        Ok(())
    }

    /// Asserts that the backlog arrives without an error, and with at most one referral for each message.
    async fn assert_receives_backlog(mut self, case: &str) {
        for _ in 0..2 * BACKLOG.len() {
            if self.received.len() < BACKLOG.len() {
                assert_eq!(self.pull().await, Ok(()), "{case}");
            }
        }
        assert_eq!(self.received, BACKLOG, "{case}");
    }

    /// Asserts that the consumer soon gets this error, and keeps its offset.
    async fn assert_pauses(&mut self, error: ResponseCode) {
        let offset = self.offset;
        // On a stalled machine, a repeated pull can be late enough for another referral.
        for _ in 0..4 {
            if let Err(code) = self.pull().await {
                return assert_eq!((code, self.offset), (error, offset));
            }
        }
        panic!("the consumer pulls in a busy loop");
    }
}

/// Makes every consumer count as lagging.
fn without_memory(settings: &mut BrokerSettings) {
    settings.store.access_message_in_memory_max_ratio = 0;
    settings.broker.broker_config_path = format!("{}/broker.conf", settings.store.store_path_root_dir);
}

fn slave_without_memory(settings: &mut BrokerSettings) {
    without_memory(settings);
    as_slave(settings);
}

async fn send_backlog(master: &Rig) {
    for body in BACKLOG {
        master.peer().send("T", 0, body).await;
    }
}

async fn wait_for_backlog(slave: &Rig) {
    let peer = slave.peer();
    wait_for_copy(&peer).await;
    until("the backlog is copied", async || peer.max_offset("T", 0).await == BACKLOG.len() as i64).await;
}

async fn check_all_settings(master: &Rig, slave: &Rig, roles: &str) {
    wait_for_backlog(slave).await;
    for restriction in RESTRICTIONS.into_iter().rev() {
        set(&slave.peer(), restriction).await;
        for at_master in READ_SETTINGS {
            set(&master.peer(), at_master).await;
            for at_slave in READ_SETTINGS {
                set(&slave.peer(), at_slave).await;
                let case = format!("{roles}: master with {at_master}, slave with {at_slave} and {restriction:?}");
                check_all_pulls(master, slave, &case).await;
            }
        }
    }
}

async fn check_all_pulls(master: &Rig, slave: &Rig, case: &str) {
    for code in [RequestCode::PULL_MESSAGE, RequestCode::LITE_PULL_MESSAGE] {
        // The master suggests the id 1, which the second route lacks.
        for slave_id in [1, 3] {
            let route = [(0, master), (slave_id, slave)];
            let consumer = Consumer { code, suggested_id: slave_id, ..Consumer::new(&route) };
            consumer.assert_receives_backlog(&format!("{case}, {code:?}, slave {slave_id}")).await;
        }
    }
}

#[tokio::test]
async fn a_backlog_arrives_with_any_settings_before_and_after_a_switch() {
    let names = name_server().await;
    let first = broker(&names, without_memory);
    send_backlog(&first).await;
    let second = broker(&names, slave_without_memory);
    check_all_settings(&first, &second, "ASYNC_MASTER").await;

    set(&first.peer(), "brokerRole=SLAVE\nbrokerId=2").await;
    set(&second.peer(), "brokerRole=SYNC_MASTER\nbrokerId=0").await;
    until("the slave is promoted", async || second.peer().runtime().await["brokerActive"] == "true").await;
    check_all_settings(&second, &first, "promoted SYNC_MASTER").await;
}

#[tokio::test]
async fn a_backlog_arrives_with_any_settings_under_an_elected_master() {
    for (mode, name) in [(Mode::Dledger, "DLedger"), (Mode::Controller, "controller")] {
        let group = Group::in_mode(mode, 2, without_memory);
        for body in BACKLOG {
            group.ok(Message::new("T").request(body)).await;
        }
        let master = group.settled().await;
        check_all_settings(&group.rigs[master], &group.rigs[1 - master], name).await;
    }
}

#[tokio::test]
async fn a_slave_without_the_topic_refers_to_the_master() {
    let master = Rig::with(without_memory);
    set(&master.peer(), "slaveReadEnable=true").await;
    send_backlog(&master).await;
    let slave = Rig::with(slave_without_memory);
    set(&slave.peer(), "slaveReadEnable=true").await;

    check_all_pulls(&master, &slave, "a new slave").await;
    Consumer::new(&[(1, &slave)]).assert_pauses(ResponseCode::TOPIC_NOT_EXIST).await;
}

#[tokio::test]
async fn a_slave_that_lags_does_not_keep_a_group_that_prefers_it() {
    let mut rigs = [Rig::new(), Rig::new()];
    let group = SubscriptionGroupConfig { group_name: "g".into(), broker_id: 1, ..SubscriptionGroupConfig::default() };
    let creation = Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).body(json::to_vec(&group).unwrap());
    send_backlog(&rigs[0]).await;
    rigs[1].peer().send("T", 0, BACKLOG[0]).await;
    as_slave(&mut rigs[1].settings);
    for rig in &mut rigs {
        rig.peer().ok(creation.clone()).await;
        rig.settings.broker.slave_read_enable = true;
        rig.restart().await;
    }

    let [master, slave] = &rigs;
    Consumer::new(&[(0, master), (1, slave)]).assert_receives_backlog("a slave with one message").await;
    let mut without_master = Consumer { offset: 4, ..Consumer::new(&[(1, slave)]) };
    without_master.assert_pauses(ResponseCode::SYSTEM_ERROR).await;
}

#[tokio::test]
async fn without_a_master_a_consumer_finds_the_slave_that_serves() {
    let names = name_server().await;
    let mut master = broker(&names, |_| {});
    send_backlog(&master).await;
    let closed = broker(&names, slave_without_memory);
    let open = broker(&names, |settings| {
        slave_without_memory(settings);
        settings.broker.broker_id = 2;
    });
    set(&closed.peer(), "slaveReadEnable=false").await;
    wait_for_backlog(&open).await;
    master.stop().await;

    let mut consumer = Consumer::new(&[(1, &closed), (2, &open)]);
    until("the backlog arrives", async || consumer.pull().await.is_ok() && consumer.received == BACKLOG).await;

    set(&open.peer(), "slaveReadEnable=false").await;
    consumer.assert_pauses(ResponseCode::SYSTEM_BUSY).await;
}
