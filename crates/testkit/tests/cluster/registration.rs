//! A broker's registration with name servers that restart, hang or run 4.9, and next to a second master.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::body::{QueryAssignmentRequestBody, TopicConfig};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Command;
use raptormq_protocol::heartbeat::MessageModel;
use raptormq_protocol::json;
use raptormq_protocol::route::{BrokerData, ClusterInfo, TopicRouteData};
use raptormq_remoting::{Connection, Listen, Outcome, Output, Request, Response, Server, ServerOptions, Service};
use raptormq_testkit::peer::topic_request;
use raptormq_testkit::{Cluster, Peer, TIMEOUT, free_broker_port};
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};

use crate::common::*;

/// The longest allowed registration period.
pub(crate) const LONG_PERIOD: (&str, &str) = ("registerNameServerPeriod", "60000");

/// Fails if the steps take so long that the periodic registration of [`LONG_PERIOD`] could explain their success.
pub(crate) async fn before_the_period(steps: impl Future<Output = ()>) {
    tokio::time::timeout(Duration::from_secs(50), steps).await.expect("it waited for registerNameServerPeriod");
}

/// The master of `broker-a` at a name server, and the name server's warning.
async fn master(names: &Peer) -> (Option<String>, String) {
    let response = names.ok(Request::new(RequestCode::GET_BROKER_CLUSTER_INFO)).await;
    let info: ClusterInfo = json::from_slice(&response.body).unwrap();
    let addr = info.broker_addr_table.get("broker-a").and_then(|group| group.broker_addrs.get(&0));
    (addr.cloned(), response.remark.unwrap_or_default())
}

/// Waits until the name server of one cluster has the broker of the other as master.
async fn registered(names: &Cluster, broker: &Cluster) {
    let names = Peer::new(names.namesrv_addr());
    until("it is registered", async || master(&names).await.0.as_deref() == Some(broker.broker_addr())).await;
}

async fn queue_count(names: &Peer, topic: &str) -> Option<i32> {
    let response = names.call(Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).field("topic", topic)).await;
    Some(json::from_slice::<TopicRouteData>(&response.body).ok()?.queue_datas.first()?.read_queue_nums)
}

/// A cluster of which only the name server runs.
async fn name_server() -> Cluster {
    let mut cluster = Cluster::start().await.unwrap();
    cluster.stop_broker().await;
    cluster
}

/// A TCP relay to `target`. Once it is notified, its existing connections stay open but carry nothing.
async fn gate(target: &str) -> (String, Arc<Notify>) {
    let (target, cut) = (target.to_owned(), Arc::new(Notify::new()));
    let shared = Arc::clone(&cut);
    let address = server(move |mut near| {
        let (target, cut) = (target.clone(), Arc::clone(&shared));
        async move {
            let Ok(mut far) = TcpStream::connect(target).await else { return };
            tokio::select! {
                _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
                () = cut.notified() => std::future::pending().await,
            }
        }
    });
    (address.await.to_string(), cut)
}

#[tokio::test]
async fn a_restarted_name_server_knows_the_broker_without_waiting_for_its_period() {
    let builder = Cluster::builder().set(LONG_PERIOD.0, LONG_PERIOD.1).set("forceRegister", "false");
    let mut cluster = builder.start().await.unwrap();
    cluster.start_name_server().await.unwrap();
    before_the_period(registered(&cluster, &cluster)).await;
}

#[tokio::test]
async fn a_broker_whose_connection_fell_silent_registers_on_a_new_one() {
    let names = name_server().await;
    let (address, cut) = gate(names.namesrv_addr()).await;
    let builder = Cluster::builder().set("namesrvAddr", &address).set("registerBrokerTimeoutMills", "1000");
    let broker = builder.start().await.unwrap();
    registered(&names, &broker).await;
    cut.notify_waiters();
    Peer::new(broker.broker_addr()).create_topic("T", 3).await;
    let names = Peer::new(names.namesrv_addr());
    until("the topic has a route", async || queue_count(&names, "T").await == Some(3)).await;
}

