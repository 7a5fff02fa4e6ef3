//! The consumer that pops and has a handler.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_client::{ConsumeFrom, MessageView, PopConsumer, PopConsumerBuilder, Retry};
use raptormq_protocol::body::PERM_WRITE;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::SendMessageRequestHeaderV2;
use raptormq_remoting::{Request, Response};
use raptormq_testkit::peer::send_header;
use raptormq_testkit::{Cluster, Impostor, Peer, until};
use tokio::sync::Semaphore;

use super::simple::{admin, create, next, until_all_acked};
use super::{GROUP, TOPIC, client, cluster, text};

/// `body#attempt` of each handler call.
type Calls = Arc<Mutex<Vec<String>>>;

async fn builder(cluster: &Cluster, topic: &str) -> PopConsumerBuilder {
    let builder = client(cluster).await.pop_consumer(GROUP).subscribe(topic, "*");
    builder.from(ConsumeFrom::First).invisible_time(Duration::from_secs(3600))
}

/// Starts a consumer that records each call, and then passes it to `handler`.
async fn recording<F>(
    builder: PopConsumerBuilder,
    handler: impl Fn(String) -> F + Send + Sync + 'static,
) -> (PopConsumer, Calls)
where
    F: Future<Output = Result<(), Retry>> + Send + 'static,
{
    let calls = Calls::default();
    let recorded = Arc::clone(&calls);
    let record = move |message: MessageView| {
        let call = format!("{}#{}", text(&message), message.reconsume_times() + 1);
        recorded.lock().push(call.clone());
        handler(call)
    };
    (builder.start(record).await.unwrap(), calls)
}

/// Starts a consumer whose handlers each wait for a permit.
async fn gated(builder: PopConsumerBuilder, permits: usize) -> (PopConsumer, Calls, Arc<Semaphore>) {
    let gate = Arc::new(Semaphore::new(permits));
    let own = Arc::clone(&gate);
    let handler = move |_| {
        let gate = Arc::clone(&own);
        async move {
            gate.acquire().await?.forget();
            Ok(())
        }
    };
    let (consumer, calls) = recording(builder, handler).await;
    (consumer, calls, gate)
}

async fn until_called(calls: &Calls, count: usize) -> Vec<String> {
    until(&format!("{count} calls"), async || calls.lock().len() >= count).await;
    calls.lock().clone()
}

/// A name server that lists only a relay to the cluster's broker, with the topic `T`.
async fn relayed(cluster: &Cluster, respond: fn(&Request) -> Option<Response>) -> (Cluster, Impostor) {
    Peer::new(cluster.broker_addr()).create_topic("T", 1).await;
    let mut names = Cluster::start().await.unwrap();
    names.stop_broker().await;
    let relay = Impostor::start(cluster.broker_addr(), respond);
    relay.register(names.namesrv_addr(), "broker-a").await;
    (names, relay)
}

fn requests(relay: &Impostor, codes: &[RequestCode]) -> Vec<Request> {
    let all = relay.exchanges().into_iter().map(|(request, _)| request);
    all.filter(|request| codes.contains(&request.code)).collect()
}

#[tokio::test]
async fn a_backlog_takes_few_requests_and_no_more_handlers_than_allowed() {
    let (cluster, peer) = cluster(1).await;
    let (names, relay) = relayed(&cluster, |_| None).await;
    peer.send_together("T", 2000).await;
    let running = Arc::new(AtomicUsize::new(0));
    let most_running = Arc::new(AtomicUsize::new(0));
    let most = Arc::clone(&most_running);
    let handler = move |_| {
        most.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
        let running = Arc::clone(&running);
        async move {
            // The consumer polls a new handler twice in a row.
            for _ in 0..2 {
                tokio::task::yield_now().await;
            }
            running.fetch_sub(1, SeqCst);
            Ok(())
        }
    };

    let (consumer, calls) = recording(builder(&names, "T").await.concurrency(16), handler).await;
    until_called(&calls, 2000).await;
    consumer.shutdown().await;
    until_all_acked(&admin(&cluster).await, cluster.broker_addr(), GROUP).await;

    assert_eq!((calls.lock().len(), most_running.load(SeqCst)), (2000, 16));
    let codes = [RequestCode::POP_MESSAGE, RequestCode::ACK_MESSAGE, RequestCode::BATCH_ACK_MESSAGE];
    let count = requests(&relay, &codes).len();
    assert!(count < 400, "{count} requests");
}

