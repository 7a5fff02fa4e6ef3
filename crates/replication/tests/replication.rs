//! Replication between real stores over TCP: what is copied, what is rejected, and how the port handles invalid peers.

#![allow(clippy::unwrap_used, reason = "these are tests")]

mod controlled;
mod epochs;
mod support;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raptormq_replication::{Options, follow, listen, serve};
use raptormq_store::disk::memory::MemoryDisk;
use raptormq_store::{Store, StoreOptions, SystemClock};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::*;

fn assert_same(master: &Store, slave: &Store) {
    let mut at = slave.log_min_offset();
    while let Some(bytes) = master.log_part(at, 4096).unwrap() {
        assert_eq!(slave.log_slice(at, bytes.len()).unwrap(), bytes, "at {at}");
        at += bytes.len() as i64;
    }
}

/// A node under SYNC_FLUSH whose log is flushed only on request.
fn unflushed_node(disk: &MemoryDisk) -> Node {
    let options =
        StoreOptions { segment_bytes: 64 << 10, sync_flush: true, index_enabled: false, ..StoreOptions::new("/store") };
    let store = Store::open_manual(options, Arc::new(disk.clone()), Arc::new(SystemClock)).unwrap();
    Node { store, ..node(None, |options| options.is_sync_flush = true) }
}

#[tokio::test]
async fn a_master_without_epochs_sends_only_what_it_has_flushed() {
    let master = Arc::new(unflushed_node(&MemoryDisk::default()));
    put(&master.store, 1, 100);
    let mut stream = TcpStream::connect(start_serving(&master)).await.unwrap();
    stream.write_i64(0).await.unwrap();
    let mut next_len = async || (stream.read_i64().await.unwrap(), stream.read_i32().await.unwrap()).1;
    assert_eq!(next_len().await, 0, "the first frame is a heartbeat");
    master.store.sync_log().unwrap();
    while next_len().await == 0 {}
}

#[tokio::test]
async fn the_first_report_of_a_slave_waits_for_its_flush() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let slave = Arc::new(unflushed_node(&MemoryDisk::default()));
    put(&slave.store, 1, 100);
    slave.following.set_master(&listener.local_addr().unwrap().to_string());
    tokio::spawn(follow(slave.clone()));
    let (mut stream, _) = listener.accept().await.unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(200), stream.peek(&mut [0])).await.is_err());
    slave.store.sync_log().unwrap();
    assert_eq!(stream.read_i64().await.unwrap(), slave.store.log_max_offset());
}

/// A stopping master unregisters before its last records, and a name server's late response may list it again.
#[tokio::test]
async fn a_slave_keeps_its_connection_until_it_knows_another_master() {
    let master = node(None, |_| ());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let slave = Arc::new(node(Some(address), |_| ()));
    tokio::spawn(follow(slave.clone()));
    let (mut stream, _) = listener.accept().await.unwrap();
    assert_eq!(stream.read_i64().await.unwrap(), 0);

    for is_listed in [false, true, false] {
        if is_listed {
            slave.following.set_master(&address.to_string());
        } else {
            slave.following.forget_master();
        }
        tokio::task::yield_now().await;

        let from = master.store.log_max_offset();
        put(&master.store, 1, 100);
        let record = master.store.log_part(from, 4096).unwrap().unwrap();
        stream.write_i64(from).await.unwrap();
        stream.write_i32(record.len() as i32).await.unwrap();
        stream.write_all(&record).await.unwrap();
        while stream.read_i64().await.unwrap() < master.store.log_max_offset() {}
    }

    let other = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    slave.following.set_master(&other.local_addr().unwrap().to_string());
    tokio::time::timeout(TIMEOUT, other.accept()).await.unwrap().unwrap();
}

#[tokio::test]
async fn slaves_follow_each_at_its_own_pace() {
    let master = Arc::new(node(None, |_| ()));
    put(&master.store, 5, 3000);
    let address = start_serving(&master);
    let slaves = [Arc::new(node(Some(address), |_| ())), Arc::new(node(Some(address), |_| ()))];
    let tasks = slaves.clone().map(|slave| tokio::spawn(follow(slave)));
    until("both have it", async || slaves.iter().all(|slave| slave.store.log_max_offset() > 0)).await;
    put(&master.store, 200, 1000);
    let end = master.store.log_max_offset();
    tokio::time::timeout(TIMEOUT, master.slaves.replicated(2).unwrap().reached(end)).await.unwrap().unwrap();
    for slave in &slaves {
        assert_same(&master.store, &slave.store);
    }
    assert_eq!(slaves[0].store.queue("T", 0).unwrap().max_offset(), 205);
    assert!(master.slaves.status(end).iter().all(|slave| slave.is_in_sync && slave.acked == end));

    // One slave disconnects, and catches up after it reconnects.
    tasks[1].abort();
    put(&master.store, 50, 100);
    let end = master.store.log_max_offset();
    tokio::time::timeout(TIMEOUT, master.slaves.replicated(1).unwrap().reached(end)).await.unwrap().unwrap();
    assert!(slaves[1].store.log_max_offset() < end);
    tokio::spawn(follow(slaves[1].clone()));
    until("the second has it", async || slaves[1].store.log_max_offset() == end).await;
    assert_same(&master.store, &slaves[1].store);
}