#[tokio::test]
async fn a_second_master_waits_until_the_first_is_gone_also_over_a_restart_of_the_name_server() {
    let mut names = name_server().await;
    let (address, cut) = gate(names.namesrv_addr()).await;
    let builder = Cluster::builder().set("namesrvAddr", &address).set("registerBrokerTimeoutMills", "2000");
    let mut first = builder.start().await.unwrap();
    registered(&names, &first).await;
    let second = Cluster::builder().set("namesrvAddr", names.namesrv_addr()).start().await.unwrap();
    let (shown, warning) = master(&Peer::new(names.namesrv_addr())).await;
    assert_eq!(shown.as_deref(), Some(first.broker_addr()));
    assert!(warning.contains(first.broker_addr()) && warning.contains(second.broker_addr()), "{warning}");

    // The first broker does not notice the restart, so the second registers before it.
    cut.notify_waiters();
    names.start_name_server().await.unwrap();
    Peer::new(first.broker_addr()).create_topic("T", 1).await;
    registered(&names, &first).await;

    first.stop_broker().await;
    registered(&names, &second).await;
    assert_eq!(master(&Peer::new(names.namesrv_addr())).await.1, "");
}

#[tokio::test]
async fn topics_that_exceed_one_frame_are_registered_and_updated_in_parts() {
    let builder = Cluster::builder().set("enableSplitRegistration", "true").set("splitRegistrationSize", "1");
    let builder = builder.set_namesrv("frameBytesMax", "2048").set_namesrv("deleteTopicWithBrokerRegistration", "true");
    let cluster = builder.start().await.unwrap();
    let (names, broker) = (Peer::new(cluster.namesrv_addr()), Peer::new(cluster.broker_addr()));
    // In the first part, in the middle and in the last.
    let topics = ["A", "S", "z"];
    for queues in [1, 2] {
        for topic in topics {
            broker.create_topic(topic, queues).await;
        }
        for topic in topics {
            until(topic, async || queue_count(&names, topic).await == Some(queues)).await;
        }
    }
}

async fn permission(names: &Peer, topic: &str) -> Option<i32> {
    let route = names.call(Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).field("topic", topic)).await;
    Some(json::from_slice::<TopicRouteData>(&route.body).ok()?.queue_datas.first()?.perm)
}

#[tokio::test]
async fn a_promoted_slave_makes_the_topics_of_every_part_writable() {
    let keys =
        [("enableSlaveActingMaster", "true"), ("enableSplitRegistration", "true"), ("splitRegistrationSize", "3")];
    let builder = keys.iter().fold(Cluster::builder(), |builder, (key, value)| builder.set(key, value));
    let mut cluster = builder.set_namesrv("supportActingMaster", "true").start().await.unwrap();
    let names = Peer::new(cluster.namesrv_addr());
    Peer::new(cluster.broker_addr()).create_topic("zLast", 1).await;
    let slave = cluster.slave(1, &keys).await.unwrap();
    let peer = Peer::new(slave.addr());
    let config = Request::new(RequestCode::GET_TOPIC_CONFIG).field("topic", "zLast");
    until("the slave has the topic", async || peer.call(config.clone()).await.is_success()).await;
    cluster.stop_broker().await;
    until("the group is read-only", async || permission(&names, "zLast").await == Some(4)).await;
    peer.ok(Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("brokerId=0\nbrokerRole=ASYNC_MASTER")).await;
    until("the last part is writable", async || permission(&names, "zLast").await == Some(6)).await;
}

/// This is what keeps `wipeWritePerm` in effect at RocketMQ's name servers.
#[tokio::test]
async fn a_permission_set_at_the_name_server_stays_until_its_topic_changes() {
    for is_split in ["false", "true"] {
        let builder = Cluster::builder().set("enableSplitRegistration", is_split).set("splitRegistrationSize", "3");
        let cluster = builder.set_namesrv("deleteTopicWithBrokerRegistration", "true").start().await.unwrap();
        let (names, broker) = (Peer::new(cluster.namesrv_addr()), Peer::new(cluster.broker_addr()));
        let permission = async |topic: &str| permission(&names, topic).await;
        let read_only =
            |topic: &str| topic_request(&TopicConfig { topic_name: topic.into(), perm: 4, ..TopicConfig::default() });
        broker.ok(read_only("Kept")).await;
        for topic in ["Changed", "Deleted"] {
            broker.create_topic(topic, 1).await;
            until(topic, async || permission(topic).await == Some(6)).await;
        }
        names.ok(Request::new(RequestCode::ADD_WRITE_PERM_OF_BROKER).field("brokerName", "broker-a")).await;

        broker.ok(Request::new(RequestCode::DELETE_TOPIC_IN_BROKER).field("topic", "Deleted")).await;
        broker.join("client", "G", "Kept", "*").await;
        broker.ok(read_only("Changed")).await;
        until("the change is registered", async || permission("Changed").await == Some(4)).await;
        broker.create_topic("New", 1).await;
        for topic in ["%RETRY%G", "New"] {
            until(topic, async || permission(topic).await == Some(6)).await;
        }
        if is_split == "false" {
            until("the deleted topic has no route", async || permission("Deleted").await.is_none()).await;
        }
        assert_eq!(permission("Kept").await, Some(6), "enableSplitRegistration={is_split}");
    }
}

