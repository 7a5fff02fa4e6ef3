//! The calls of a client that uses both proxies, with and without inner credentials.

use raptormq_grpc::LiteSubscriptionAction::{CompleteAdd, PartialAdd};
use raptormq_grpc::telemetry_command::Command;
use raptormq_protocol::body::ConsumerConnection;
use raptormq_protocol::hash::{java_hash, jump_hash};
use raptormq_protocol::json;

use super::*;
use crate::lite::{group_request, lite, synced};
use crate::receiving::{ack, change, forward, receive, take};
use crate::transactions::{begin, end};

const MIXED: &str = "+message.type=MIXED";

fn ordered(group: &str, id: &str) -> pb::Message {
    message("T", id, |system| system.message_group = Some(group.to_owned()))
}

#[tokio::test]
async fn without_credentials_each_proxy_serves_retries_dead_letters_and_acks_of_its_broker() {
    let cluster = name_server().await;
    for node in &pair(&cluster, &[ADVERTISE], "").await {
        let client = node.client();
        client.sent(plain("T", "failing")).await;
        let first = take(&client, node.receive_request()).await;
        assert_eq!(change(&client, &first.handles[0], 1).await.0, 20000);
        let second = take(&client, node.receive_request()).await;
        assert_eq!(second.names, ["failing:2"]);
        assert_eq!(forward(&client, "failing", &second.handles[0]).await, 20000);
        until("the dead letter", async || node.stored("%DLQ%G", 0).await == 1).await;

        client.sent(plain("T", "good")).await;
        let simple = take(&client, pb::ReceiveMessageRequest { auto_renew: false, ..node.receive_request() }).await;
        assert_eq!(ack(&client, "G", &[&simple.handles[0]]).await, 20000);
        assert_eq!(node.stored_in_total().await, 2);
    }
}

#[tokio::test]
async fn without_credentials_every_permission_is_still_checked() {
    let cluster = name_server().await;
    let [a, b] = pair(&cluster, &[ADVERTISE], "").await;
    for node in [&a, &b] {
        for client in [node.unsigned_client(), signed(&node.unsigned_client(), "outsider", PASSWORD)] {
            assert_eq!(code(client.send([plain("T", "denied")]).await.status), 40100);
            assert_eq!(receive(&client, node.receive_request()).await.code, 40100);
        }
    }

    // The permissions at one broker give no access to the other broker.
    b.client().sent(plain("T", "at b")).await;
    assert_eq!(receive(&a.client(), b.receive_request()).await.code, 50001);
}

#[tokio::test]
async fn a_transaction_is_checked_and_ended_at_the_proxy_of_its_send() {
    for keys in [&[ADVERTISE][..], &[ADVERTISE, CREDENTIALS]] {
        let cluster = name_server().await;
        let [a, b] = pair(&cluster, keys, MIXED).await;
        let client = b.client();
        let (mut stream, _) = client.exchange_settings(producer("T")).await;
        begin(&client, "open").await;

        let Command::RecoverOrphanedTransactionCommand(check) = stream.command().await else { panic!("no check") };
        assert_eq!(end(&client, "T", &check.transaction_id, pb::TransactionResolution::Commit).await, 20000);
        until("the commit", async || a.stored_in_total().await + b.stored_in_total().await == 1).await;
    }
}

#[tokio::test]
async fn with_credentials_a_message_group_has_the_same_queue_at_every_proxy() {
    let cluster = name_server().await;
    let nodes = pair(&cluster, &[ADVERTISE, CREDENTIALS], MIXED).await;
    for node in &nodes {
        node.client().sent(ordered("order-1", node.name)).await;
    }

    let slot = jump_hash(java_hash("order-1"), 4);
    assert_eq!(nodes[slot / 2].stored("T", slot % 2).await, 2);
}

#[tokio::test]
async fn without_credentials_a_message_group_has_one_queue_at_the_broker_that_the_client_chose() {
    let cluster = name_server().await;
    for node in &pair(&cluster, &[ADVERTISE], MIXED).await {
        for id in ["first", "second", "third"] {
            node.client().sent(ordered("order-1", id)).await;
        }
        assert_eq!(node.stored("T", jump_hash(java_hash("order-1"), 2)).await, 3);
    }
}

