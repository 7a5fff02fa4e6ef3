//! The simple consumer, which pops, and the producer's priorities and recalls.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use raptormq_client::{
    Admin, Client, ClientTls, ConsumeFrom, Delivery, ErrorKind, Message, Producer, SimpleConsumer,
    SimpleConsumerBuilder,
};
use raptormq_protocol::body::{SubscriptionGroupConfig, TopicConfig};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::SendMessageRequestHeaderV2;
use raptormq_protocol::heartbeat::ConsumeType;
use raptormq_remoting::{Request, Response};
use raptormq_testkit::peer::send_header;
use raptormq_testkit::{Cluster, Impostor, Peer, TIMEOUT, free_broker_port, until};
use serde_json::json;

use super::{GROUP, TOPIC, client, cluster, text};

/// Longer than any test.
const HOUR: Duration = Duration::from_secs(3600);

fn builder(client: &Client) -> SimpleConsumerBuilder {
    client.simple_consumer(GROUP).from(ConsumeFrom::First).invisible_time(HOUR)
}

async fn consumer(cluster: &Cluster) -> SimpleConsumer {
    builder(&client(cluster).await).subscribe(TOPIC, "*").start().await.unwrap()
}

async fn producer(client: &Client) -> Producer {
    client.producer("senders").timeout(TIMEOUT).start().await.unwrap()
}

pub(super) async fn admin(cluster: &Cluster) -> Admin {
    client(cluster).await.admin().with_timeout(TIMEOUT)
}

/// Receives exactly `count` messages, through any outage.
async fn take(consumer: &SimpleConsumer, count: usize) -> Vec<Delivery> {
    let mut deliveries = Vec::new();
    until(&format!("{count} messages"), async || {
        match consumer.receive(count - deliveries.len(), Duration::from_secs(1)).await {
            Ok(received) => deliveries.extend(received),
            Err(error) => assert!(error.is_retryable(), "{error}"),
        }
        deliveries.len() == count
    })
    .await;
    deliveries
}

pub(super) async fn next(consumer: &SimpleConsumer) -> Delivery {
    take(consumer, 1).await.remove(0)
}

fn summary(delivery: &Delivery) -> String {
    format!("{}#{}", text(delivery), delivery.attempt())
}

fn bodies(deliveries: &[Delivery]) -> Vec<String> {
    deliveries.iter().map(|delivery| text(delivery)).collect()
}

/// Waits until a broker has the acks of everything that the group has popped.
pub(super) async fn until_all_acked(admin: &Admin, address: &str, group: &str) {
    until("all messages are acknowledged", async || {
        let stats = admin.counting_unacked().consume_stats(address, group, None).await.unwrap();
        let is_done = stats.offset_table.values().all(|queue| queue.consumer_offset == queue.broker_offset);
        if is_done && !stats.offset_table.is_empty() { Ok(()) } else { Err(format!("{stats:?}")) }
    })
    .await;
}

pub(super) async fn create(admin: &Admin, address: &str, topic: &str, queues: i32, message_type: &str) {
    let config = TopicConfig {
        topic_name: topic.to_owned(),
        read_queue_nums: queues,
        write_queue_nums: queues,
        attributes: [("+message.type".to_owned(), message_type.to_owned())].into(),
        ..TopicConfig::default()
    };
    admin.put_topic(address, &config).await.unwrap();
    let is_listed =
        async || admin.subscribe_queues(topic).await.is_ok_and(|all| all.iter().any(|one| one.1 == address));
    until("the topic has a route", is_listed).await;
}

