//! Tables of topics, groups and offsets that are too large to send for each change, or in one frame.

use std::collections::BTreeSet;
use std::sync::mpsc;

use parking_lot::Mutex;
use raptormq_client::{Client, MessageQueue, UserInfo};
use raptormq_protocol::body::{
    CreateTopicListRequestBody, DataVersion, RegisterBrokerBody, SubscriptionGroupConfig, SubscriptionGroupList,
    TopicConfig, TopicConfigSerializeWrapper,
};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Command;
use raptormq_protocol::frame::FRAME_BYTES_MAX;
use raptormq_protocol::header::QueryDataVersionResponseHeader;
use raptormq_protocol::json;
use raptormq_protocol::tables::FLAG_ACCEPTS_PARTS;
use raptormq_remoting::{Connection, Listen, Outcome, Output, Request, Response, Server, ServerOptions, Service};
use raptormq_testkit::raw::{self, Raw};
use raptormq_testkit::{Cluster, Impostor, Peer, TIMEOUT};
use tokio::sync::watch;

use crate::common::*;
use crate::registration::{LONG_PERIOD, before_the_period};

#[derive(Default)]
struct Routes {
    version: Option<DataVersion>,
    topics: BTreeSet<String>,
    /// The number of topics in each registration.
    sizes: Vec<usize>,
    /// It loses everything at the next registration, which the broker then repeats on a new connection.
    restarts: bool,
    /// It responds to the next registration only once this channel is closed.
    gate: Option<Mutex<mpsc::Receiver<()>>>,
}

/// A name server of 4.9, which ignores the topics of a version that it has.
struct VersionedNameServer(watch::Sender<Routes>);

impl Service for VersionedNameServer {
    type Ticket = ();

    fn handle(&self, _: &Connection, request: &Command<'_>, out: &mut Output) -> Outcome<()> {
        let mut gate = None;
        self.0.send_modify(|routes| {
            let mut response = Response::new(ResponseCode::SUCCESS);
            if request.code == RequestCode::QUERY_DATA_VERSION.0 {
                let changed = routes.version != json::from_slice(request.body).ok();
                response = response.with_header(&QueryDataVersionResponseHeader { changed });
            } else if request.code == RequestCode::REGISTER_BROKER.0 && routes.restarts {
                (*routes, response) = (Routes::default(), Response::new(ResponseCode::GO_AWAY));
            } else if request.code == RequestCode::REGISTER_BROKER.0 {
                let body = RegisterBrokerBody::decode(request.body, request.version).unwrap();
                let table = body.topic_config_serialize_wrapper;
                gate = routes.gate.take();
                routes.sizes.push(table.topic_config_table.len());
                if routes.version.replace(table.data_version) != Some(table.data_version) {
                    routes.topics.extend(table.topic_config_table.into_keys());
                }
            }
            out.respond_with(request, &response);
        });
        if let Some(gate) = gate {
            gate.into_inner().recv().unwrap_err();
        }
        Outcome::Done
    }

    fn end_turn(&self) {}

    fn finish(&self, _: &Connection, (): (), _: &mut Output) {}

    fn closed(&self, _: &Connection) {}
}

fn start_name_server(routes: &watch::Sender<Routes>) -> Server {
    let listen = Listen { address: "127.0.0.1:0".parse().unwrap(), key: "listenPort" };
    let options = ServerOptions { listen: vec![listen], io_threads: 1, ..ServerOptions::default() };
    let shared = routes.clone();
    Server::start(options, move |_| VersionedNameServer(shared.clone())).unwrap()
}

#[tokio::test]
async fn a_name_server_gets_only_new_topics_unless_it_may_lack_others() {
    let routes = watch::Sender::new(Routes::default());
    let names = start_name_server(&routes);
    let builder = Cluster::builder().set("namesrvAddr", &names.local_addrs()[0].to_string());
    let cluster = builder.set(LONG_PERIOD.0, LONG_PERIOD.1).set("splitRegistrationSize", "2").start().await.unwrap();
    let broker = Peer::new(cluster.broker_addr());
    let has = |topic: &str| routes.borrow().topics.contains(topic);
    before_the_period(async {
        until("the broker is registered", async || has("TBW102")).await;
        routes.send_modify(|routes| routes.sizes.clear());
        broker.create_topic("A", 1).await;
        until("it has the first topic", async || has("A")).await;
        broker.send("B", 0, "x").await;
        until("it has the second topic", async || has("B")).await;
        assert_eq!(routes.borrow().sizes, [1, 1]);

        routes.send_modify(|routes| routes.restarts = true);
        broker.create_topic("C", 1).await;
        until("it has all topics again", async || has("C") && has("A")).await;
    })
    .await;
}

