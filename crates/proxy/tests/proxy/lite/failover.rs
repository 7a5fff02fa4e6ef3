//! Subscriptions outlast brokers and proxies, although no client here repeats them.

use super::*;
use crate::failover::{dledger_group, master};

#[tokio::test]
async fn a_restarted_broker_gets_the_subscriptions_of_a_waiting_receive() {
    for action in [CompleteAdd, PartialAdd] {
        let mut fixture = lite_fixture(Mode::Cluster, &[], &[]).await;
        let client = fixture.client("c");
        synced(&client, action, &["a", "gone"]).await;
        synced(&client, PartialRemove, &["gone"]).await;
        assert_nothing_arrives(&client).await;
        let restart = async {
            // A round trip, so that the receive has reached the proxy.
            client.heartbeat().await;
            fixture.cluster.restart_broker().await.unwrap();
            client.send([lite("gone", "x"), lite("a", "a0")]).await
        };
        let (names, _) = tokio::join!(Box::pin(consume(&client)), Box::pin(restart));
        assert_eq!(names, ["a0:1"], "{action:?}");
    }
}

#[tokio::test]
async fn a_broker_that_has_forgotten_a_client_gets_its_subscriptions_again() {
    let fixture = lite_fixture(Mode::Local, &[], &[]).await;
    let client = fixture.client("c");
    synced(&client, CompleteAdd, &["a"]).await;
    client.sent(lite("a", "a0")).await;
    let body = r#"{"subscriptionSet":[{"action":"COMPLETE_REMOVE","clientId":"c","group":"G","topic":"T"}]}"#;
    fixture.broker.ok(Request::new(RequestCode::LITE_SUBSCRIPTION_CTL).body(body)).await;
    assert_eq!(receive(&client, push_request()).await.names, ["a0:1"]);
}

#[tokio::test]
async fn an_elected_master_gets_the_subscriptions() {
    let (cluster, mut members) = dledger_group().await;
    let old = master(&cluster).await;
    set_up(&Peer::new(old.clone()), &[]).await;
    let proxy = proxy(&cluster, Mode::Cluster, &[]);
    let client = Client::new(&proxy, "c");
    synced(&client, CompleteAdd, &["a"]).await;
    let stop = async {
        members.iter_mut().find(|member| member.addr() == old).unwrap().stop().await;
        client.sent(lite("a", "a0")).await
    };
    let (got, _) = tokio::join!(take(&client, push_request()), Box::pin(stop));
    assert_eq!(got.names, ["a0:1"]);
}

#[tokio::test]
async fn a_client_that_moves_to_another_proxy_keeps_subscriptions_and_handles() {
    let mut fixture = lite_fixture(Mode::Cluster, &[], &[]).await;
    let client = fixture.client("c");
    let _stream = client.exchange_settings(lite_settings("T")).await;
    synced(&client, CompleteAdd, &["a"]).await;
    client.sent(lite("a", "a0")).await;
    let got = take(&client, push_request()).await;
    fixture.proxy = proxy(&fixture.cluster, Mode::Cluster, &[]);
    let client = fixture.client("c");
    synced(&client, PartialAdd, &["b"]).await;
    assert_eq!(ack(&client, "G", &[&got.handles[0]]).await, 20000);
    client.sent(lite("a", "a1")).await;
    assert_eq!(consume(&client).await, ["a1:1"]);
}
