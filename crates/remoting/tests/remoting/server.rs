//! Tests the server through sockets.

use std::cell::Cell;
use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::{Command, FLAG_ONEWAY, Head, Version};
use raptormq_remoting::{
    CallError, Connection, Exchange, Listen, Outcome, Output, Request, Server, ServerOptions, Service,
};
use tokio::io::AsyncWriteExt;

use crate::support::*;

pub(crate) fn empty_request(code: i32, opaque: i32) -> Vec<u8> {
    request(Head::request(code, opaque), b"")
}

#[tokio::test]
async fn responses_are_sent_immediately_or_at_the_end_of_the_turn() {
    let (server, seen) = server(|_| {});
    let mut raw = Raw::connect(&server).await;
    raw.send(&[request(Head::request(NOW, 1), b"x"), empty_request(TURN, 2), empty_request(77, 3)].concat()).await;
    let mut responses = [raw.read().await.unwrap(), raw.read().await.unwrap(), raw.read().await.unwrap()];
    responses.sort_by_key(|response| response.opaque);
    assert_eq!(responses.each_ref().map(|response| (response.code, response.flag)), [(0, 1), (0, 1), (3, 1)]);
    assert_eq!(responses[0].body, b"x");
    assert_eq!(responses[1].remark.as_deref(), Some("1"));
    assert_eq!(*seen.pending_counts.lock(), [1]);
    server.shutdown().await;
}

#[tokio::test]
async fn pipelined_frames_of_about_the_read_size_arrive_intact() {
    let (server, _) = server(|options| options.turn_bytes_max = 24_000);
    let mut raw = Raw::served(&server).await;
    let bodies = [17_000, 17_000, 30_000, 60_000, 20_000, 10, 30_000]
        .map(|len| std::iter::repeat_with(|| fastrand::u8(..)).take(len).collect::<Vec<u8>>());
    raw.send(&bodies.each_ref().map(|body| request(Head::request(NOW, 1), body)).concat()).await;
    for body in bodies {
        assert_eq!(raw.read().await.unwrap().body, body);
    }
    server.shutdown().await;
}

#[tokio::test]
async fn one_turn_spans_all_connections_that_are_ready() {
    let (server, seen) = server(|_| {});
    let mut blocker = Raw::served(&server).await;
    let mut others = Vec::new();
    for _ in 0..40 {
        others.push(Raw::served(&server).await);
    }
    blocker.send(&empty_request(BLOCK, 1)).await;
    seen.gate.wait();
    for raw in &mut others {
        raw.send(&[empty_request(TURN, 2), empty_request(TURN, 3)].concat()).await;
    }
    seen.gate.open();
    let mut numbers = HashSet::new();
    for raw in &mut others {
        for _ in 0..2 {
            numbers.insert(raw.read().await.unwrap().remark.unwrap());
        }
    }
    assert_eq!(*seen.pending_counts.lock(), [80], "one end of turn for all of them");
    assert_eq!(numbers.len(), 80);
    server.shutdown().await;
}

#[tokio::test]
async fn another_thread_can_wait_for_the_open_turns() {
    let (server, seen) = server(|options| options.io_threads = 2);
    let mut raw = Raw::served(&server).await;
    raw.send(&[empty_request(TURN, 1), empty_request(BLOCK, 2)].concat()).await;
    seen.gate.wait();
    assert!(!server.probe().end_turns(Duration::from_millis(20)));

    seen.gate.open();
    assert!(server.probe().end_turns(LONG));
    assert_eq!(*seen.pending_counts.lock(), [1]);
    server.shutdown().await;
}

/// Counts the requests of a turn, which is full with three. A response has its request's position as the remark.
struct ShortTurns(Cell<usize>);

impl Service for ShortTurns {
    type Ticket = (Exchange, usize);

    fn handle(&self, _: &Connection, request: &Command<'_>, _: &mut Output) -> Outcome<Self::Ticket> {
        Outcome::Turn((request.into(), self.0.replace(self.0.get() + 1)))
    }

    fn is_turn_full(&self) -> bool {
        self.0.get() >= 3
    }

    fn end_turn(&self) {
        self.0.set(0);
    }

    fn finish(&self, _: &Connection, (exchange, position): Self::Ticket, out: &mut Output) {
        out.respond(exchange, ResponseCode::SUCCESS, Some(&position.to_string()));
    }

