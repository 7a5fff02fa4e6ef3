//! When automatic batches are sent, and what happens to their messages if a broker fails or hangs.

use std::time::Duration;

use futures_util::future::try_join_all;
use raptormq_client::{Ack, Client, ErrorKind, Message, Producer, ProducerBuilder, SendStatus};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::SendMessageResponseHeader;
use raptormq_remoting::Response;

use crate::support::*;

const BATCH: RequestCode = RequestCode::SEND_BATCH_MESSAGE;
const HOUR: Duration = Duration::from_secs(3600);

/// A producer whose batches hold ten messages, and whose linger time does not end during a test.
async fn builder(cluster: &Cluster) -> ProducerBuilder {
    Client::connect(cluster.namesrv()).await.unwrap().producer("p").timeout(HOUR).auto_batch(10_000, HOUR)
}

fn message() -> Message {
    Message::new("T", vec![b'a'; 860]).key("k")
}

async fn enqueue(producer: &Producer, count: usize) -> Vec<Ack> {
    let mut acks = Vec::new();
    for _ in 0..count {
        acks.push(in_time(producer.send(message()).to_queue(queue("T", 0)).enqueue()).await.unwrap());
    }
    acks
}

#[tokio::test]
async fn a_batch_is_sent_when_it_is_full_or_has_lingered() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let producer = builder(&cluster).await.start().await.unwrap();
    let mut acks = enqueue(&producer, 25).await;
    let rest = acks.split_off(20);
    in_time(try_join_all(acks)).await.unwrap();
    assert_eq!(cluster.count(BATCH), 2);
    // A message lingers for at most half of its timeout.
    in_time(producer.send(message()).to_queue(queue("T", 0)).timeout(Duration::from_secs(4))).await.unwrap();
    in_time(try_join_all(rest)).await.unwrap();
    let producer = builder(&cluster).await.auto_batch(10_000, Duration::from_millis(1)).start().await.unwrap();
    in_time(try_join_all(enqueue(&producer, 3).await)).await.unwrap();
}

#[tokio::test]
async fn a_send_that_waits_for_capacity_ends_the_linger_time() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    for (messages, bytes) in [(4, usize::MAX), (100, 4000)] {
        let producer = builder(&cluster).await.max_in_flight(messages, bytes).start().await.unwrap();
        let mut acks = enqueue(&producer, 5).await;
        assert_eq!(in_time(try_join_all(acks.drain(..4))).await.unwrap().len(), 4);
    }
}

#[tokio::test]
async fn many_consecutive_sends_do_not_end_the_linger_time() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let producer = builder(&cluster).await.auto_batch(1 << 20, HOUR).start().await.unwrap();
    // This uses up the task's budget several times.
    let acks = enqueue(&producer, 500).await;
    in_time(producer.flush()).await;
    try_join_all(acks).await.unwrap();
    assert_eq!(cluster.count(BATCH), 1);
}

#[tokio::test]
async fn only_the_round_robin_messages_of_a_failed_batch_are_retried() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.script_responses(0, BATCH, &[ResponseCode::SYSTEM_BUSY; 2]);
    let producer = builder(&cluster).await.start().await.unwrap();
    let free = producer.enqueue(message()).await.unwrap();
    let mut bound = Vec::new();
    for queue_id in [0, 0, 1, 1] {
        bound.push(producer.send(message()).to_queue(queue("T", queue_id)).enqueue().await.unwrap());
    }
    in_time(producer.flush()).await;
    assert_eq!(free.await.unwrap().queue_offset, 0);
    for ack in bound {
        assert_eq!(ack.await.unwrap_err().kind(), ErrorKind::Busy);
    }
}

#[tokio::test]
async fn the_message_after_a_full_batch_does_not_linger_alone() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let producer = builder(&cluster).await.start().await.unwrap();
    let mut statuses = Vec::new();
    for _ in 0..21 {
        statuses.push(producer.enqueue(message()).await.unwrap().status());
    }
    assert_eq!(in_time(try_join_all(statuses.drain(..20))).await.unwrap(), [SendStatus::SendOk; 20]);
    assert_eq!(cluster.count(BATCH), 2);
}

#[tokio::test]
async fn a_split_batch_keeps_its_order_and_returns_its_capacity() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let producer = builder(&cluster).await.max_in_flight(9, 9 * message().body().len()).start().await.unwrap();
    for first_offset in [0, 8] {
        cluster.script_responses(0, BATCH, &[ResponseCode::MESSAGE_ILLEGAL; 3]);
        cluster.script_responses(0, RequestCode::SEND_MESSAGE_V2, &[ResponseCode::MESSAGE_ILLEGAL]);
        let mut acks = enqueue(&producer, 9).await;
        in_time(producer.flush()).await;
        assert_eq!(acks.remove(0).status().await.unwrap_err().code(), Some(ResponseCode::MESSAGE_ILLEGAL));
        for (offset, receipt) in (first_offset..).zip(try_join_all(acks).await.unwrap()) {
            assert_eq!(receipt.queue_offset, offset as i64);
            let record = cluster.state.lock().queues[&queue("T", 0)][offset].clone();
            assert!(String::from_utf8_lossy(&record).contains(&receipt.message_id));
        }
    }
}

