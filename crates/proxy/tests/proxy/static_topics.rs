//! Clients of the proxy and a static topic with one logical queue, which moves from broker-a to broker-b.

use raptormq_grpc as pb;
use raptormq_protocol::body::TopicConfig;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::json;
use raptormq_protocol::route::TopicRouteData;
use raptormq_remoting::Request;
use raptormq_testkit::peer::{self, Pulled};
use raptormq_testkit::{Peer, Slave, until};

use crate::failover::route_is;
use crate::support::*;

const LOGICAL: &str = "__syslo__global__";

/// Gives a broker the mapping. The queue is broker-a's physical queue 1, and from `moved_at` broker-b's queue 1.
fn update(broker: &str, epoch: i64, moved_at: Option<i64>) -> Request {
    let config = TopicConfig { topic_name: "T".into(), read_queue_nums: 2, write_queue_nums: 2, ..Default::default() };
    let next = moved_at.map(|offset| format!(r#",{{"bname":"broker-b","queueId":1,"gen":1,"logicOffset":{offset}}}"#));
    let items = format!(r#"[{{"bname":"broker-a","queueId":1}}{}]"#, next.unwrap_or_default());
    let mapping =
        format!(r#"{{"topic":"T","bname":"{broker}","epoch":{epoch},"totalQueues":1,"hostedQueues":{{0:{items}}}}}"#);
    let mut request = peer::topic_request(&config).body(mapping);
    request.code = RequestCode::UPDATE_AND_CREATE_STATIC_TOPIC;
    request
}

async fn two_brokers() -> (Fixture, Slave, Peer) {
    let fixture = Fixture::with(Mode::Cluster, &[], &[]).await;
    let other = fixture.cluster.slave(0, &[("brokerRole", "ASYNC_MASTER"), ("brokerName", "broker-b")]).await.unwrap();
    let peer = Peer::new(other.addr());
    peer.ok(update("broker-b", 1, None)).await;
    fixture.admin(update("broker-a", 1, None)).await;
    route_is(&fixture.cluster, |route| route.queue_datas.len() == 2 && route.leader_of(0).is_some()).await;
    (fixture, other, peer)
}

#[tokio::test]
async fn a_grpc_send_waits_for_the_new_leader() {
    let (fixture, _other, peer) = two_brokers().await;
    let client = fixture.client("c");
    for (id, offset) in [("first", 0), ("second", 1)] {
        assert_eq!(client.sent(plain("T", id)).await.offset, offset);
    }
    fixture.admin(update("broker-a", 2, Some(-1))).await;
    let send = until("the message is stored", async || {
        let response = client.send([plain("T", "third")]).await;
        // The proxy's timeout may pass on a busy machine.
        let is_late = response.status.as_ref().unwrap().message.contains("has no leader");
        assert!(is_late || response.entries[0].offset == 10_000, "{response:?}");
        code(response.status) == pb::Code::Ok as i32
    });
    tokio::join!(send, peer.ok(update("broker-b", 2, Some(10_000))));
    assert_eq!(peer.max_offset("T", 0).await, 10_001);
}

#[tokio::test]
async fn remoting_requests_for_a_logical_queue_reach_its_leader() {
    let (fixture, _other, peer) = two_brokers().await;
    Peer::new(fixture.cluster.broker_addr()).send("T", 0, "old").await;
    fixture.admin(update("broker-a", 2, Some(-1))).await;
    peer.ok(update("broker-b", 2, Some(10_000))).await;
    let proxy = crate::ports::proxy(fixture.cluster.namesrv_addr(), &[]);
    let client = Peer::new(proxy.remoting_address().unwrap().to_string());
    let about = |code| Request::new(code).field("topic", "T").field("queueId", "0").field("bname", LOGICAL);
    until("the proxy knows the leader", async || {
        client.call(about(RequestCode::GET_MAX_OFFSET)).await.fields.get("offset") == Some("10000")
    })
    .await;
    let pull = Request::new(RequestCode::PULL_MESSAGE).header(&peer::pull_header("G", "T")).field("bname", LOGICAL);
    let mut pulled = None;
    until("the pull succeeds", async || pulled.insert(client.call(pull.clone()).await).is_success()).await;
    assert_eq!(Pulled::of(pulled.unwrap()).texts(), ["old"]);

    let queue = format!(r#"{{"topic":"T","brokerName":"{LOGICAL}","queueId":0}}"#);
    let lock = |id| {
        let body = format!(r#"{{"clientId":"{id}","consumerGroup":"G","mqSet":[{queue}]}}"#);
        Request::new(RequestCode::LOCK_BATCH_MQ).body(body)
    };
    assert!(String::from_utf8_lossy(&client.ok(lock("first")).await.body).contains(LOGICAL));
    assert!(!String::from_utf8_lossy(&peer.ok(lock("second")).await.body).contains(LOGICAL));
}

/// A name server that has just restarted lists no broker either.
#[tokio::test]
async fn a_route_whose_brokers_have_just_left_stays_static() {
    let (mut fixture, mut other, _) = two_brokers().await;
    let proxy = crate::ports::proxy(fixture.cluster.namesrv_addr(), &[]);
    let client = Peer::new(proxy.remoting_address().unwrap().to_string());
    let query = Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).field("topic", "T");
    client.ok(query.clone()).await;
    other.stop().await;
    fixture.cluster.stop_broker().await;
    until("the proxy gives up the route", async || {
        let response = client.call(query.clone()).await;
        if response.is_success() {
            let route: TopicRouteData = json::from_slice(&response.body).unwrap();
            assert!(route.topic_queue_mapping_by_broker.is_some(), "{route:?}");
        }
        response.code == ResponseCode::TOPIC_NOT_EXIST
    })
    .await;
}

#[tokio::test]
async fn a_local_proxy_does_not_guess_the_queues_of_a_static_or_compacted_topic() {
    let (mut fixture, _other, _) = two_brokers().await;
    let config = TopicConfig { topic_name: "C".into(), read_queue_nums: 1, write_queue_nums: 1, ..Default::default() };
    fixture.broker.ok(peer::topic_request(&config).field("attributes", "+cleanup.policy=COMPACTION")).await;
    fixture.cluster.stop_name_server().await;
    let proxy = proxy(&fixture.cluster, Mode::Local, &[]);
    let client = Client::new(&proxy, "c");
    for topic in ["T", "C"] {
        let keyed = message(topic, "x", |system| system.keys = vec!["k".to_owned()]);
        let status = client.send([keyed]).await.status.unwrap();
        assert!(status.message.contains("no name server reports the brokers"), "{status:?}");
    }
}