#[tokio::test]
async fn members_share_one_queue_and_tools_see_them() {
    let (cluster, peer) = cluster(1).await;
    let (admin, address, own) = (admin(&cluster).await, cluster.broker_addr(), client(&cluster).await);
    let (one, two) = (builder(&own).subscribe(TOPIC, "*").start().await.unwrap(), consumer(&cluster).await);
    assert!(one.receive(1, Duration::ZERO).await.unwrap().is_empty());
    let (received, _) = tokio::join!(one.receive(1, TIMEOUT), peer.send(TOPIC, 0, "a"));
    peer.send(TOPIC, 0, "b").await;
    let (a, b) = (received.unwrap().remove(0), next(&two).await);
    assert_eq!((summary(&a), summary(&b), a.topic()), ("a#1".to_owned(), "b#1".to_owned(), TOPIC));

    let members = admin.consumer_connections(address, GROUP).await.unwrap();
    assert_eq!((members.connection_set.len(), members.consume_type), (2, Some(ConsumeType::ConsumePop)));
    let info = admin.running_info(address, GROUP, own.id(), false).await.unwrap();
    assert_eq!(info.subscription_set[0].topic, TOPIC);

    let (waiting, ()) = tokio::join!(one.receive(1, Duration::MAX), one.shutdown());
    assert_eq!(waiting.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(admin.consumer_connections(address, GROUP).await.unwrap().connection_set.len(), 1);
    for delivery in [&a, &b, &a] {
        delivery.ack().await.unwrap();
    }
    until_all_acked(&admin, address, GROUP).await;
    assert_eq!(a.suspend(HOUR).await.unwrap_err().kind(), ErrorKind::InvalidArgument);
}

#[tokio::test]
async fn a_message_is_redelivered_until_the_groups_maximum_and_then_dead_lettered() {
    let (cluster, peer) = cluster(1).await;
    let (admin, address) = (admin(&cluster).await, cluster.broker_addr());
    let group = SubscriptionGroupConfig { group_name: GROUP.to_owned(), retry_max_times: 1, ..Default::default() };
    admin.put_group(address, &group).await.unwrap();
    peer.send(TOPIC, 0, "bad").await;
    let consumer = consumer(&cluster).await;
    let first = next(&consumer).await;
    first.suspend(Duration::ZERO).await.unwrap();
    assert_eq!(first.ack().await.unwrap_err().kind(), ErrorKind::Expired);
    for expected in ["bad#1", "bad#2"] {
        let again = next(&consumer).await;
        assert_eq!((&*summary(&again), again.topic()), (expected, TOPIC));
        again.change_invisible_time(Duration::ZERO).await.unwrap();
    }

    // The dead-letter topic does not exist yet.
    let reader = client(&cluster).await.simple_consumer("undertakers").invisible_time(HOUR).max_redeliveries(1);
    let reader = reader.subscribe(format!("%DLQ%{GROUP}"), "*").start().await.unwrap();
    let dead = tokio::select! {
        received = consumer.receive(1, Duration::MAX) => panic!("{received:?}"),
        dead = next(&reader) => dead,
    };
    assert_eq!(summary(&dead), "bad#1");
    dead.change_invisible_time(Duration::ZERO).await.unwrap();
    assert_eq!(summary(&next(&reader).await), "bad#2");
    peer.send(TOPIC, 0, "hopeless").await;
    next(&consumer).await.dead_letter().await.unwrap();
    assert_eq!(text(&*next(&reader).await), "hopeless");
    until_all_acked(&admin, address, GROUP).await;
}

#[tokio::test]
async fn an_unacknowledged_message_returns_and_a_cancelled_change_does_not_void_its_ack() {
    let (cluster, peer) = cluster(1).await;
    let builder = builder(&client(&cluster).await).subscribe(TOPIC, "*");
    let hasty = builder.invisible_time(Duration::from_secs(1)).start().await.unwrap();
    peer.send(TOPIC, 0, "a").await;
    let first = next(&hasty).await;
    let again = next(&consumer(&cluster).await).await;
    assert!(again.attempt() > first.attempt());
    tokio::select! {
        biased;
        changed = again.change_invisible_time(2 * HOUR) => panic!("{changed:?} at the first poll"),
        () = std::future::ready(()) => {}
    }
    again.ack().await.unwrap();
    until_all_acked(&admin(&cluster).await, cluster.broker_addr(), GROUP).await;
}

#[tokio::test]
async fn the_messages_of_a_cancelled_receive_go_back_to_the_group() {
    let (cluster, peer) = cluster(1).await;
    let other = consumer(&cluster).await;
    for shuts_down in [false, true] {
        peer.send(TOPIC, 0, "a").await;
        let cancelled = consumer(&cluster).await;
        tokio::select! {
            biased;
            received = cancelled.receive(1, TIMEOUT) => panic!("{received:?} at the first poll"),
            () = std::future::ready(()) => {}
        }
        if shuts_down {
            cancelled.shutdown().await;
        }
        let delivery = next(&other).await;
        assert_eq!(summary(&delivery), "a#1");
        delivery.ack().await.unwrap();
    }
}

#[tokio::test]
async fn an_ordered_group_gets_no_message_while_an_earlier_one_is_in_flight() {
    let (cluster, peer) = cluster(1).await;
    let group =
        SubscriptionGroupConfig { group_name: GROUP.to_owned(), consume_message_orderly: true, ..Default::default() };
    admin(&cluster).await.put_group(cluster.broker_addr(), &group).await.unwrap();
    for body in ["a", "b"] {
        peer.send(TOPIC, 0, body).await;
    }
    let (one, two) = (consumer(&cluster).await, consumer(&cluster).await);
    let first = next(&one).await;
    assert!(two.receive(1, Duration::ZERO).await.unwrap().is_empty());
    first.change_invisible_time(Duration::ZERO).await.unwrap();
    let again = next(&two).await;
    again.change_invisible_time(HOUR).await.unwrap();
    again.ack().await.unwrap();
    assert_eq!([&first, &again, &next(&one).await].map(summary), ["a#1", "a#2", "b#1"]);
}

#[tokio::test]
async fn a_fifo_topic_delivers_one_message_of_each_key_by_default() {
    let (cluster, peer) = cluster(1).await;
    create(&admin(&cluster).await, cluster.broker_addr(), "Steps", 2, "FIFO").await;
    for body in ["a1", "a2", "b1", "b2"] {
        let properties = format!("__SHARDINGKEY\u{1}{}\u{2}", &body[..1]);
        let header = SendMessageRequestHeaderV2 { properties: Some(&properties), ..send_header("senders", "Steps") };
        peer.ok(Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body(body)).await;
    }
    let consumer = builder(&client(&cluster).await).subscribe("Steps", "*").start().await.unwrap();

    let first = take(&consumer, 2).await;
    assert_eq!(bodies(&first), ["a1", "b1"]);
    first[1].ack().await.unwrap();
    assert_eq!(summary(&next(&consumer).await), "b2#1");

    first[0].change_invisible_time(Duration::ZERO).await.unwrap();
    let again = next(&consumer).await;
    again.ack().await.unwrap();
    assert_eq!([&again, &next(&consumer).await].map(summary), ["a1#2", "a2#1"]);
}

#[tokio::test]
async fn filters_select_by_tag_and_by_property() {
    let cluster = Cluster::builder().set("enablePropertyFilter", "true").start().await.unwrap();
    let (client, admin) = (client(&cluster).await, admin(&cluster).await);
    let producer = producer(&client).await;
    for topic in ["Tagged", "Priced"] {
        create(&admin, cluster.broker_addr(), topic, 1, "NORMAL").await;
        // The last two tags have the same hash code.
        for (tag, price) in [("C", 1), ("BB", 2), ("Aa", 3)] {
            let message = Message::new(topic, format!("{topic} {tag}")).tag(tag).property("price", price.to_string());
            producer.send(message).await.unwrap();
        }
    }
    let invalid = builder(&client).subscribe_sql("Priced", "price >").start().await.err().unwrap();
    assert_eq!(invalid.kind(), ErrorKind::InvalidArgument, "{invalid}");
    let both = builder(&client).subscribe("Tagged", "Aa").subscribe_sql("Priced", "price > 2").start().await.unwrap();
    let deliveries = take(&both, 2).await;
    assert_eq!(BTreeSet::from_iter(bodies(&deliveries)), ["Priced Aa", "Tagged Aa"].map(str::to_owned).into());
    for delivery in deliveries {
        delivery.ack().await.unwrap();
    }
    until_all_acked(&admin, cluster.broker_addr(), GROUP).await;
}

#[tokio::test]
async fn the_offset_passes_excluded_messages_while_a_receive_waits() {
    let (cluster, peer) = cluster(1).await;
    let consumer = builder(&client(&cluster).await).subscribe(TOPIC, "wanted").start().await.unwrap();
    let send = async {
        for end in 1..=2 {
            peer.send_tagged(TOPIC, 0, "other", "excluded").await;
            until("the offset is at the end", async || peer.consumer_offset(GROUP, TOPIC, 0).await == Some(end)).await;
        }
        peer.send_tagged(TOPIC, 0, "wanted", "included").await;
    };

    let (received, ()) = tokio::join!(consumer.receive(1, HOUR), send);
    assert_eq!(bodies(&received.unwrap()), ["included"]);
}

#[tokio::test]
async fn one_receive_waits_at_all_brokers_and_takes_no_more_than_it_returns() {
    let (mut cluster, a) = cluster(1).await;
    let second = cluster.slave(0, &[("brokerName", "broker-b"), ("brokerRole", "ASYNC_MASTER")]).await.unwrap();
    create(&admin(&cluster).await, &second.addr(), TOPIC, 1, "NORMAL").await;
    let b = Peer::new(second.addr());
    let (one, two) = (Arc::new(consumer(&cluster).await), consumer(&cluster).await);
    assert!(one.receive(1, Duration::ZERO).await.unwrap().is_empty());
    let waiting = tokio::spawn({
        let one = one.clone();
        async move { one.receive(1, TIMEOUT).await }
    });
    tokio::join!(a.send(TOPIC, 0, "a"), b.send(TOPIC, 0, "b"));
    let first = summary(&waiting.await.unwrap().unwrap()[0]);
    let other = summary(&two.receive(1, Duration::ZERO).await.unwrap()[0]);
    assert_eq!(BTreeSet::from([&*first, &*other]), ["a#1", "b#1"].into());

    cluster.stop_broker().await;
    b.send(TOPIC, 0, "c").await;
    assert_eq!(bodies(&one.receive(1, TIMEOUT).await.unwrap()), ["c"]);
}

#[tokio::test]
async fn a_consumer_reports_an_outage_and_continues_after_it() {
    let (mut cluster, peer) = cluster(1).await;
    let consumer = consumer(&cluster).await;
    peer.send(TOPIC, 0, "before").await;
    let before = next(&consumer).await;
    cluster.stop_broker().await;
    let error = consumer.receive(1, Duration::ZERO).await.unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains(TOPIC), "{error}");
    cluster.restart_broker().await.unwrap();
    before.ack().await.unwrap();
    Peer::new(cluster.broker_addr()).send(TOPIC, 0, "after").await;
    assert_eq!(summary(&next(&consumer).await), "after#1");
}

