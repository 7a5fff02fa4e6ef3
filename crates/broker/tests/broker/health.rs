//! A broker that does not serve is not ready, reports why, and publishes the failing check.

use std::net::TcpStream;
use std::sync::Arc;

use parking_lot::RwLock;
use raptormq_config::FlushDiskType;
use raptormq_store::disk::Disk;
use raptormq_store::disk::faulty::FaultyDisk;
use raptormq_store::disk::memory::MemoryDisk;
use tempfile::TempDir;

use crate::metrics::{get, probe, serve, values};
use crate::support::*;

async fn broker_on(disk: impl Disk + 'static, flush: FlushDiskType) -> Rig {
    let mut settings = settings(&TempDir::new().unwrap());
    serve(&mut settings);
    (settings.broker.health_stall_timeout_millis, settings.store.flush_disk_type) = (1000, flush);
    let rig = Rig::on(settings, Arc::new(disk));
    assert!(rig.peer().try_send("T", "x").await.is_success());
    probe(&rig, "/readyz", 200, "[ok] io").await;
    rig
}

fn is_published_as_failing(rig: &Rig, check: &str) -> bool {
    let (page, label) = (get(rig, "/metrics").1, format!("check=\"{check}\""));
    page.lines().any(|line| line.starts_with("raptormq_health_check") && line.contains(&label) && line.ends_with(" 0"))
}

#[tokio::test]
async fn a_frozen_disk_fails_readiness_and_blocks_neither_probes_nor_the_page() {
    let (disk, gate) = (MemoryDisk::default(), Arc::new(RwLock::new(())));
    let rig = broker_on(disk.clone(), FlushDiskType::AsyncFlush).await;
    let passage = Arc::clone(&gate);
    // This is called with the disk's lock held, so reads and `statfs` hang as well as writes.
    disk.record(move || {
        drop(passage.read());
        0
    });
    let (frozen, peer) = (gate.write(), rig.peer());
    let observe = async {
        probe(&rig, "/readyz", 503, "[not ready] disk: a commit log write has been stalled").await;
        probe(&rig, "/readyz", 503, "[not ready] io: 1 of 2 I/O threads have not responded").await;
        assert_eq!(get(&rig, "/healthz").0, 200);
        assert!(is_published_as_failing(&rig, "disk") && is_published_as_failing(&rig, "io"));
        drop(frozen);
    };
    let (sent, ()) = tokio::join!(peer.try_send("T", "x"), observe);
    assert!(sent.is_success());
    probe(&rig, "/readyz", 200, "[ok] io").await;
}

#[tokio::test]
async fn a_master_whose_sync_hangs_takes_no_messages() {
    let disk = FaultyDisk::new(MemoryDisk::default(), None);
    let rig = broker_on(disk.clone(), FlushDiskType::SyncFlush).await;
    disk.hang(true);
    let peer = rig.peer();
    let observe = async {
        probe(&rig, "/readyz", 503, "[not ready] disk: a disk sync has been stalled").await;
        until("the page says so", async || values(&rig, "raptormq_master") == [0]).await;
        disk.hang(false);
    };
    tokio::join!(peer.try_send("T", "x"), observe);
    probe(&rig, "/readyz", 200, "[ok] disk").await;
    until("the page says so", async || values(&rig, "raptormq_master") == [1]).await;
}

#[tokio::test]
async fn the_connection_limit_fails_readiness_and_rejections_are_counted() {
    let rig = Rig::with(|settings| {
        serve(settings);
        settings.server.connections_max = 2;
    });
    let connections = [(); 3].map(|()| TcpStream::connect(("127.0.0.1", rig.settings.server.listen_port)).unwrap());
    probe(&rig, "/readyz", 503, "[not ready] connections: new connections are rejected").await;
    until("it is counted", async || values(&rig, "raptormq_connections_rejected_total") == [1]).await;
    assert_eq!(["raptormq_connections", "raptormq_connections_max"].map(|name| values(&rig, name)), [[2], [2]]);
    drop(connections);
    probe(&rig, "/readyz", 200, "[ok] connections: 0 of 2").await;
}
