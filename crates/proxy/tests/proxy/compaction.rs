//! gRPC clients of a compacted topic.

use raptormq_grpc as pb;
use raptormq_protocol::body::TopicConfig;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::hash::{java_hash, jump_hash};
use raptormq_remoting::Request;
use raptormq_testkit::Cluster;
use raptormq_testkit::peer::{Peer, topic_request};

use crate::failover::route_is;
use crate::receiving::{receive, receive_request};
use crate::support::*;

/// A message of C whose id and body are `KEY=VALUE`.
fn keyed(body: &str) -> pb::Message {
    message("C", body, |system| system.keys = vec![body[..1].to_owned()])
}

#[tokio::test]
async fn a_consumer_receives_the_last_message_or_the_tombstone_of_each_key() {
    let broker_keys = [("compactionScheduleInternal", "100"), ("compactionMinDirtyPercent", "0")];
    let fixture =
        Fixture::with(Mode::Local, &broker_keys, &[("grpcClientConsumerMinLongPollingTimeoutMillis", "0")]).await;
    let queues = Queues { read: 1, write: 1, perm: 6 };
    let config = TopicConfig { topic_name: "C".into(), read_queue_nums: 1, write_queue_nums: 1, ..Default::default() };
    fixture.broker.ok(topic_request(&config).field("attributes", "+cleanup.policy=COMPACTION")).await;
    fixture.topic("C", "NORMAL", queues).await;
    let client = fixture.client("c");
    let rejected = client.send([plain("C", "no key")]).await.status.unwrap();
    assert_eq!((rejected.code, &*rejected.message), (50001, "Required message key is missing"));

    // A new group begins at the end of the queue.
    let short = receive_request(|request| {
        (request.message_queue, request.long_polling_timeout) = (queue("C"), Some(pb::duration(0)));
    });
    assert_eq!(receive(&client, short).await.code, 40401);
    let mut tombstone = keyed("a=deleted");
    tombstone.user_properties.insert("TOMBSTONE".into(), "true".into());
    for message in [keyed("a=1"), keyed("b=1"), keyed("c=1"), keyed("c=2"), tombstone] {
        client.sent(message).await;
    }
    let min_offset = Request::new(RequestCode::GET_MIN_OFFSET).field("topic", "C").field("queueId", "0");
    fixture.cluster.settle().await;
    assert_eq!(fixture.broker.offset(min_offset).await, Some(1));
    let mut received = Vec::new();
    until("the messages", async || {
        received.extend(client.receive("G", "C").await.1);
        received.len() >= 3
    })
    .await;
    let bodies: Vec<_> = received.iter().map(|message| str::from_utf8(&message.body).unwrap()).collect();
    assert_eq!(bodies, ["b=1", "c=2", "a=deleted"]);
    assert_eq!(received[2].user_properties["TOMBSTONE"], "true");
}

