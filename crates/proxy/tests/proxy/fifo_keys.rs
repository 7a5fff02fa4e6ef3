//! The keys of a FIFO topic stay in their queues, for every kind of sender.

use std::time::Duration;

use raptormq_client::unstable::ordering::{KeyHash, OrderingKey};
use raptormq_client::{Message, Producer};
use raptormq_protocol::body::{PERM_WRITE, TopicConfig};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Language;
use raptormq_protocol::hash::java_hash;
use raptormq_protocol::json;
use raptormq_protocol::route::{FIFO_TOPICS, NOT_WRITABLE, TopicRouteData};
use raptormq_remoting::Request;
use raptormq_testkit::peer::topic_request;
use raptormq_testkit::{Cluster, Peer, TIMEOUT, until};

use crate::failover::route_is;
use crate::lite::lite;
use crate::ports::proxy;
use crate::support::{Client, message};

/// The queues of T as every sender but Go's orders them.
const QUEUES: [(&str, i32); 4] = [("broker-a", 0), ("broker-a", 1), ("broker-b", 0), ("broker-b", 1)];

/// The name server with `broker-b`, and `broker-a`. Both have two queues of T.
struct Brokers {
    b: Cluster,
    a: Cluster,
}

impl Brokers {
    async fn start(message_type: &str) -> Brokers {
        let builder = |name| Cluster::builder().set("brokerName", name).set("enableMixedMessageType", "true");
        let b = builder("broker-b").start().await.unwrap();
        let a = builder("broker-a").set("namesrvAddr", b.namesrv_addr()).start().await.unwrap();
        for cluster in [&a, &b] {
            let request = topic(2, 6).field("attributes", &format!("+message.type={message_type}"));
            Peer::new(cluster.broker_addr()).ok(request).await;
        }
        route_is(&b, |route| route.queue_datas.len() == 2).await;
        Brokers { b, a }
    }

    async fn at_name_server(&self, request: Request) {
        Peer::new(self.b.namesrv_addr()).ok(request).await;
    }

    async fn drain_a(&self) {
        self.at_name_server(Request::new(RequestCode::WIPE_WRITE_PERM_OF_BROKER).field("brokerName", "broker-a")).await;
    }

    async fn stop_a(&mut self) {
        self.a.stop_broker().await;
        route_is(&self.b, |route| route.queue_datas.len() == 1).await;
    }

    /// The number of messages in each queue of `broker-b`.
    async fn ends_at_b(&self) -> [i64; 2] {
        let peer = Peer::new(self.b.broker_addr());
        [peer.max_offset("T", 0).await, peer.max_offset("T", 1).await]
    }

    /// Checks that senders which start now reach the queues of `broker-b` with its own keys, and with no others.
    async fn assert_keys_stay(&self, whole_go_queues: &[Option<(String, i32)>], case: &str) {
        let before = self.ends_at_b().await;
        let proxy = proxy(self.b.namesrv_addr(), &[]);
        let grpc = Client::new(&proxy, "c");
        for (slot, (broker, _)) in QUEUES.into_iter().enumerate() {
            let status = grpc.send([in_group(slot)]).await.status.unwrap();
            let is_rejected = status.message.contains("FIFO topic T belongs in queue");
            assert_eq!(
                (status.code == 20000, is_rejected),
                (broker == "broker-b", broker == "broker-a"),
                "{case}: {status:?}"
            );
        }

        let at_b = |queue: Option<(String, i32)>| queue.filter(|(broker, _)| broker == "broker-b");
        for address in [self.b.namesrv_addr().to_owned(), proxy.remoting_address().unwrap().to_string()] {
            let java = QUEUES.map(|(broker, id)| at_b(Some((broker.to_owned(), id))));
            assert_eq!(java_queues(&route(&address, Language::JAVA).await), java, "{case} at {address}");

            let go = Vec::from_iter(whole_go_queues.iter().cloned().map(at_b));
            assert_eq!(go_queues(&route(&address, Language::from_name("GO")).await), go, "{case} at {address}");
        }

        let producer = self.producer().await;
        assert!(
            send_with_rust(&producer, 2, KeyHash::Remoting).await && send_with_rust(&producer, 3, KeyHash::Grpc).await,
            "{case}"
        );
        assert_eq!(self.ends_at_b().await, before.map(|end| end + 2), "{case}");
    }

    async fn producer(&self) -> Producer {
        let client = raptormq_client::Client::connect(self.b.namesrv_addr()).await.unwrap();
        client.producer("writers").timeout(TIMEOUT).start().await.unwrap()
    }
}

fn topic(queues: i32, perm: i32) -> Request {
    let topic_name = "T".to_owned();
    topic_request(&TopicConfig { topic_name, read_queue_nums: 2, write_queue_nums: queues, perm, ..Default::default() })
}

/// A key that this hash puts at that position among the [`QUEUES`].
fn key(slot: usize, hash: KeyHash) -> String {
    (0..).map(|n| format!("order-{n}")).find(|key| hash.index(java_hash(key), QUEUES.len()) == slot).unwrap()
}

