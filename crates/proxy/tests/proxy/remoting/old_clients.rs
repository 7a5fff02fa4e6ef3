//! Clients that name no broker, in a cluster with two brokers.

use raptormq_protocol::body::ConsumerConnection;
use raptormq_protocol::code::{RequestCode as Code, ResponseCode};
use raptormq_protocol::command::Command;
use raptormq_protocol::frame::{self, FRAME_BYTES_MAX};
use raptormq_protocol::json;
use raptormq_protocol::route::TopicRouteData;
use raptormq_proxy::RunningProxy;
use raptormq_remoting::{Request, Response};
use raptormq_testkit::peer::{Pulled, pull_header};
use raptormq_testkit::{Cluster, Peer, TIMEOUT, raw};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{call_until, client, commit, half, heartbeat, route, second_broker, send, started};
use crate::ports::proxy;
use crate::support;

const GO_VERSION: i32 = 317;

/// A connection whose requests have the language and version of the Go client 2.1, unless `sender` is changed.
struct Go {
    sender: (&'static str, i32),
    stream: TcpStream,
    input: Vec<u8>,
    opaque: i32,
}

impl Go {
    async fn connect(proxy: &RunningProxy) -> Go {
        Go {
            sender: ("GO", GO_VERSION),
            stream: TcpStream::connect(proxy.remoting_address().unwrap()).await.unwrap(),
            input: Vec::new(),
            opaque: 0,
        }
    }

    /// Sends a request that must get no response: a later [`Go::call`] fails if it does.
    async fn begin(&mut self, request: &Request) {
        self.opaque += 1;
        let fields: serde_json::Map<_, _> =
            request.fields.iter().map(|(key, value)| (key.into(), value.into())).collect();
        let header = serde_json::json!({
            "code": request.code.0, "language": self.sender.0, "version": self.sender.1, "opaque": self.opaque, "flag": 0,
            "extFields": fields,
        });
        self.stream.write_all(&raw::frame(header.to_string().as_bytes(), &request.body)).await.unwrap();
    }