#[tokio::test]
async fn name_servers_are_found_by_dns_lookup() {
    let (one, other) = (name_server().await, name_server().await);
    let list = format!("{};{}", one.namesrv_addr().replace("127.0.0.1", "localhost"), other.namesrv_addr());
    let builder = Cluster::builder().set("namesrvAddr", &list).set("fetchNameSrvAddrByDnsLookup", "true");
    let broker = builder.start().await.unwrap();
    registered(&one, &broker).await;
    registered(&other, &broker).await;
}

/// A name server that accepts registrations, but fails route requests and counts them.
struct FailingNameServer(watch::Sender<usize>);

impl Service for FailingNameServer {
    type Ticket = ();

    fn handle(&self, _: &Connection, request: &Command<'_>, out: &mut Output) -> Outcome<()> {
        let is_route = request.code == RequestCode::GET_ROUTEINFO_BY_TOPIC.0;
        self.0.send_modify(|count| *count += usize::from(is_route));
        let code = if is_route { ResponseCode::SYSTEM_ERROR } else { ResponseCode::SUCCESS };
        out.respond_with(request, &Response::new(code).body("{}"));
        Outcome::Done
    }

    fn end_turn(&self) {}

    fn finish(&self, _: &Connection, (): (), _: &mut Output) {}

    fn closed(&self, _: &Connection) {}
}

#[tokio::test]
async fn a_broker_stays_with_the_name_server_that_responded_last() {
    let (sender, failure_count) = watch::channel(0);
    let listen = Listen { address: "127.0.0.1:0".parse().unwrap(), key: "listenPort" };
    let options = ServerOptions { listen: vec![listen], io_threads: 1, ..ServerOptions::default() };
    let failing = Server::start(options, move |_| FailingNameServer(sender.clone())).unwrap();
    let working = name_server().await;
    let list = format!("{};{}", failing.local_addrs()[0], working.namesrv_addr());
    let cluster = Cluster::builder().set("namesrvAddr", &list).start().await.unwrap();
    let broker = Peer::new(cluster.broker_addr());
    for topic in ["a", "b", "c"] {
        let body = QueryAssignmentRequestBody {
            client_id: "client".into(),
            consumer_group: "g".into(),
            message_model: MessageModel::Clustering,
            strategy_name: "AVG".into(),
            topic: topic.into(),
        };
        broker.ok(Request::new(RequestCode::QUERY_ASSIGNMENT).body(json::to_vec(&body).unwrap())).await;
        assert_eq!(*failure_count.borrow(), 1, "after the route of {topic}");
    }
    cluster.shutdown().await;
    failing.shutdown().await;
}

/// A 4.9 name server, which never responds to 5.0's requests. It reports whether a broker has registered.
struct OldNameServer(watch::Sender<bool>);

impl Service for OldNameServer {
    type Ticket = ();

    fn handle(&self, _: &Connection, request: &Command<'_>, out: &mut Output) -> Outcome<()> {
        if request.code == RequestCode::REGISTER_BROKER.0 {
            self.0.send_replace(true);
        }
        if request.code < RequestCode::GET_BROKER_MEMBER_GROUP.0 {
            out.respond_with(request, &Response::new(ResponseCode::SUCCESS).body("{}"));
        }
        Outcome::Done
    }

    fn end_turn(&self) {}

    fn finish(&self, _: &Connection, (): (), _: &mut Output) {}

    fn closed(&self, _: &Connection) {}
}

