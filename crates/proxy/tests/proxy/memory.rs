//! The memory of gRPC connections: senders wait for it, and only those that make no progress lose their connection.

use std::future::poll_fn;

use bytes::Bytes;
use futures_util::future::join_all;
use h2::Reason;
use prost::Message as _;
use raptormq_grpc as pb;
use raptormq_testkit::TIMEOUT;
use tokio::time::timeout;

use crate::receiving::{self, receive_request};
use crate::support::*;
use crate::transport::{Raw, data, prefixed, receive_code};

const MIB: usize = 1 << 20;
/// 4 MiB for requests, of which a connection gets half, and 16 MiB in total.
const SMALL: [(&str, &str); 4] = [
    ("unfinishedBytesMax", "4MiB"),
    ("grpcMaxInboundMessageSize", "4MiB"),
    ("outboxBytesMax", "1MiB"),
    ("outputBytesMax", "256KiB"),
];

fn large(bytes: usize) -> pb::Message {
    pb::Message { body: vec![7; bytes].into(), ..plain("T", "large") }
}

/// Sends the first half of a message that needs the connection's whole share, and waits until the proxy has read it.
async fn stalled_upload(fixture: &Fixture) -> (h2::client::ResponseFuture, h2::SendStream<Bytes>) {
    let request = prefixed(&pb::SendMessageRequest { messages: vec![large(3 * MIB)] });
    let (response, mut body) = Raw::connect(fixture).await.open("SendMessage", &[]).await;
    body.send_data(request[..3 * MIB / 2].to_vec().into(), false).unwrap();
    body.reserve_capacity(1);
    while body.capacity() == 0 {
        timeout(TIMEOUT, poll_fn(|context| body.poll_capacity(context))).await.unwrap().unwrap().unwrap();
    }
    (response, body)
}

#[tokio::test]
async fn concurrent_sends_beyond_the_whole_budget_wait_and_are_stored() {
    let fixture = Fixture::with(Mode::Local, &[], &SMALL).await;
    let client = fixture.client("c");
    join_all((0..60).map(|_| client.sent(large(700_000)))).await;
    assert_eq!(fixture.broker.max_offset("T", 0).await, 60);
}

#[tokio::test]
async fn sends_that_the_budget_admits_all_fit_into_the_connection_to_the_broker() {
    const PRODUCER_COUNT: usize = 48;
    let fixture = Fixture::with(Mode::Cluster, &[], &[]).await;
    let message = large(4 * MIB - 1000);
    let producers = Vec::from_iter((0..PRODUCER_COUNT).map(|number| fixture.client(&format!("c{number}"))));
    join_all(producers.iter().map(|producer| producer.sent(message.clone()))).await;
    assert_eq!(fixture.broker.max_offset("T", 0).await, PRODUCER_COUNT as i64);
}

#[tokio::test]
async fn one_stalled_upload_delays_nobody_and_two_are_evicted() {
    let fixture = Fixture::with(Mode::Local, &[], &SMALL).await;
    let (client, (first, _first_body)) = (fixture.client("c"), stalled_upload(&fixture).await);
    client.sent(large(MIB)).await;
    let (second, _second_body) = stalled_upload(&fixture).await;
    client.sent(large(MIB)).await;
    let (evicted, ..) = timeout(TIMEOUT, futures_util::future::select_all([first, second])).await.unwrap();
    assert!(evicted.is_err());
}

#[tokio::test]
async fn a_small_call_passes_the_large_ones_that_wait_on_its_connection() {
    let fixture = Fixture::with(Mode::Local, &[], &SMALL[..2]).await;
    let raw = Raw::connect(&fixture).await;
    let request = Bytes::from(prefixed(&pb::SendMessageRequest { messages: vec![large(3 * MIB)] }));
    let mut unfinished = Vec::new();
    for _ in 0..8 {
        let (response, mut body) = raw.open("SendMessage", &[]).await;
        body.send_data(request.slice(..MIB), false).unwrap();
        unfinished.push((response, body));
    }
    let small = prefixed(&pb::SendMessageRequest { messages: vec![large(50_000)] });
    for _ in 0..30 {
        raw.call("SendMessage", &[], &[&small]).await;
    }
    assert_eq!(fixture.broker.max_offset("T", 0).await, 30);
}