fn in_group(slot: usize) -> raptormq_grpc::Message {
    message("T", "step", |system| system.message_group = Some(key(slot, KeyHash::Grpc)))
}

/// Sends as `raptormq send` and the console do. Returns whether the message was stored.
async fn send_with_rust(producer: &Producer, slot: usize, hash: KeyHash) -> bool {
    let key = key(slot, hash);
    match (OrderingKey { key: &key, hash: Some(hash) }).enqueue(producer, Message::new("T", "step"), None).await {
        Ok(ack) => ack.await.is_ok(),
        Err(_) => false,
    }
}

async fn route(address: &str, language: Language) -> TopicRouteData {
    let request = Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).field("topic", "T");
    json::from_slice(&Peer::speaking(address, language).ok(request).await.body).unwrap()
}

/// The queues among which the clients for Java and C++ choose, with `None` for each one whose sends fail.
fn java_queues(route: &TopicRouteData) -> Vec<Option<(String, i32)>> {
    let mut queues = Vec::new();
    for (name, count) in
        route.order_topic_conf.as_deref().unwrap().split(';').map(|entry| entry.split_once(':').unwrap())
    {
        queues.extend((0..count.parse().unwrap()).map(|id| route.has_master(name).then(|| (name.to_owned(), id))));
    }
    queues
}

/// Like [`java_queues`], for Go's client, which goes by the order of the route.
fn go_queues(route: &TopicRouteData) -> Vec<Option<(String, i32)>> {
    let mut queues = Vec::new();
    for data in
        route.queue_datas.iter().filter(|data| data.perm & PERM_WRITE != 0 && route.has_master(&data.broker_name))
    {
        let is_placeholder = data.broker_name.ends_with(NOT_WRITABLE);
        queues.extend((0..data.write_queue_nums).map(|id| (!is_placeholder).then(|| (data.broker_name.clone(), id))));
    }
    queues
}

#[tokio::test]
async fn a_new_sender_keeps_each_key_in_its_queue_or_fails() {
    let mut brokers = Brokers::start("FIFO").await;
    let whole = route(brokers.b.namesrv_addr(), Language::from_name("GO")).await;
    assert_eq!(route(brokers.b.namesrv_addr(), Language::JAVA).await, whole);
    let whole = go_queues(&whole);

    brokers.drain_a().await;
    brokers.assert_keys_stay(&whole, "drained").await;
    let producer = brokers.producer().await;
    assert!(
        !send_with_rust(&producer, 0, KeyHash::Remoting).await && !send_with_rust(&producer, 1, KeyHash::Grpc).await
    );
    brokers.at_name_server(Request::new(RequestCode::ADD_WRITE_PERM_OF_BROKER).field("brokerName", "broker-a")).await;

    brokers.stop_a().await;
    brokers.assert_keys_stay(&whole, "stopped").await;

    // A name server that has restarted reports no outage, like one that has run for an hour.
    brokers.b.stop_name_server().await;
    brokers.b.start_name_server().await.unwrap();
    route_is(&brokers.b, |route| route.queue_datas.len() == 1).await;
    brokers.assert_keys_stay(&whole, "after a restart of the name server").await;
    let producer = brokers.producer().await;
    assert!(
        !send_with_rust(&producer, 0, KeyHash::Remoting).await && !send_with_rust(&producer, 1, KeyHash::Grpc).await
    );
}

#[tokio::test]
async fn a_lite_topic_stays_at_its_broker_or_fails() {
    let mut brokers = Brokers::start("LITE").await;
    brokers.stop_a().await;
    brokers.b.stop_name_server().await;
    brokers.b.start_name_server().await.unwrap();
    route_is(&brokers.b, |route| route.queue_datas.len() == 1).await;

    let proxy = proxy(brokers.b.namesrv_addr(), &[]);
    let grpc = Client::new(&proxy, "c");
    let producer = brokers.producer().await;
    for (slot, (broker, _)) in QUEUES.into_iter().enumerate() {
        let name = key(slot, KeyHash::Grpc);
        let status = grpc.send([lite(&name, "step")]).await.status.unwrap();
        let sent = producer.send(Message::new("T", "step").lite_topic(name)).await;
        assert_eq!([status.code == 20000, sent.is_ok()], [broker == "broker-b"; 2], "{status:?}, {sent:?}");
    }
}

#[tokio::test]
async fn a_sender_that_waits_for_the_only_writable_broker_gives_it_no_other_keys() {
    let mut brokers = Brokers::start("FIFO").await;
    brokers.drain_a().await;
    brokers.b.stop_broker().await;
    route_is(&brokers.b, |route| route.queue_datas.len() == 1).await;

    let producer = brokers.producer().await;
    let sends = async {
        tokio::join!(send_with_rust(&producer, 0, KeyHash::Grpc), send_with_rust(&producer, 1, KeyHash::Remoting))
    };
    let (are_stored, started) = tokio::join!(sends, brokers.b.restart_broker());
    started.unwrap();
    assert_eq!((are_stored, brokers.ends_at_b().await), ((false, false), [0, 0]));
}