#[tokio::test]
async fn a_broker_with_acting_masters_registers_with_a_name_server_of_4() {
    let (sender, is_registered) = watch::channel(false);
    let listen = Listen { address: "127.0.0.1:0".parse().unwrap(), key: "listenPort" };
    let options = ServerOptions { listen: vec![listen], io_threads: 1, ..ServerOptions::default() };
    let names = Server::start(options, move |_| OldNameServer(sender.clone())).unwrap();
    let builder = Cluster::builder().set("enableSlaveActingMaster", "true").set("totalReplicas", "2");
    let start = builder.set("namesrvAddr", &names.local_addrs()[0].to_string()).start();
    let cluster = tokio::time::timeout(TIMEOUT, start).await.unwrap().unwrap();
    assert!(*is_registered.borrow());
    cluster.shutdown().await;
    names.shutdown().await;
}

#[derive(Default)]
struct Registrations {
    master: Option<String>,
    /// How often a broker has looked the master up.
    shown_count: usize,
}

/// A name server of 4.9, which accepts every registration whatever its epoch.
struct EpochBlindNameServer(watch::Sender<Registrations>);

impl Service for EpochBlindNameServer {
    type Ticket = ();

    fn handle(&self, _: &Connection, request: &Command<'_>, out: &mut Output) -> Outcome<()> {
        self.0.send_modify(|seen| {
            if request.code == RequestCode::REGISTER_BROKER.0 && request.fields.get("brokerId") == Some("0") {
                seen.master = request.fields.get("brokerAddr").map(str::to_owned);
            }
            seen.shown_count += usize::from(request.code == RequestCode::GET_BROKER_CLUSTER_INFO.0);
            let broker_addrs = seen.master.iter().map(|master| (0, master.clone())).collect();
            let broker_addr_table = [("broker-a".to_owned(), BrokerData { broker_addrs, ..Default::default() })].into();
            let body = json::to_vec(&ClusterInfo { broker_addr_table, ..Default::default() }).unwrap();
            out.respond_with(request, &Response::new(ResponseCode::SUCCESS).body(body));
        });
        Outcome::Done
    }

    fn end_turn(&self) {}

    fn finish(&self, _: &Connection, (): (), _: &mut Output) {}

    fn closed(&self, _: &Connection) {}
}

#[tokio::test]
async fn a_master_without_a_majority_leaves_id_0_to_its_successor_at_a_name_server_of_4() {
    let (seen, mut changes) = watch::channel(Registrations::default());
    let listen = Listen { address: "127.0.0.1:0".parse().unwrap(), key: "listenPort" };
    let options = ServerOptions { listen: vec![listen], io_threads: 1, ..ServerOptions::default() };
    let shared = seen.clone();
    let names = Server::start(options, move |_| EpochBlindNameServer(shared.clone())).unwrap();
    let (names_addr, peers) =
        (names.local_addrs()[0].to_string(), [0, 1].map(|id| format!("n{id}-127.0.0.1:{}", free_broker_port())));
    let member = |id| {
        let builder = Cluster::builder().set("namesrvAddr", &names_addr).set("registerNameServerPeriod", "10000");
        let builder = builder.set("enableDLegerCommitLog", "true").set("dLegerGroup", "broker-a");
        builder.set("dLegerSelfId", id).set("dLegerPeers", &peers.join(";")).start()
    };
    let (one, other) = tokio::try_join!(member("n0"), member("n1")).unwrap();
    let elected = tokio::time::timeout(TIMEOUT, changes.wait_for(|seen| seen.master.is_some()))
        .await
        .unwrap()
        .unwrap()
        .master
        .clone();
    let (master, slave) = if elected.as_deref() == Some(one.broker_addr()) { (one, other) } else { (other, one) };
    slave.shutdown().await;
    let (peer, send) = (Peer::new(master.broker_addr()), Request::new(RequestCode::SEND_MESSAGE_V2));
    until("it has lost its majority", async || {
        peer.call(send.clone()).await.code == ResponseCode::SERVICE_NOT_AVAILABLE
    })
    .await;

    seen.send_replace(Registrations { master: Some("127.0.0.1:1".into()), shown_count: 0 });
    let attempts = changes.wait_for(|seen| seen.shown_count >= 3 || seen.master == elected);
    assert_ne!(tokio::time::timeout(TIMEOUT, attempts).await.unwrap().unwrap().master, elected);
}
