//! gRPC on the level of HTTP/2: the frames of responses, flow control, and fairness on the broker's I/O threads.

use std::future::poll_fn;

use bytes::Bytes;
use futures_util::future::join_all;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::HeaderMap;
use prost::Message as _;
use raptormq_grpc::unstable as pb;
use raptormq_grpc::unstable::messaging_service_server::SERVICE_NAME;
use raptormq_grpc::unstable::receive_message_response::Content;
use raptormq_protocol::message::compress::{Compression, compress};
use raptormq_testkit::TIMEOUT;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::receiving::{self, receive_request};
use crate::support::*;

/// A connection whose calls accept 64 KiB each until the test reads them.
#[derive(Clone)]
struct Raw(SendRequest<Bytes>);

impl Raw {
    async fn connect(fixture: &Fixture) -> Raw {
        let stream = TcpStream::connect(fixture.proxy.grpc_address().unwrap()).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let handshake = h2::client::Builder::new().initial_connection_window_size(1 << 30).handshake(stream);
        let (calls, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        Raw(calls)
    }

    async fn open(&self, method: &str, headers: &[(&str, &str)]) -> (ResponseFuture, SendStream<Bytes>) {
        let request = http::Request::post(format!("http://proxy/{SERVICE_NAME}/{method}"));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let request = request.header("x-mq-client-id", "c").body(()).unwrap();
        self.0.clone().ready().await.unwrap().send_request(request, false).unwrap()
    }

    /// Sends each piece in a frame of its own, and waits for the response headers.
    async fn call(&self, method: &str, headers: &[(&str, &str)], pieces: &[&[u8]]) -> http::Response<RecvStream> {
        let (response, mut body) = self.open(method, headers).await;
        for (index, piece) in pieces.iter().enumerate() {
            // The proxy may have rejected the call already.
            drop(body.send_data(piece.to_vec().into(), index + 1 == pieces.len()));
        }
        timeout(TIMEOUT, response).await.unwrap().unwrap()
    }
}

fn prefixed(message: &impl prost::Message) -> Vec<u8> {
    [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()].concat()
}

fn pairs(headers: &HeaderMap) -> Vec<(&str, &str)> {
    headers.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap())).collect()
}

async fn data(body: &mut RecvStream) -> Bytes {
    timeout(TIMEOUT, body.data()).await.unwrap().unwrap().unwrap()
}

