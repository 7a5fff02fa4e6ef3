//! Which proxies are advertised.

use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::json;
use raptormq_testkit::Impostor;

use super::*;
use crate::failover::{dledger_group, master};
use crate::receiving::take;

const NAMESPACE: &str = "RAPTORMQ_LOCAL_PROXIES";

async fn announcements(cluster: &Cluster) -> BTreeMap<String, String> {
    let request = Request::new(RequestCode::GET_KVLIST_BY_NAMESPACE).field("namespace", NAMESPACE);
    let response = Peer::new(cluster.namesrv_addr()).call(request).await;
    json::from_slice(&response.body).map(|KVTable { table }| table).unwrap_or_default()
}

async fn wait_for_announcement(cluster: &Cluster, node: &Node) {
    let port = format!(r#""grpcPort":{},"#, node.port());
    until("the announcement", async || {
        announcements(cluster).await.get(node.name).is_some_and(|text| text.contains(&port))
    })
    .await;
}

/// Asserts that `node` serves both brokers itself. Each query waits for a survey, so the later ones are up to date.
async fn assert_serves_both(node: &Node) {
    node.wait_for_ports(&[node.port(); 2]).await;
    for _ in 0..3 {
        assert_eq!(ports(route(&node.client(), "T").await.message_queues), [node.port(); 2]);
    }
}

#[tokio::test]
async fn a_proxy_without_the_key_keeps_its_clients_and_is_no_longer_advertised() {
    let cluster = name_server().await;
    let [a, mut b] = pair(&cluster, &[ADVERTISE, CREDENTIALS], "").await;

    b.start_proxy(&cluster, &[CREDENTIALS]);
    b.wait_for_ports(&[CLIENT_PORT; 2]).await;
    until("the withdrawal", async || !announcements(&cluster).await.contains_key(b.name)).await;
    assert_serves_both(&a).await;
}

#[tokio::test]
async fn brokers_alternate_in_the_same_order_at_every_proxy() {
    let cluster = name_server().await;
    let [a, b] = pair(&cluster, &[ADVERTISE], "").await;

    let queues = route(&a.client(), "T").await.message_queues;
    assert_eq!(queues, route(&b.client(), "T").await.message_queues);
    let names: Vec<_> = queues.into_iter().map(|queue| queue.broker.unwrap().name).collect();
    assert_eq!(names, [a.name, b.name, a.name, b.name]);
}

#[tokio::test]
async fn all_proxies_choose_the_same_proxy_for_a_broker_without_one() {
    let cluster = name_server().await;
    let [a, b] = pair(&cluster, &[ADVERTISE, CREDENTIALS], "").await;
    let c = Node::start(&cluster, "broker-c", &[]).await;
    for node in [&a, &b] {
        node.wait_for_ports(&[a.port(), b.port(), a.port()]).await;
    }

    until("broker-c has a message", async || {
        b.client().sent(plain("T", "any")).await;
        c.stored_in_total().await > 0
    })
    .await;
    assert_eq!(take(&a.client(), c.receive_request()).await.names, ["any:1"]);
}

#[tokio::test]
async fn a_frozen_proxy_is_not_advertised() {
    let cluster = name_server().await;
    let [a, mut b] = pair(&cluster, &[ADVERTISE, CREDENTIALS], "").await;
    let port = b.port();
    b.proxy = None;
    assert_serves_both(&a).await;

    // The kernel accepts connections for this listener, as for that of a frozen process.
    let _frozen = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    assert_serves_both(&a).await;
}

#[tokio::test]
async fn a_proxy_with_a_closed_port_or_other_security_settings_is_not_advertised() {
    let cluster = name_server().await;
    let [a, mut b] = pair(&cluster, &[ADVERTISE, CREDENTIALS], "").await;

    b.proxy = None;
    assert_serves_both(&a).await;

    b.start_proxy(&cluster, &[ADVERTISE, ("tls.server.mode", "disabled")]);
    wait_for_announcement(&cluster, &b).await;
    assert_serves_both(&a).await;

    b.stop().await;
    let mut open = Node::start(&cluster, b.name, &[("aclEnable", "false")]).await;
    open.start_proxy(&cluster, &[ADVERTISE]);
    wait_for_announcement(&cluster, &open).await;
    assert_serves_both(&a).await;
}

#[tokio::test]
async fn clients_continue_while_a_group_is_stopped_and_find_its_new_address() {
    for keys in [&[ADVERTISE][..], &[ADVERTISE, CREDENTIALS]] {
        let cluster = name_server().await;
        let [mut a, b] = pair(&cluster, keys, "").await;

        a.stop().await;
        for id in ["first", "second", "third"] {
            b.client().sent(plain("T", id)).await;
            assert_eq!(take(&b.client(), b.receive_request()).await.names, [format!("{id}:1")]);
        }

        let mut moved = Node::start(&cluster, a.name, &[]).await;
        moved.start_proxy(&cluster, keys);
        b.wait_for_ports(&[moved.port(), b.port()]).await;
    }
}

#[tokio::test]
async fn every_member_advertises_the_proxy_of_the_elected_master() {
    let (cluster, members) = dledger_group().await;
    let mut nodes = Vec::new();
    for broker in members {
        let mut node = Node { name: "broker-a", proxy: None, broker, _home: tempfile::tempdir().unwrap() };
        node.start_proxy(&cluster, &[ADVERTISE]);
        nodes.push(node);
    }
    let address = master(&cluster).await;
    let mut former = nodes.remove(nodes.iter().position(|node| node.broker.addr() == address).unwrap());
    for node in &nodes {
        node.wait_for_ports(&[former.port()]).await;
    }

    former.stop().await;
    let mut successor = None;
    until("a successor's announcement", async || {
        let announced = announcements(&cluster).await;
        successor = nodes.iter().position(|node| announced["broker-a"].contains(&node.broker.addr()));
        successor.is_some()
    })
    .await;

    let successor = &nodes[successor.unwrap()];
    for node in &nodes {
        node.wait_for_ports(&[successor.port()]).await;
    }
    successor.client().sent(plain("T", "after")).await;
}

#[tokio::test]
async fn a_name_server_that_restarts_empty_gets_the_announcements_again() {
    let mut cluster = name_server().await;
    let [a, b] = pair(&cluster, &[ADVERTISE], "").await;

    cluster.stop_name_server().await;
    assert_eq!(ports(route(&a.client(), "T").await.message_queues), [a.port(), b.port()]);

    std::fs::remove_dir_all(cluster.directory().join("namesrv")).unwrap();
    cluster.start_name_server().await.unwrap();
    for node in [&a, &b] {
        wait_for_announcement(&cluster, node).await;
        node.wait_for_ports(&[a.port(), b.port()]).await;
    }
}

#[tokio::test]
async fn an_invalid_announcement_is_replaced() {
    let cluster = name_server().await;
    let [a, b] = pair(&cluster, &[ADVERTISE], "").await;

    let put = Request::new(RequestCode::PUT_KV_CONFIG).field("namespace", NAMESPACE).field("key", b.name);
    Peer::new(cluster.namesrv_addr()).ok(put.field("value", "not JSON")).await;
    wait_for_announcement(&cluster, &b).await;
    a.wait_for_ports(&[a.port(), b.port()]).await;
}

#[tokio::test]
async fn the_requests_of_a_java_name_server_suffice() {
    const KNOWN: [RequestCode; 4] = [
        RequestCode::GET_ROUTEINFO_BY_TOPIC,
        RequestCode::GET_BROKER_CLUSTER_INFO,
        RequestCode::GET_KVLIST_BY_NAMESPACE,
        RequestCode::PUT_KV_CONFIG,
    ];
    let cluster = name_server().await;
    let java = Impostor::start(cluster.namesrv_addr(), |request| {
        if KNOWN.contains(&request.code) { None } else { Some(Response::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED)) }
    });
    let _nodes = pair(&cluster, &[ADVERTISE, ("namesrvAddr", &java.addr())], "").await;

    let writes = java.exchanges().into_iter().filter(|(request, _)| {
        request.fields.get("namespace") == Some(NAMESPACE) && request.code == RequestCode::PUT_KV_CONFIG
    });
    assert_eq!(writes.count(), 2);
}

#[tokio::test]
async fn a_proxy_without_credentials_directs_clients_to_a_topic_that_its_broker_lacks() {
    let cluster = name_server().await;
    let [a, b] = pair(&cluster, &[ADVERTISE], "").await;
    b.create_topic("U", "").await;

    let client = signed(&a.unsigned_client(), "operator", PASSWORD);
    until("the route", async || ports(route(&client, "U").await.message_queues) == [b.port()]).await;
    assert_eq!(ports(assignments(&client, "U").await), [b.port()]);
}
