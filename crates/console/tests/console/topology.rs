//! Replica groups, and proxies with their clients.

use raptormq_protocol::body::{ClientOrigin, ProxyInfo};
use raptormq_protocol::heartbeat::{HeartbeatData, ProducerData};
use raptormq_testkit::peer::{consumer_data, heartbeat_request};
use raptormq_testkit::{Cluster, Impostor, Peer, free_broker_port, until};
use serde_json::{Value, json};

use crate::support::{Caller, TestConsole, column, row};

/// Waits until the members of the only replica group have these roles and states, and returns the group.
pub(crate) async fn members(caller: &Caller, expected: Value) -> Value {
    let described = |member: &Value| json!([member["role"], member["state"], member["inSync"]]);
    let is_expected = |all: &Value| {
        all["rows"][0]["members"].as_array().is_some_and(|all| Value::from_iter(all.iter().map(described)) == expected)
    };
    caller.until("replicas", is_expected).await["rows"][0].take()
}

pub(crate) async fn finding(caller: &Caller, kind: &str) -> Value {
    let find = |all: &Value| all["findings"].as_array()?.iter().find(|finding| finding["kind"] == kind).cloned();
    find(&caller.until("overview", |all| find(all).is_some()).await).unwrap()
}

#[tokio::test]
async fn a_slave_that_does_not_replicate_is_out_of_sync_with_its_lag() {
    let cluster = Cluster::builder().set("totalReplicas", "3").start().await.unwrap();
    // The master is unaware of this secret, so the slave never gets its log.
    let _slave = cluster.slave(1, &[("haSharedSecret", "a secret of the slave alone")]).await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    master.create_topic("T", 1).await;
    master.send("T", 0, vec![0; 1000]).await;
    let site = TestConsole::start(&cluster, |_| {});
    let caller = site.caller();
    let group =
        members(&caller, json!([["master", "up", null], ["slave", "up", false], [null, "missing", null]])).await;
    assert!(group["members"][1]["lagBytes"].as_i64() > Some(1000), "{group}");
    assert_eq!(finding(&caller, "slaveOutOfSync").await["detail"], group["members"][1]["address"]);
    assert_eq!(finding(&caller, "membersMissing").await["value"], 1);
}

#[tokio::test]
async fn a_slave_is_in_sync_and_then_acts_as_master() {
    let acting = ("enableSlaveActingMaster", "true");
    let builder = Cluster::builder().set(acting.0, acting.1).set_namesrv("supportActingMaster", "true");
    let mut cluster = builder.start().await.unwrap();
    let _slave = cluster.slave(1, &[acting]).await.unwrap();
    let site = TestConsole::start(&cluster, |_| {});
    let caller = site.caller();
    let group = members(&caller, json!([["master", "up", null], ["slave", "up", true]])).await;
    assert!(group["dledger"] == false && group["members"][1]["lagBytes"] == 0, "{group}");
    cluster.stop_broker().await;
    members(&caller, json!([["master", "down", null], ["actingMaster", "up", null]])).await;
    finding(&caller, "noMaster").await;
    let overview = caller.get("overview").await;
    assert!(overview["inRate"].is_null() && overview["lag"] == 0, "{overview}");
}

