//! Combined acks of the proxy and the Rust client. A relay in front of the broker counts their requests.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use raptormq_client::{ConsumeFrom, Delivery, ErrorKind};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::SendMessageRequestHeaderV2;
use raptormq_remoting::{Request, Response};
use raptormq_testkit::peer::send_header;
use raptormq_testkit::{Cluster, Impostor, TIMEOUT};
use tokio::task::coop::unconstrained;

use crate::receiving::{ack, change, fixture, receive_request, take};
use crate::support::*;

const HOUR: Duration = Duration::from_secs(3600);

/// A broker that the clients of `names` reach only through `relay`.
struct Observed {
    fixture: Fixture,
    names: Cluster,
    relay: Impostor,
}

impl Observed {
    async fn start(respond: fn(&Request) -> Option<Response>) -> Observed {
        let fixture = fixture(Mode::Local, &[]).await;
        let mut names = Cluster::start().await.unwrap();
        names.stop_broker().await;
        let relay = Impostor::start(fixture.cluster.broker_addr(), respond);
        relay.register(names.namesrv_addr(), "broker-a").await;
        Observed { fixture, names, relay }
    }

    /// The numbers of single acks and of batches so far.
    fn request_counts(&self) -> [usize; 2] {
        let exchanges = self.relay.exchanges();
        let count = |code| exchanges.iter().filter(|(request, _)| request.code == code).count();
        [RequestCode::ACK_MESSAGE, RequestCode::BATCH_ACK_MESSAGE].map(count)
    }

    async fn unacked_count(&self, topic: &str) -> i64 {
        unacked_count(&self.fixture.cluster, topic).await
    }
}

/// The group's unacknowledged messages in a topic.
async fn unacked_count(cluster: &Cluster, topic: &str) -> i64 {
    let admin = raptormq_client::Client::connect(cluster.namesrv_addr()).await.unwrap().admin();
    let admin = admin.with_timeout(TIMEOUT).counting_unacked();
    let stats = admin.consume_stats(cluster.broker_addr(), "G", Some(topic)).await.unwrap();
    assert!(!stats.offset_table.is_empty());
    stats.offset_table.values().map(|queue| queue.broker_offset - queue.consumer_offset).sum()
}

/// Receives `count` messages with the Rust client.
async fn deliveries(address: &str, topic: &str, count: usize) -> Vec<Delivery> {
    let client = until("a connection", async || raptormq_client::Client::connect(address).await).await;
    let builder = client.simple_consumer("G").subscribe(topic, "*").from(ConsumeFrom::First);
    let consumer = builder.invisible_time(HOUR).start().await.unwrap();

    let mut deliveries = Vec::new();
    while deliveries.len() < count {
        let received = consumer.receive(count - deliveries.len(), TIMEOUT).await.unwrap();
        assert!(!received.is_empty());
        deliveries.extend(received);
    }
    deliveries
}

/// The first ack learns whether the broker confirms batches.
async fn ack_one_and_then_all(deliveries: &[Delivery]) {
    deliveries[0].ack().await.unwrap();
    // Otherwise Tokio interrupts the task before all acks are ready.
    for result in unconstrained(join_all(deliveries[1..].iter().map(Delivery::ack))).await {
        result.unwrap();
    }
}

#[tokio::test]
async fn the_rust_client_combines_acks_only_where_each_is_confirmed() {
    let current: fn(&Request) -> Option<Response> = |_| None;
    let old_proxy: fn(&Request) -> Option<Response> = |request| {
        let is_batch = request.code == RequestCode::BATCH_ACK_MESSAGE;
        is_batch.then(|| Response::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED))
    };
    let old_broker: fn(&Request) -> Option<Response> =
        |request| (request.code == RequestCode::ACK_MESSAGE).then(|| Response::new(ResponseCode::SUCCESS));

    // The acks that the relay responds to do not reach the broker. The last message gets no ack.
    for (respond, requests, unacked) in [(current, [2, 1], 1), (old_proxy, [99, 1], 1), (old_broker, [99, 0], 100)] {
        let observed = Observed::start(respond).await;
        observed.fixture.broker.send_together("T", 100).await;
        let deliveries = deliveries(observed.names.namesrv_addr(), "T", 100).await;

        ack_one_and_then_all(&deliveries[..99]).await;
        assert_eq!((observed.request_counts(), observed.unacked_count("T").await), (requests, unacked));
    }
}

/// That happens in the body of a loop over `FuturesUnordered`, for example.
#[tokio::test]
async fn an_ack_does_not_wait_for_one_that_the_application_no_longer_polls() {
    let fixture = fixture(Mode::Local, &[]).await;
    fixture.broker.send_together("T", 3).await;
    let deliveries = deliveries(fixture.cluster.namesrv_addr(), "T", 3).await;
    deliveries[0].ack().await.unwrap();

    let mut neglected = Box::pin(deliveries[1].ack());
    let early_result = (&mut neglected).now_or_never();
    tokio::time::timeout(TIMEOUT, deliveries[2].ack()).await.expect("the ack ends").unwrap();

    match early_result {
        Some(result) => result.unwrap(),
        None => neglected.await.unwrap(),
    }
    assert_eq!(unacked_count(&fixture.cluster, "T").await, 0);
}

