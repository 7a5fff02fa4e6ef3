//! What [`Rig::settle`] and [`Rig::kill`] promise to the other tests.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;

use raptormq_config::BrokerSettings;
use raptormq_store::disk::Disk;
use raptormq_store::disk::memory::{Fate, MemoryDisk};
use tempfile::TempDir;

use crate::group::commit;
use crate::pop::{INVISIBLE_MS, names, pop, wanted};
use crate::support::*;
use crate::tiered::Bucket;

const HOUR_MS: u64 = 3_600_000;

/// Leaves no periodic work that could make a test pass.
fn hourly(settings: &mut BrokerSettings) {
    settings.broker.flush_consumer_offset_interval = HOUR_MS;
    settings.broker.revive_interval = HOUR_MS;
    settings.store.flush_interval_commit_log = HOUR_MS;
    settings.store.flush_commit_log_thorough_interval = HOUR_MS;
    settings.store.flush_interval_consume_queue = HOUR_MS;
    settings.store.timer_flush_interval_ms = HOUR_MS;
    settings.store.compaction_schedule_internal = HOUR_MS;
    settings.tier.upload_interval_ms = HOUR_MS;
}

fn rig_in_memory() -> (Rig, MemoryDisk) {
    let mut settings = settings(&TempDir::new().unwrap());
    hourly(&mut settings);
    settings.store.mapped_file_size_commit_log = 64 << 10;
    settings.store.mapped_file_size_consume_queue = 2000;
    settings.store.max_message_size = 1024;
    let disk = MemoryDisk::default();
    (Rig::on_with_clock(settings, Arc::new(disk.clone()), still_clock()), disk)
}

/// Whether a file below `directory` has this text after a power loss.
fn is_durable(disk: &MemoryDisk, directory: &str, text: &str) -> bool {
    disk.after_crash(|_, _| Fate::Lost).files().iter().any(|(path, content)| {
        path.parent().unwrap().ends_with(directory) && String::from_utf8_lossy(content).contains(text)
    })
}

#[tokio::test]
async fn settling_flushes_the_log_and_persists_the_offsets() {
    let (rig, disk) = rig_in_memory();
    let peer = rig.peer();
    peer.send("T", 0, "n3west").await;
    peer.heartbeat("c", &[("g", &[("T", "*")])]).await;
    peer.ok(commit(1)).await;
    rig.settle().await;
    assert!(is_durable(&disk, "commitlog", "n3west"));
    assert!(is_durable(&disk, "config", "T@g"));
}

#[tokio::test]
async fn settling_delivers_and_revives_what_is_due() {
    let clock = still_clock();
    let rig = Rig::with_clock(clock.clone(), hourly);
    let peer = rig.peer();
    peer.send("T", 0, "popped").await;
    assert_eq!(names(&pop(&peer, wanted(1)).await), "popped");
    for name in ["DELAY", "TIMER_DELAY_SEC"] {
        peer.ok(Message::new("T").property(name, "1").request(name)).await;
    }
    rig.settle().await;
    assert_eq!(peer.max_offset("T", 0).await, 1);
    clock.advance(INVISIBLE_MS);
    rig.settle().await;
    assert_eq!(names(&pop(&peer, wanted(32)).await), "DELAY TIMER_DELAY_SEC");
    clock.advance(4000);
    rig.settle().await;
    assert_eq!(names(&pop(&peer, wanted(32)).await), "popped");
}

#[tokio::test]
async fn settling_compacts_and_uploads_and_returns_during_an_outage() {
    let bucket = Bucket::new();
    let rig = Rig::with(|settings| {
        bucket.configure(settings);
        hourly(settings);
        settings.store.compaction_min_dirty_percent = 0;
        settings.store.max_offset_map_size = 1 << 20;
    });
    let peer = rig.peer();
    rig.settle().await;
    peer.ok(crate::compaction::create("+cleanup.policy=COMPACTION")).await;
    for body in ["old", "new"] {
        peer.ok(Message::new("T").property("KEYS", "key").request(body)).await;
    }
    rig.settle().await;
    assert_eq!(peer.pull("T", 0, 0).await.texts(), ["new"]);
    assert_eq!(peer.runtime().await["tieredStoreLagBytes"], "0");

    bucket.disconnect();
    peer.send("Other", 0, "waits").await;
    rig.settle().await;
    assert_ne!(peer.runtime().await["tieredStoreLagBytes"], "0");
}

#[tokio::test]
async fn a_kill_releases_the_store_and_the_ports_and_flushes_nothing() {
    let (mut rig, disk) = rig_in_memory();
    let peer = rig.peer();
    peer.ok(Message::new("T").property("TIMER_DELAY_SEC", "1").request("loads the wheel")).await;
    peer.heartbeat("c", &[("g", &[("T", "*")])]).await;
    peer.ok(commit(0)).await;
    rig.settle().await;
    peer.send("T", 0, "n3west").await;
    peer.ok(commit(1)).await;
    rig.kill();
    drop(disk.lock(Path::new(&rig.settings.store.store_path_root_dir)).unwrap());
    for port in [rig.settings.server.listen_port, rig.settings.store.ha_listen_port] {
        TcpListener::bind(loopback(port)).unwrap();
    }
    assert!(!is_durable(&disk, "commitlog", "n3west"));
    rig.start();
    assert_eq!(rig.peer().pull("T", 0, 0).await.texts(), ["n3west"]);
    assert_eq!(rig.peer().consumer_offset("g", "T", 0).await, Some(0));
}
