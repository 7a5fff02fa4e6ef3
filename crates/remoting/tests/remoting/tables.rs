//! Responses that are larger than a frame.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::{FLAG_RESPONSE, Head};
use raptormq_protocol::frame::{FRAME_BYTES_MAX, Serialization};
use raptormq_protocol::tables::{FLAG_ACCEPTS_PARTS, FLAG_PART};
use raptormq_remoting::{CallError, Client, ClientOptions, Request, Responder, Response};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use crate::support::*;

const SMALL_FRAME: usize = 4096;

fn table(bytes: usize) -> Response {
    let body: Vec<u8> = (0..=250).cycle().take(bytes).collect();
    Response::new(ResponseCode::SUCCESS).remark("all").field("version", "7").body(body)
}

async fn responder(seen: &Seen) -> Responder {
    until("the request has arrived", async || !seen.deferred.lock().is_empty()).await;
    seen.deferred.lock().remove(0)
}

fn call(address: String, timeout: Duration) -> JoinHandle<Result<Response, CallError>> {
    let client = Client::new(ClientOptions { frame_bytes_max: SMALL_FRAME, ..ClientOptions::default() }, Arc::new(()));
    tokio::spawn(async move { client.call(&address, Request::new(RequestCode(TABLE)), timeout).await })
}

/// A call with the opaque 0, and the socket on which its request has arrived.
async fn call_socket(timeout: Duration) -> (JoinHandle<Result<Response, CallError>>, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let pending = call(listener.local_addr().unwrap().to_string(), timeout);
    let (mut socket, _) = listener.accept().await.unwrap();
    let length = socket.read_u32().await.unwrap();
    socket.read_exact(&mut vec![0; length as usize]).await.unwrap();
    (pending, socket)
}

fn part(bytes: usize) -> Vec<u8> {
    request(Head { flag: FLAG_RESPONSE | FLAG_PART, ..Head::default() }, &vec![1; bytes])
}

#[tokio::test]
async fn a_client_receives_a_table_of_any_size() {
    for serialization in [Serialization::Json, Serialization::Rocketmq] {
        let (server, seen) = server(|options| {
            options.frame_bytes_max = SMALL_FRAME;
            options.serialization = serialization;
        });
        for bytes in [0, 100, SMALL_FRAME - 1, SMALL_FRAME, 300_000] {
            let pending = call(server.local_addrs()[0].to_string(), LONG);
            let sent = table(bytes);
            responder(&seen).await.respond_with(&sent);
            let received = pending.await.unwrap().unwrap();
            assert_eq!((received.remark.as_deref(), received.fields.get("version")), (Some("all"), Some("7")));
            assert!(received.body == sent.body, "{bytes} bytes");
        }
    }
}

#[tokio::test]
async fn only_a_requester_that_accepts_parts_gets_them() {
    let (server, seen) = server(|options| options.frame_bytes_max = SMALL_FRAME);
    let mut raw = Raw::connect(&server).await;
    let mut responders = Vec::new();
    for (opaque, flag) in [(1, 0), (2, FLAG_ACCEPTS_PARTS)] {
        raw.send(&request(Head { flag, ..Head::request(TABLE, opaque) }, b"")).await;
        responders.push(responder(&seen).await);
    }
    // Both responses are in the outbox together.
    raw.send(&request(Head::oneway(BLOCK, 3), b"")).await;
    seen.gate.wait();
    let sent = table(20_000);
    responders.into_iter().for_each(|responder| responder.respond_with(&sent));
    seen.gate.open();

    assert!(raw.read().await.unwrap().body == sent.body);
    let mut body = Vec::new();
    while body.len() < sent.body.len() {
        let part = raw.read().await.unwrap();
        assert_eq!((part.opaque, part.flag), (2, FLAG_RESPONSE | FLAG_PART));
        assert!(part.body.len() < SMALL_FRAME);
        body.extend(part.body);
    }
    assert!(body == sent.body);
    let last = raw.read().await.unwrap();
    assert_eq!((last.opaque, last.flag, last.body.len()), (2, FLAG_RESPONSE, 0));
}

#[tokio::test]
async fn a_table_that_cannot_be_delivered_is_rejected_with_its_size() {
    let (server, seen) = server(|options| options.outbox_bytes_max = 1 << 20);
    let mut raw = Raw::connect(&server).await;
    for flag in [0, FLAG_ACCEPTS_PARTS] {
        raw.send(&request(Head { flag, ..Head::request(TABLE, 1) }, b"")).await;
        responder(&seen).await.respond_with(&table(0).body(vec![0; FRAME_BYTES_MAX]));
        let response = raw.read().await.unwrap();
        let remark = response.remark.unwrap();
        assert_eq!(response.code, ResponseCode::SYSTEM_ERROR.0);
        assert!(remark.starts_with("the response has 16777") && remark.contains("outboxBytesMax"), "{remark}");
        raw.round_trip().await;
    }
}

#[tokio::test]
async fn a_requester_without_parts_gets_a_frame_above_the_default_limit() {
    let (server, seen) = server(|_| {});
    let mut socket = TcpStream::connect(server.local_addrs()[0]).await.unwrap();
    socket.write_all(&request(Head::request(TABLE, 1), b"")).await.unwrap();
    let sent = table(0).body(vec![1; FRAME_BYTES_MAX]);
    responder(&seen).await.respond_with(&sent);
    let mut frame = vec![0; socket.read_u32().await.unwrap() as usize];
    socket.read_exact(&mut frame).await.unwrap();
    assert!(frame.ends_with(&sent.body));
}

#[tokio::test]
async fn a_server_without_parts_may_send_one_large_frame() {
    let (pending, mut socket) = call_socket(LONG).await;
    socket.write_all(&request(Head::response(0, 0, None), &[1; 3 * SMALL_FRAME])).await.unwrap();
    assert_eq!(pending.await.unwrap().unwrap().body.len(), 3 * SMALL_FRAME);
}

#[tokio::test]
async fn a_table_whose_end_is_missing_is_an_error() {
    let (pending, mut socket) = call_socket(LONG).await;
    socket.write_all(&part(100)).await.unwrap();
    drop(socket);
    assert!(matches!(pending.await.unwrap(), Err(CallError::Lost { .. })));
}

#[tokio::test]
async fn a_call_outlasts_its_timeout_only_while_the_table_keeps_arriving() {
    for (part_bytes, arrives) in [(256 << 10, true), (1, false)] {
        let (pending, mut socket) = call_socket(LONG).await;
        for _ in 0..2 {
            socket.write_all(&part(part_bytes)).await.unwrap();
            // The response to this request shows that the client has read the part.
            socket.write_all(&request(Head::request(NOW, 1), b"")).await.unwrap();
            let length = socket.read_u32().await.unwrap();
            socket.read_exact(&mut vec![0; length as usize]).await.unwrap();
            tokio::time::pause();
            tokio::time::advance(LONG * 2 / 3).await;
            tokio::time::resume();
        }
        if arrives {
            // Lets the client's timer run first.
            tokio::time::sleep(Duration::from_millis(2)).await;
            socket.write_all(&request(Head::response(0, 0, None), b"")).await.unwrap();
            assert_eq!(pending.await.unwrap().unwrap().body.len(), 2 * part_bytes);
        } else {
            let result = tokio::time::timeout(LONG / 4, pending).await.unwrap().unwrap();
            assert!(matches!(result, Err(CallError::Timeout { .. })));
        }
    }
}