#[tokio::test]
async fn a_failure_or_panic_is_retried_with_its_delay_until_it_is_a_dead_letter() {
    let (cluster, peer) = cluster(1).await;
    let (names, relay) = relayed(&cluster, |_| None).await;
    for body in ["error", "panic", "hopeless", "bad", "flaky"] {
        peer.send("T", 0, body).await;
    }
    let handler = async |call: String| match &*call {
        "error#1" => Err(Retry::from("failed")),
        "panic#1" => panic!("the handler has a bug"),
        "hopeless#1" => Err(Retry::DeadLetter),
        "flaky#2" => Ok(()),
        _ => Err(Retry::After(Duration::ZERO)),
    };

    let (consumer, calls) = recording(builder(&names, "T").await.max_redeliveries(1), handler).await;
    until("the second attempts", async || {
        ["bad#2", "flaky#2"].iter().all(|wanted| calls.lock().iter().any(|call| call == wanted))
    })
    .await;
    consumer.shutdown().await;

    assert_eq!(peer.pull(&format!("%DLQ%{GROUP}"), 0, 0).await.texts()[..2], ["hopeless", "bad"]);
    let changes = requests(&relay, &[RequestCode::CHANGE_MESSAGE_INVISIBLETIME]);
    let delay = |offset| {
        let change = changes.iter().find(|change| change.fields.get("offset") == Some(offset));
        change.and_then(|change| change.fields.get("invisibleTime"))
    };
    assert_eq!(["0", "1", "2", "3"].map(delay), [Some("10000"), Some("10000"), None, Some("0")]);
}

#[tokio::test]
async fn running_and_waiting_messages_are_renewed_and_a_shutdown_returns_the_waiting_ones() {
    let (cluster, peer) = cluster(1).await;
    let (names, relay) = relayed(&cluster, |_| None).await;
    for body in ["quick", "slow", "waiting"] {
        peer.send("T", 0, body).await;
    }
    // After the first message, the consumer pops one more than it has handlers.
    let hasty = builder(&names, "T").await.concurrency(1).invisible_time(Duration::from_secs(6));
    let (consumer, calls, gate) = gated(hasty, 1).await;
    until("two renewals of both messages", async || {
        let changes = requests(&relay, &[RequestCode::CHANGE_MESSAGE_INVISIBLETIME]);
        let renewals = |offset| {
            let own = changes.iter().filter(|change| change.fields.get("offset") == Some(offset));
            own.filter(|change| change.fields.get("renewal").is_some()).count()
        };
        renewals("1") >= 2 && renewals("2") >= 2
    })
    .await;

    let (other, other_calls, _) = gated(builder(&cluster, "T").await, 1).await;
    let finish_slow = async {
        assert_eq!(until_called(&other_calls, 1).await, ["waiting#1"]);
        gate.add_permits(1);
    };
    tokio::select! {
        () = consumer.shutdown() => panic!("the shutdown has not waited for the handler"),
        () = finish_slow => {}
    }
    consumer.shutdown().await;
    other.shutdown().await;

    until_all_acked(&admin(&cluster).await, cluster.broker_addr(), GROUP).await;
    assert_eq!(*calls.lock(), ["quick#1", "slow#1"]);
}

#[tokio::test]
async fn a_failing_key_of_a_fifo_topic_blocks_only_itself() {
    let (cluster, peer) = cluster(1).await;
    let admin = admin(&cluster).await;
    create(&admin, cluster.broker_addr(), "Steps", 2, "FIFO").await;
    for body in ["a1", "a2", "b1", "b2", "b3"] {
        let properties = format!("__SHARDINGKEY\u{1}{}\u{2}", &body[..1]);
        let header = SendMessageRequestHeaderV2 { properties: Some(&properties), ..send_header("senders", "Steps") };
        peer.ok(Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body(body)).await;
    }
    let last_of_b = Arc::new(Semaphore::new(0));
    let handler = move |call: String| {
        let last_of_b = Arc::clone(&last_of_b);
        async move {
            match &*call {
                "a1#1" => return Err(Retry::Default),
                "a1#2" => drop(last_of_b.acquire().await?),
                "b3#1" => last_of_b.add_permits(1),
                _ => {}
            }
            Ok(())
        }
    };

    let builder = builder(&cluster, "Steps").await.suspend_time(Duration::ZERO);
    let (consumer, calls) = recording(builder, handler).await;
    let mut calls = until_called(&calls, 6).await;
    assert_eq!(calls[5], "a2#1");
    calls.sort_by_key(|call| call.starts_with('b'));
    assert_eq!(calls, ["a1#1", "a1#2", "a2#1", "b1#1", "b2#1", "b3#1"]);
    consumer.shutdown().await;
    until_all_acked(&admin, cluster.broker_addr(), GROUP).await;
}

#[tokio::test]
async fn an_ordered_handler_is_cancelled_when_its_key_cannot_be_held() {
    let (cluster, peer) = cluster(1).await;
    let (names, _relay) = relayed(&cluster, |request| {
        let is_change = request.code == RequestCode::CHANGE_MESSAGE_INVISIBLETIME;
        is_change.then(|| Response::new(ResponseCode::SYSTEM_ERROR))
    })
    .await;
    peer.send("T", 0, "a").await;

    let builder = builder(&names, "T").await.orderly().concurrency(1).invisible_time(Duration::from_secs(1));
    let (consumer, calls, gate) = gated(builder, 0).await;
    // The second call needs the only handler.
    assert_eq!(until_called(&calls, 2).await[..2], ["a#1", "a#2"]);
    gate.add_permits(1);
    consumer.shutdown().await;
}

