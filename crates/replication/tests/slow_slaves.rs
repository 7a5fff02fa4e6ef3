//! The memory that slow slaves cost a master. This is a separate test binary, because it measures the whole process.

#![allow(clippy::unwrap_used, reason = "these are tests")]

mod support;

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::*;

/// The resident memory of this process that no file backs.
fn anonymous_memory_kib() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[tokio::test]
async fn slow_slaves_cost_no_memory() {
    let count = 16;
    let master = Arc::new(node(None, |options| {
        options.connections_max = count;
        options.housekeeping_interval = Duration::from_secs(600);
    }));
    put(&master.store, 1, 100);
    let address = start_serving(&master);

    let mut slow = Vec::new();
    for _ in 0..count {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&0_i64.to_be_bytes()).await.unwrap();
        slow.push(stream);
    }
    until("all are served", async || master.slaves.status(0).len() == count).await;

    let before = anonymous_memory_kib();
    put(&master.store, 320, 50_000);
    let end = master.store.log_max_offset();
    assert!(end > 16_000_000);
    until("their socket buffers are filled", async || master.slaves.status(end).iter().all(|slave| slave.sent > 1000))
        .await;
    let after = anonymous_memory_kib();
    // Buffering the log would take 16 MiB per slave, 256 MiB in all.
    assert!(after < before + (32 << 10), "{before} KiB before, {after} after");

    // A slave that starts reading late still gets everything.
    let mut stream = slow.swap_remove(0);
    let mut buffer = vec![0; 1 << 20];
    let mut left = usize::try_from(end).unwrap();
    while left > 0 {
        let read = tokio::time::timeout(TIMEOUT, stream.read(&mut buffer)).await.unwrap().unwrap();
        assert!(read > 0);
        left = left.saturating_sub(read);
    }
}
