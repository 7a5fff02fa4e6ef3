//! Tables of topics and groups that are too large to send for each change, or in one frame.

use std::collections::BTreeSet;
use std::sync::mpsc;

use parking_lot::Mutex;
use raptormq_protocol::body::{DataVersion, RegisterBrokerBody, TopicConfig, TopicConfigSerializeWrapper};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Command;
use raptormq_protocol::frame::FRAME_BYTES_MAX;
use raptormq_protocol::header::QueryDataVersionResponseHeader;
use raptormq_protocol::json;
use raptormq_remoting::{Connection, Listen, Outcome, Output, Request, Response, Server, ServerOptions, Service};
use raptormq_testkit::{Cluster, Peer, TIMEOUT};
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
