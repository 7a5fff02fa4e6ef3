//! Remoting clients while a broker restarts, is replaced, or does not respond.

use raptormq_protocol::body::GetConsumerListByGroupResponseBody;
use raptormq_protocol::code::{RequestCode as Code, ResponseCode};
use raptormq_protocol::header::PullMessageRequestHeader;
use raptormq_protocol::json;
use raptormq_remoting::{Request, Response};
use raptormq_testkit::Peer;
use raptormq_testkit::peer::{Pulled, long_poll_header, pull_header};

use super::{call_until, client, heartbeat, long_poll, second_broker, send, started};

fn members() -> Request {
    Request::new(Code::GET_CONSUMER_LIST_BY_GROUP).field("consumerGroup", "G")
}

fn ids(response: &Response) -> Vec<String> {
    let mut list: GetConsumerListByGroupResponseBody = json::from_slice(&response.body).unwrap_or_default();
    list.consumer_id_list.sort();
    list.consumer_id_list
}

/// A pull as a push consumer sends it, which relies on the subscription in its heartbeat.
fn bare_pull() -> Request {
    let header = PullMessageRequestHeader { sys_flag: 0, subscription: None, ..pull_header("G", "T") };
    Request::new(Code::PULL_MESSAGE).header(&header).field("bname", "broker-a")
}

#[tokio::test]
async fn a_restarted_broker_knows_the_clients_without_their_next_heartbeat() {
    let (mut cluster, proxy) = started(&[]).await;
    let [busy, idle, gone] = [(); 3].map(|()| client(&proxy));
    for (peer, id) in [(&busy, "busy"), (&idle, "idle"), (&gone, "gone")] {
        call_until(peer, heartbeat(id, &["T"]), Response::is_success).await;
    }
    gone.ok(Request::new(Code::UNREGISTER_CLIENT).field("clientID", "gone").field("consumerGroup", "G")).await;
    busy.ok(send("T")).await;
    cluster.stop_broker().await;
    cluster.restart_broker().await.unwrap();

    let pulled = call_until(&busy, bare_pull(), |response| response.code != ResponseCode::SYSTEM_ERROR).await;
    assert_eq!(Pulled::of(pulled).texts(), ["text"]);
    let broker = Peer::new(cluster.broker_addr());
    let producers = Request::new(Code::GET_PRODUCER_CONNECTION_LIST).field("producerGroup", "P");
    let has_all = |response: &Response| String::from_utf8_lossy(&response.body).matches("clientId").count() == 3;
    call_until(&broker, producers, has_all).await;
    assert_eq!(ids(&call_until(&busy, members(), Response::is_success).await), ["busy", "idle"]);
}

#[tokio::test]
async fn a_broker_that_the_name_servers_do_not_list_yet_is_still_queried_for_members() {
    let (cluster, proxy) = started(&[]).await;
    let peer = client(&proxy);
    call_until(&peer, heartbeat("member", &["T"]), Response::is_success).await;
    let fields = [
        ("brokerName", "broker-a"),
        ("brokerAddr", cluster.broker_addr()),
        ("clusterName", "DefaultCluster"),
        ("brokerId", "0"),
    ];
    let unregister =
        fields.iter().fold(Request::new(Code::UNREGISTER_BROKER), |all, (key, value)| all.field(key, value));
    let (names, unnamed) = (Peer::new(cluster.namesrv_addr()), Request::new(Code::GET_MAX_OFFSET));
    crate::support::until("the proxy sees no broker", async || {
        names.ok(unregister.clone()).await;
        peer.call(unnamed.clone()).await.code == ResponseCode::VERSION_NOT_SUPPORTED
    })
    .await;
    assert_eq!(ids(&peer.ok(members()).await), ["member"]);
}

#[tokio::test]
async fn a_promoted_slave_gets_the_suspended_requests_and_the_idle_clients() {
    let (mut cluster, proxy) = started(&[]).await;
    let slave = cluster.slave(1, &[]).await.unwrap();
    let (producer, idle, promoted) = (client(&proxy), client(&proxy), Peer::new(slave.addr()));
    call_until(&idle, heartbeat("idle", &["T"]), Response::is_success).await;
    call_until(&promoted, Request::new(Code::GET_TOPIC_CONFIG).field("topic", "T"), Response::is_success).await;
    call_until(&producer, send("T"), Response::is_success).await;
    cluster.stop_broker().await;

    let sent = producer.begin(&send("T")).await;
    promoted.ok(Request::new(Code::UPDATE_BROKER_CONFIG).body("brokerRole=ASYNC_MASTER\nbrokerId=0")).await;
    let sent = sent.await.unwrap();
    assert!(sent.is_success(), "{sent:?}");
    call_until(&promoted, members(), |response| ids(response) == ["idle"]).await;
}

/// Long polls stand in for requests that a hung broker does not respond to: they occupy their permits in the same way.
#[tokio::test]
async fn requests_that_wait_at_one_broker_leave_capacity_for_the_other() {
    let (cluster, proxy) = started(&[("remotingPullThreadPoolQueueCapacity", "8")]).await;
    let (_second, peer) = (second_broker(&cluster, &proxy, &[]).await, client(&proxy));
    let waiting =
        Request::new(Code::PULL_MESSAGE).header(&long_poll_header("G", "U", 120_000)).field("bname", "broker-b");
    let mut suspended = Vec::new();
    for _ in 0..6 {
        suspended.push(peer.begin(&waiting).await);
        // A round trip, so that the pull has reached its broker before the next one is sent.
        peer.ok(Request::new(Code::GET_MAX_OFFSET).field("topic", "U").field("queueId", "0")).await;
    }
    let (code, remark) = peer.rejected(waiting).await;
    assert!(code == ResponseCode::SYSTEM_BUSY && remark.contains("broker-b"), "{code} {remark}");
    peer.ok(send("T")).await;
    assert_eq!(Pulled::of(peer.call(long_poll()).await).texts(), ["text"]);
}