#[tokio::test]
async fn a_later_part_omits_a_topic_that_was_deleted_meanwhile() {
    let routes = watch::Sender::new(Routes::default());
    let names = start_name_server(&routes);
    let builder = Cluster::builder().set("namesrvAddr", &names.local_addrs()[0].to_string());
    let builder = builder.set("enableSplitRegistration", "true").set("splitRegistrationSize", "2");
    let cluster = builder.start().await.unwrap();
    let broker = Peer::new(cluster.broker_addr());
    let has = |topic: &str| routes.borrow().topics.contains(topic);
    broker.create_topic("zLast", 1).await;
    until("it has the topic", async || has("zLast")).await;

    let (closer, gate) = mpsc::channel();
    routes.send_replace(Routes { gate: Some(Mutex::new(gate)), ..Routes::default() });
    broker.create_topic("A", 1).await;
    until("the first part has arrived", async || routes.borrow().gate.is_none()).await;
    broker.ok(Request::new(RequestCode::DELETE_TOPIC_IN_BROKER).field("topic", "zLast")).await;
    drop(closer);
    broker.create_topic("B", 1).await;
    until("all parts have arrived", async || has("B")).await;
    assert!(!has("zLast"));
}

#[tokio::test]
async fn a_reader_of_pages_continues_in_its_version_while_topics_are_created() {
    let cluster = Cluster::builder().set("splitMetadataSize", "3").start().await.unwrap();
    let (broker, client) = (Peer::new(cluster.broker_addr()), client(&cluster).await);
    let before = client.admin().all_topics(cluster.broker_addr()).await.unwrap();
    let (mut read, mut version) = (Vec::new(), String::new());
    while read.len() < before.topic_config_table.len() {
        let request = Request::new(RequestCode::GET_ALL_TOPIC_CONFIG).field("topicSeq", &read.len().to_string());
        let response = broker.ok(request.field("dataVersion", &version)).await;
        let page: TopicConfigSerializeWrapper = json::from_slice(&response.body).unwrap();
        version = String::from_utf8(json::to_vec(&page.data_version).unwrap()).unwrap();
        read.extend(page.topic_config_table.into_keys());
        broker.create_topic(&format!("A{}", read.len()), 1).await;
    }
    assert_eq!(read, Vec::from_iter(before.topic_config_table.into_keys()));

    let whole = broker.ok(Request::new(RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG)).await;
    assert_eq!(client.admin().all_groups(cluster.broker_addr()).await.unwrap(), json::from_slice(&whole.body).unwrap());
}

#[tokio::test]
async fn a_registration_is_split_for_a_name_server_with_a_small_frame() {
    for is_single in ["false", "true"] {
        let builder = Cluster::builder().set("splitRegistrationSize", "2").set("enableSingleTopicRegister", is_single);
        let cluster = builder.set_namesrv("frameBytesMax", "2048").start().await.unwrap();
        let admin = client(&cluster).await.admin().with_timeout(TIMEOUT);
        let names = Vec::from_iter((0..30).map(|number| format!("T{number:0>100}")));
        let topic = |name: &String| TopicConfig { topic_name: name.clone(), ..TopicConfig::default() };
        admin.put_topics(cluster.broker_addr(), names.iter().map(topic).collect()).await.unwrap();
        let has_all = |listed: Vec<String>| names.iter().all(|name| listed.contains(name));
        until("all topics are listed", async || has_all(admin.topics().await.unwrap())).await;
        assert_is_split(cluster.namesrv_addr(), RequestCode::GET_ALL_TOPIC_LIST_FROM_NAMESERVER).await;
    }
}