#[tokio::test]
async fn a_consumer_follows_the_master_of_a_dledger_group() {
    let mut cluster = Cluster::start().await.unwrap();
    cluster.stop_broker().await;
    let peers = [0, 1, 2].map(|id| format!("n{id}-127.0.0.1:{}", free_broker_port())).join(";");
    let mut members = ["n0", "n1", "n2"].map(|id| cluster.member(id, &peers).unwrap());
    let admin = admin(&cluster).await;
    let master = async |except: &str| {
        until("a master is registered", async || {
            let mut brokers = admin.cluster_info().await.unwrap().broker_addr_table;
            brokers.remove("broker-a")?.broker_addrs.remove(&0).filter(|address| address != except)
        })
        .await
    };
    let first = master(cluster.broker_addr()).await;
    create(&admin, &first, TOPIC, 1, "NORMAL").await;
    for body in ["a", "b"] {
        Peer::new(&first).send(TOPIC, 0, body).await;
    }
    let consumer = consumer(&cluster).await;
    let held = next(&consumer).await;
    members.iter_mut().find(|member| member.addr() == first).unwrap().stop().await;
    until("the new master has the ack", async || held.ack().await.map_err(|error| error.to_string())).await;
    // A pop that the old master had not replicated is repeated.
    until("the other message", async || {
        let delivery = next(&consumer).await;
        delivery.ack().await.is_ok() && text(&delivery) == "b"
    })
    .await;
    until_all_acked(&admin, &master(&first).await, GROUP).await;
}

