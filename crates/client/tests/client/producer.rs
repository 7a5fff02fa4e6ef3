//! Producer behavior, as observed by brokers.

use std::time::Duration;

use raptormq_client::{Client, ErrorKind, Message, Producer, ResponseCode, SendStatus};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::message::MessageExt;

use crate::support::*;

const SEND: RequestCode = RequestCode::SEND_MESSAGE_V2;

async fn producer(cluster: &Cluster) -> Producer {
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    client.producer("p").start().await.unwrap()
}

fn stored(cluster: &Cluster) -> Vec<MessageExt> {
    let state = cluster.state.lock();
    let records = state.queues.values().flatten();
    records.map(|record| MessageExt::decode(record, 1 << 24).unwrap().0).collect()
}

#[tokio::test]
async fn a_message_arrives_with_its_user_and_system_properties() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let producer = producer(&cluster).await;
    let message = Message::new("T", "hello").tag("TagA").key("k1").key("k2").property("region", "EU");
    let receipt = producer.send(message).await.unwrap();
    assert_eq!((receipt.status, receipt.queue_offset), (SendStatus::SendOk, 0));
    let stored = stored(&cluster);
    let [message] = &stored[..] else { panic!("{stored:?}") };
    assert_eq!(message.body, "hello");
    assert_eq!(message.unique_key(), Some(receipt.message_id.as_str()));
    assert_eq!((message.tags(), message.keys()), (Some("TagA"), Some("k1 k2")));
    assert_eq!((message.property("region"), message.property("WAIT")), (Some("EU"), Some("true")));
    assert_eq!(receipt.queue, queue("T", message.queue_id));
}

#[tokio::test]
async fn sends_are_distributed_round_robin() {
    let cluster = Cluster::start(2).with_topics(&["T"]);
    let producer = producer(&cluster).await;
    for _ in 0..8 {
        producer.send(Message::new("T", "x")).await.unwrap();
    }
    let lengths: Vec<usize> = cluster.state.lock().queues.values().map(Vec::len).collect();
    assert_eq!(lengths, [2; 4]);
}

#[tokio::test]
async fn a_send_fails_over_from_a_busy_broker() {
    let cluster = Cluster::start(2).with_topics(&["T"]);
    cluster.script_responses(0, SEND, &[ResponseCode::SYSTEM_BUSY; 9]);
    let producer = producer(&cluster).await;
    for _ in 0..6 {
        let receipt = producer.send(Message::new("T", "x")).await.unwrap();
        assert_eq!(receipt.queue.broker_name, "broker-1");
    }
    assert_eq!(stored(&cluster).len(), 6);
}

#[tokio::test]
async fn a_send_backs_off_after_a_rate_limit() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.script_responses(0, SEND, &[ResponseCode::FLOW_CONTROL; 2]);
    let (producer, began) = (producer(&cluster).await, std::time::Instant::now());
    producer.send(Message::new("T", "x")).await.unwrap();
    assert!(began.elapsed().as_millis() >= 300);
    assert_eq!(cluster.count(SEND), 3);
}

#[tokio::test]
async fn a_send_fails_after_three_attempts_with_the_last_error() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.script_responses(0, SEND, &[ResponseCode::SYSTEM_BUSY; 9]);
    let producer = producer(&cluster).await;
    let error = producer.send(Message::new("T", "x")).await.unwrap_err();
    assert_eq!((error.kind(), error.code()), (ErrorKind::Busy, Some(ResponseCode::SYSTEM_BUSY)));
    assert!(error.to_string().starts_with("Send [3] times, still failed, cost ["), "{error}");
    assert!(error.to_string().contains("BrokersSent: [broker-0, broker-0, broker-0]"), "{error}");
    assert_eq!(cluster.count(SEND), 3);
}

#[tokio::test]
async fn a_permanent_error_is_not_retried() {
    let cluster = Cluster::start(2).with_topics(&["T"]);
    for broker in 0..2 {
        cluster.script_responses(broker, SEND, &[ResponseCode::MESSAGE_ILLEGAL]);
    }
    let error = producer(&cluster).await.send(Message::new("T", "x")).await.unwrap_err();
    assert_eq!((error.kind(), cluster.count(SEND)), (ErrorKind::Refused, 1));
}

#[tokio::test]
async fn a_new_topic_is_sent_to_by_the_route_of_the_default_topic() {
    let cluster = Cluster::start(1).with_topics(&["TBW102"]);
    let producer = producer(&cluster).await;
    for _ in 0..8 {
        producer.send(Message::new("New", "x")).await.unwrap();
    }
    let mut queues: Vec<i32> = cluster.state.lock().queues.keys().map(|queue| queue.queue_id).collect();
    queues.sort();
    assert_eq!(queues, [0, 1, 2, 3]);
}