    fn closed(&self, _: &Connection) {}
}

#[tokio::test]
async fn a_full_turn_ends_before_any_other_request_and_the_rest_follows_in_order() {
    let listen = vec![Listen { address: ([127, 0, 0, 1], 0).into(), key: "listenPort" }];
    let options = ServerOptions { listen, io_threads: 1, ..ServerOptions::default() };
    let server = Server::start(options, |_| ShortTurns(Cell::new(0))).unwrap();
    let requests: Vec<_> = (0..200).flat_map(|opaque| empty_request(TURN, opaque)).collect();
    let client = async |_| {
        let mut raw = Raw::connect(&server).await;
        raw.send(&requests).await;
        for opaque in 0..200 {
            let response = raw.read().await.unwrap();
            assert_eq!(response.opaque, opaque);
            assert!(matches!(response.remark.as_deref(), Some("0" | "1" | "2")), "{:?}", response.remark);
        }
    };
    futures_util::future::join_all((0..8).map(&client)).await;
    server.shutdown().await;
}

#[tokio::test]
async fn the_spare_thread_serves_new_connections_while_all_others_are_blocked() {
    let (server, seen) = server(|options| options.has_spare_thread = true);
    let mut away = Raw::served(&server).await;
    away.send(&empty_request(BLOCK, 1)).await;
    seen.gate.wait();
    tokio::time::sleep(STALL).await;
    let mut served = Raw::connect(&server).await;
    served.round_trip().await;
    seen.gate.open();
    assert_eq!(away.read().await.unwrap().opaque, 1);
    away.round_trip().await;
    served.round_trip().await;
    // Afterwards new connections go to the regular threads again, whatever their load.
    for _ in 0..3 {
        Raw::served(&server).await;
    }
    assert_eq!(seen.threads.lock().iter().filter(|thread| **thread == 1).count(), 1);
    server.shutdown().await;
}

#[tokio::test]
async fn new_connections_avoid_a_blocked_thread() {
    let (server, seen) = server(|options| {
        options.io_threads = 2;
        options.has_spare_thread = true;
    });
    let mut away = Raw::served(&server).await;
    away.send(&empty_request(BLOCK, 1)).await;
    seen.gate.wait();
    let mut others = Vec::new();
    tokio::time::sleep(STALL).await;
    for _ in 0..20 {
        others.push(Raw::served(&server).await);
    }
    // By load alone, every second connection would go to the first thread. The spare thread is not needed.
    assert_eq!(seen.threads.lock()[1..], [1; 20]);
    seen.gate.open();
    assert_eq!(away.read().await.unwrap().opaque, 1);
    server.shutdown().await;
}

#[tokio::test]
async fn a_turn_takes_a_bounded_share_of_a_busy_connection() {
    let (server, seen) = server(|options| options.turn_frames_max = 10);
    let mut blocker = Raw::served(&server).await;
    let mut busy = Raw::served(&server).await;
    blocker.send(&empty_request(BLOCK, 1)).await;
    seen.gate.wait();
    busy.send(&(0..95).map(|opaque| empty_request(TURN, opaque)).collect::<Vec<_>>().concat()).await;
    seen.gate.open();
    let mut opaques = Vec::new();
    for _ in 0..95 {
        opaques.push(busy.read().await.unwrap().opaque);
    }
    assert_eq!(opaques, (0..95).collect::<Vec<_>>());
    assert_eq!(*seen.pending_counts.lock(), [10, 10, 10, 10, 10, 10, 10, 10, 10, 5]);
    server.shutdown().await;
}

#[tokio::test]
async fn deferred_responses_come_from_any_thread_and_in_any_order() {
    let (server, seen) = server(|_| {});
    let mut raw = Raw::connect(&server).await;
    raw.send(&(0..100).map(|opaque| empty_request(LATER, opaque)).collect::<Vec<_>>().concat()).await;
    raw.round_trip().await;
    let deferred = std::mem::take(&mut *seen.deferred.lock());
    assert_eq!(deferred.len(), 100);
    std::thread::spawn(move || {
        for responder in deferred.into_iter().rev() {
            responder.respond(ResponseCode::PULL_NOT_FOUND, Some("later"));
        }
    });
    for opaque in (0..100).rev() {
        let response = raw.read().await.unwrap();
        assert_eq!((response.opaque, response.code), (opaque, ResponseCode::PULL_NOT_FOUND.0));
    }
    server.shutdown().await;
}