#[tokio::test]
async fn the_old_leader_is_missing_after_an_election() {
    let mut cluster = Cluster::start().await.unwrap();
    cluster.stop_broker().await;
    let peers = [0, 1, 2].map(|id| format!("n{id}-127.0.0.1:{}", free_broker_port())).join(";");
    let mut brokers = Vec::from(["n0", "n1", "n2"].map(|id| cluster.member(id, &peers).unwrap()));
    let site = TestConsole::start(&cluster, |_| {});
    let caller = site.caller();
    let (leader, follower) = (json!(["leader", "up", null]), json!(["follower", "up", true]));
    let before = members(&caller, json!([leader, follower, follower])).await;
    brokers.retain(|broker| before["members"][0]["address"] != broker.addr());
    // On a stalled machine, it may have become a follower just before. That one is shown as down until it is forgotten.
    let forget = json!({ "address": before["members"][0]["address"] });
    caller.until("replicas", |all| all["rows"][0]["epoch"].as_i64() > before["epoch"].as_i64()).await;
    until("it is gone", async || caller.post("broker/forget", forget.clone()).await["error"]["code"] == "notFound")
        .await;
    let after = members(&caller, json!([leader, follower, [null, "missing", null]])).await;
    assert!(after["dledger"] == true && after["epoch"].as_i64() > before["epoch"].as_i64(), "{before} {after}");
    let old_leader = before["members"][0]["peer"].as_str().unwrap();
    assert_eq!(after["members"][2]["peer"], old_leader);
    assert!(finding(&caller, "membersMissing").await["detail"].as_str().unwrap().starts_with(old_leader));
}

#[tokio::test]
async fn announced_proxies_and_their_clients_are_listed_but_never_contacted() {
    let cluster = Cluster::start().await.unwrap();
    let (proxy, announced) = (Peer::new(cluster.broker_addr()), Impostor::start("", |_| None));
    let address = announced.addr();
    let port: u16 = address.rsplit_once(':').unwrap().1.parse().unwrap();
    let info = json!({ "id": "p", "name": "edge", "grpcPort": port, "remotingPort": port }).to_string();
    proxy.ok(heartbeat_request(&HeartbeatData::default()).field(ProxyInfo::FIELD, &info)).await;
    let producers = ["T", "_INNER_TRACE_PRODUCER-app-PRODUCE-1"].map(|name| ProducerData { group_name: name.into() });
    let client = HeartbeatData {
        client_id: "app".into(),
        producer_data_set: producers.into(),
        consumer_data_set: vec![consumer_data("G", "T", "*")],
        ..HeartbeatData::default()
    };
    let origin = json!({ "proxyId": "p", "sdkLanguage": "GOLANG", "sdkVersion": "v5.1.2" }).to_string();
    let request = heartbeat_request(&client).field("proxied", "true").field("proxiedAddress", "192.0.2.7:5000");
    proxy.ok(request.field(ClientOrigin::FIELD, &origin)).await;

    let site = TestConsole::start(&cluster, |_| {});
    let caller = site.caller();
    let listed = &caller.get("proxies").await["rows"][0];
    assert!(listed["name"] == "edge" && listed["grpcAddress"] == address && listed["grpcClients"] == 1, "{listed}");
    let via = json!({ "grpc": true, "proxy": address, "sdkLanguage": "GOLANG", "sdkVersion": "v5.1.2" });
    let clients = &caller.get("clients").await["rows"];
    assert_eq!(column(clients, "via"), vec![via.clone(); 3]);
    assert_eq!(column(clients, "internal"), [false, true, false]);
    assert_eq!(caller.get("group?group=G").await["clients"][0]["via"], via);
    assert_eq!(row(&caller.get("groups").await, "G")["grpc"], true);
    assert_eq!(caller.get(&format!("group?group=G&proxy={address}")).await["error"]["code"], "notFound");

    proxy.leave();
    caller.until("proxies", |all| all["rows"][0].is_null()).await;
    assert!(announced.exchanges().is_empty());
}

#[tokio::test]
async fn a_retired_group_is_not_reported_as_down() {
    let mut cluster = Cluster::start().await.unwrap();
    let site = TestConsole::start(&cluster, |_| {});
    let caller = site.caller();
    caller.until("replicas", |all| all["rows"][0]["members"][0]["state"] == "up").await;
    cluster.stop_broker().await;
    let client = raptormq_client::Client::connect(cluster.namesrv_addr()).await.unwrap();
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis().to_string();
    client.admin().put_kv_config("RETIRED_BROKERS", cluster.broker_name(), &now_ms).await.unwrap();
    caller.until("replicas", |all| all["rows"] == json!([])).await;
}