#[tokio::test]
async fn each_cause_of_a_missing_route_has_its_own_error() {
    let send = async |cluster: &Cluster| producer(cluster).await.send(Message::new("New", "x")).await.unwrap_err();
    let error = send(&Cluster::start(1)).await;
    assert_eq!(error.kind(), ErrorKind::NoRoute);
    assert!(error.to_string().contains("No broker is registered"), "{error}");
    let error = send(&Cluster::start(1).with_topics(&["Other"])).await;
    assert_eq!(error.kind(), ErrorKind::TopicNotExist);
    assert!(error.to_string().starts_with("No route info of this topic: New"), "{error}");
    let (_socket, closed) = closed_port();
    let error = Client::connect(closed.to_string()).await.err().unwrap();
    assert_eq!(error.kind(), ErrorKind::Unreachable);
}

#[tokio::test]
async fn a_lost_response_leaves_the_outcome_unknown() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let producer = producer(&cluster).await;
    // Establish the connection before the timed send.
    producer.send(Message::new("T", "x")).await.unwrap();
    cluster.state.lock().silent.insert(SEND);
    let error = producer.send(Message::new("T", "x")).timeout(Duration::from_millis(80)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout);
    assert!(error.outcome_unknown() && error.is_retryable());
}

#[tokio::test]
async fn a_rejected_retry_does_not_hide_that_the_first_attempt_may_be_stored() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.state.lock().silent.insert(SEND);
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let producer = client.producer("p").timeout(Duration::MAX).start().await.unwrap();
    for (remark, is_unknown) in [
        ("the disk is full", false),
        ("the DLedger group has no majority", true),
        ("this broker reaches no master that its DLedger group has elected", true),
    ] {
        let ack = producer.enqueue(Message::new("T", "x")).await.unwrap();
        for (code, remark) in
            [(ResponseCode::SERVICE_NOT_AVAILABLE, Some(remark)), (ResponseCode::MESSAGE_ILLEGAL, None)]
        {
            until("an attempt at the broker", async || !cluster.state.lock().pending.is_empty()).await;
            cluster.state.lock().pending.remove(0).respond(code, remark);
        }
        assert_eq!(ack.await.unwrap_err().outcome_unknown(), is_unknown, "{remark}");
    }
}

#[tokio::test]
async fn enqueued_messages_are_sent_before_their_acks_are_awaited() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let producer = producer(&cluster).await;
    let mut acks = Vec::new();
    for number in 0..200 {
        acks.push(producer.enqueue(Message::new("T", format!("{number}"))).await.unwrap());
    }
    until("all messages at the broker", async || stored(&cluster).len() == 200).await;
    for ack in acks {
        ack.await.unwrap();
    }
}

#[tokio::test]
async fn a_rejected_enqueued_message_is_retried() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.script_responses(0, SEND, &[ResponseCode::SYSTEM_BUSY]);
    let ack = producer(&cluster).await.enqueue(Message::new("T", "x")).await.unwrap();
    assert_eq!(ack.await.unwrap().queue_offset, 0);
    assert_eq!(cluster.count(SEND), 2);
}

#[tokio::test]
async fn messages_in_flight_are_limited() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.state.lock().silent.insert(SEND);
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let producer = client.producer("p").max_in_flight(2, 1 << 20).timeout(Duration::MAX).start().await.unwrap();
    let send = || producer.send(Message::new("T", "x"));
    let first = send().enqueue().await.unwrap();
    // The `Ack` is dropped, but the message stays in flight.
    drop(send().enqueue().await.unwrap());
    until("both at the broker", async || cluster.count(SEND) == 2).await;
    // The wait for capacity counts against the timeout.
    let error = in_time(send().timeout(Duration::from_millis(50))).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome_unknown(), cluster.count(SEND)), (ErrorKind::Timeout, false, 2));
    // Both fail, which frees capacity for two, although the first `Ack` has not been awaited.
    for responder in cluster.state.lock().pending.drain(..) {
        responder.respond(ResponseCode::MESSAGE_ILLEGAL, None);
    }
    let _third = in_time(send().enqueue()).await.unwrap();
    let _fourth = in_time(send().enqueue()).await.unwrap();
    assert_eq!(first.await.unwrap_err().kind(), ErrorKind::Refused);
}

