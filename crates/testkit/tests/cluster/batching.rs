//! A producer with automatic batching: results, order, and messages that a batch cannot hold.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_client::{
    Ack, Client, ConsumeFrom, Message, MessageView, Producer, ProducerBuilder, ProducerHook, Result, Retry,
    SendReceipt, SentContext,
};
use raptormq_protocol::body::TopicConfig;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{SendMessageRequestHeaderV2, SendMessageResponseHeader};
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::id::OffsetMessageId;
use raptormq_remoting::Request;
use raptormq_testkit::peer::{send_header, topic_request};
use raptormq_testkit::{Cluster, Peer, Random, TIMEOUT, free_broker_port};

use crate::common::*;

/// Creates the topic `T`.
async fn create_topic(cluster: &Cluster, queues: i32, attributes: &str) {
    let config = TopicConfig {
        topic_name: "T".to_owned(),
        read_queue_nums: queues,
        write_queue_nums: queues,
        ..TopicConfig::default()
    };
    Peer::new(cluster.broker_addr()).ok(topic_request(&config).field("attributes", attributes)).await;
    let admin = client(cluster).await.admin();
    until("the topic has a route", async || admin.subscribe_queues("T").await.is_ok()).await;
}

/// A producer whose linger time never ends.
async fn lingering(cluster: &Cluster, batch_bytes: usize) -> ProducerBuilder {
    client(cluster).await.producer("batches").timeout(Duration::MAX).auto_batch(batch_bytes, Duration::MAX)
}

/// The messages of `T`, by queue and offset.
async fn stored(cluster: &Cluster, queues: i32) -> BTreeMap<(i32, i64), MessageExt> {
    let (peer, mut all) = (Peer::new(cluster.broker_addr()), BTreeMap::new());
    for queue_id in 0..queues {
        let (mut offset, end) = (0, peer.max_offset("T", queue_id).await);
        while offset < end {
            let pulled = peer.pull("T", queue_id, offset).await;
            offset = pulled.header.next_begin_offset;
            all.extend(pulled.messages.into_iter().map(|message| ((queue_id, message.queue_offset), message)));
        }
    }
    all
}

/// The message at the place that a receipt names, which must have the receipt's ids.
fn message_of<'m>(stored: &'m BTreeMap<(i32, i64), MessageExt>, receipt: &SendReceipt) -> &'m MessageExt {
    let message = &stored[&(receipt.queue_id(), receipt.queue_offset)];
    assert_eq!((message.unique_key(), &message.msg_id), (Some(&*receipt.message_id), &receipt.offset_message_id));
    message
}

async fn results(acks: Vec<Ack>) -> Vec<Result<SendReceipt>> {
    let mut results = Vec::new();
    for ack in acks {
        results.push(tokio::time::timeout(TIMEOUT, ack).await.expect("a message has no result"));
    }
    results
}

async fn send_all(producer: &Producer, messages: impl IntoIterator<Item = Message>) -> Vec<Result<SendReceipt>> {
    let mut acks = Vec::new();
    for message in messages {
        acks.push(producer.enqueue(message).await.unwrap());
    }
    producer.flush().await;
    results(acks).await
}

/// Records the message id of each result.
#[derive(Clone, Default)]
struct Reported(Arc<Mutex<Vec<String>>>);

impl ProducerHook for Reported {
    fn after_send(&self, sent: &SentContext<'_>) {
        assert!(sent.outcome.is_err() || sent.outcome.is_ok_and(|receipt| receipt.message_id == sent.message_id));
        self.0.lock().push(sent.message_id.to_owned());
    }
}