#[tokio::test]
async fn a_slave_that_is_ahead_or_has_diverged_keeps_its_log() {
    let master = Arc::new(node(None, |_| ()));
    put(&master.store, 3, 500);
    let address = start_serving(&master);

    let ahead = Arc::new(node(Some(address), |_| ()));
    put(&ahead.store, 9, 500);
    let before = ahead.store.log_max_offset();
    // Its end is in the middle of a record of the master's.
    let other = Arc::new(node(Some(address), |_| ()));
    put(&other.store, 1, 77);
    let other_before = other.store.log_max_offset();
    let diverged =
        Arc::new(Node { divergence: Some("the last records differ".to_owned()), ..node(Some(address), |_| ()) });

    for slave in [&ahead, &other, &diverged] {
        tokio::spawn(follow(slave.clone()));
    }
    until("both have connected", async || {
        ahead.following.status().last_write_ms > 0 && other.following.status().last_read_ms > 0
    })
    .await;

    put(&master.store, 20, 500);
    until("both are disconnected", async || master.slaves.status(0).is_empty()).await;
    assert_eq!((ahead.store.log_max_offset(), other.store.log_max_offset()), (before, other_before));
    assert_eq!(diverged.store.log_max_offset(), 0);
    assert_eq!(diverged.following.status().last_write_ms, 0, "it did not even connect");
}

#[tokio::test]
async fn invalid_peers_are_closed_and_do_not_disturb_a_slave() {
    let master = Arc::new(node(None, |options| {
        options.connections_max = 3;
        options.housekeeping_interval = Duration::from_secs(1);
    }));
    put(&master.store, 10, 500);
    let address = start_serving(&master);
    let slave = Arc::new(node(Some(address), |_| ()));
    tokio::spawn(follow(slave.clone()));
    until("it follows", async || slave.store.log_max_offset() == master.store.log_max_offset()).await;

    let mut peers = Vec::new();
    for bytes in [&b"GET / HTTP/1.1\r\n\r\n"[..], &(-5_i64).to_be_bytes(), &i64::MAX.to_be_bytes(), b"abc", b""] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        // It may be closed already.
        let _ = stream.write_all(bytes).await;
        peers.push(stream);
    }
    for mut stream in peers {
        let mut rest = Vec::new();
        let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut rest)).await.unwrap();
        assert!(read.is_err() || rest.is_empty(), "an invalid peer got {} bytes", rest.len());
    }
    // This peer requests the log and never reads it.
    put(&master.store, 300, 1000);
    let mut stalled = TcpStream::connect(address).await.unwrap();
    stalled.write_all(&master.store.log_last_file_start().to_be_bytes()).await.unwrap();
    put(&master.store, 10, 1000);
    until("the slave catches up", async || slave.store.log_max_offset() == master.store.log_max_offset()).await;
    until("the idle peer is closed", async || master.slaves.status(0).len() == 1).await;
}

/// Reports `first`, and then `second` once the master serves it.
async fn report_twice(master: &Node, address: SocketAddr, first: i64, second: i64) -> TcpStream {
    let served = master.slaves.status(0).len();
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(&first.to_be_bytes()).await.unwrap();
    until("it is served", async || master.slaves.status(0).len() > served).await;
    stream.write_all(&second.to_be_bytes()).await.unwrap();
    stream
}

#[tokio::test]
async fn an_invalid_offset_closes_the_connection_and_acknowledges_nothing() {
    let master = Arc::new(node(None, |_| ()));
    put(&master.store, 10, 500);
    let address = start_serving(&master);
    let end = master.store.log_max_offset();

    for absurd in [i64::MIN, i64::MIN + 1, -1, end + 1, i64::MAX] {
        let mut stream = report_twice(&master, address, end, absurd).await;
        until("it is closed", async || {
            // A broker makes these calls concurrently; they must not overflow.
            assert!(master.slaves.in_sync_count(i64::MAX) <= 1 && master.slaves.in_sync_count(0) <= 1);
            master.slaves.status(i64::MAX).is_empty()
        })
        .await;
        let mut rest = Vec::new();
        let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut rest)).await.unwrap();
        assert_eq!(master.slaves.replicated(1).unwrap().value(), end);
    }

    // A peer that repeats its report still counts as one slave.
    let _one = report_twice(&master, address, end, end).await;
    assert_eq!(master.slaves.replicated(2).unwrap().value(), 0);
}

