//! A client whose route still names the former master is served, however the master has changed.

use raptormq_broker::switchover::Procedure;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Language;
use raptormq_protocol::header::{
    EndTransactionRequestHeader, PopMessageRequestHeader, PopMessageResponseHeader, SendMessageResponseHeader,
};
use raptormq_protocol::message::sys_flag;
use raptormq_remoting::{Request, Response};

use super::operator::SWITCH;
use super::sides::{EAST, MODES, Mode, Sides, WEST, bodies_at, until_report};
use crate::controller::elect;
use crate::group::{about, commit, log_offset, send_back};
use crate::support::*;
use crate::transactions::half;

/// How the master changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    /// The master is killed, and returns when another is elected.
    Restart,
    Election,
    SwitchOfRoles,
    /// The master is killed, and returns as a master after its slave was promoted.
    Replacement,
    SwitchOfRegions,
}

impl Change {
    fn closes_connections(self) -> bool {
        !matches!(self, Change::Election | Change::SwitchOfRoles)
    }

    /// Returns the side of the new master.
    async fn make(self, sides: &mut Sides, former: usize) -> usize {
        let rigs = &mut sides.groups[EAST].rigs;
        let successor = rigs[1 - former].addr();

        match self {
            Change::Restart | Change::Replacement => {
                rigs[former].kill();
                if self == Change::Replacement {
                    let promotion = set_role("brokerRole=ASYNC_MASTER\nbrokerId=0");
                    until("the promotion", async || Peer::new(&successor).call(promotion.clone()).await.is_success())
                        .await;
                }
                until_report(&successor, "it serves", |report| report["acceptsSends"] == true).await;
                sides.until_listed_as(&successor).await;
                sides.groups[EAST].rigs[former].start();
            }
            Change::Election => elect(&sides.groups[EAST], 1 - former).await,
            Change::SwitchOfRoles => {
                rigs[former].peer().ok(set_role("brokerRole=SLAVE\nbrokerId=2")).await;
                until("the former master is listed as a slave", async || sides.listed(EAST, 2).await.is_some()).await;
                promote(&sides.groups[EAST].rigs[1 - former]).await;
            }
            Change::SwitchOfRegions => {
                sides.complete(WEST, SWITCH).await;
                sides.until_state(EAST, "standby").await;
                sides.caught_up(WEST).await;
                return WEST;
            }
        }

        until_report(&successor, "it serves", |report| report["acceptsSends"] == true).await;
        EAST
    }
}

impl Sides {
    async fn until_listed_as(&self, master: &str) {
        until("the master is listed", async || self.listed_master(EAST).await.as_deref() == Some(master)).await;
    }
}

fn set_role(keys: &'static str) -> Request {
    Request::new(RequestCode::UPDATE_BROKER_CONFIG).body(keys)
}

fn java_client(rig: &Rig) -> Peer {
    Peer::speaking(rig.addr(), Language::JAVA)
}

async fn join(client: &Peer, client_id: &str) {
    assert!(client.heartbeat(client_id, &[("g", &[("T", "*")])]).await.is_success());
}

/// A long poll that depends on the subscription of [`join`].
fn pull(queue_id: i32, offset: i64) -> Request {
    Pull { queue_id, flags: 0, expression: "", sub_version: 7, ..Pull::new("T", offset) }.waiting(80_000).request()
}

/// Repeats a pull at the same address, as a client does whose route lists no other master. No error may occur, because a
/// Java consumer pauses after each.
async fn pulled(client: &Peer, request: Request) -> Vec<String> {
    until("a pull has messages", async || {
        let response = client.call(request.clone()).await;
        if response.code == ResponseCode::PULL_RETRY_IMMEDIATELY {
            return None;
        }
        assert!(response.is_success(), "{:?} {:?}", response.code, response.remark);
        Some(bodies(&response))
    })
    .await
}

fn pop() -> Request {
    Request::new(RequestCode::POP_MESSAGE).header(&PopMessageRequestHeader {
        consumer_group: "poppers",
        topic: "T",
        queue_id: 1,
        max_msg_nums: 32,
        invisible_time: 60_000,
        ..Default::default()
    })
}

