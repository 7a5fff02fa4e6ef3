//! Several masters, each with a proxy in local mode.

mod messages;
mod routes;

use std::collections::BTreeMap;

use raptormq_grpc as pb;
use raptormq_protocol::body::TopicConfig;
use raptormq_protocol::code::RequestCode;
use raptormq_proxy::{Local, LocalBroker, RunningProxy};
use raptormq_remoting::{Request, Response};
use raptormq_testkit::{Cluster, Peer, Slave, peer};
use tempfile::TempDir;

use crate::permissions::{ACCOUNTS, PASSWORD, signed};
use crate::receiving::receive_request;
use crate::routes::{endpoints, route};
use crate::support::*;

type Keys<'a> = &'a [(&'a str, &'a str)];

const ADVERTISE: (&str, &str) = ("grpcAdvertiseLocalProxies", "true");
const CREDENTIALS: (&str, &str) =
    ("innerClientAuthenticationCredentials", r#"{"accessKey":"operator","secretKey":"12345678"}"#);
/// The port that [`route`] names as the client's endpoint.
const CLIENT_PORT: u16 = 443;

/// A master with access control, the topic `T` with two queues, and usually a proxy.
struct Node {
    name: &'static str,
    proxy: Option<RunningProxy>,
    broker: Slave,
    _home: TempDir,
}

async fn name_server() -> Cluster {
    let mut cluster = Cluster::builder().set("brokerName", "unused").start().await.unwrap();
    cluster.stop_broker().await;
    cluster
}

/// Starts `broker-a` and `broker-b`, and waits until both proxies advertise both.
async fn pair(cluster: &Cluster, proxy_keys: Keys<'_>, topic_attributes: &str) -> [Node; 2] {
    let mut nodes = [Node::start(cluster, "broker-a", &[]).await, Node::start(cluster, "broker-b", &[]).await];
    for node in &nodes {
        node.create_topic("T", topic_attributes).await;
    }
    for node in &mut nodes {
        node.start_proxy(cluster, proxy_keys);
    }
    for node in &nodes {
        node.wait_for_ports(&[nodes[0].port(), nodes[1].port()]).await;
    }
    nodes
}

impl Node {
    async fn start(cluster: &Cluster, name: &'static str, keys: Keys<'_>) -> Node {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join("conf")).unwrap();
        std::fs::write(home.path().join("conf/plain_acl.yml"), ACCOUNTS).unwrap();
        let defaults = [
            ("brokerName", name),
            ("brokerRole", "ASYNC_MASTER"),
            ("rocketmqHome", home.path().to_str().unwrap()),
            ("aclEnable", "true"),
            ("enableMixedMessageType", "true"),
            ("reviveInterval", "200"),
            ("transactionCheckInterval", "300"),
            ("transactionCheckMax", "1000"),
        ];
        let settings: BTreeMap<_, _> = defaults.iter().chain(keys).copied().collect();
        let broker = cluster.slave(0, &Vec::from_iter(settings)).await.unwrap();

        let node = Node { name, proxy: None, broker, _home: home };
        node.create_topic("T", "").await;
        node
    }

    fn start_proxy(&mut self, cluster: &Cluster, keys: Keys<'_>) {
        self.proxy = None;
        let running = self.broker.broker().unwrap();
        let address = running.broker_addr().to_owned();
        let broker = LocalBroker { door: running.in_process(), name: self.name.to_owned(), address };
        let keys = [&[("topicRouteServiceCacheRefreshSeconds", "1")], keys].concat();
        self.proxy = Some(proxy_with(cluster, Some(Local { broker, access: running.access_control() }), &keys));
    }

    async fn stop(&mut self) {
        self.proxy = None;
        self.broker.stop().await;
    }

    fn port(&self) -> u16 {
        self.proxy.as_ref().unwrap().grpc_address().unwrap().port()
    }

    fn unsigned_client(&self) -> Client {
        Client::new(self.proxy.as_ref().unwrap(), "application")
    }

    fn client(&self) -> Client {
        signed(&self.unsigned_client(), "shopping", PASSWORD)
    }

    async fn admin(&self, request: Request) -> Response {
        Peer::new(self.broker.addr()).ok(as_operator(request)).await
    }

    async fn create_topic(&self, name: &str, attributes: &str) {
        let config =
            TopicConfig { topic_name: name.into(), read_queue_nums: 2, write_queue_nums: 2, ..Default::default() };
        self.admin(peer::topic_request(&config).field("attributes", attributes)).await;
    }

    async fn stored(&self, topic: &str, queue_id: usize) -> i64 {
        let request =
            Request::new(RequestCode::GET_MAX_OFFSET).field("topic", topic).field("queueId", &queue_id.to_string());
        self.admin(request).await.fields.get("offset").unwrap().parse().unwrap()
    }

    async fn stored_in_total(&self) -> i64 {
        self.stored("T", 0).await + self.stored("T", 1).await
    }

    /// A push consumer's request for this broker's messages.
    fn receive_request(&self) -> pb::ReceiveMessageRequest {
        receive_request(|request| {
            request.auto_renew = true;
            request.message_queue.as_mut().unwrap().broker.as_mut().unwrap().name = self.name.to_owned();
        })
    }

    /// Waits until this proxy's route and assignments for `T` have these ports, in the order of the brokers' names.
    async fn wait_for_ports(&self, expected: &[u16]) {
        let client = self.client();
        until(&format!("{} advertises {expected:?}", self.name), async || {
            let in_route = ports(route(&client, "T").await.message_queues);
            let assigned = ports(assignments(&client, "T").await);
            if in_route == expected && assigned == expected {
                Ok(())
            } else {
                Err(format!("{in_route:?}, {assigned:?}"))
            }
        })
        .await;
    }
}

async fn assignments(client: &Client, topic: &str) -> Vec<pb::MessageQueue> {
    let request = pb::QueryAssignmentRequest {
        topic: pb::resource(topic),
        group: pb::resource("G"),
        endpoints: endpoints(CLIENT_PORT),
    };
    let response = call!(client.query_assignment(request));
    response.assignments.into_iter().filter_map(|assignment| assignment.message_queue).collect()
}

fn ports(queues: Vec<pb::MessageQueue>) -> Vec<u16> {
    let mut by_broker = BTreeMap::new();
    for broker in queues.into_iter().filter_map(|queue| queue.broker) {
        by_broker.insert(broker.name, u16::try_from(broker.endpoints.unwrap().addresses[0].port).unwrap());
    }
    by_broker.into_values().collect()
}