#[tokio::test]
async fn an_inner_batch_is_retried_as_a_whole() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.script_responses(0, BATCH, &[ResponseCode::SYSTEM_BUSY]);
    let producer = builder(&cluster).await.inner_batches().start().await.unwrap();
    let mut acks = Vec::new();
    for _ in 0..3 {
        acks.push(producer.enqueue(Message::new("T", "x")).await.unwrap());
    }
    in_time(producer.flush()).await;
    let offsets: Vec<_> = try_join_all(acks).await.unwrap().iter().map(|receipt| receipt.queue_offset).collect();
    assert_eq!((offsets, cluster.count(BATCH)), (vec![0, 1, 2], 2));
}

#[tokio::test]
async fn a_retried_inner_batch_is_traced_only_if_the_broker_allows_it() {
    for is_traced in [true, false] {
        let cluster = Cluster::start(1).with_topics(&["T", "Traces"]);
        cluster.state.lock().silent.insert(BATCH);
        let producer = builder(&cluster).await.inner_batches().trace_to("Traces").start().await.unwrap();
        let ack = producer.enqueue(Message::new("T", vec![b'a'; 20_000])).await.unwrap();
        let stored = Response::new(ResponseCode::SUCCESS).with_header(&SendMessageResponseHeader::default());
        for response in [Response::new(ResponseCode::SYSTEM_BUSY), stored.field("TRACE_ON", &is_traced.to_string())] {
            until("the next attempt", async || !cluster.state.lock().pending.is_empty()).await;
            cluster.state.lock().pending.remove(0).respond_with(&response);
        }
        in_time(ack).await.unwrap();
        in_time(producer.shutdown()).await;
        assert_eq!(cluster.count(RequestCode::SEND_MESSAGE_V2), usize::from(is_traced));
    }
}

#[tokio::test]
async fn what_an_inner_batch_cannot_hold_is_rejected() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let producer = builder(&cluster).await.inner_batches().start().await.unwrap();
    for send in [producer.send(message().delay_level(1)), producer.send_batch([message().tag("A"), message()])] {
        assert!(in_time(send).await.unwrap_err().text().contains("inner"));
    }
}

#[tokio::test]
async fn messages_time_out_individually_at_a_hung_broker() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.state.lock().silent.insert(BATCH);
    // Register first: a heartbeat that timed out in the skipped time would close the connection.
    let producer = builder(&cluster).await.topics(["T"]).start().await.unwrap();
    let impatient = async || producer.send(message()).to_queue(queue("T", 0)).timeout(HOUR / 10).enqueue().await;
    let in_batch = impatient().await.unwrap();
    let mut patient = enqueue(&producer, 11).await;
    until("the batch", async || cluster.count(BATCH) == 1).await;
    let in_buffer = impatient().await.unwrap();
    skip(HOUR / 10).await;
    for (ack, was_sent) in [(in_batch, true), (in_buffer, false)] {
        let error = in_time(ack).await.unwrap_err();
        assert_eq!((error.kind(), error.outcome_unknown()), (ErrorKind::Timeout, was_sent));
    }
    assert!(patient.iter_mut().all(|ack| futures_util::FutureExt::now_or_never(ack).is_none()));
}

#[tokio::test]
async fn a_backlog_does_not_time_out_while_it_advances() {
    let cluster = Cluster::start(1).with_topics(&["T"]);
    cluster.state.lock().silent.insert(RequestCode::SEND_MESSAGE_V2);
    // Each message is a request. The first two together take longer than the timeout.
    let builder = builder(&cluster).await.auto_batch(1, HOUR).timeout(Duration::from_secs(28));
    let producer = builder.start().await.unwrap();
    let stored = Response::new(ResponseCode::SUCCESS).with_header(&SendMessageResponseHeader::default());
    for (ack, seconds) in enqueue(&producer, 3).await.into_iter().zip([15, 15, 0]) {
        until("the next request", async || !cluster.state.lock().pending.is_empty()).await;
        skip(Duration::from_secs(seconds)).await;
        cluster.state.lock().pending.remove(0).respond_with(&stored);
        in_time(ack).await.unwrap();
    }
}

#[tokio::test]
async fn round_robin_does_not_stay_at_a_hung_broker() {
    let cluster = Cluster::start(2).with_topics(&["T"]);
    let producer = builder(&cluster).await.auto_batch(1 << 20, Duration::ZERO).start().await.unwrap();
    cluster.state.lock().hung.insert("broker-0".to_owned());
    for _ in 0..100 {
        drop(in_time(producer.enqueue(message())).await.unwrap());
        tokio::task::yield_now().await;
    }
    let stored = || cluster.state.lock().queues.values().map(Vec::len).sum::<usize>();
    until("the other broker's share", async || stored() >= 25).await;
}

#[tokio::test]
async fn full_batches_for_a_hung_broker_do_not_use_up_the_capacity() {
    let cluster = Cluster::start(2).with_topics(&["T"]);
    let producer = builder(&cluster).await.max_in_flight(400, usize::MAX).start().await.unwrap();
    cluster.state.lock().hung.insert("broker-0".to_owned());
    let sending = async {
        for _ in 0..3000 {
            drop(producer.enqueue(message()).await.unwrap());
        }
    };
    in_time(sending).await;
}

#[test]
fn a_lingering_message_fails_when_its_runtime_shuts_down() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let cluster = Cluster::start(1).with_topics(&["T"]);
    let (_producer, mut acks) = runtime().block_on(async {
        let producer = builder(&cluster).await.start().await.unwrap();
        let acks = enqueue(&producer, 1).await;
        (producer, acks)
    });
    assert_eq!(runtime().block_on(in_time(acks.remove(0))).unwrap_err().kind(), ErrorKind::Closed);
}
