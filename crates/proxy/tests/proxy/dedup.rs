//! Retries of gRPC clients to a topic with a deduplication window on two brokers.

use raptormq_grpc as pb;
use raptormq_protocol::body::TopicConfig;
use raptormq_testkit::{Peer, Slave, peer};

use crate::failover::route_is;
use crate::support::*;

/// Starts `broker-b`, and gives `T` a window on both brokers.
async fn two_brokers() -> (Fixture, Slave, [Peer; 2]) {
    let fixture = Fixture::with(Mode::Cluster, &[], &[]).await;
    let other = fixture.cluster.slave(0, &[("brokerRole", "ASYNC_MASTER"), ("brokerName", "broker-b")]).await.unwrap();
    let peers = [Peer::new(fixture.cluster.broker_addr()), Peer::new(other.addr())];
    let config = TopicConfig { topic_name: "T".into(), read_queue_nums: 1, write_queue_nums: 1, ..Default::default() };
    for peer in &peers {
        peer.ok(peer::topic_request(&config).field("attributes", "+dedup.window.seconds=3600")).await;
    }
    route_is(&fixture.cluster, |route| route.queue_datas.len() == 2).await;
    (fixture, other, peers)
}

async fn offsets(client: &Client, ids: &[String]) -> Vec<i64> {
    let response = client.send(ids.iter().map(|id| plain("T", id)).collect::<Vec<pb::Message>>()).await;
    assert_eq!(code(response.status), 20000);
    response.entries.iter().map(|entry| entry.offset).collect()
}

#[tokio::test]
async fn a_retry_through_any_proxy_reaches_the_broker_of_the_first_attempt() {
    let (fixture, _other, peers) = two_brokers().await;
    let second = proxy(&fixture.cluster, Mode::Cluster, &[("enableTopicMessageTypeCheck", "false")]);
    let clients = [fixture.client("c"), fixture.client("c"), Client::new(&second, "c")];
    for number in 0..20 {
        // Every other send is a batch.
        let ids = Vec::from_iter((0..=number % 2).map(|index| format!("{number}-{index}")));
        let first = offsets(&clients[0], &ids).await;
        for client in &clients[1..] {
            assert_eq!(offsets(client, &ids).await, first);
        }
    }
    let stored = [peers[0].max_offset("T", 0).await, peers[1].max_offset("T", 0).await];
    assert!(stored[0] > 0 && stored[1] > 0 && stored[0] + stored[1] == 30, "{stored:?}");
}

#[tokio::test]
async fn messages_move_when_their_broker_stays_down() {
    let (fixture, mut other, peers) = two_brokers().await;
    let client = fixture.client("c").with("grpc-timeout", "60S");
    offsets(&client, &["first".to_owned()]).await;
    let before = peers[0].max_offset("T", 0).await;
    other.stop().await;
    for number in 0..20 {
        offsets(&client, &[number.to_string()]).await;
    }
    assert_eq!(peers[0].max_offset("T", 0).await, before + 20);
}