#[tokio::test]
async fn a_tool_splits_a_long_list_into_requests() {
    let cluster = Cluster::builder().start().await.unwrap();
    let broker = Impostor::start(cluster.broker_addr(), |_| Some(Response::new(ResponseCode::SUCCESS).remark("note")));
    let admin = client(&cluster).await.admin().with_timeout(TIMEOUT);
    let names = || (0..=10_000).map(|number| format!("N{number}"));

    let topics: Vec<_> = names().map(|topic_name| TopicConfig { topic_name, ..Default::default() }).collect();
    let remark = admin.configure_topics(&broker.addr(), topics.clone()).await.unwrap();
    assert_eq!(remark.as_deref(), Some("note; note"));
    for (number, expected) in [(1, &topics[..10_000]), (2, &topics[10_000..])] {
        let request = broker.received(RequestCode::UPDATE_AND_CREATE_TOPIC_LIST, number).await;
        let sent: CreateTopicListRequestBody = json::from_slice(&request.body).unwrap();
        assert!(sent.topic_config_list == expected, "request {number}");
    }

    let groups: Vec<_> =
        names().map(|group_name| SubscriptionGroupConfig { group_name, ..Default::default() }).collect();
    admin.put_groups(&broker.addr(), groups.clone()).await.unwrap();
    admin.put_groups(&broker.addr(), Vec::new()).await.unwrap();
    for (number, expected) in [(2, &groups[10_000..]), (3, &groups[..0])] {
        let request = broker.received(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST, number).await;
        let sent: SubscriptionGroupList = json::from_slice(&request.body).unwrap();
        assert_eq!(sent.group_config_list, expected);
    }
}