#[tokio::test]
async fn oneway_requests_are_handled_without_a_response() {
    let (server, seen) = server(|_| {});
    let mut raw = Raw::connect(&server).await;
    for code in [NOW, TURN, LATER, BIG, 77] {
        raw.send(&request(Head { flag: FLAG_ONEWAY, ..Head::request(code, 5) }, b"")).await;
    }
    raw.round_trip().await;
    std::mem::take(&mut *seen.deferred.lock())
        .into_iter()
        .for_each(|deferred| deferred.respond(ResponseCode::SUCCESS, None));
    raw.round_trip().await;
    assert_eq!(seen.oneways.load(Ordering::SeqCst), 5);
    server.shutdown().await;
}

#[tokio::test]
async fn the_server_calls_its_clients() {
    let (server, seen) = server(|options| options.calls_max = 1);
    let mut raw = Raw::served(&server).await;
    let connection = seen.connections.lock()[0].clone();
    connection.oneway(&Request::new(RequestCode::NOTIFY_CONSUMER_IDS_CHANGED).field("consumerGroup", "g")).unwrap();
    let notification = raw.read().await.unwrap();
    assert_eq!((notification.code, notification.flag), (RequestCode::NOTIFY_CONSUMER_IDS_CHANGED.0, FLAG_ONEWAY));

    let caller = connection.clone();
    let call = tokio::spawn(async move { caller.call(Request::new(RequestCode(307)), Duration::from_secs(20)).await });
    let received = raw.read().await.unwrap();
    assert_eq!((received.code, received.flag), (307, 0));
    let rejected = connection.call(Request::new(RequestCode(307)), Duration::from_millis(20)).await.unwrap_err();
    assert!(matches!(rejected, CallError::Busy { .. }), "{rejected}");
    // An unexpected response is ignored.
    raw.send(&request(Head::response(0, 4711, None), b"")).await;
    raw.send(&request(Head::response(1, received.opaque, Some("why")), b"body")).await;
    let response = call.await.unwrap().unwrap();
    assert_eq!((response.code.0, response.remark.as_deref(), &response.body[..]), (1, Some("why"), &b"body"[..]));

    let late = connection.call(Request::new(RequestCode(307)), Duration::from_millis(20)).await.unwrap_err();
    assert!(matches!(late, CallError::Timeout { sent: true, .. }) && late.outcome_unknown(), "{late}");

    let caller = connection.clone();
    let call = tokio::spawn(async move { caller.call(Request::new(RequestCode(307)), Duration::from_secs(20)).await });
    raw.read().await.unwrap();
    raw.read().await.unwrap();
    drop(raw);
    let lost = call.await.unwrap().unwrap_err();
    assert!(matches!(lost, CallError::Lost { sent: true, .. }), "{lost}");
    let gone = connection.call(Request::new(RequestCode(307)), Duration::from_secs(1)).await.unwrap_err();
    assert!(matches!(gone, CallError::Lost { sent: false, .. }) && !gone.outcome_unknown(), "{gone}");
    assert!(connection.is_closed());
    server.shutdown().await;
}

#[tokio::test]
async fn a_request_is_decoded_however_it_is_split() {
    let (server, _) = server(|_| {});
    let mut other = Raw::served(&server).await;
    let mut raw = Raw::served(&server).await;
    let bytes = request(Head::request(NOW, 1), b"some body");
    for cut in 1..bytes.len() {
        raw.send(&bytes[..cut]).await;
        // The first part is read before this round trip completes.
        other.round_trip().await;
        raw.send(&[&bytes[cut..], &bytes[..]].concat()).await;
        assert_eq!(raw.read().await.unwrap().body, b"some body", "cut at {cut}");
        assert_eq!(raw.read().await.unwrap().body, b"some body", "cut at {cut}");
    }
    server.shutdown().await;
}

