//! A DLedger group as name servers and our client see it.

use std::collections::BTreeMap;

use raptormq_protocol::code::RequestCode;
use raptormq_protocol::json;
use raptormq_protocol::route::ClusterInfo;
use raptormq_remoting::Request;
use raptormq_testkit::{Cluster, Peer, free_broker_port};

use crate::common::{Inbox, client, numbered, until};

/// The addresses of the group by broker id, once it has a master and `count` members.
async fn registered(cluster: &Cluster, count: usize) -> BTreeMap<i64, String> {
    let (name_server, mut members) = (Peer::new(cluster.namesrv_addr()), BTreeMap::new());
    until("the group is registered", async || {
        let response = name_server.ok(Request::new(RequestCode::GET_BROKER_CLUSTER_INFO)).await;
        let mut info: ClusterInfo = json::from_slice(&response.body).unwrap();
        members = info.broker_addr_table.remove(cluster.broker_name()).unwrap_or_default().broker_addrs;
        members.len() == count && members.contains_key(&0)
    })
    .await;
    members
}

#[tokio::test]
async fn a_group_waits_for_the_old_master_to_stop_and_our_client_follows_its_switch() {
    let mut cluster = Cluster::start().await.unwrap();
    let peers = [0, 1, 2].map(|id| format!("n{id}-127.0.0.1:{}", free_broker_port())).join(";");
    let mut members = ["n0", "n1", "n2"].map(|id| Some(cluster.member(id, &peers).unwrap()));
    let addresses = members.each_ref().map(|member| member.as_ref().unwrap().addr());
    let rejection = Peer::new(&addresses[0]).rejected(Request::new(RequestCode::SEND_MESSAGE_V2)).await;
    assert_eq!(rejection.0.0, 14, "{rejection:?}");
    assert_eq!(registered(&cluster, 1).await[&0], cluster.broker_addr());

    cluster.stop_broker().await;
    let ids = registered(&cluster, 3).await;
    let master = addresses.iter().position(|address| *address == ids[&0]).unwrap();
    for (number, address) in addresses.iter().enumerate().filter(|(number, _)| *number != master) {
        assert_eq!(ids[&(number as i64 + 1)], *address);
    }
    let client = client(&cluster).await;
    let producer = client.producer("producers").start().await.unwrap();
    until("a send", async || producer.send(numbered("T", 0)).await.is_ok()).await;
    let mut inbox = Inbox::new();
    let _consumer = inbox.consume(&client, "g", "T").await;
    inbox.take(1).await;

    members[master] = None;
    assert_ne!(registered(&cluster, 2).await[&0], addresses[master]);
    until("a send to the next master", async || producer.send(numbered("T", 1)).await.is_ok()).await;
    until("it is delivered", async || inbox.take(1).await[0].body().ends_with(b"message 1")).await;
}
