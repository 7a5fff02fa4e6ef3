//! gRPC on the level of HTTP/2: the frames of responses, flow control, and fairness on the broker's I/O threads.

use std::future::poll_fn;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::HeaderMap;
use prost::Message as _;
use raptormq_grpc as pb;
use raptormq_grpc::messaging_service_server::SERVICE_NAME;
use raptormq_grpc::receive_message_response::Content;
use raptormq_protocol::message::compress::{Compression, compress};
use raptormq_testkit::{TIMEOUT, rejections};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::receiving::{self, receive_request};
use crate::support::*;

/// A connection whose calls accept 64 KiB each until the test reads them.
#[derive(Clone)]
pub(crate) struct Raw(SendRequest<Bytes>);

impl Raw {
    pub(crate) async fn connect(fixture: &Fixture) -> Raw {
        let stream = TcpStream::connect(fixture.proxy.grpc_address().unwrap()).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let handshake = h2::client::Builder::new().initial_connection_window_size(1 << 30).handshake(stream);
        let (calls, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        Raw(calls)
    }

    pub(crate) async fn is_closed(&self) -> bool {
        self.0.clone().ready().await.is_err()
    }

    /// `method` is a call of the messaging service, or a whole path.
    pub(crate) async fn open(&self, method: &str, headers: &[(&str, &str)]) -> (ResponseFuture, SendStream<Bytes>) {
        let service = if method.starts_with('/') { String::new() } else { format!("/{SERVICE_NAME}/") };
        let request = http::Request::post(format!("http://proxy{service}{method}"));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let request = request.header("x-mq-client-id", "c").body(()).unwrap();
        self.0.clone().ready().await.unwrap().send_request(request, false).unwrap()
    }

    /// Sends each piece in a frame of its own, and waits for the response headers.
    pub(crate) async fn call(
        &self,
        method: &str,
        headers: &[(&str, &str)],
        pieces: &[&[u8]],
    ) -> http::Response<RecvStream> {
        let (response, mut body) = self.open(method, headers).await;
        for (index, piece) in pieces.iter().enumerate() {
            // The proxy may have rejected the call already.
            drop(body.send_data(piece.to_vec().into(), index + 1 == pieces.len()));
        }
        timeout(TIMEOUT, response).await.unwrap().unwrap()
    }
}

pub(crate) fn prefixed(message: &impl prost::Message) -> Vec<u8> {
    [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()].concat()
}

fn pairs(headers: &HeaderMap) -> Vec<(&str, &str)> {
    headers.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap())).collect()
}

pub(crate) async fn data(body: &mut RecvStream) -> Bytes {
    timeout(TIMEOUT, body.data()).await.unwrap().unwrap().unwrap()
}