#[tokio::test]
async fn each_ack_of_a_denied_batch_gets_its_own_response() {
    let observed = Observed::start(|request| {
        let is_denied = request.code == RequestCode::BATCH_ACK_MESSAGE
            || (request.code == RequestCode::ACK_MESSAGE && request.fields.get("offset") == Some("3"));
        is_denied.then(|| Response::new(ResponseCode::NO_PERMISSION))
    })
    .await;
    observed.fixture.broker.send_together("T", 5).await;
    let deliveries = deliveries(observed.names.namesrv_addr(), "T", 5).await;

    deliveries[0].ack().await.unwrap();
    let results = join_all(deliveries[1..].iter().map(Delivery::ack)).await;
    let errors = Vec::from_iter(results.iter().map(|result| result.as_ref().err().map(|error| error.kind())));
    assert_eq!(errors, [None, None, Some(ErrorKind::NotPermitted), None]);
    assert_eq!((observed.request_counts(), observed.unacked_count("T").await), ([5, 1], 1));
}

#[tokio::test]
async fn a_batch_passes_a_proxy_and_frees_exactly_its_keys() {
    let observed = Observed::start(|_| None).await;
    observed.fixture.topic("U", "FIFO", Queues { read: 2, write: 2, perm: 6 }).await;
    for number in 0..20 {
        let properties = format!("__SHARDINGKEY\u{1}{}\u{2}", number % 10);
        let header = SendMessageRequestHeaderV2 { properties: Some(&properties), ..send_header("P", "U") };
        observed.fixture.broker.ok(Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body("step")).await;
    }
    let proxy = proxy_with(&observed.names, None, &[]);
    let address = proxy.remoting_address().unwrap().to_string();

    let first = deliveries(&address, "U", 10).await;
    ack_one_and_then_all(&first[1..]).await;
    assert_eq!((observed.request_counts(), observed.unacked_count("U").await), ([2, 1], 11));
    let second = deliveries(&address, "U", 9).await;
    assert_eq!(Vec::from_iter(second.iter().map(|delivery| delivery.queue_offset())), Vec::from_iter(11..20));
}

/// RocketMQ and release 1.0.0 keep the order only for a pop that asks for it.
#[tokio::test]
async fn the_rust_client_learns_through_a_proxy_that_a_topic_is_ordered() {
    let observed = Observed::start(|_| None).await;
    observed.fixture.topic("U", "FIFO", Queues { read: 1, write: 1, perm: 6 }).await;
    let header = SendMessageRequestHeaderV2 { properties: Some("__SHARDINGKEY\u{1}a\u{2}"), ..send_header("P", "U") };
    observed.fixture.broker.ok(Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body("step")).await;
    let proxy = proxy_with(&observed.names, None, &[]);

    deliveries(&proxy.remoting_address().unwrap().to_string(), "U", 1).await;
    let pop = observed.relay.received(RequestCode::POP_MESSAGE, 1).await;
    assert_eq!(pop.fields.get("order"), Some("true"));
}

#[tokio::test]
async fn a_thousand_messages_take_one_pop_and_three_requests_for_their_acks() {
    let observed = Observed::start(|_| None).await;
    observed.fixture.broker.send_together("T", 1000).await;
    ack_one_and_then_all(&deliveries(observed.names.namesrv_addr(), "T", 1000).await).await;

    let pops = observed.relay.exchanges().into_iter().filter(|(request, _)| request.code == RequestCode::POP_MESSAGE);
    assert_eq!(pops.filter(|(_, response)| response.is_success()).count(), 1);
    assert_eq!((observed.request_counts(), observed.unacked_count("T").await), ([2, 1], 0));
}

#[tokio::test]
async fn a_grpc_client_receives_and_acknowledges_more_than_32_messages_at_once() {
    for mode in [Mode::Local, Mode::Cluster] {
        let fixture = fixture(mode, &[]).await;
        let client = fixture.client("c");
        fixture.broker.send_together("T", 500).await;
        let got = take(&client, receive_request(|request| request.batch_size = 5000)).await;
        let handles = Vec::from_iter(got.handles.iter().map(String::as_str));

        assert_eq!((handles.len(), ack(&client, "G", &handles[1..]).await), (500, 20000));
        assert_eq!(unacked_count(&fixture.cluster, "T").await, 1);
    }
}

#[tokio::test]
async fn the_proxy_combines_acks_and_reports_each_outcome() {
    let observed = Observed::start(|_| None).await;
    let proxy = proxy_with(&observed.names, None, &[("grpcClientConsumerMinLongPollingTimeoutMillis", "0")]);
    let client = Client::new(&proxy, "c");
    observed.fixture.broker.send_together("T", 32).await;
    let got = take(&client, receive_request(|_| ())).await;
    let mut handles = Vec::from_iter(got.handles.iter().map(String::as_str));

    assert_eq!(ack(&client, "G", &handles[..1]).await, 20000);
    assert_eq!(ack(&client, "G", &handles[1..20]).await, 20000);
    assert_eq!((observed.request_counts(), observed.unacked_count("T").await), ([2, 1], 12));

    // One handle is void, one is beyond the end of its queue, and one names a queue that does not exist.
    let (_, renewed) = change(&client, handles[31], 600_000).await;
    let altered = |queue_id: &str, offset: &str| {
        let mut fields = Vec::from_iter(renewed.split(' '));
        fields[6] = queue_id;
        fields[7] = offset;
        fields.join(" ")
    };
    let invalid = [altered("0", "100"), altered("7", "31")];
    handles.extend(invalid.iter().map(String::as_str));
    let entry =
        |handle: &&str| raptormq_grpc::AckMessageEntry { receipt_handle: (*handle).into(), ..Default::default() };
    let request = raptormq_grpc::AckMessageRequest {
        group: raptormq_grpc::resource("G"),
        topic: raptormq_grpc::resource("T"),
        entries: handles[20..].iter().map(entry).collect(),
    };
    let codes = Vec::from_iter(call!(client.ack_message(request)).entries.into_iter().map(|entry| code(entry.status)));

    assert_eq!(codes, [&[20000; 12][..], &[40013; 2]].concat());
    assert_eq!((observed.request_counts(), observed.unacked_count("T").await), ([5, 2], 1));
}