#[tokio::test]
async fn a_peer_that_closes_its_side_still_gets_its_responses() {
    let (server, seen) = server(|_| {});
    let mut raw = Raw::connect(&server).await;
    raw.send(&[empty_request(TURN, 1), request(Head::request(NOW, 2), &[7; 300_000]), empty_request(TURN, 3)].concat())
        .await;
    raw.stream.shutdown().await.unwrap();
    let mut opaques = Vec::new();
    while let Some(response) = raw.read().await {
        opaques.push(response.opaque);
    }
    opaques.sort_unstable();
    assert_eq!(opaques, [1, 2, 3]);
    server.shutdown().await;
    assert_eq!(seen.closed.load(Ordering::SeqCst), 1);
    assert_eq!(server.connections(), 0);
}

#[tokio::test]
async fn a_peer_that_does_not_read_is_not_read_either() {
    let (server, seen) = server(|options| options.output_bytes_max = 1 << 20);
    let mut other = Raw::served(&server).await;
    let mut raw = Raw::served(&server).await;
    let mut bytes = Vec::new();
    for opaque in 0..200 {
        let mut one = Vec::new();
        let mut writer = raptormq_protocol::command::CommandWriter::new(
            &mut one,
            raptormq_protocol::frame::Serialization::Rocketmq,
            Head::request(BIG, opaque),
        );
        use raptormq_protocol::header::{FieldSink, FieldValue};
        writer.field("bytes", FieldValue::Integer(256 << 10));
        writer.finish(&[]);
        bytes.extend_from_slice(&one);
    }
    raw.send(&bytes).await;
    for _ in 0..50 {
        other.round_trip().await;
    }
    let requests = seen.requests.load(Ordering::SeqCst);
    assert!(requests < 152, "{} of 200 responses are queued for a peer that does not read", requests - 52);
    for opaque in 0..200 {
        let response = raw.read().await.unwrap();
        assert_eq!((response.opaque, response.body.len()), (opaque, 256 << 10));
    }
    raw.round_trip().await;
    server.shutdown().await;
}

#[tokio::test]
async fn a_peer_that_does_not_read_its_deferred_responses_is_closed() {
    let (server, seen) = server(|options| options.outbox_bytes_max = 1 << 20);
    let mut other = Raw::served(&server).await;
    let mut raw = Raw::served(&server).await;
    raw.send(&(0..100).map(|opaque| empty_request(LATER, opaque)).collect::<Vec<_>>().concat()).await;
    other.round_trip().await;
    let body = bytes::Bytes::from(vec![0; 256 << 10]);
    let deferred = std::mem::take(&mut *seen.deferred.lock());
    for deferred in deferred {
        deferred.respond_with(&raptormq_remoting::Response::new(ResponseCode::SUCCESS).body(body.clone()));
        other.round_trip().await;
    }
    assert_eq!(server.connections(), 1);
    let mut responses = 0;
    while raw.read().await.is_some() {
        responses += 1;
    }
    assert!(responses < 100, "only what the socket had buffered");
    other.round_trip().await;
    server.shutdown().await;
}

#[tokio::test]
async fn an_idle_connection_is_closed_and_a_busy_one_is_not() {
    let (server, _) = server(|options| options.idle_timeout = 10 * LEAP_TIME);
    let mut busy = Raw::served(&server).await;
    let mut idle = Raw::served(&server).await;
    for _ in 0..30 {
        busy.send(&empty_request(LEAP, 1)).await;
        assert_eq!(busy.read().await.unwrap().opaque, 1);
    }
    assert_eq!(idle.read().await, None);
    busy.round_trip().await;
    server.shutdown().await;
}

#[tokio::test]
async fn connections_beyond_the_limit_are_closed_at_once() {
    let (server, _) = server(|options| options.connections_max = 2);
    let mut first = Raw::served(&server).await;
    let mut second = Raw::served(&server).await;
    assert_eq!(Raw::connect(&server).await.read().await, None);
    assert_eq!(server.connections(), 2);
    let usage = server.probe().connections();
    assert_eq!((usage.open, usage.max, usage.rejected), (2, 2, 1));
    first.round_trip().await;
    second.round_trip().await;
    second.stream.shutdown().await.unwrap();
    assert_eq!(second.read().await, None);
    Raw::served(&server).await;
    server.shutdown().await;
}