    async fn call(&mut self, request: Request) -> Response {
        self.begin(&request).await;
        loop {
            let Some(found) = frame::split(&self.input, FRAME_BYTES_MAX).unwrap() else {
                assert_ne!(timeout(TIMEOUT, self.stream.read_buf(&mut self.input)).await.unwrap().unwrap(), 0);
                continue;
            };
            let (bytes, mut scratch) = (self.input.drain(..found.len()).collect::<Vec<_>>(), Vec::new());
            let command = Command::decode(&bytes, &found, &mut scratch).unwrap();
            if command.is_response() {
                assert_eq!(command.opaque, self.opaque, "a response to an earlier request: {:?}", command.remark);
                let response = Response::new(ResponseCode(command.code)).body(command.body.to_vec());
                return command.fields.iter().fold(response, |response, (key, value)| response.field(key, value));
            }
        }
    }
}

fn pull(topic: &str) -> Request {
    Request::new(Code::PULL_MESSAGE).header(&pull_header("G", topic))
}

/// Sends the first message of a broker back for retry.
fn send_back(topic: &str) -> Request {
    let fields =
        [("group", "G"), ("offset", "0"), ("delayLevel", "1"), ("originTopic", topic), ("maxReconsumeTimes", "16")];
    fields.iter().fold(Request::new(Code::CONSUMER_SEND_MSG_BACK), |request, (key, value)| request.field(key, value))
}

fn brokers_in(route: &Response) -> Vec<String> {
    let route: TopicRouteData = json::from_slice(&route.body).unwrap_or_default();
    route.queue_datas.into_iter().map(|queues| queues.broker_name).collect()
}

#[tokio::test]
async fn a_retry_is_stored_and_read_once_at_the_broker_of_the_groups_topic() {
    let (cluster, proxy) = started(&[("topicRouteServiceCacheRefreshSeconds", "1")]).await;
    let second = second_broker(&cluster, &proxy, &[]).await;
    let (mut go, mut routes, java) = (Go::connect(&proxy).await, Go::connect(&proxy).await, client(&proxy));
    assert!(go.call(heartbeat("go", &["U"])).await.is_success());
    java.ok(send("T").body("of the first broker")).await;
    java.ok(send("U")).await;
    call_until(&java, route("%RETRY%G"), |route| brokers_in(route).len() == 2).await;
    assert_eq!(brokers_in(&routes.call(route("%RETRY%G")).await), ["broker-b"]);

    assert!(go.call(send_back("U")).await.is_success());
    support::until("the retry", async || go.call(pull("%RETRY%G")).await.is_success()).await;
    assert_eq!(Pulled::of(go.call(pull("%RETRY%G")).await).texts(), ["text"]);

    let members = Request::new(Code::GET_CONSUMER_CONNECTION_LIST).field("consumerGroup", "G");
    let members: ConsumerConnection = json::from_slice(&Peer::new(second.addr()).ok(members).await.body).unwrap();
    let member = &members.connection_set[0];
    assert_eq!((member.version, &member.client_addr), (GO_VERSION, &go.stream.local_addr().unwrap().to_string()));

    drop(go);
    support::until("no route without members", async || {
        routes.call(route("%RETRY%G")).await.code == ResponseCode::TOPIC_NOT_EXIST
    })
    .await;
}

#[tokio::test]
async fn a_go_consumer_gets_no_response_to_a_retry_that_is_not_stored() {
    let (cluster, proxy) = started(&[]).await;
    let _second = second_broker(&cluster, &proxy, &[]).await;
    let (mut go, java) = (Go::connect(&proxy).await, client(&proxy));
    java.ok(send("T")).await;
    // It could not pull the retries of two brokers.
    assert!(go.call(heartbeat("go", &["T", "U"])).await.is_success());
    java.ok(heartbeat("java", &["T", "U"])).await;
    for (request, code) in [
        (send_back("T"), ResponseCode::VERSION_NOT_SUPPORTED),
        (send_back("T").field("bname", "unknown"), ResponseCode::SYSTEM_ERROR),
    ] {
        go.begin(&request).await;
        assert_eq!(java.rejected(request).await.0, code);
        assert_eq!(Pulled::of(go.call(pull("T")).await).texts(), ["text"]);
    }
}

#[tokio::test]
async fn a_retry_waits_for_its_broker_and_never_goes_to_the_other() {
    let (mut cluster, proxy) = started(&[]).await;
    let second = second_broker(&cluster, &proxy, &[]).await;
    let peer = client(&proxy);
    peer.ok(heartbeat("old", &["T"])).await;
    peer.ok(send("T")).await;
    peer.ok(send("U")).await;
    cluster.stop_broker().await;
    let sent_back = peer.begin(&send_back("T")).await;
    cluster.restart_broker().await.unwrap();
    if !sent_back.await.unwrap().is_success() {
        // The restart took longer than a request stays suspended.
        call_until(&peer, send_back("T"), Response::is_success).await;
    }
    call_until(&peer, pull("%RETRY%G"), Response::is_success).await;
    assert_eq!(Peer::new(second.addr()).max_offset("SCHEDULE_TOPIC_XXXX", 0).await, 0);
}

/// The half messages of both brokers have the same offsets and the same producer group.
#[tokio::test]
async fn a_commit_finds_its_broker_also_through_another_proxy() {
    let (cluster, first) = started(&[("enableTopicMessageTypeCheck", "false")]).await;
    let (second, peer) = (second_broker(&cluster, &first, &[]).await, client(&first));
    let (at_a, at_b) = (peer.ok(half("T")).await, peer.ok(half("U")).await);
    let (broker_a, broker_b) = (Peer::new(cluster.broker_addr()), Peer::new(second.addr()));

    let other = proxy(cluster.namesrv_addr(), &[]);
    let elsewhere = client(&other);
    elsewhere.oneway(&commit(at_b.fields.get("queueOffset").unwrap(), "0")).await;
    support::until("the commit at broker-b", async || broker_b.max_offset("U", 0).await == 1).await;
    assert_eq!(broker_a.max_offset("T", 0).await, 0);
    peer.oneway(&commit(at_a.fields.get("queueOffset").unwrap(), "0")).await;
    support::until("the commit at broker-a", async || broker_a.max_offset("T", 0).await == 1).await;
}

#[tokio::test]
async fn the_response_to_a_check_finds_its_broker_on_another_connection() {
    let cluster = Cluster::builder().set("brokerName", "broker-a").start().await.unwrap();
    let proxy = proxy(cluster.namesrv_addr(), &[("enableTopicMessageTypeCheck", "false")]);
    let checks = [("transactionCheckInterval", "300"), ("transactionTimeOut", "1"), ("transactionCheckMax", "1000")];
    let (second, peer, other) = (second_broker(&cluster, &proxy, &checks).await, client(&proxy), client(&proxy));
    peer.ok(heartbeat("old", &[])).await;
    peer.ok(half("U")).await;
    let check = peer.notice().await;
    other.oneway(&commit(check.field("tranStateTableOffset").unwrap(), check.field("commitLogOffset").unwrap())).await;
    let broker = Peer::new(second.addr());
    support::until("the commit", async || broker.max_offset("U", 0).await == 1).await;
}

#[tokio::test]
async fn a_failed_offset_query_is_not_reported_to_a_client_that_would_skip_its_backlog() {
    let (_cluster, proxy) = started(&[]).await;
    let (mut old, new) = (Go { sender: ("JAVA", 409), ..Go::connect(&proxy).await }, client(&proxy));
    let query = |topic: &str, broker: &str| {
        let request = Request::new(Code::QUERY_CONSUMER_OFFSET).field("consumerGroup", "G").field("queueId", "0");
        request.field("topic", topic).field("bname", broker)
    };
    old.begin(&query("T", "unknown")).await;
    assert_eq!(new.rejected(query("T", "unknown")).await.0, ResponseCode::SYSTEM_ERROR);
    assert_eq!(old.call(query("T", "broker-a")).await.code, ResponseCode::SUCCESS);
    assert_eq!(old.call(query("Missing", "broker-a")).await.code, ResponseCode::QUERY_NOT_FOUND);
}