#[tokio::test]
async fn connections_that_do_not_read_are_evicted_and_others_still_receive() {
    let fixture = receiving::fixture(Mode::Local, &SMALL).await;
    let client = fixture.client("c");
    client.sent(large(900_000)).await;
    let mut unread = Vec::new();
    // Each counts twice, so that no further one has space.
    for group in 0..6 {
        let request = prefixed(&receive_request(|request| request.group = pb::resource(format!("G{group}"))));
        let raw = Raw::connect(&fixture).await;
        let mut body = raw.call("ReceiveMessage", &[], &[&request]).await.into_body();
        assert_eq!(receive_code(&mut body).await, 20000);
        unread.push((raw, body));
    }
    assert_eq!(client.received(1).await[0].body.len(), 900_000);
    until("an eviction", async || unread[0].0.is_closed().await).await;
}

#[tokio::test]
async fn calls_wait_while_their_connection_has_too_many_unread_responses() {
    let fixture = Fixture::with(Mode::Local, &[], &[("outboxBytesMax", "1MiB"), ("ioThreads", "1")]).await;
    fixture.topic("Wide", "NORMAL", Queues { read: 32, write: 32, perm: 6 }).await;
    let addresses = vec![pb::Address { host: "a".repeat(255), port: 8081 }; 64];
    let endpoints = Some(pb::Endpoints { scheme: pb::AddressScheme::DomainName.into(), addresses });
    let request = prefixed(&pb::QueryRouteRequest { topic: pb::resource("Wide"), endpoints });
    let raw = Raw::connect(&fixture).await;
    // Each response has half a MiB.
    let first = raw.call("QueryRoute", &[], &[&request]).await;
    let second = raw.call("QueryRoute", &[], &[&request]).await;
    let (waiting, mut body) = raw.open("QueryRoute", &[("grpc-timeout", "100m")]).await;
    body.send_data(request.clone().into(), true).unwrap();
    assert_eq!(timeout(TIMEOUT, waiting).await.unwrap().unwrap_err().reason(), Some(Reason::CANCEL));
    drop((first, second));
    raw.call("QueryRoute", &[], &[&request]).await;
}

#[tokio::test]
async fn every_kind_of_call_ends_at_its_deadline() {
    let fixture = receiving::fixture(Mode::Local, &[]).await;
    fixture.client("c").sent(large(MIB)).await;
    let raw = Raw::connect(&fixture).await;
    let receive = prefixed(&receive_request(|_| ()));
    for (method, seconds, request) in [
        ("SendMessage", "1S", None),
        ("Telemetry", "1S", None),
        ("/grpc.health.v1.Health/Watch", "1S", Some(vec![0; 5])),
        ("ReceiveMessage", "2S", Some(receive)),
    ] {
        let (_unread, mut body) = raw.open(method, &[("grpc-timeout", seconds)]).await;
        request.into_iter().for_each(|request| body.send_data(request.into(), true).unwrap());
        let reason = timeout(TIMEOUT, poll_fn(|context| body.poll_reset(context))).await.unwrap();
        assert_eq!(reason.unwrap(), Reason::CANCEL, "{method}");
    }
}