#[tokio::test]
async fn a_slave_that_reports_but_never_reads_is_closed() {
    let master = Arc::new(node(None, |options| options.housekeeping_interval = Duration::from_millis(300)));
    // More than the socket buffers hold.
    put(&master.store, 1, 10);
    let from = master.store.log_max_offset();
    put(&master.store, 200, 60_000);
    let address = start_serving(&master);
    let slave = Arc::new(node(Some(address), |_| ()));

    let mut stalled = TcpStream::connect(address).await.unwrap();
    let begun = std::time::Instant::now();
    stalled.write_all(&from.to_be_bytes()).await.unwrap();
    until("it is served", async || master.slaves.status(0).len() == 1).await;

    tokio::spawn(follow(slave.clone()));
    let mut reports = 0;
    while stalled.write_all(&from.to_be_bytes()).await.is_ok() {
        reports += 1;
        assert!(begun.elapsed() < TIMEOUT, "still connected after {reports} reports");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    let end = master.store.log_max_offset();
    until("the slave has everything", async || slave.store.log_max_offset() == end).await;
    until("only the slave is left", async || master.slaves.status(end).len() == 1).await;
}

#[tokio::test]
async fn idle_connections_do_not_lock_out_slaves() {
    let master = Arc::new(node(None, |options| options.connections_max = 3));
    put(&master.store, 10, 500);
    let address = start_serving(&master);

    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(TcpStream::connect(address).await.unwrap());
    }

    let slaves = [(); 3].map(|()| Arc::new(node(Some(address), |_| ())));
    for slave in &slaves {
        tokio::spawn(follow(slave.clone()));
        until("it follows", async || slave.store.log_max_offset() == master.store.log_max_offset()).await;
    }

    // The slaves now use all connections.
    for stream in &mut silent {
        let mut rest = Vec::new();
        let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut rest)).await.unwrap();
        assert!(read.is_err() || rest.is_empty());
    }

    let mut late = TcpStream::connect(address).await.unwrap();
    let mut rest = Vec::new();
    let _ = tokio::time::timeout(TIMEOUT, late.read_to_end(&mut rest)).await.unwrap();
    assert_eq!((rest.len(), master.slaves.status(0).len()), (0, 3));
}

#[tokio::test]
async fn a_slave_is_served_at_each_address() {
    let master = Arc::new(node(None, |options| options.connections_max = 2));
    put(&master.store, 10, 500);
    let listeners = ["127.0.0.1:0", "127.0.0.2:0"].map(|address| listen(address.parse().unwrap()).unwrap());
    let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
    tokio::spawn(serve(master.clone(), listeners.into()));
    for address in addresses {
        let slave = Arc::new(node(Some(address), |_| ()));
        tokio::spawn(follow(slave.clone()));
        until("it follows", async || slave.store.log_max_offset() == master.store.log_max_offset()).await;
    }
    assert_eq!(master.slaves.status(0).len(), 2);
}

#[tokio::test]
async fn both_sides_must_know_the_shared_secret() {
    let with = |secret: &str| {
        let secret = secret.to_owned();
        move |options: &mut Options| options.shared_secret = secret
    };
    let master = Arc::new(node(None, with("our secret")));
    put(&master.store, 5, 500);
    let address = start_serving(&master);
    let authenticated = Arc::new(node(Some(address), with("our secret")));
    let others = ["", "another", "our secret and more"].map(|secret| Arc::new(node(Some(address), with(secret))));
    for slave in others.iter().chain([&authenticated]) {
        tokio::spawn(follow(slave.clone()));
    }
    until("the slave with the secret follows", async || {
        authenticated.store.log_max_offset() == master.store.log_max_offset()
    })
    .await;
    until("the others tried", async || others[0].following.status().last_write_ms > 0).await;
    assert!(others.iter().all(|slave| slave.store.log_max_offset() == 0));
    assert_eq!(master.slaves.status(0).len(), 1);

    // A slave with a secret does not follow a master without one.
    let open = Arc::new(node(None, |_| ()));
    put(&open.store, 5, 500);
    let wary = Arc::new(node(Some(start_serving(&open)), with("our secret")));
    tokio::spawn(follow(wary.clone()));
    let mut stream = TcpStream::connect(start_serving(&open)).await.unwrap();
    stream.write_all(&(i64::from_be_bytes(*b"RaptorHA") | i64::MIN).to_be_bytes()).await.unwrap();
    let mut rest = Vec::new();
    let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut rest)).await.unwrap();
    assert_eq!((rest.len(), wary.store.log_max_offset()), (0, 0));
}

