//! RocketMQ's keys for a directory, and a retention that cannot be read.

use raptormq_config::Properties;

use super::*;
use crate::metrics::{probe, serve};

#[tokio::test]
async fn a_missing_directory_is_created_only_for_a_store_that_was_never_tiered() {
    let home = TempDir::new().unwrap();
    let cold = home.path().join("mnt/cold");
    let mut rig = Rig::with(|settings| {
        serve(settings);
        let keys = [
            ("messageStorePlugIn", "org.apache.rocketmq.tieredstore.TieredMessageStore"),
            ("tieredStoreFilepath", cold.to_str().unwrap()),
            ("tieredStoreUploadInterval", "1ms"),
        ];
        settings.load(&Properties::from_pairs("b.conf", keys)).unwrap();
    });
    assert!(rig.peer().try_send("T", "x").await.is_success());
    let state = rig.directory.path().join("store").join(raptormq_tier::state::DIRECTORY);
    let disk = raptormq_store::disk::real::RealDisk;
    until("the bucket is used", async || raptormq_tier::state::has_used_bucket(&disk, &state)).await;
    rig.stop().await;

    std::fs::remove_dir_all(&cold).unwrap();
    rig.start();
    probe(&rig, "/readyz", 503, "mount its file system").await;
    assert!(!cold.exists());
}

#[tokio::test]
async fn an_unreadable_reserve_time_does_not_fall_back_to_the_default() {
    let mut tiered = Tiered::new(serve);
    tiered.send(0..3).await;
    tiered.evict().await;
    tiered.rig.stop().await;
    let path = tiered.rig.directory.path().join("store/config/topics.json");
    let mut topics: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    topics["topicConfigTable"]["T"]["attributes"] = serde_json::json!({"reserve.time": "a year"});
    std::fs::write(&path, topics.to_string()).unwrap();
    tiered.clock.advance(100 * HOUR_MS);
    tiered.rig.start();
    probe(&tiered.rig, "/readyz", 503, "[not ready] deletion: topic T: reserve.time=a year is invalid").await;
    let peer = tiered.rig.peer();
    until("the messages are read", async || read_all(&peer).await == numbers(0..3)).await;
}