#[tokio::test]
async fn a_queue_that_is_not_copied_yet_fails_with_a_retryable_code() {
    let mut fixture =
        Fixture::with(Mode::Cluster, &[], &[("grpcClientConsumerMinLongPollingTimeoutMillis", "0")]).await;
    let config = TopicConfig { topic_name: "C".into(), read_queue_nums: 1, write_queue_nums: 1, ..Default::default() };
    fixture.broker.ok(topic_request(&config).field("attributes", "+cleanup.policy=COMPACTION")).await;
    fixture.topic("C", "NORMAL", Queues { read: 1, write: 1, perm: 6 }).await;
    fixture.cluster.stop_broker().await;
    // What a new replica has: the group's offset, but nothing of the queue.
    let store = fixture.cluster.store_directory();
    std::fs::write(store.join("raptormq.incomplete"), "C ends\n").unwrap();
    std::fs::write(store.join("config/consumerOffset.json"), r#"{"offsetTable":{"C@G":{0:5}}}"#).unwrap();
    fixture.cluster.restart_broker().await.unwrap();

    let client = fixture.client("c");
    let rejected = client.send([keyed("a=1")]).await.status.unwrap();
    assert!(rejected.code == 50001 && rejected.message.contains("where the compacted queue ends"), "{rejected:?}");
    assert_eq!(client.receive("G", "C").await.0, 50001);
    let query = Request::new(RequestCode::QUERY_CONSUMER_OFFSET).field("consumerGroup", "G");
    let broker = Peer::new(fixture.cluster.broker_addr());
    assert_eq!(broker.offset(query.field("topic", "C").field("queueId", "0")).await, Some(5));
}

#[tokio::test]
async fn a_key_stays_in_its_queue_or_its_send_fails() {
    let cluster = Cluster::builder().set_namesrv("orderMessageEnable", "true").start().await.unwrap();
    let mut other = cluster.slave(0, &[("brokerRole", "ASYNC_MASTER"), ("brokerName", "broker-b")]).await.unwrap();
    let (names, brokers) =
        (Peer::new(cluster.namesrv_addr()), [Peer::new(cluster.broker_addr()), Peer::new(other.addr())]);
    let config = TopicConfig { topic_name: "T".into(), read_queue_nums: 1, write_queue_nums: 1, ..Default::default() };
    for broker in &brokers {
        broker.ok(topic_request(&config).field("attributes", "+cleanup.policy=COMPACTION")).await;
    }
    route_is(&cluster, |route| route.queue_datas.len() == 2).await;
    let keys =
        [0, 1].map(|slot| (0..).map(|n| format!("k{n}")).find(|key| jump_hash(java_hash(key), 2) == slot).unwrap());
    // Each round has a new proxy, which remembers nothing. Returns whether the key of each broker is accepted.
    let send_both = async || {
        let proxy = proxy(&cluster, Mode::Cluster, &[]);
        let (client, mut accepted) = (Client::new(&proxy, "c"), Vec::new());
        let messages = keys.clone().map(|key| message("T", &key, |system| system.keys = vec![key.clone()]));
        for message in messages {
            let status = client.send([message]).await.status.unwrap();
            assert!(status.code == 20000 || status.message.contains("belongs in queue 0 of broker-b"), "{status:?}");
            accepted.push(status.code == 20000);
        }
        accepted
    };
    assert_eq!(send_both().await, [true, true]);
    names.ok(Request::new(RequestCode::WIPE_WRITE_PERM_OF_BROKER).field("brokerName", "broker-b")).await;
    assert_eq!(send_both().await, [true, false]);

    let order = Request::new(RequestCode::PUT_KV_CONFIG).field("namespace", "ORDER_TOPIC_CONFIG").field("key", "T");
    // The count of a broker that is registered comes from the route.
    names.ok(order.field("value", "broker-b:1;broker-a:9")).await;
    assert_eq!(send_both().await, [true, false]);
    names.ok(Request::new(RequestCode::ADD_WRITE_PERM_OF_BROKER).field("brokerName", "broker-b")).await;
    assert_eq!(send_both().await, [true, true]);
    assert_eq!(brokers[1].pull("T", 0, 0).await.texts(), [&*keys[1]; 2]);
    other.stop().await;
    route_is(&cluster, |route| route.queue_datas.len() == 1).await;
    assert_eq!(send_both().await, [true, false]);
    names.ok(Request::new(RequestCode::UPDATE_NAMESRV_CONFIG).body("orderMessageEnable=false")).await;
    assert_eq!(send_both().await, [true, false]);
    assert_eq!(brokers[0].pull("T", 0, 0).await.texts(), [&*keys[0]; 6]);
}

#[tokio::test]
async fn an_outdated_order_configuration_does_not_affect_an_ordinary_topic() {
    let cluster = Cluster::builder().set_namesrv("orderMessageEnable", "true").start().await.unwrap();
    let order = Request::new(RequestCode::PUT_KV_CONFIG).field("namespace", "ORDER_TOPIC_CONFIG").field("key", "T");
    Peer::new(cluster.namesrv_addr()).ok(order.field("value", "retired:8")).await;
    let config = TopicConfig { topic_name: "T".into(), read_queue_nums: 8, write_queue_nums: 8, ..Default::default() };
    let broker = Peer::new(cluster.broker_addr());
    broker.ok(topic_request(&config).field("attributes", "+message.type=FIFO")).await;
    route_is(&cluster, |route| route.queue_datas.len() == 1).await;
    let proxy = proxy(&cluster, Mode::Cluster, &[]);
    let in_group = message("T", "x", |system| system.message_group = Some("order-1".into()));
    let status = Client::new(&proxy, "c").send([in_group]).await.status.unwrap();
    assert_eq!(status.code, 20000, "{status:?}");
    assert_eq!(broker.pull("T", 3, 0).await.texts(), ["x"]);
}