/// The status that begins the response to a receive.
pub(crate) async fn receive_code(body: &mut RecvStream) -> i32 {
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
async fn what_is_not_grpc_gets_an_http_error() {
    let fixture = Fixture::start().await;
    let raw = Raw::connect(&fixture).await;
    for (kind, status) in [("application/grpc+proto", 200), ("text/plain", 415), ("application/grpc-web", 415)] {
        assert_eq!(raw.call("Heartbeat", &[("content-type", kind)], &[&[0; 5]]).await.status(), status, "{kind}");
    }
    let get = http::Request::get(format!("http://proxy/{SERVICE_NAME}/Heartbeat")).body(()).unwrap();
    let (response, _) = raw.0.clone().ready().await.unwrap().send_request(get, true).unwrap();
    assert_eq!(response.await.unwrap().status(), 405);
}

#[tokio::test]
async fn gzip_is_announced_and_read_to_its_last_member() {
    let fixture = Fixture::start().await;
    let raw = Raw::connect(&fixture).await;
    let rejected = raw.call("Heartbeat", &[("grpc-encoding", "zstd")], &[&[0; 5]]).await;
    assert_eq!(rejected.headers()["grpc-accept-encoding"], "gzip,identity");
    let mut members = Vec::new();
    for id in ["a", "b"] {
        let encoded = pb::SendMessageRequest { messages: vec![plain("T", id)] }.encode_to_vec();
        let mut member = flate2::read::GzEncoder::new(&encoded[..], flate2::Compression::fast());
        std::io::Read::read_to_end(&mut member, &mut members).unwrap();
    }
    let prefix = [1, 0, 0, 0, u8::try_from(members.len()).unwrap()];
    raw.call("SendMessage", &[("grpc-encoding", "gzip")], &[&prefix, &members]).await;
    assert_eq!(fixture.broker.pull("T", 0, 0).await.texts(), ["a", "b"]);
}

/// Makes one call with these first headers, and returns whether it is answered or reset, and the client's address.
async fn is_answered(fixture: &Fixture, first_headers: &[u8]) -> (bool, String) {
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream][..], payload].concat()
    };
    let block = [first_headers, b"\x04\x1c/grpc.health.v1.Health/Check"].concat();
    let frames = [frame(4, 0, 0, b""), frame(1, 4, 1, &block), frame(0, 1, 1, &[0; 5])].concat();
    let mut socket = TcpStream::connect(fixture.proxy.grpc_address().unwrap()).await.unwrap();
    socket.write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frames[..]].concat()).await.unwrap();
    loop {
        let mut head = [0; 9];
        timeout(TIMEOUT, socket.read_exact(&mut head)).await.unwrap().unwrap();
        if head[8] == 1 {
            return (head[3] == 1, socket.local_addr().unwrap().to_string());
        }
        socket.read_exact(&mut vec![0; head[2].into()]).await.unwrap();
    }
}

#[tokio::test]
async fn any_authority_is_served_and_a_stream_that_h2_rejects_is_logged() {
    assert_eq!(rejections("no such line"), [""; 0]);
    let fixture = Fixture::start().await;
    for authority in ["proxy:8081", "10.0.0.1:8081;10.0.0.2:8081", "[::1]:8081,[::2]:8081", "::1:8081"] {
        let headers = [&[0x83, 0x86, 0x41, authority.len() as u8], authority.as_bytes()].concat();
        assert!(is_answered(&fixture, &headers).await.0, "{authority}");
    }
    // Without a method.
    let (is_answered, address) = is_answered(&fixture, b"\x86").await;
    assert!(!is_answered);
    let is_logged = || rejections(&format!("peer={address} ")).iter().any(|line| line.contains("PROTOCOL_ERROR"));
    until("the warning", async || is_logged()).await;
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
    let fixture = receiving::fixture(Mode::Local, &[("ioThreads", "1"), ("outboxBytesMax", "1MiB")]).await;
    let body = compress(Compression::Zlib, 1, &vec![0; 400_000]).unwrap().into();
    let message = message("T", "a", |system| system.set_body_encoding(pb::Encoding::Gzip));
    fixture.client("c").sent(pb::Message { body, ..message }).await;
    let raw = &Raw::connect(&fixture).await;
    // Each new group gets the message.
    let receives = (0..12).map(|group| async move {
        let request = prefixed(&receive_request(|request| request.group = pb::resource(format!("G{group}"))));
        let mut body = raw.call("ReceiveMessage", &[], &[&request]).await.into_body();
        (receive_code(&mut body).await, body)
    });
    let mut receives = FuturesUnordered::from_iter(receives);
    // Three of them exceed the limit.
    let unread: Vec<_> = receives.by_ref().take(3).collect().await;
    assert!(unread.iter().all(|(code, _)| *code == 20000));
    fixture.client("marker").received(1).await;
    while let Some(Some((code, _))) = receives.next().now_or_never() {
        assert_eq!(code, 40401);
    }
    drop(unread);
    while let Some((code, _)) = receives.next().await {
        assert!([20000, 40401].contains(&code), "{code}");
    }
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