#[tokio::test]
async fn a_consumer_needs_only_the_permission_to_subscribe_in_its_namespace_over_tls() {
    let cluster = Cluster::builder()
        .set("authenticationEnabled", "true")
        .set("authorizationEnabled", "true")
        .set("innerClientAuthenticationCredentials", r#"{"accessKey":"root-user","secretKey":"password"}"#)
        .set("tls.server.mode", "permissive")
        .set_namesrv("tls.server.mode", "permissive");
    let cluster = cluster.start().await.unwrap();
    let connect = |user| Client::builder().namesrv(cluster.namesrv_addr()).credentials(user, "password");
    let (root, address) = (connect("root-user").connect().await.unwrap(), cluster.broker_addr());
    let admin = root.admin().with_timeout(TIMEOUT);
    let user = json!({ "username": "app-user", "password": "password" });
    admin.create_user(address, &serde_json::from_value(user).unwrap()).await.unwrap();
    let allow = |resource| json!({ "resource": resource, "actions": ["Sub"], "decision": "Allow" });
    let entries = ["Topic:shop%Orders", "Group:shop%consumers"].map(allow);
    let acl = json!({ "subject": "User:app-user", "policies": [{ "entries": entries }] });
    admin.put_acl(address, &serde_json::from_value(acl).unwrap()).await.unwrap();
    for topic in ["shop%Orders", "shop%Secrets"] {
        create(&admin, address, topic, 1, "NORMAL").await;
    }
    producer(&root).await.send(Message::new("shop%Orders", "a")).await.unwrap();

    let app = connect("app-user").namespace("shop").tls(ClientTls::insecure()).connect().await.unwrap();
    let denied = builder(&app).subscribe("Secrets", "*").start().await.err().unwrap();
    assert_eq!(denied.kind(), ErrorKind::NotPermitted, "{denied}");
    let consumer = builder(&app).subscribe("Orders", "*").start().await.unwrap();
    next(&consumer).await.change_invisible_time(Duration::ZERO).await.unwrap();
    let again = next(&consumer).await;
    assert_eq!((&*summary(&again), again.topic()), ("a#2", "Orders"));
    again.ack().await.unwrap();
    until_all_acked(&admin, address, "shop%consumers").await;
}

#[tokio::test]
async fn mistakes_and_a_broker_without_pop_fail_the_start() {
    let cluster = Cluster::start().await.unwrap();
    let old = Impostor::start(cluster.broker_addr(), |request| {
        let is_new = [RequestCode::POP_MESSAGE, RequestCode::GET_SUBSCRIPTIONGROUP_CONFIG].contains(&request.code);
        is_new.then(|| Response::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED))
    });
    old.register(cluster.namesrv_addr(), "broker-old").await;
    let client = client(&cluster).await;
    for (builder, expected) in [
        (builder(&client), "no subscription"),
        (builder(&client).subscribe("T", "*").from(ConsumeFrom::Time(SystemTime::now())), "cannot start at a time"),
        (builder(&client).subscribe("T", "*"), "needs RaptorMQ or RocketMQ 5"),
    ] {
        let error = builder.start().await.err().unwrap();
        assert!(error.to_string().contains(expected) && !error.is_retryable(), "{error}");
    }
    assert!(old.exchanges().iter().all(|(request, _)| request.code != RequestCode::HEART_BEAT));
}