#[tokio::test]
async fn a_retry_at_the_other_proxy_stores_no_duplicate() {
    let cluster = name_server().await;
    let [a, b] = pair(&cluster, &[ADVERTISE, CREDENTIALS], "+dedup.window.seconds=3600").await;
    a.client().sent(plain("T", "repeated")).await;
    b.client().sent(plain("T", "repeated")).await;
    assert_eq!(a.stored_in_total().await + b.stored_in_total().await, 1);
}

#[tokio::test]
async fn without_credentials_a_message_that_belongs_to_the_other_broker_is_rejected() {
    for (attributes, message) in
        [("+dedup.window.seconds=3600", plain("T", "id")), ("+message.type=LITE", lite("session", "id"))]
    {
        let cluster = name_server().await;
        let mut rejections = Vec::new();
        for node in &pair(&cluster, &[ADVERTISE], attributes).await {
            let status = node.client().send([message.clone()]).await.status.unwrap();
            if status != pb::Status::ok() {
                rejections.push(status.message);
            }
        }
        assert!(matches!(&rejections[..], [text] if text.contains(CREDENTIALS.0)), "{attributes}: {rejections:?}");
    }
}

#[tokio::test]
async fn a_lite_consumer_may_subscribe_at_its_endpoint_or_at_every_proxy() {
    let cluster = name_server().await;
    let mut nodes = pair(&cluster, &[ADVERTISE, CREDENTIALS], "+message.type=LITE").await;
    for node in &nodes {
        node.admin(group_request(&[])).await;
    }
    // The proxies have cached the group without its binding.
    for node in &mut nodes {
        node.start_proxy(&cluster, &[ADVERTISE, CREDENTIALS]);
    }
    let [at_a, at_b] = nodes.each_ref().map(Node::client);
    synced(&at_a, CompleteAdd, &[]).await;

    for number in 0..12 {
        let name = format!("session-{number}");
        let names = [name.as_str()];
        if number < 6 {
            synced(&at_a, PartialAdd, &names).await;
        } else {
            tokio::join!(synced(&at_a, PartialAdd, &names), synced(&at_b, PartialAdd, &names));
        }

        at_b.sent(lite(&name, &name)).await;
        let owner = &nodes[jump_hash(java_hash(&name), 4) / 2];
        let client = owner.client();
        let received = take(&client, owner.receive_request()).await;
        assert_eq!(received.names, [format!("{name}:1")]);
        assert_eq!(ack(&client, "G", &[&received.handles[0]]).await, 20000);
    }
}

#[tokio::test]
async fn a_drained_broker_gets_no_sends_and_still_serves_consumers() {
    for (keys, code_at_drained) in [(&[ADVERTISE][..], 40300), (&[ADVERTISE, CREDENTIALS], 20000)] {
        let cluster = name_server().await;
        let [a, b] = pair(&cluster, keys, "").await;
        let client = a.client();
        a.admin(Request::new(RequestCode::SEND_MESSAGE_V2).header(&peer::send_header("P", "T")).body("old")).await;

        let drain = Request::new(RequestCode::WIPE_WRITE_PERM_OF_BROKER).field("brokerName", a.name);
        Peer::new(cluster.namesrv_addr()).ok(drain).await;
        until("the drain", async || route(&client, "T").await.message_queues[0].permission() == pb::Permission::Read)
            .await;

        a.wait_for_ports(&[a.port(), b.port()]).await;
        assert_eq!(code(client.send([plain("T", "new")]).await.status), code_at_drained);
        assert_eq!(a.stored_in_total().await, 1);
        assert_eq!(take(&client, a.receive_request()).await.names, ["old:1"]);
    }
}

#[tokio::test]
async fn a_broker_lists_a_consumer_once() {
    let cluster = name_server().await;
    let nodes = pair(&cluster, &[ADVERTISE, CREDENTIALS], "").await;
    let mut streams = Vec::new();
    for node in &nodes {
        streams.push(node.client().exchange_settings(consumer("G", "T", "*")).await);
    }

    let request = as_operator(Request::new(RequestCode::GET_CONSUMER_CONNECTION_LIST).field("consumerGroup", "G"));
    for node in &nodes {
        let broker = Peer::new(node.broker.addr());
        until("the registration", async || broker.call(request.clone()).await.is_success()).await;
        let listed: ConsumerConnection = json::from_slice(&broker.ok(request.clone()).await.body).unwrap();
        assert_eq!(listed.connection_set.len(), 1);
    }
}
