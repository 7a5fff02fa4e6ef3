//! The budget for the responses that all peers together have yet to read.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::{CommandWriter, Head};
use raptormq_protocol::frame::Serialization;
use raptormq_protocol::header::{FieldSink as _, FieldValue};
use raptormq_remoting::{Request, Response, Server};

use crate::server::empty_request;
use crate::support::*;

const LARGE_BYTES: usize = 15 << 20;

/// Memory is scarce with two large responses, and exceeded with five.
fn small_server() -> (Server, Arc<Seen>) {
    server(|options| {
        options.outbox_bytes_max = 4 << 20;
        options.socket_buffer_bytes = Some(64 << 10);
    })
}

fn request_for(bytes: usize) -> Vec<u8> {
    let mut request = Vec::new();
    let mut writer = CommandWriter::new(&mut request, Serialization::Json, Head::request(BIG, 1));
    writer.field("bytes", FieldValue::Integer(bytes as i64));
    writer.finish(&[]);
    request
}

/// Peers that do not read a large response of their own.
async fn stalled(server: &Server, other: &mut Raw, count: usize) -> Vec<Raw> {
    let mut peers = Vec::new();
    for _ in 0..count {
        let mut peer = Raw::served(server).await;
        peer.send(&request_for(LARGE_BYTES)).await;
        peer.stream.readable().await.unwrap();
        other.round_trip().await;
        peers.push(peer);
    }
    peers
}

#[tokio::test]
async fn while_memory_is_scarce_only_the_requests_of_a_slow_peer_wait() {
    const COUNT: usize = 60;
    const ROUND_TRIPS: usize = 50;
    let (server, seen) = small_server();
    let mut other = Raw::served(&server).await;
    let _stalled = stalled(&server, &mut other, 2).await;

    // Together, the responses are within the limit of one connection.
    let mut slow = Raw::served(&server).await;
    let before = seen.requests.load(Ordering::SeqCst);
    slow.send(&request_for(64 << 10).repeat(COUNT)).await;
    for _ in 0..ROUND_TRIPS {
        other.round_trip().await;
    }
    let handled = seen.requests.load(Ordering::SeqCst) - before - ROUND_TRIPS;
    assert!(handled < COUNT / 2, "{handled} responses were built for a peer that does not read");

    for _ in 0..COUNT {
        assert_eq!(slow.read().await.unwrap().body.len(), 64 << 10);
    }
}

#[tokio::test]
async fn above_the_limit_the_peer_that_has_stalled_the_longest_is_closed() {
    let (server, _) = small_server();
    let mut other = Raw::served(&server).await;
    let mut peers = stalled(&server, &mut other, 5).await;
    until("one connection has closed", async || server.connections() == 5).await;

    let mut received = Vec::new();
    for peer in &mut peers {
        received.push(peer.read().await.is_some());
    }
    assert_eq!(received.iter().filter(|is_received| !**is_received).count(), 1);
    assert!(received[4], "the latest peer was closed");
}

#[tokio::test]
async fn a_body_that_peers_share_does_not_count_for_each_of_them() {
    let (server, seen) = small_server();
    let mut other = Raw::served(&server).await;
    let response = Response::new(ResponseCode::SUCCESS).body(Bytes::from(vec![7; LARGE_BYTES / 4]));
    let mut peers = Vec::new();
    for _ in 0..30 {
        let mut peer = Raw::served(&server).await;
        peer.send(&empty_request(LATER, 1)).await;
        peer.round_trip().await;
        seen.deferred.lock().pop().unwrap().respond_with(&response);
        other.round_trip().await;
        peers.push(peer);
    }

    for peer in &mut peers {
        assert_eq!(peer.read().await.unwrap().body.len(), response.body.len());
    }
}

#[tokio::test]
async fn one_shared_response_may_exceed_all_outboxes_together() {
    let (server, seen) = server(|options| options.outbox_bytes_max = 256 << 10);
    let response = Response::new(ResponseCode::SUCCESS).body(vec![7; LARGE_BYTES]);
    let mut peer = Raw::served(&server).await;
    for opaque in 0..2 {
        peer.send(&empty_request(LATER, opaque)).await;
        peer.round_trip().await;
        seen.deferred.lock().pop().unwrap().respond_with(&response);
        assert_eq!(peer.read().await.unwrap().body.len(), LARGE_BYTES);
    }
}

#[tokio::test]
async fn the_body_of_a_request_to_a_peer_counts_from_its_creation_until_it_is_read() {
    let (server, seen) = small_server();
    let mut peer = Raw::served(&server).await;
    let connection = seen.connections.lock()[0].clone();
    let bodies = [(); 2].map(|()| connection.charged_body(Arc::new(vec![7; LARGE_BYTES])));
    assert!(connection.has_memory_for(2 * LARGE_BYTES) && !connection.has_memory_for(3 * LARGE_BYTES));
    assert!(connection.is_memory_scarce());

    for body in bodies {
        connection.oneway(&Request::new(RequestCode::CHECK_TRANSACTION_STATE).body(body)).unwrap();
        assert_eq!(peer.read().await.unwrap().body.len(), LARGE_BYTES);
    }
    until("the memory is free", async || !connection.is_memory_scarce()).await;
}