#[tokio::test]
async fn no_open_stream_delays_a_stop() {
    let fixture = receiving::fixture(Mode::Local, &[("grpcShutdownTimeSeconds", "600")]).await;
    fixture.client("c").sent(large(MIB)).await;
    let raw = Raw::connect(&fixture).await;
    let _unfinished = raw.open("SendMessage", &[]).await;
    let _unread = raw.call("ReceiveMessage", &[], &[&prefixed(&receive_request(|_| ()))]).await;
    let (reflection, _body) = raw.open("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", &[]).await;
    let mut reflection = reflection.await.unwrap().into_body();
    crate::stopping::stop(fixture.proxy).await;
    assert_eq!(reflection.trailers().await.unwrap().unwrap()["grpc-status"], "14");
}

#[tokio::test]
async fn lists_are_limited_at_any_depth_and_when_compressed() {
    let fixture = Fixture::start().await;
    let client = fixture.client("c");
    let keys = |count| message("T", "id", |system| system.keys = vec![String::new(); count]);
    for (mut stub, count, is_decoded) in [
        (client.stub(), 199_999, true),
        (client.stub(), 200_000, false),
        (client.stub().send_compressed(tonic::codec::CompressionEncoding::Gzip), 200_000, false),
    ] {
        let result = stub.send_message(client.request(pb::SendMessageRequest { messages: vec![keys(count)] })).await;
        let error = result.err().map(|error| (error.code(), error.message().contains("200000 list entries")));
        assert_eq!(error, (!is_decoded).then_some((tonic::Code::ResourceExhausted, true)), "{count}");
    }
    // The list claims more bytes than the message around it has.
    let overrun = [&b"\x0a\x04\x1a\x80\x80\x01"[..], &b"\x12\x00".repeat(8192)].concat();
    let overrun = [&[0][..], &(overrun.len() as u32).to_be_bytes(), &overrun].concat();
    let response = Raw::connect(&fixture).await.call("SendMessage", &[], &[&overrun]).await;
    assert_eq!(response.headers()["grpc-status"], "13");
}

#[tokio::test]
async fn thousands_of_calls_in_small_frames_do_not_close_the_connection() {
    let fixture = Fixture::start().await;
    let (raw, mut calls) = (Raw::connect(&fixture).await, Vec::new());
    for _ in 0..4000 {
        let (response, mut body) = raw.open("Heartbeat", &[]).await;
        body.send_data(vec![0; 5].into(), false).unwrap();
        body.send_data(Bytes::new(), true).unwrap();
        calls.push(response);
    }
    for response in calls {
        let encoded = data(response.await.unwrap().body_mut()).await;
        assert_eq!(code(pb::HeartbeatResponse::decode(&encoded[5..]).unwrap().status), 20000);
    }
}

#[tokio::test]
async fn a_burst_of_large_deliveries_does_not_close_the_connection_to_the_broker() {
    let fixture = Fixture::with(Mode::Cluster, &[("outboxBytesMax", "64KiB")], &[]).await;
    let client = fixture.client("c");
    let groups: Vec<_> = (0..24).map(|number| format!("G{number}")).collect();
    for group in &groups {
        fixture.broker.join("creator", group, "T", "*").await;
    }
    let receive = async |group: &String| {
        until("the message", async || !fixture.client(group).receive(group, "T").await.1.is_empty()).await;
    };
    let send = async {
        for group in &groups {
            let fields = [("consumerGroup", group.as_str()), ("topic", "T"), ("queueId", "-1")];
            let request = raptormq_remoting::Request::new(raptormq_protocol::code::RequestCode::POLLING_INFO);
            let request = fields.iter().fold(request, |request, (key, value)| request.field(key, value));
            until("a waiting pop", async || {
                fixture.broker.ok(request.clone()).await.fields.get("pollingNum") == Some("1")
            })
            .await;
        }
        client.sent(pb::Message { body: vec![0; 200_000].into(), ..plain("T", "large") }).await;
    };
    // A response that is lost with the connection would be repeated only after ten minutes.
    tokio::join!(futures_util::future::join_all(groups.iter().map(&receive)), send);
    assert_eq!(fixture.broker.max_offset("T", 0).await, 1);
}
