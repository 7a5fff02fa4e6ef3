//! Bursts that exceed a limit wait, and nothing is lost.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::{CommandWriter, Head};
use raptormq_protocol::frame::Serialization;
use raptormq_protocol::header::{FieldSink as _, FieldValue};
use raptormq_remoting::{Client, ClientOptions, Request, Response};

use crate::support::*;

#[tokio::test]
async fn calls_to_a_client_beyond_the_limit_wait_in_order() {
    let (server, seen) = server(|options| options.calls_max = 2);
    let mut raw = Raw::served(&server).await;
    let connection = seen.connections.lock()[0].clone();
    let calls = join_all((0..20).map(|code| connection.call(Request::new(RequestCode(code)), LONG)));
    let responding = async {
        for code in 0..20 {
            let received = raw.read().await.unwrap();
            assert_eq!(received.code, code);
            raw.send(&request(Head::response(0, received.opaque, None), b"")).await;
        }
    };
    let (responses, ()) = tokio::join!(calls, responding);
    assert!(responses.iter().all(Result::is_ok), "{responses:?}");
    server.shutdown().await;
}

#[tokio::test]
async fn calls_wait_for_capacity_in_the_outbox() {
    let (server, _) = server(|_| {});
    let address = server.local_addrs()[0].to_string();
    let client = Client::new(ClientOptions { outbox_bytes_max: 640_000, ..ClientOptions::default() }, Arc::new(()));
    let call = || client.call(&address, Request::new(RequestCode(TURN)).body(vec![0; 100_000]), LONG);
    call().await.unwrap();
    let responses = join_all((0..9).map(|_| call())).await;
    assert!(responses.iter().all(Result::is_ok), "{responses:?}");
    server.shutdown().await;
}

#[tokio::test]
async fn a_burst_of_responses_may_exceed_the_outbox_and_releases_the_overflow_budget() {
    let (server, seen) = server(|options| options.outbox_bytes_max = 1 << 20);
    let response = Response::new(ResponseCode::SUCCESS).body(Bytes::from(vec![0; 1 << 20]));
    let mut consumers = [Raw::served(&server).await, Raw::served(&server).await];
    for raw in &mut consumers {
        raw.send(&[request(Head::request(LATER, 1), b"").repeat(8), request(Head::oneway(BLOCK, 2), b"")].concat())
            .await;
        seen.gate.wait();
        std::mem::take(&mut *seen.deferred.lock()).into_iter().for_each(|deferred| deferred.respond_with(&response));
        seen.gate.open();
        for _ in 0..8 {
            assert_eq!(raw.read().await.unwrap().body.len(), 1 << 20);
        }
        raw.round_trip().await;
    }
    server.shutdown().await;
}

#[tokio::test]
async fn a_deferred_response_does_not_wait_for_a_stream_of_immediate_ones() {
    let (server, seen) = server(|_| {});
    let (mut raw, mut requests) = (Raw::served(&server).await, request(Head::request(LATER, 1), b""));
    for _ in 0..100 {
        let mut writer = CommandWriter::new(&mut requests, Serialization::Json, Head::request(BIG, 2));
        writer.field("bytes", FieldValue::Integer(1 << 20));
        writer.finish(&[]);
    }
    raw.send(&requests).await;
    raw.read().await.unwrap();
    seen.deferred.lock().pop().unwrap().respond(ResponseCode::SUCCESS, None);
    let mut overtaken = 0;
    while raw.read().await.unwrap().opaque != 1 {
        overtaken += 1;
    }
    assert!(overtaken < 80, "{overtaken}");
    drop(raw);
    server.shutdown().await;
}

#[tokio::test]
async fn long_frames_that_together_exceed_the_limit_all_arrive() {
    let (server, _) = server(|options| {
        options.frame_bytes_max = 2 << 20;
        options.unfinished_bytes_max = 12 << 20;
    });
    let frame = request(Head::request(TURN, 1), &vec![0; 2_000_000]);
    let producer = async |_| {
        let mut raw = Raw::served(&server).await;
        for piece in frame.chunks(50_000) {
            raw.send(piece).await;
            tokio::task::yield_now().await;
        }
        assert_eq!(raw.read().await.unwrap().code, 0);
    };
    tokio::time::timeout(LONG, join_all((0..20).map(&producer))).await.unwrap();
    server.shutdown().await;
}