/// The status that begins the response to a receive.
async fn receive_code(body: &mut RecvStream) -> i32 {
    let first = data(body).await;
    match pb::ReceiveMessageResponse::decode(&first[5..5 + usize::from(first[4])]).unwrap().content {
        Some(Content::Status(status)) => status.code,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_request_in_any_frames_gets_headers_one_message_and_trailers() {
    let fixture = Fixture::start().await;
    let raw = Raw::connect(&fixture).await;
    let send = prefixed(&pb::SendMessageRequest { messages: vec![plain("T", "a")] });
    for pieces in [&[&send[..]][..], &[&send, &[]], &[&send[..2], &send[2..9], &send[9..]]] {
        let (head, mut body) = raw.call("SendMessage", &[], pieces).await.into_parts();
        assert_eq!(pairs(&head.headers), [("content-type", "application/grpc")]);
        let response = pb::SendMessageResponse::decode(data(&mut body).await.slice(5..)).unwrap();
        assert_eq!(response.status, Some(pb::Status::ok()));
        assert_eq!(pairs(&body.trailers().await.unwrap().unwrap()), [("grpc-status", "0")]);
    }
}

#[tokio::test]
async fn a_malformed_call_gets_only_a_status() {
    let fixture = Fixture::start().await;
    let raw = Raw::connect(&fixture).await;
    for (method, encoding, body, code, text) in [
        ("SendMessage", "identity", &b""[..], 13, "Missing request message."),
        ("SendMessage", "identity", b"\0\0\0", 13, "Unexpected EOF"),
        ("Heartbeat", "identity", b"\0\0\0\0\x02a", 13, "Unexpected EOF"),
        ("SendMessage", "identity", b"\0\0\0\0\0\0", 13, "only one message"),
        ("SendMessage", "identity", b"\0\0\0\0\x01\xff", 13, "failed to decode"),
        ("SendMessage", "identity", b"\x01\0\0\0\0", 13, "no grpc-encoding"),
        ("SendMessage", "gzip", b"\x01\0\0\0\x01a", 13, "not valid gzip"),
        ("SendMessage", "gzip", b"\x02\0\0\0\0", 13, "invalid compression flag"),
        ("SendMessage", "zstd", b"\0\0\0\0\0", 12, "`zstd` which isn't supported"),
        ("PullMessage", "identity", b"\0\0\0\0\0", 12, "Not yet implemented"),
    ] {
        let response = raw.call(method, &[("grpc-encoding", encoding)], &[body]).await;
        let status = tonic::Status::from_header_map(response.headers()).unwrap();
        assert!(status.code() as i32 == code && status.message().contains(text), "{body:?}: {status}");
        assert!(response.body().is_end_stream());
    }
}

#[tokio::test]
async fn each_call_of_a_connection_has_its_own_client_id() {
    let fixture = Fixture::start().await;
    let client = fixture.client("c");
    for (id, expected) in [("c", 20000), (" ", 40017), ("d", 20000), (&"d".repeat(513), 40000), ("c", 20000)] {
        assert_eq!(client.with("x-mq-client-id", id).heartbeat().await, expected, "{id}");
    }
}

#[tokio::test]
async fn more_connections_are_served_than_have_a_header_table() {
    let fixture = Fixture::start().await;
    let clients: Vec<_> = (0..260).map(|_| fixture.client("c")).collect();
    // The second call is the first that follows the proxy's settings.
    for client in clients.iter().chain(&clients[256..]) {
        assert_eq!(client.heartbeat().await, 20000);
    }
}

#[tokio::test]
async fn a_large_delivery_is_built_only_as_fast_as_it_is_read() {
    let fixture = receiving::fixture(Mode::Local, &[]).await;
    let client = fixture.client("c");
    let body: Bytes = compress(Compression::Zlib, 1, &vec![0; 1 << 20]).unwrap().into();
    for id in ["a", "b"] {
        let message = message("T", id, |system| system.set_body_encoding(pb::Encoding::Gzip));
        client.sent(pb::Message { body: body.clone(), ..message }).await;
    }
    let raw = Raw::connect(&fixture).await;
    let mut unread = raw.call("ReceiveMessage", &[], &[&prefixed(&receive_request(|_| ()))]).await.into_body();
    assert_eq!(receive_code(&mut unread).await, 20000);
    // A delivery that had been buffered completely would stay invisible.
    drop(unread);
    let names = receiving::take(&client, receive_request(|_| ())).await.names;
    assert!(names.iter().all(|name| name.ends_with(":2")));
}

#[tokio::test]
async fn concurrent_receives_that_are_not_read_stay_within_the_memory_limit() {
    let fixture = receiving::fixture(Mode::Local, &[("ioThreads", "1")]).await;
    let body = compress(Compression::Zlib, 1, &vec![0; 4_000_000]).unwrap().into();
    let message = message("T", "a", |system| system.set_body_encoding(pb::Encoding::Gzip));
    fixture.client("c").sent(pb::Message { body, ..message }).await;
    let raw = &Raw::connect(&fixture).await;
    // Each new group gets the message.
    let receives = (0..48).map(|group| async move {
        let request = prefixed(&receive_request(|request| request.group = pb::resource(format!("G{group}"))));
        let mut body = raw.call("ReceiveMessage", &[], &[&request]).await.into_body();
        (receive_code(&mut body).await, body)
    });
    let unread = join_all(receives).await;
    let delivered = unread.iter().filter(|(code, _)| *code == 20000).count();
    // 34 of them exceed 128 MiB.
    assert!((1..=34).contains(&delivered), "{delivered}");
}

#[tokio::test]
async fn floods_of_commands_and_calls_leave_the_threads_to_other_clients() {
    let fixture = Fixture::with(Mode::Local, &[("ioThreads", "1")], &[("ioThreads", "1")]).await;
    let (commands, calls) = (Raw::connect(&fixture).await, Raw::connect(&fixture).await);
    let (_response, mut stream) = commands.open("Telemetry", &[]).await;
    let (flowing, has_begun) = tokio::sync::watch::channel(0);
    let empty_commands = async {
        loop {
            stream.reserve_capacity(1 << 20);
            let capacity = poll_fn(|context| stream.poll_capacity(context)).await.unwrap().unwrap();
            stream.send_data(vec![0; capacity].into(), false).unwrap();
        }
    };
    let empty_sends = join_all((0..300).map(|_| async {
        loop {
            calls.call("SendMessage", &[], &[&[0; 5]]).await;
            flowing.send_modify(|count| *count += 1);
        }
    }));
    let others = async {
        has_begun.clone().wait_for(|count| *count > 300).await.unwrap();
        fixture.broker.send("T", 0, "remoting").await;
        assert_eq!(fixture.client("other").heartbeat().await, 20000);
    };
    tokio::select! {
        () = empty_commands => {}
        _ = empty_sends => {}
        () = others => {}
    }
}

#[tokio::test]
async fn a_stop_closes_the_connections_on_the_threads_of_a_broker_that_keeps_running() {
    let fixture = Fixture::start().await;
    let raw = Raw::connect(&fixture).await;
    let (response, _unfinished) = raw.open("SendMessage", &[]).await;
    raw.call("Heartbeat", &[], &[&[0; 5]]).await;
    fixture.proxy.stop();
    assert!(timeout(TIMEOUT, response).await.unwrap().is_err());
    fixture.broker.send("T", 0, "remoting").await;
}