#[tokio::test]
async fn each_message_has_its_own_receipt_and_trace() {
    let cluster = Cluster::builder().set("traceTopicEnable", "true").start().await.unwrap();
    create_topic(&cluster, 4, "").await;
    let producer = lingering(&cluster, 4000).await.trace().start().await.unwrap();
    let message = |number: usize| numbered("T", number).key(format!("k{number}")).flag(number as i32);
    let receipts: Vec<_> = send_all(&producer, (0..200).map(message)).await.into_iter().map(Result::unwrap).collect();
    let stored = stored(&cluster, 4).await;
    assert_eq!(stored.len(), 200);
    for (number, receipt) in receipts.iter().enumerate() {
        let found = message_of(&stored, receipt);
        assert_eq!((&found.body, found.flag), (message(number).body(), number as i32));
        assert_eq!(found.keys(), Some(&*format!("k{number}")));
    }
    // Round-robin stays at a queue until its batch is full.
    let runs = receipts.chunk_by(|one, next| one.queue == next.queue).count();
    assert!((4..40).contains(&runs), "{runs}");
    assert_eq!(receipts.iter().map(SendReceipt::queue_id).collect::<BTreeSet<_>>().len(), 4);
    producer.shutdown().await;
    let (client, mut inbox) = (client(&cluster).await, Inbox::new());
    let consumer = inbox.consume(&client, "traces", "RMQ_SYS_TRACE_TOPIC").await;
    let mut traces = String::new();
    while traces.matches("Pub\u{1}").count() < 200 {
        traces.push_str(&String::from_utf8_lossy(inbox.take(1).await[0].body()));
    }
    assert!(receipts.iter().all(|receipt| traces.contains(&receipt.offset_message_id)));
    consumer.shutdown().await;
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_rejected_message_does_not_fail_its_neighbors() {
    // Each batch is also larger than the broker allows.
    let cluster = Cluster::builder().set("maxMessageSize", "2000").start().await.unwrap();
    create_topic(&cluster, 1, "+cleanup.policy=COMPACTION").await;
    let producer = lingering(&cluster, 1 << 20).await.start().await.unwrap();
    let message = |number: usize| match number {
        7 => numbered("T", number),
        30 => numbered("T", number).key("k").property(raptormq_store::TOMBSTONE_PROPERTY, "perhaps"),
        31 => Message::new("T", vec![7; 3000]).key("k"),
        _ => numbered("T", number).key(format!("k{number}")),
    };
    let mut offsets = 0..;
    for (number, result) in send_all(&producer, (0..100).map(message)).await.into_iter().enumerate() {
        match number {
            7 | 30 | 31 => assert_eq!(result.unwrap_err().code(), Some(ResponseCode::MESSAGE_ILLEGAL)),
            _ => assert_eq!(Some(result.unwrap().queue_offset), offsets.next()),
        }
    }
    assert_eq!(Peer::new(cluster.broker_addr()).max_offset("T", 0).await, 97);
    cluster.shutdown().await;
}

#[tokio::test]
async fn other_kinds_of_sends_keep_their_place_in_the_queue() {
    let cluster = Cluster::start().await.unwrap();
    create_topic(&cluster, 1, "").await;
    let reported = Reported::default();
    let producer = lingering(&cluster, 1 << 20).await.hook(reported.clone()).start().await.unwrap();
    let message = |number: i32| Message::new("T", "small").flag(number);
    let sends = [
        producer.send(message(0)),
        producer.send(message(1)),
        producer.send(Message::new("T", vec![b'a'; 10_000]).flag(2)),
        producer.send(message(3)).ordering_key("a"),
        producer.send(message(4).wait_for_store(false)),
        producer.send(message(5).property("__SHARDINGKEY", "a")),
        producer.send(message(6)).select(|_| 0),
        producer.send_batch([message(7), message(8)]),
        producer.send(message(9)),
        producer.send(message(10).priority(1)).ordering_key("a"),
    ];
    let mut acks = Vec::new();
    for send in sends {
        acks.push(send.enqueue().await.unwrap());
    }
    let receipts: Vec<_> = results(acks).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(receipts[7].offset_message_id.split(',').count(), 2);
    producer.send_oneway(message(11)).await.unwrap();
    drop(producer.enqueue(message(12)).await.unwrap());
    // A timer message does not wait for the queue.
    let timed = producer.send(message(-1).deliver_after(Duration::from_secs(3600))).await.unwrap();
    assert!(timed.recall_handle.is_some());
    assert_eq!(stored(&cluster, 1).await.len(), 11);
    producer.shutdown().await;
    let flags: Vec<i32> = stored(&cluster, 1).await.values().map(|message| message.flag).collect();
    assert_eq!(flags, (0..13).collect::<Vec<_>>());
    assert_eq!(reported.0.lock().len(), 12, "all but the one-way message");
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_batch_queue_stores_one_record_for_each_run_of_a_tag() {
    let cluster = Cluster::start().await.unwrap();
    create_topic(&cluster, 1, "+queue.type=BatchCQ").await;
    let producer = lingering(&cluster, 1 << 20).await.inner_batches().start().await.unwrap();
    let message = |tag: &str| Message::new("T", vec![b'a'; 5000]).tag(tag);
    let results = send_all(&producer, ["A", "A", "A", "B", "A", "A"].map(message)).await;
    let receipts: Vec<_> = results.into_iter().map(Result::unwrap).collect();
    assert!(receipts.iter().map(|receipt| receipt.queue_offset).eq(0..6));
    producer.send_batch(["C", "C"].map(message)).await.unwrap();
    let stored = stored(&cluster, 1).await;
    let records: Vec<_> =
        stored.values().map(|record| (record.queue_offset, record.property("TAGS").unwrap())).collect();
    assert_eq!(records, [(0, "A"), (3, "B"), (4, "A"), (6, "C")]);
    assert_eq!(receipts[5].offset_message_id, stored[&(0, 4)].msg_id);
    cluster.shutdown().await;
}

#[tokio::test]
async fn an_ordinary_topic_stores_each_message_of_an_inner_batch() {
    let cluster = Cluster::start().await.unwrap();
    create_topic(&cluster, 1, "").await;
    let producer = lingering(&cluster, 1 << 20).await.inner_batches().start().await.unwrap();
    let results = send_all(&producer, (0..3).map(|number| numbered("T", number))).await;
    let stored = stored(&cluster, 1).await;
    assert_eq!(stored.len(), 3);
    for (number, result) in results.into_iter().enumerate() {
        assert_eq!(&message_of(&stored, &result.unwrap()).body, numbered("T", number).body());
    }
    cluster.shutdown().await;
}

#[tokio::test]
async fn only_the_failed_message_of_an_inner_batch_is_dead_lettered() {
    let cluster = Cluster::start().await.unwrap();
    create_topic(&cluster, 1, "+queue.type=BatchCQ").await;
    let producer = lingering(&cluster, 1 << 20).await.inner_batches().start().await.unwrap();
    let failed = send_all(&producer, (0..3).map(|number| numbered("T", number))).await.remove(1).unwrap();
    let client = client(&cluster).await;
    let handler = |message: MessageView| {
        std::future::ready(if message.queue_offset() == 1 { Err(Retry::DeadLetter) } else { Ok(()) })
    };
    let consumer = client.consumer("g").subscribe("T", "*").from(ConsumeFrom::First).start(handler).await.unwrap();
    let peer = Peer::new(cluster.broker_addr());
    until("a dead letter is stored", async || !peer.pull("%DLQ%g", 0, 0).await.messages.is_empty()).await;
    consumer.shutdown().await;
    let dead = peer.pull("%DLQ%g", 0, 0).await.messages;
    assert_eq!(dead.len(), 1);
    assert_eq!((dead[0].unique_key(), &dead[0].body), (Some(&*failed.message_id), numbered("T", 1).body()));
    cluster.shutdown().await;
}

/// A message is retried by itself after its batch has failed.
#[tokio::test]
async fn a_retry_is_recognized_as_a_duplicate_of_a_message_in_a_batch() {
    let cluster = Cluster::start().await.unwrap();
    create_topic(&cluster, 1, "+dedup.window.seconds=600").await;
    let producer = lingering(&cluster, 1 << 20).await.start().await.unwrap();
    let receipt = send_all(&producer, (0..5).map(|number| numbered("T", number).key("k"))).await.remove(3).unwrap();
    let properties = format!("UNIQ_KEY\u{1}{}\u{2}WAIT\u{1}true\u{2}KEYS\u{1}k\u{2}", receipt.message_id);
    let header = SendMessageRequestHeaderV2 { properties: Some(&properties), ..send_header("batches", "T") };
    let retry = Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body("message 3");
    let response = Peer::new(cluster.broker_addr()).ok(retry).await;
    let header: SendMessageResponseHeader<'_> = response.header().unwrap();
    assert_eq!((header.queue_offset, header.msg_id), (3, &*receipt.offset_message_id));
    cluster.shutdown().await;
}

/// Sends random messages until 500 have followed the restart. The flag of a message is its number. Returns whether each
/// was bound to a queue, and its result.
async fn send_randomly(producer: Producer, seed: u64, progress: Arc<Progress>) -> Vec<(bool, Result<SendReceipt>)> {
    let (mut random, mut sent, mut after_restart) = (Random::new(seed), Vec::new(), 0);
    while after_restart < 500 {
        let bytes = if random.below(50) == 0 { 5000 } else { 1 + random.below(300) };
        let message = Message::new("T", vec![b'a'; bytes]).flag(sent.len() as i32);
        let message = if random.below(2) == 0 { message.key("k") } else { message };
        let (send, is_bound) = (producer.send(message.wait_for_store(random.below(30) > 0)), random.below(3) > 0);
        let send = if is_bound { send.ordering_key(random.below(7).to_string()) } else { send };
        sent.push((is_bound, send.enqueue().await));
        progress.sent_count.fetch_add(1, Ordering::Relaxed);
        after_restart += usize::from(progress.has_recovered.load(Ordering::Relaxed));
        if random.below(100) == 0 {
            producer.flush().await;
        }
    }
    producer.shutdown().await;
    let mut results = Vec::new();
    for (is_bound, ack) in sent {
        results.push((is_bound, async { ack?.await }.await));
    }
    results
}

#[derive(Default)]
struct Progress {
    sent_count: AtomicUsize,
    has_recovered: AtomicBool,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn order_and_results_survive_a_restart() {
    const SEED: u64 = 60;
    let mut cluster = Cluster::start().await.unwrap();
    create_topic(&cluster, 3, "").await;
    let (client, reported) = (client(&cluster).await, Reported::default());
    let builder = client.producer("batches").timeout(TIMEOUT).auto_batch(8000, Duration::from_millis(2));
    let producer = builder.max_in_flight(300, 40_000).hook(reported.clone()).start().await.unwrap();
    let progress = Arc::new(Progress::default());
    let sending = tokio::spawn(send_randomly(producer, SEED, progress.clone()));
    until("messages are being sent", async || progress.sent_count.load(Ordering::Relaxed) > 1000).await;
    cluster.restart_broker().await.unwrap();
    let probe = client.producer("probe").start().await.unwrap();
    until("the client has reconnected", async || probe.send(Message::new("T", "probe").flag(-1)).await.is_ok()).await;
    progress.has_recovered.store(true, Ordering::Relaxed);
    let results = tokio::time::timeout(TIMEOUT, sending).await.unwrap().unwrap();

    let ids = std::mem::take(&mut *reported.0.lock());
    assert_eq!((ids.len(), ids.iter().collect::<BTreeSet<_>>().len()), (results.len(), results.len()));
    let stored = stored(&cluster, 3).await;
    let mut copies = vec![0; results.len()];
    stored.values().filter(|message| message.flag >= 0).for_each(|message| copies[message.flag as usize] += 1);
    let mut last_offsets = BTreeMap::new();
    for (number, (is_bound, result)) in results.iter().enumerate() {
        assert!(!is_bound || copies[number] <= 1, "message {number} was sent twice");
        match result {
            Ok(receipt) => {
                assert_eq!(message_of(&stored, receipt).flag, number as i32);
                // Only a retry may change the order, and a message that is bound to its queue has none.
                if *is_bound {
                    let last = last_offsets.insert(receipt.queue_id(), receipt.queue_offset);
                    assert!(last < Some(receipt.queue_offset), "message {number} overtook an earlier one");
                }
            }
            Err(error) => assert!(!is_bound || error.outcome_unknown() || copies[number] == 0, "{number}: {error}"),
        }
    }
    assert!(results.iter().rev().take(400).all(|(_, result)| result.is_ok()));
    cluster.shutdown().await;
}

#[tokio::test]
async fn batches_are_signed() {
    let account = r#"{"accessKey":"inner","secretKey":"inner-secret"}"#;
    let builder = Cluster::builder().set("authenticationEnabled", "true").set("authorizationEnabled", "true");
    let cluster = builder.set("innerClientAuthenticationCredentials", account).start().await.unwrap();
    for (password, rejection) in [("inner-secret", None), ("wrong", Some(ResponseCode::NO_PERMISSION))] {
        let client = Client::builder().namesrv(cluster.namesrv_addr()).credentials("inner", password);
        let producer = client.connect().await.unwrap().producer("batches").auto_batch(8000, Duration::MAX);
        let messages = (0..50).map(|number| numbered("T", number).key("k"));
        for result in send_all(&producer.timeout(TIMEOUT).start().await.unwrap(), messages).await {
            assert_eq!(result.err().map(|error| error.code()), rejection.map(Some), "{password}");
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_message_is_lost_in_a_failover() {
    let mut cluster = Cluster::start().await.unwrap();
    cluster.stop_broker().await;
    let peers = [0, 1, 2].map(|id| format!("n{id}-127.0.0.1:{}", free_broker_port())).join(";");
    let mut members = Vec::from(["n0", "n1", "n2"].map(|id| cluster.member(id, &peers).unwrap()));
    let client = client(&cluster).await;
    let probe = client.producer("probe").start().await.unwrap();
    let send_probe = async || probe.send(Message::new("T", "probe").flag(-1)).await;
    until("a master is elected", async || send_probe().await.is_ok()).await;

    let builder = client.producer("batches").timeout(TIMEOUT).auto_batch(8000, Duration::from_millis(2));
    let producer = builder.max_in_flight(300, 40_000).start().await.unwrap();
    let progress = Arc::new(Progress::default());
    let sending = tokio::spawn(send_randomly(producer, 61, progress.clone()));
    until("messages are being sent", async || progress.sent_count.load(Ordering::Relaxed) > 1000).await;
    until("the master is stopped", async || {
        let Ok(receipt) = send_probe().await else { return false };
        let master = receipt.offset_message_id.parse::<OffsetMessageId>().unwrap().store_host.to_string();
        members.retain(|member| member.addr() != master);
        members.len() == 2
    })
    .await;
    until("another master is elected", async || send_probe().await.is_ok()).await;
    progress.has_recovered.store(true, Ordering::Relaxed);
    let results = tokio::time::timeout(TIMEOUT, sending).await.unwrap().unwrap();
    assert!(results.iter().rev().take(400).any(|(_, result)| result.is_ok()), "the producer did not recover");

    let mut missing: BTreeSet<_> =
        results.into_iter().filter_map(|(_, result)| Some(result.ok()?.message_id)).collect();
    let mut inbox = Inbox::new();
    let _consumer = inbox.consume(&client, "g", "T").await;
    while !missing.is_empty() {
        missing.remove(inbox.take(1).await[0].message_id());
    }
}