#[tokio::test]
async fn a_send_waits_beyond_its_timeout_while_earlier_ones_are_stored() {
    const TIMEOUT: Duration = Duration::from_secs(20);
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let producer = client.producer("p").max_in_flight(1, 1 << 20).timeout(Duration::MAX).start().await.unwrap();
    let first = producer.enqueue(Message::new("T", "x")).await.unwrap();
    let mut second = Box::pin(producer.send(Message::new("T", "x")).timeout(TIMEOUT).into_future());
    assert!(futures_util::FutureExt::now_or_never(&mut second).is_none());
    first.await.unwrap();
    skip(TIMEOUT).await;
    second.await.unwrap();
}

#[tokio::test]
async fn responses_release_capacity_before_acks_are_awaited() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let producer = client.producer("p").max_in_flight(4, 1 << 20).start().await.unwrap();
    let mut acks = Vec::new();
    for number in 0..100 {
        let enqueued = tokio::time::timeout(WAIT_TIMEOUT, producer.enqueue(Message::new("T", "x"))).await;
        let enqueued = enqueued.unwrap_or_else(|_| panic!("message {number} got no capacity from earlier responses"));
        acks.push(enqueued.unwrap());
    }
    for ack in acks {
        in_time(ack).await.unwrap();
    }
}

#[tokio::test]
async fn a_rejected_message_is_retried_after_its_ack_is_dropped() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.script_responses(0, SEND, &[ResponseCode::SYSTEM_BUSY; 2]);
    let producer = producer(&cluster).await;
    drop(producer.enqueue(Message::new("T", "x")).await.unwrap());
    // Shutdown waits for messages in flight.
    producer.shutdown().await;
    assert_eq!((stored(&cluster).len(), cluster.count(SEND)), (1, 3));
}

#[tokio::test]
async fn a_batch_is_stored_in_one_queue_with_an_id_per_message() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let producer = producer(&cluster).await;
    let receipt = producer.send_batch((0..5).map(|number| Message::new("T", format!("{number}")))).await.unwrap();
    let ids: Vec<&str> = receipt.message_id.split(',').collect();
    let stored = stored(&cluster);
    assert_eq!(stored.iter().map(|message| message.unique_key().unwrap()).collect::<Vec<_>>(), ids);
    assert_eq!(stored.iter().map(|message| message.queue_offset).collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
    let mixed = [Message::new("T", "x"), Message::new("U", "x")];
    assert_eq!(producer.send_batch(mixed).await.unwrap_err().kind(), ErrorKind::InvalidArgument);
}

#[tokio::test]
async fn a_oneway_message_waits_for_nothing() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let producer = producer(&cluster).await;
    producer.send_oneway(Message::new("T", "x")).await.unwrap();
    until("the message at the broker", async || stored(&cluster).len() == 1).await;
}

#[tokio::test]
async fn large_bodies_are_compressed_and_round_trip() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let body = "abc".repeat(3000);
    producer(&cluster).await.send(Message::new("T", body.clone())).await.unwrap();
    assert!(cluster.state.lock().queues.values().flatten().all(|record| record.len() < 1000));
    assert_eq!(stored(&cluster)[0].body, body);
}

#[tokio::test]
async fn weak_acknowledgements_are_errors_unless_accepted() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.script_responses(0, SEND, &[ResponseCode::FLUSH_DISK_TIMEOUT; 2]);
    let strict = producer(&cluster).await;
    let error = strict.send(Message::new("T", "x")).await.unwrap_err();
    assert_eq!((error.kind(), cluster.count(SEND)), (ErrorKind::FlushDiskTimeout, 1));
    let client = Client::connect(cluster.namesrv()).await.unwrap();
    let lenient = client.producer("p").accept_weak_ack().start().await.unwrap();
    let receipt = lenient.send(Message::new("T", "x")).await.unwrap();
    assert_eq!(receipt.status, SendStatus::FlushDiskTimeout);
}

#[tokio::test]
async fn a_shut_down_producer_leaves_its_group_and_rejects_sends() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let producer = producer(&cluster).await;
    let ack = producer.enqueue(Message::new("T", "x")).await.unwrap();
    until("a heartbeat", async || !cluster.state.lock().heartbeats.is_empty()).await;
    assert_eq!(cluster.state.lock().heartbeats[0].producer_data_set[0].group_name, "p");
    let (receipt, ()) = tokio::join!(ack, producer.shutdown());
    receipt.unwrap();
    assert_eq!(cluster.state.lock().left, ["p"]);
    assert_eq!(producer.send(Message::new("T", "x")).await.unwrap_err().kind(), ErrorKind::Closed);
}
