//! Brokers at which the parent or the group lacks its attribute.

use super::*;

#[tokio::test]
async fn a_message_is_rejected_until_the_parent_has_its_type_at_that_broker() {
    let fixture = lite_fixture(Mode::Cluster, &[], &[]).await;
    let second = fixture.cluster.slave(0, &[("brokerRole", "ASYNC_MASTER"), ("brokerName", "broker-b")]).await.unwrap();
    let (peer, client) = (Peer::new(second.addr()), fixture.client("c"));
    let plain =
        TopicConfig { topic_name: "T".into(), read_queue_nums: 1, write_queue_nums: 1, perm: 6, ..Default::default() };
    peer.ok(peer::topic_request(&plain)).await;
    route_is(&fixture.cluster, |route| route.queue_datas.len() == 2).await;
    let far = (0..).map(|number| format!("session-{number}")).find(|name| jump_hash(java_hash(name), 2) == 1).unwrap();
    assert_eq!(code(client.send([lite(&far, "lost")]).await.status), 40014);
    set_up(&peer, &[]).await;
    raptormq_testkit::until("a send succeeds", async || code(client.send([lite(&far, "m")]).await.status) == 20000)
        .await;
    synced(&client, CompleteAdd, &[&far]).await;
    assert_eq!(consume(&client).await, ["m:1"]);
}

#[tokio::test]
async fn a_group_that_is_bound_at_any_broker_gets_no_ordinary_pop() {
    let fixture = fixture(Mode::Cluster, &[]).await;
    fixture.broker.ok(parent_request()).await;
    let second = fixture.cluster.slave(0, &[("brokerRole", "ASYNC_MASTER"), ("brokerName", "broker-b")]).await.unwrap();
    set_up(&Peer::new(second.addr()), &[]).await;
    route_is(&fixture.cluster, |route| route.queue_datas.len() == 2).await;
    // As after a restart of the proxy, the receive is the client's first call. The first broker rejects a lite pop.
    let request = receive_request(|request| request.long_polling_timeout = Some(pb::duration(0)));
    assert_eq!(receive(&fixture.client("c"), request).await.code, 40000);
}

#[tokio::test]
async fn a_lite_consumer_whose_group_is_not_bound_gets_no_ordinary_pop() {
    let fixture = fixture(Mode::Local, &[]).await;
    fixture.broker.ok(parent_request()).await;
    let client = fixture.client("c");
    assert_eq!(sync(&client, sync_request(CompleteAdd, &["alice"])).await.code, 40003);
    client.sent(lite("bob", "for-bob")).await;
    assert_eq!(client.receive("G", "T").await.0, 40003);
}