#[tokio::test]
async fn higher_priorities_are_received_first() {
    let cluster = Cluster::start().await.unwrap();
    create(&admin(&cluster).await, cluster.broker_addr(), TOPIC, 4, "PRIORITY").await;
    let producer = producer(&client(&cluster).await).await;
    for priority in [0, 3, 1, 9, 2] {
        let receipt = producer.send(Message::new(TOPIC, "job").priority(priority)).await.unwrap();
        assert_eq!(receipt.queue_id(), i32::from(priority.min(3)));
    }
    let deliveries = take(&consumer(&cluster).await, 5).await;
    assert_eq!(Vec::from_iter(deliveries.iter().filter_map(|delivery| delivery.priority())), [3, 9, 2, 1, 0]);
    let batch = producer.send_batch([Message::new(TOPIC, "job").priority(1)]).await.unwrap_err();
    assert_eq!(batch.kind(), ErrorKind::InvalidArgument);
}

#[tokio::test]
async fn a_lite_topic_is_sent_to_the_queue_that_proxies_choose() {
    let cluster = Cluster::start().await.unwrap();
    create(&admin(&cluster).await, cluster.broker_addr(), TOPIC, 8, "LITE").await;
    let producer = producer(&client(&cluster).await).await;
    for (name, queue_id) in [("a", 0), ("order-1", 3), ("order-2", 2), ("order-1", 3)] {
        assert_eq!(producer.send(Message::new(TOPIC, "x").lite_topic(name)).await.unwrap().queue_id(), queue_id);
    }
    let stored = Peer::new(cluster.broker_addr()).max_offset(&format!("%LMQ%${TOPIC}$order-1"), 0).await;
    assert_eq!(stored, 2);
}

#[tokio::test]
async fn a_recalled_message_is_not_delivered() {
    let cluster = Cluster::builder().set("recallMessageEnable", "true").start().await.unwrap();
    create(&admin(&cluster).await, cluster.broker_addr(), TOPIC, 1, "DELAY").await;
    let (sender, recaller) = (producer(&client(&cluster).await).await, producer(&client(&cluster).await).await);
    // A stall of the machine can make a message due before its recall.
    let (id, due) = until("a recall in time", async || {
        let due = SystemTime::now() + Duration::from_secs(3);
        let receipt = sender.send(Message::new(TOPIC, "recalled").deliver_at(due)).await.unwrap();
        let recalled = recaller.recall(&receipt.recall_handle.unwrap()).await.map_err(|error| error.to_string());
        let is_in_time = SystemTime::now() + Duration::from_secs(1) < due;
        recalled.and_then(|()| if is_in_time { Ok((receipt.message_id, due)) } else { Err("too late".to_owned()) })
    })
    .await;
    let kept = sender.send(Message::new(TOPIC, "kept").deliver_at(due + Duration::from_secs(1))).await.unwrap();
    let consumer = consumer(&cluster).await;
    until("the later message", async || {
        let delivery = next(&consumer).await;
        assert_ne!(delivery.message_id(), id);
        delivery.message_id() == kept.message_id
    })
    .await;
    assert_eq!(recaller.recall("rubbish").await.unwrap_err().kind(), ErrorKind::InvalidArgument);
}