fn lock(client_id: &str) -> Request {
    let queue = r#"{"brokerName":"broker-a","topic":"T","queueId":0}"#;
    let body = format!(r#"{{"consumerGroup":"g","clientId":"{client_id}","mqSet":[{queue}]}}"#);
    Request::new(RequestCode::LOCK_BATCH_MQ).body(body)
}

fn contains(response: &Response, text: &str) -> bool {
    String::from_utf8_lossy(&response.body).contains(text)
}

async fn check_rebalancing(client: &Peer, master: &Peer) {
    assert!(contains(&master.consumer_ids("g").await, "stale"));

    client.unread_notices().await;
    join(master, "fresh").await;
    assert_eq!(client.notice().await.code, RequestCode::NOTIFY_CONSUMER_IDS_CHANGED);
    let members = client.consumer_ids("g").await;
    assert!(contains(&members, "stale") && contains(&members, "fresh"));

    assert!(contains(&client.ok(lock("stale")).await, "queueId"));
    assert!(!contains(&master.ok(lock("fresh")).await, "queueId"));
}

async fn check_pop(client: &Peer) {
    client.ok(Message::new("T").queue(1).request("popped")).await;
    let popped = until("a pop", async || Some(client.call(pop()).await).filter(Response::is_success)).await;
    assert_eq!(bodies(&popped), ["popped"]);

    let receipt: PopMessageResponseHeader<'_> = popped.header().unwrap();
    let handle = format!("0 {} {} {} 0 broker-a 1 0", receipt.pop_time, receipt.invisible_time, receipt.revive_qid);
    let ack = Request::new(RequestCode::ACK_MESSAGE).field("topic", "T").field("consumerGroup", "poppers");
    client.ok(ack.field("queueId", "1").field("extraInfo", &handle).field("offset", "0")).await;
}

async fn check_transaction(client: &Peer) {
    let sent = client.ok(half("k").request("committed")).await;
    let end = Request::new(RequestCode::END_TRANSACTION).header(&EndTransactionRequestHeader {
        producer_group: "producers",
        tran_state_table_offset: sent.header::<SendMessageResponseHeader<'_>>().unwrap().queue_offset,
        commit_log_offset: log_offset(&sent),
        commit_or_rollback: sys_flag::TRANSACTION_COMMIT,
        msg_id: "k",
        ..Default::default()
    });
    client.oneway(&end).await;
    assert_eq!(pulled(client, pull(2, 0)).await, ["committed"]);
}

async fn a_client_is_served_after(mode: Mode, change: Change) {
    let mut sides = Sides::start(mode).await;
    if mode == Mode::Controller {
        sides.groups[EAST].settled().await;
    }
    let former = sides.master_index(EAST).await;
    let client = java_client(&sides.groups[EAST].rigs[former]);
    join(&client, "stale").await;
    let suspended = client.begin(&pull(0, 0)).await;
    client.wait_for_suspended(1).await;

    let side = change.make(&mut sides, former).await;
    if change.closes_connections() {
        // Java's client of 5.x does this whenever it connects.
        join(&client, "stale").await;
    } else {
        assert_eq!(suspended.await.unwrap().code, ResponseCode::PULL_RETRY_IMMEDIATELY);
    }

    let master = sides.master(side).await;
    until("a send is forwarded", async || client.try_send("Probe", "x").await.is_success()).await;
    let sending = client.ok(Message::new("T").request("forwarded"));
    let (received, sent) = tokio::join!(pulled(&client, pull(0, 0)), sending);
    assert_eq!(received, ["forwarded"]);
    assert_eq!(bodies_at(&master).await, ["forwarded"]);

    client.ok(send_back(log_offset(&sent))).await;
    client.ok(commit(1)).await;
    assert_eq!(master.consumer_offset("g", "T", 0).await, Some(1));
    assert_eq!(offset(&client.ok(about(RequestCode::QUERY_CONSUMER_OFFSET, "T")).await), 1);

    check_rebalancing(&client, &master).await;
    check_pop(&client).await;
    check_transaction(&client).await;

    // RaptorMQ's proxy finds the master when it is rejected.
    let proxy = sides.groups[EAST].rigs[former].peer();
    assert_eq!(proxy.call(pop()).await.code, ResponseCode::SLAVE_NOT_AVAILABLE);

    client.leave();
    until("the master forgets the client", async || !contains(&master.consumer_ids("g").await, "stale")).await;
    sides.end().await;
}

#[tokio::test]
async fn after_a_restart() {
    a_client_is_served_after(Mode::Controller, Change::Restart).await;
}

#[tokio::test]
async fn after_a_planned_election() {
    a_client_is_served_after(Mode::Controller, Change::Election).await;
}

#[tokio::test]
async fn after_a_switch_of_configured_roles() {
    a_client_is_served_after(Mode::Configured, Change::SwitchOfRoles).await;
}

#[tokio::test]
async fn after_a_replaced_master_has_returned() {
    a_client_is_served_after(Mode::Configured, Change::Replacement).await;
}

#[tokio::test]
async fn after_a_switch_of_regions() {
    for mode in MODES {
        a_client_is_served_after(mode, Change::SwitchOfRegions).await;
    }
}

/// The consumer has read the first message through the former master, and now connects to the new one. Only a change that
/// may have lost messages moves it back, which pauses Java's client of 4.x for up to 30 s.
#[tokio::test]
async fn a_consumer_keeps_its_position_after_a_planned_switch() {
    for (mode, change, follows_drill, is_moved_back) in [
        (Mode::Configured, Change::SwitchOfRoles, false, false),
        (Mode::Configured, Change::SwitchOfRegions, true, false),
        (Mode::Controller, Change::SwitchOfRegions, false, false),
        (Mode::Configured, Change::Replacement, false, true),
    ] {
        let mut sides = Sides::start(mode).await;
        if follows_drill {
            sides.complete(WEST, Procedure::Detach).await;
            sides.complete(WEST, Procedure::Rejoin).await;
            sides.caught_up(EAST).await;
        }
        let former = sides.master_index(EAST).await;
        let side = change.make(&mut sides, former).await;

        let master = sides.master(side).await;
        master.send("T", 0, "first").await;
        master.send("T", 0, "second").await;
        let pull = master.try_pull(Pull::new("T", 1).waiting(1000)).await;
        let expected = if is_moved_back { "0" } else { "2" };
        assert_eq!(pull.fields.get("nextBeginOffset"), Some(expected), "{mode:?} {change:?}");
        sides.end().await;
    }
}

#[tokio::test]
async fn a_pull_that_precedes_its_heartbeat_waits_for_it() {
    let mut sides = Sides::start(Mode::Configured).await;
    Change::SwitchOfRegions.make(&mut sides, 0).await;
    let client = java_client(&sides.groups[EAST].rigs[0]);
    until("a send is forwarded", async || client.try_send("T", "forwarded").await.is_success()).await;

    let early = client.begin(&pull(0, 0)).await;
    join(&client, "stale").await;
    assert_eq!(bodies(&early.await.unwrap())[0], "forwarded");
    sides.end().await;
}

#[tokio::test]
async fn a_consumer_without_a_heartbeat_is_asked_for_its_subscription() {
    let mut sides = Sides::start(Mode::Configured).await;
    Change::SwitchOfRegions.make(&mut sides, 0).await;
    let master = sides.master(WEST).await;
    master.send_tagged("T", 0, "other", "filtered").await;
    master.send_tagged("T", 0, "mine", "wanted").await;

    let report = br#"{"subscriptionSet":[{"topic":"T","subString":"mine","expressionType":"TAG","subVersion":7}]}"#;
    let client = Peer::responding_as_java(sides.groups[EAST].rigs[0].addr(), report);
    until("a send is forwarded", async || client.try_send("Probe", "x").await.is_success()).await;
    assert_eq!(pulled(&client, pull(0, 0)).await, ["wanted"]);
    sides.end().await;
}

/// Asserts that nothing of a client of this broker reaches the master.
async fn assert_isolated(rig: &Rig, master: &Peer) {
    let client = java_client(rig);
    join(&client, "trial").await;
    let immediate_pull = Pull::new("T", 0).request();
    for request in
        [Message::new("T").request("trial"), commit(0), lock("trial"), immediate_pull.clone(), immediate_pull]
    {
        client.call(request).await;
    }

    assert_eq!(master.max_offset("T", 0).await, 0);
    assert_eq!(master.consumer_offset("g", "T", 0).await, None);
    assert!(!contains(&master.consumer_ids("g").await, "trial"));
    assert!(contains(&master.ok(lock("production")).await, "queueId"));
}

#[tokio::test]
async fn no_other_standby_and_no_detached_copy_forwards_to_production() {
    for mode in MODES {
        let mut sides = Sides::start(mode).await;
        let former = sides.master_index(EAST).await;
        for rig in &sides.groups[WEST].rigs {
            assert_isolated(rig, &sides.master(EAST).await).await;
        }

        Change::SwitchOfRegions.make(&mut sides, former).await;
        let master = sides.master(WEST).await;
        assert_isolated(&sides.groups[EAST].rigs[1 - former], &master).await;

        sides.complete(EAST, Procedure::Detach).await;
        sides.until_state(EAST, "detached").await;
        for rig in &sides.groups[EAST].rigs {
            assert_isolated(rig, &master).await;
        }
        sides.end().await;
    }
}