/// Checks that one request gets several frames.
async fn assert_is_split(address: &str, code: RequestCode) {
    let mut socket = Raw::connect(address).await.unwrap();
    let header = format!(r#"{{"code":{},"flag":{FLAG_ACCEPTS_PARTS},"extFields":{{"isOrder":"false"}}}}"#, code.0);
    socket.say(&raw::frame(header.as_bytes(), b"")).await;
    for _ in 0..2 {
        assert_eq!(socket.outcome().await, raw::Outcome::Answered(ResponseCode::SUCCESS, String::new()), "{code}");
    }
}

#[tokio::test]
async fn a_broker_sends_its_tables_in_parts() {
    let cluster = Cluster::builder().set("frameBytesMax", "1024").start().await.unwrap();
    commit_offsets(&client(&cluster).await, cluster.broker_addr()).await;
    for code in [
        RequestCode::GET_ALL_TOPIC_CONFIG,
        RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG,
        RequestCode::GET_ALL_CONSUMER_OFFSET,
        RequestCode::GET_BROKER_CONSUME_STATS,
    ] {
        assert_is_split(cluster.broker_addr(), code).await;
    }
}

#[tokio::test]
async fn a_survey_of_the_lag_omits_the_store_times() {
    let cluster = Cluster::builder().start().await.unwrap();
    let address = cluster.broker_addr();
    let tool = client(&cluster).await;
    let (groups, queue) = commit_offsets(&tool, address).await;
    let admin = tool.admin().with_timeout(TIMEOUT);
    for body in ["consumed", "waiting"] {
        Peer::new(address).send(&queue.topic, 0, body).await;
    }
    admin.commit_offset(address, &groups[0], &queue, 1).await.unwrap();
    for (admin, has_times) in [(raptormq_client::unstable::lag_only(&admin), false), (admin, true)] {
        let all = admin.all_consume_stats(address, false).await.unwrap().consume_stats_list;
        let topics = all.iter().find_map(|entry| entry.get(&groups[0])).unwrap();
        let offsets = topics[0].offset_table.values().next().unwrap();
        assert_eq!((offsets.consumer_offset, offsets.broker_offset, offsets.last_timestamp > 0), (1, 2, has_times));
        let span = async || admin.time_spans(address, &groups[0], &queue.topic).await.unwrap().remove(0);
        until("the waiting message has a delay", async || span().await.delay_time > 0).await;
        assert_eq!(span().await.max_time_stamp > 0, has_times);
    }
}

/// Creates groups whose offsets need more than 2 KiB, and returns their names and their queue.
async fn commit_offsets(client: &Client, address: &str) -> (Vec<String>, MessageQueue) {
    let admin = client.admin().with_timeout(TIMEOUT);
    let topic = TopicConfig { topic_name: "T".repeat(100), ..TopicConfig::default() };
    let queue = MessageQueue { topic: topic.topic_name.clone(), ..MessageQueue::default() };
    admin.put_topics(address, vec![topic]).await.unwrap();
    let names = Vec::from_iter((0..12).map(|number| format!("g{number:0>100}")));
    for name in &names {
        let group = SubscriptionGroupConfig { group_name: name.clone(), ..SubscriptionGroupConfig::default() };
        admin.put_group(address, &group).await.unwrap();
        admin.commit_offset(address, name, &queue, 0).await.unwrap();
    }
    (names, queue)
}

#[tokio::test]
async fn a_slave_and_a_tool_read_tables_in_parts_under_access_control() {
    let keys = [
        ("frameBytesMax", "2048"),
        ("authenticationEnabled", "true"),
        ("authorizationEnabled", "true"),
        ("innerClientAuthenticationCredentials", r#"{"accessKey":"brokers","secretKey":"secret"}"#),
    ];
    let builder = keys.iter().fold(Cluster::builder(), |builder, (key, value)| builder.set(key, value));
    let cluster = builder.start().await.unwrap();
    let tool = Client::builder().namesrv(cluster.namesrv_addr()).credentials("brokers", "secret").bind_signatures();
    let tool = tool.connect().await.unwrap();
    let admin = tool.admin().with_timeout(TIMEOUT);
    let (groups, queue) = commit_offsets(&tool, cluster.broker_addr()).await;
    for number in 0..20 {
        let user = format!(r#"{{"username":"u{number:0>50}","password":"{number:0>50}"}}"#);
        let user: UserInfo = serde_json::from_str(&user).unwrap();
        admin.create_user(cluster.broker_addr(), &user).await.unwrap();
    }
    let user_count = admin.users(cluster.broker_addr()).await.unwrap().len();

    let slave = cluster.slave(1, &keys).await.unwrap();
    until("the slave has the users", async || admin.users(&slave.addr()).await.unwrap().len() == user_count).await;
    until("the slave has the offsets", async || {
        let all = admin.all_consume_stats(&slave.addr(), false).await.unwrap().consume_stats_list;
        let queues = all.iter().flatten().flat_map(|(_, topics)| topics).flat_map(|stats| stats.offset_table.keys());
        queues.filter(|listed| listed.topic == queue.topic && listed.queue_id == 0).count() == groups.len()
    })
    .await;
}

#[tokio::test]
#[ignore = "expensive: .ci/run --only at_scale"]
async fn a_table_larger_than_a_frame_is_registered_and_listed_at_scale() {
    let builder = Cluster::builder().set("splitRegistrationSize", "2").set("splitMetadataSize", "2");
    let mut cluster = builder.start().await.unwrap();
    cluster.stop_broker().await;
    let names = ["L1", "L2", "L3", "L4"];
    let attributes = [("padding".to_owned(), "x".repeat(FRAME_BYTES_MAX / names.len()))].into();
    let topic = TopicConfig { attributes, ..TopicConfig::default() };
    let topic_config_table = names.map(|name| (name.to_owned(), topic.clone())).into();
    let table = TopicConfigSerializeWrapper { topic_config_table, ..Default::default() };
    std::fs::write(cluster.store_directory().join("config/topics.json"), serde_json::to_vec(&table).unwrap()).unwrap();
    cluster.restart_broker().await.unwrap();

    let name_server = Peer::new(cluster.namesrv_addr());
    for name in names {
        let route = Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).field("topic", name);
        until(name, async || name_server.call(route.clone()).await.is_success()).await;
    }
    let admin = client(&cluster).await.admin().with_timeout(TIMEOUT);
    let listed = admin.all_topics(cluster.broker_addr()).await.unwrap();
    assert!(names.iter().all(|name| listed.topic_config_table.contains_key(*name)));
}