/// RocketMQ's name servers, and those of release 1.0.0, have no such list.
#[tokio::test]
async fn keys_stay_at_a_drained_broker_without_the_list_of_the_name_server() {
    let brokers = Brokers::start("FIFO").await;
    brokers.drain_a().await;
    brokers
        .at_name_server(Request::new(RequestCode::DELETE_KV_CONFIG).field("namespace", FIFO_TOPICS).field("key", "T"))
        .await;

    let proxy = proxy(brokers.b.namesrv_addr(), &[]);
    let grpc = Client::new(&proxy, "c");
    assert_ne!(grpc.send([in_group(0)]).await.status.unwrap().code, 20000);
    grpc.sent(in_group(2)).await;
    let through_proxy = route(&proxy.remoting_address().unwrap().to_string(), Language::JAVA).await;
    assert_eq!(through_proxy.order_topic_conf.unwrap(), "broker-a(not-writable):2;broker-b:2");

    let producer = brokers.producer().await;
    for hash in [KeyHash::Remoting, KeyHash::Grpc] {
        assert!(!send_with_rust(&producer, 0, hash).await && send_with_rust(&producer, 3, hash).await);
    }
    assert_eq!(brokers.ends_at_b().await, [1, 2]);
}

#[tokio::test]
async fn the_keys_of_other_topics_and_of_a_broker_without_queues_go_elsewhere() {
    for (message_type, queues_at_a) in [("MIXED", 2), ("FIFO", 0)] {
        let brokers = Brokers::start(message_type).await;
        Peer::new(brokers.a.broker_addr()).ok(topic(queues_at_a, 4)).await;
        route_is(&brokers.b, |route| route.queue_datas.iter().any(|queues| queues.perm == 4)).await;

        let proxy = proxy(brokers.b.namesrv_addr(), &[]);
        let producer = brokers.producer().await;
        for slot in 0..QUEUES.len() {
            Client::new(&proxy, "c").sent(in_group(slot)).await;
            assert!(send_with_rust(&producer, slot, KeyHash::Remoting).await, "{message_type}");
        }
        assert_eq!(route(brokers.b.namesrv_addr(), Language::JAVA).await.order_topic_conf, None);
    }
}

#[tokio::test]
async fn no_producer_creates_the_topic_elsewhere_while_its_broker_is_down() {
    let b = Cluster::builder().set("brokerName", "broker-b").start().await.unwrap();
    let a = Cluster::builder().set("brokerName", "broker-a").set("namesrvAddr", b.namesrv_addr());
    let mut a = a.start().await.unwrap();
    Peer::new(a.broker_addr()).ok(topic(2, 6).field("attributes", "+message.type=FIFO")).await;
    route_is(&b, |route| route.queue_datas.len() == 1).await;
    a.stop_broker().await;
    until("the broker has left", async || route(b.namesrv_addr(), Language::JAVA).await.broker_datas.is_empty()).await;

    let proxy = proxy(b.namesrv_addr(), &[]);
    for address in [b.namesrv_addr().to_owned(), proxy.remoting_address().unwrap().to_string()] {
        assert_eq!(java_queues(&route(&address, Language::JAVA).await), [None, None]);
        assert_eq!(go_queues(&route(&address, Language::from_name("GO")).await), [None, None]);

        let client = raptormq_client::Client::connect(&address).await.unwrap();
        let producer = client.producer("writers").timeout(Duration::from_secs(5)).start().await.unwrap();
        assert!(producer.send(Message::new("T", "step")).await.is_err());
    }
    let query = Request::new(RequestCode::GET_TOPIC_CONFIG).field("topic", "T");
    assert_eq!(Peer::new(b.broker_addr()).rejected(query).await.0, ResponseCode::TOPIC_NOT_EXIST);
}

/// The name server of release 1.0.0 has saved which brokers have the topic, but not their queues.
#[tokio::test]
async fn an_upgraded_name_server_gives_no_partial_route() {
    let mut brokers = Brokers::start("FIFO").await;
    brokers
        .at_name_server(Request::new(RequestCode::DELETE_KV_CONFIG).field("namespace", FIFO_TOPICS).field("key", "T"))
        .await;
    brokers.b.stop_name_server().await;
    brokers.a.stop_broker().await;
    brokers.b.start_name_server().await.unwrap();

    let name_server = Peer::new(brokers.b.namesrv_addr());
    until("broker-b has registered", async || {
        let response = name_server.call(Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).field("topic", "T")).await;
        assert!(!response.is_success(), "{response:?}");
        response.remark.is_some_and(|remark| remark.contains("has yet to register"))
    })
    .await;

    brokers.a.restart_broker().await.unwrap();
    route_is(&brokers.b, |route| route.queue_datas.len() == 2).await;
}