#[tokio::test]
async fn hundreds_of_connections_do_not_disturb_a_slave() {
    let master = Arc::new(node(None, |options| options.connections_max = 8));
    put(&master.store, 10, 500);
    let address = start_serving(&master);
    let slave = Arc::new(node(Some(address), |_| ()));
    tokio::spawn(follow(slave.clone()));
    until("it follows", async || slave.store.log_max_offset() == master.store.log_max_offset()).await;

    let mut streams = Vec::new();
    for number in 0..raptormq_wait::usual_or_full(250, 1000) {
        // Some send nothing; the others request the log and never read it.
        let mut stream = TcpStream::connect(address).await.unwrap();
        if number % 2 == 0 {
            let _ = stream.write_all(&master.store.log_min_offset().to_be_bytes()).await;
        }
        streams.push(stream);
        assert!(master.slaves.status(0).len() <= 8);
    }

    put(&master.store, 100, 1000);
    until("the slave catches up", async || slave.store.log_max_offset() == master.store.log_max_offset()).await;
    assert!(master.slaves.status(0).len() <= 8);

    drop(streams);
    until("only the slave is left", async || master.slaves.status(0).len() == 1).await;
    put(&master.store, 10, 1000);
    until("and is served", async || slave.store.log_max_offset() == master.store.log_max_offset()).await;
}

#[tokio::test]
async fn a_slave_appends_nothing_from_invalid_frames() {
    let frame =
        |log_offset: i64, len: i32, body: &[u8]| [&log_offset.to_be_bytes()[..], &len.to_be_bytes(), body].concat();
    let noise: Vec<u8> = (0..100_000_u32).map(|number| (number.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
    let record_of_2_gib = [&0x7fff_ffff_i32.to_be_bytes()[..], &(-626_843_481_i32).to_be_bytes(), &[7; 200]].concat();
    let cases = [
        noise.clone(),
        frame(0, -1, b""),
        frame(i64::MIN, 100, &noise[..100]),
        frame(i64::MAX, 100, &noise[..100]),
        frame(-64, 100, &noise[..100]),
        frame(17, 100, &noise[..100]),
        frame(0, i32::MAX, &noise),
        frame(0, 208, &record_of_2_gib),
        frame(65_536, 100, &[0; 100]),
    ];

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    for (case, count) in cases.iter().flat_map(|case| [(case, 0), (case, 3)]) {
        let slave = Arc::new(node(Some(listener.local_addr().unwrap()), |_| ()));
        put(&slave.store, count, 100);
        let end = slave.store.log_max_offset();

        let following = tokio::spawn(follow(slave.clone()));
        let (mut stream, _) = tokio::time::timeout(TIMEOUT, listener.accept()).await.unwrap().unwrap();
        let mut report = [0; 8];
        stream.read_exact(&mut report).await.unwrap();

        // The slave may close during this write, or keep waiting for the rest of an incomplete record.
        let _ = stream.write_all(case).await;
        let mut rest = Vec::new();
        let _ = tokio::time::timeout(Duration::from_millis(200), stream.read_to_end(&mut rest)).await;
        assert_eq!(slave.store.log_max_offset(), end);
        following.abort();
    }
}

#[tokio::test]
async fn an_empty_slave_starts_at_the_last_file_under_flow_control() {
    let limit = 200_000;
    let master = Arc::new(node(None, |options| options.bytes_per_second_max = Some(limit)));
    put(&master.store, 100, 2000);
    let start = master.store.log_last_file_start();
    assert!(start > 0);
    let address = start_serving(&master);
    let slave = Arc::new(node(Some(address), |_| ()));
    tokio::spawn(follow(slave.clone()));
    until("it has the last file", async || slave.store.log_max_offset() == master.store.log_max_offset()).await;
    assert_eq!(slave.store.log_min_offset(), start);
    assert_same(&master.store, &slave.store);
}

#[tokio::test]
async fn a_slave_whose_master_is_silent_connects_again() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let slave = node(listener.local_addr().ok(), |options| options.housekeeping_interval = Duration::from_millis(100));
    tokio::spawn(follow(Arc::new(slave)));
    let accept = async || tokio::time::timeout(TIMEOUT, listener.accept()).await.unwrap().unwrap().0;
    let _silent = accept().await;
    assert_eq!(accept().await.read_i64().await.unwrap(), 0);
}
