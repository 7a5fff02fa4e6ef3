//! A broker whose store was restored from the bucket: alone, with a slave, and as the first member of a group.

use raptormq_broker::{Broker, restore_store};
use raptormq_store::disk::real::RealDisk;

use super::replicas::new_slave;
use super::*;
use crate::group::{Group, Mode};

/// A bucket with three messages of T, whose broker is gone.
async fn abandoned() -> (Bucket, Arc<ManualClock>) {
    let (mut tiered, _) = Tiered::with_archived(3).await;
    tiered.rig.kill();
    (tiered.bucket, tiered.clock)
}

fn restore(settings: &BrokerSettings) {
    let restored = std::thread::scope(|scope| scope.spawn(|| restore_store(settings, Arc::new(RealDisk))).join());
    assert!(restored.unwrap().unwrap().message_count >= 3);
}

#[tokio::test]
async fn a_restored_master_continues_the_bucket_and_takes_a_new_slave() {
    let (bucket, clock) = abandoned().await;
    let mut master = Rig::with_clock(clock.clone(), |settings| {
        bucket.configure(settings);
        restore(settings);
    });
    assert_eq!(read_all(&master.peer()).await, numbers(0..3));
    let slave = new_slave(&master, &bucket, &clock).await;
    assert_eq!(ok(&master.peer(), numbered(3)).await.fields.get("queueOffset"), Some("3"));
    let end = roll(&master.peer()).await;
    for peer in [master.peer(), slave.peer()] {
        delete_to(&peer, &clock, end).await;
        assert_eq!(read_all(&peer).await, numbers(0..4));
    }

    master.stop().await;
    std::fs::write(master.directory.path().join("store/raptormq.restoring"), "").unwrap();
    let error = Broker::new(master.settings.clone(), Arc::new(RealDisk), clock).err().unwrap().to_string();
    assert!(error.contains("run `raptormq store restore` again"), "{error}");
}

#[tokio::test]
async fn a_restored_store_seeds_a_group() {
    for mode in [Mode::Dledger, Mode::Controller] {
        let (bucket, clock) = abandoned().await;
        let is_first = std::cell::Cell::new(true);
        let mut group = Group::in_mode(mode, 3, |settings| {
            bucket.configure(settings);
            // The controller elects the first broker that registers, so there each member is restored.
            if is_first.replace(false) || mode == Mode::Controller {
                restore(settings);
            }
        });
        group.clock.advance(clock.now_ms() - group.clock.now_ms());
        assert_eq!(group.ok(numbered(3)).await.fields.get("queueOffset"), Some("3"));
        until("the new message is uploaded", async || {
            group.clock.advance(2);
            bucket.contains("ID3")
        })
        .await;
        let master = group.settled().await;
        group.rigs[master].kill();
        assert_eq!(read_all(&group.master().await).await, numbers(0..4));
    }
}

#[tokio::test]
async fn neither_a_kill_nor_a_restore_gives_a_recreated_topic_old_messages_or_offsets() {
    let (mut tiered, _) = Tiered::with_archived(3).await;
    tiered.send(3..5).await;
    tiered.peer.heartbeat("c", &[("g", &[("T", "*")])]).await;
    for request in [crate::group::commit(2), about(RequestCode::DELETE_TOPIC_IN_BROKER, "T"), create("T")] {
        ok(&tiered.peer, request).await;
    }
    tiered.rig.crash().await;
    tiered.rig.start();
    tiered.peer = tiered.rig.peer();
    assert_eq!(read_all(&tiered.peer).await, numbers(0..0));
    tiered.send(5..8).await;
    tiered.evict().await;
    tiered.rig.kill();
    let restored = Rig::with_clock(tiered.clock.clone(), |settings| {
        tiered.bucket.configure(settings);
        restore(settings);
    });
    let offsets: serde_json::Value =
        raptormq_protocol::json::from_slice(restored.persisted("consumerOffset.json").as_bytes()).unwrap();
    assert_ne!(offsets["offsetTable"]["T@g"]["0"], 2);
    assert_eq!(read_all(&restored.peer()).await, numbers(5..8));
}