#[tokio::test]
async fn a_consumer_continues_after_a_restart_of_its_broker() {
    let (mut cluster, peer) = cluster(1).await;
    peer.send(TOPIC, 0, "before").await;
    let (consumer, calls, gate) = gated(builder(&cluster, TOPIC).await, 0).await;
    until_called(&calls, 1).await;

    cluster.stop_broker().await;
    cluster.restart_broker().await.unwrap();
    gate.add_permits(2);
    Peer::new(cluster.broker_addr()).send(TOPIC, 0, "after").await;

    assert_eq!(until_called(&calls, 2).await, ["before#1", "after#1"]);
    consumer.shutdown().await;
    until_all_acked(&admin(&cluster).await, cluster.broker_addr(), GROUP).await;
}

#[tokio::test]
async fn a_handled_message_is_acknowledged_after_a_long_outage() {
    /// More than one call of `ack` makes.
    const REJECTED_COUNT: usize = 6;
    static ACK_COUNT: AtomicUsize = AtomicUsize::new(0);
    let (cluster, peer) = cluster(1).await;
    let (names, _relay) = relayed(&cluster, |request| {
        let is_rejected = request.code == RequestCode::ACK_MESSAGE && ACK_COUNT.fetch_add(1, SeqCst) < REJECTED_COUNT;
        is_rejected.then(|| Response::new(ResponseCode::SERVICE_NOT_AVAILABLE))
    })
    .await;
    peer.send("T", 0, "a").await;

    let (consumer, calls, _) = gated(builder(&names, "T").await, 1).await;
    until_called(&calls, 1).await;
    until_all_acked(&admin(&cluster).await, cluster.broker_addr(), GROUP).await;
    consumer.shutdown().await;
    assert_eq!(*calls.lock(), ["a#1"]);
}

#[tokio::test]
async fn a_fast_consumer_whose_handlers_hang_returns_its_waiting_messages() {
    const QUICK_COUNT: usize = 200;
    const COUNT: usize = 300;
    let (cluster, peer) = cluster(1).await;
    peer.send_together(TOPIC, COUNT).await;
    let hanging = builder(&cluster, TOPIC).await.concurrency(1).invisible_time(Duration::from_secs(4));
    let (consumer, calls, gate) = gated(hanging, QUICK_COUNT).await;
    until_called(&calls, QUICK_COUNT + 1).await;

    // The first consumer may keep a running and a waiting message.
    let (other, other_calls, _) = gated(builder(&cluster, TOPIC).await, COUNT).await;
    until_called(&other_calls, COUNT - QUICK_COUNT - 2).await;

    gate.add_permits(COUNT);
    until_all_acked(&admin(&cluster).await, cluster.broker_addr(), GROUP).await;
    consumer.shutdown().await;
    other.shutdown().await;
}

#[tokio::test]
async fn a_dead_letter_that_was_returned_unseen_reaches_a_handler() {
    let (cluster, peer) = cluster(1).await;
    peer.send(TOPIC, 0, "bad").await;
    let failing = builder(&cluster, TOPIC).await.max_redeliveries(1);
    let (consumer, _) = recording(failing, async |_| Err(Retry::After(Duration::ZERO))).await;

    let client = client(&cluster).await;
    let dead_letters = format!("%DLQ%{GROUP}");
    let receiver = client.simple_consumer("undertakers").subscribe(&dead_letters, "*").start().await.unwrap();
    next(&receiver).await.suspend(Duration::ZERO).await.unwrap();
    receiver.shutdown().await;
    consumer.shutdown().await;

    let reader = client.pop_consumer("undertakers").subscribe(&dead_letters, "*").max_redeliveries(0);
    let (reader, calls, _) = gated(reader, 1).await;
    assert!(until_called(&calls, 1).await[0].starts_with("bad#"));
    reader.shutdown().await;
}

#[tokio::test]
async fn a_topic_whose_pops_are_rejected_does_not_slow_down_the_others() {
    const COUNT: usize = 100;
    let (cluster, peer) = cluster(1).await;
    let admin = admin(&cluster).await;
    create(&admin, cluster.broker_addr(), "Closed", 1, "NORMAL").await;
    let one_by_one = builder(&cluster, TOPIC).await.subscribe("Closed", "*").concurrency(1).max_cached(1, 1 << 20);
    let (consumer, calls) = recording(one_by_one, async |_| Ok(())).await;

    let mut config = admin.topic_config(cluster.broker_addr(), "Closed").await.unwrap();
    config.perm = PERM_WRITE;
    config.attributes.clear();
    admin.put_topic(cluster.broker_addr(), &config).await.unwrap();

    for number in 0..COUNT {
        peer.send(TOPIC, 0, number.to_string()).await;
    }
    // With a pause after each rejection, this would last until the route is refreshed.
    tokio::time::timeout(Duration::from_secs(20), until_called(&calls, COUNT)).await.unwrap();
    consumer.shutdown().await;
}