#[tokio::test]
async fn connections_are_distributed_evenly() {
    let (server, seen) = server(|options| options.io_threads = 3);
    let mut raws = Vec::new();
    for _ in 0..30 {
        raws.push(Raw::served(&server).await);
    }
    let mut loads = seen.threads.lock().clone();
    loads.sort_unstable();
    assert_eq!(loads.chunk_by(|a, b| a == b).map(<[usize]>::len).collect::<Vec<_>>(), [10, 10, 10]);
    server.shutdown().await;
}

#[tokio::test]
async fn a_service_that_panics_loses_the_connection_and_nothing_else() {
    let (server, seen) = server(|_| {});
    let mut other = Raw::served(&server).await;
    for code in [PANIC, PANIC_AT_END] {
        let mut raw = Raw::served(&server).await;
        raw.send(&empty_request(code, 1)).await;
        assert_eq!(raw.read().await, None);
        other.send(&empty_request(TURN, 3)).await;
        assert_eq!(other.read().await.unwrap().opaque, 3);
    }
    server.shutdown().await;
    assert_eq!(seen.closed.load(Ordering::SeqCst), seen.opened.load(Ordering::SeqCst));
}

#[tokio::test]
async fn a_shutdown_completes_received_requests_and_sends_go_away_to_newer_clients() {
    let (server, seen) = server(|_| {});
    let mut blocker = Raw::served(&server).await;
    let (mut newer, mut older) = (Raw::served(&server).await, Raw::served(&server).await);
    blocker.send(&empty_request(BLOCK, 1)).await;
    seen.gate.wait();
    newer.send(&empty_request(TURN, 2)).await;
    older.send(&request(Head { version: Version::V5_3_1, ..Head::request(TURN, 3) }, b"")).await;
    let mut shutdown = Box::pin(server.shutdown());
    // The first poll starts the shutdown.
    std::future::poll_fn(|context| {
        assert!(shutdown.as_mut().poll(context).is_pending());
        std::task::Poll::Ready(())
    })
    .await;
    seen.gate.open();
    let reads = async {
        assert_eq!(blocker.read().await.unwrap().opaque, 1);
        let away = newer.read().await.unwrap();
        assert_eq!((away.code, away.remark.as_deref()), (ResponseCode::GO_AWAY.0, Some("please go away")));
        let response = older.read().await.unwrap();
        assert_eq!((response.code, response.opaque), (0, 3));
        for raw in [&mut blocker, &mut newer, &mut older] {
            assert_eq!(raw.read().await, None);
        }
        drop((blocker, newer, older));
    };
    tokio::join!(shutdown, reads);
    assert_eq!(seen.closed.load(Ordering::SeqCst), 3);
    assert!(tokio::net::TcpStream::connect(server.local_addrs()[0]).await.is_err());
}

#[tokio::test]
async fn a_shutdown_does_not_wait_forever_for_a_peer_that_does_not_read() {
    let (server, seen) = server(|options| {
        options.shutdown_timeout = Duration::from_millis(100);
        options.output_bytes_max = 64 << 20;
    });
    let mut non_reader = Raw::served(&server).await;
    non_reader.send(&request(Head::request(LATER, 1), b"")).await;
    non_reader.round_trip().await;
    let deferred = seen.deferred.lock().pop().unwrap();
    deferred.respond_with(&raptormq_remoting::Response::new(ResponseCode::SUCCESS).body(vec![0; 32 << 20]));
    tokio::time::timeout(Duration::from_secs(20), server.shutdown()).await.unwrap();
    assert_eq!(seen.closed.load(Ordering::SeqCst), 1);
}

#[test]
fn a_port_in_use_is_reported_with_its_key() {
    let occupant = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = occupant.local_addr().unwrap();
    let listen = vec![
        raptormq_remoting::Listen { address: "127.0.0.1:0".parse().unwrap(), key: "free" },
        raptormq_remoting::Listen { address, key: "listenPort" },
    ];
    let options = ServerOptions { listen, ..ServerOptions::default() };
    let Err(error) = raptormq_remoting::Server::start(options, |_| -> Counting { panic!("nothing is half-started") })
    else {
        panic!("two listeners on one port")
    };
    let os_error = std::net::TcpListener::bind(address).unwrap_err();
    let expected =
        format!("cannot listen on {address}: {os_error}: another process listens there; stop it or set listenPort");
    assert_eq!(error.to_string(), expected);
}
