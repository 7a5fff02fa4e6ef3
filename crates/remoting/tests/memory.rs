//! The memory cost of idle peers. This is the only test in its binary, because it measures the memory of the process.

#![allow(clippy::unwrap_used)] // helpers of tests

mod support;

use std::sync::Arc;

use raptormq_config::TlsConfig;
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::{Client, ClientOptions, ClientTls, Request};
use support::*;

#[tokio::test]
async fn peers_cost_what_they_have_sent() {
    an_announced_length_takes_no_memory().await;
    ten_thousand_half_open_handshakes_use_little_memory_and_block_no_client().await;
}

async fn an_announced_length_takes_no_memory() {
    let (server, _) = server(|_| {});
    let mut other = Raw::served(&server).await;
    let before = resident_bytes();
    let mut slow = Vec::new();
    for _ in 0..200 {
        let mut raw = Raw::connect(&server).await;
        raw.send(&[((16 << 20) - 4_u32).to_be_bytes(), 200_u32.to_be_bytes()].concat()).await;
        raw.send(&[b' '; 100]).await;
        slow.push(raw);
    }
    until("all are accepted", async || server.connections() == 201).await;
    other.round_trip().await;
    let grown = resident_bytes().saturating_sub(before);
    assert!(grown < 32 << 20, "{grown} bytes for 200 connections that sent 108 bytes each");
    server.shutdown().await;
}

/// Maximum connections in the test below.
const CROWD_MAX: usize = 10_000;
/// Their memory limit.
const CROWD_BYTES_MAX: usize = 128 << 20;

/// How many more loopback connections this process can open. Each needs two file descriptors.
fn connections_left() -> usize {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap();
    let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    let max = line.split_whitespace().nth(3).unwrap().parse().unwrap_or(usize::MAX);
    (max - std::fs::read_dir("/proc/self/fd").unwrap().count() - 100) / 2
}

/// The resident memory of this process.
fn resident_bytes() -> usize {
    let pages: usize = std::fs::read_to_string("/proc/self/statm").unwrap().split(' ').nth(1).unwrap().parse().unwrap();
    pages * 4096
}

async fn ten_thousand_half_open_handshakes_use_little_memory_and_block_no_client() {
    let keys = TlsConfig { server_handshake_timeout_millis: 600_000, ..TlsConfig::default() };
    let (server, _) = server(|options| options.tls = Some(keys));
    let mut other = Raw::served(&server).await;
    let count = CROWD_MAX.min(connections_left());
    assert!(count > 400, "too few descriptors to try it: {count}");
    let hello = client_hello();
    let before = resident_bytes();
    let mut crowd = Vec::new();
    for number in 0..count {
        let mut raw = Raw::connect(&server).await;
        // Truncate at every position, including after the first byte.
        let sent = 1 + number % (hello.len() - 1);
        tokio::io::AsyncWriteExt::write_all(&mut raw.stream, &hello[..sent]).await.unwrap();
        crowd.push(raw);
        if number % 10 == 0 {
            other.round_trip().await;
        }
    }
    until("all are accepted", async || server.connections() == count + 1).await;
    let tls = Some(ClientTls::insecure());
    let client = Client::new(ClientOptions { tls, connect_timeout: LONG, ..ClientOptions::default() }, Arc::new(()));
    client.call(&server.local_addrs()[0].to_string(), Request::new(RequestCode(NOW)), LONG).await.unwrap();
    let taken = resident_bytes().saturating_sub(before);
    assert!(taken < CROWD_BYTES_MAX, "{taken} bytes for {count} connections");
    drop(crowd);
    until("all half-open connections are closed", async || server.connections() == 2).await;
    server.shutdown().await;
}
