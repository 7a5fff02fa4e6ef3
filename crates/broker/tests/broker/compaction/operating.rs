//! Compacted topics with metrics, access control, tiered storage and damaged files.

use std::fs;

use raptormq_broker::{Broker, restore_store};
use raptormq_protocol::command::Language;
use raptormq_store::disk::real::RealDisk;
use tempfile::TempDir;

use super::*;
use crate::metrics::{serve, values};
use crate::users::{self, APP, ROOT};

#[tokio::test]
async fn the_metrics_describe_the_compacted_logs() {
    let broker = Compacted::with_history(serve).await;
    ok(&broker.peer, keyed("a").property("TOMBSTONE", "true").request("deleted")).await;
    let value = |name: &str| values(&broker.rig, &format!("raptormq_compaction_{name}"));
    let names = ["records", "tombstones", "removed_records_total", "dirty_bytes", "incomplete_queues", "errors_total"];
    until("the tombstone is compacted", async || names.map(value) == [[4], [1], [5], [0], [0], [0]]).await;
    assert!((1..value("written_bytes_total")[0]).contains(&value("size_bytes")[0]));
    assert_eq!(value("awaited_queues"), [0]);
}

#[tokio::test]
async fn the_default_counts_of_the_java_tool_do_not_change_a_compacted_topic() {
    let rig = Rig::new();
    let update = |count: &str| crate::group::create("T").field("readQueueNums", count).field("writeQueueNums", count);
    ok(&rig.peer(), update("16").field("attributes", COMPACTION)).await;
    let java = Peer::speaking(rig.addr(), Language::JAVA);
    assert!(java.call(update("8")).await.remark.unwrap_or_default().contains("give -r 16 -w 16"));
    ok(&java, update("16")).await;
    ok(&rig.peer(), update("8")).await;
}

#[tokio::test]
async fn a_copy_needs_permissions_on_the_topic_and_the_cluster() {
    const COPY: &str = "29020 consumerGroup=g topic=T queueId=0 queueOffset=0 maxMsgNums=1 sysFlag=0 commitOffset=0 \
                        suspendTimeoutMillis=0 subVersion=0";
    let (_rig, peer) = users::rig(&[]).await;
    let create =
        "17 topic=T defaultTopic=TBW102 readQueueNums=1 writeQueueNums=1 perm=6 topicFilterType=SINGLE_TAG order=false";
    users::ok(&peer, ROOT, &format!("{create} attributes={COMPACTION}")).await;
    users::ok(&peer, ROOT, &format!("{} b=T i=KEYS\u{1}bread", users::SEND)).await;
    for (resource, action) in [("Topic:T", "Sub"), ("Cluster:*", "Get")] {
        users::rejected(&peer, APP, COPY, "has no permission").await;
        users::ok(&peer, ROOT, &users::allow(resource, action, "127.0.0.0/8")).await;
    }
    assert!(users::ok(&peer, APP, COPY).await.contains("bread"));
}

#[tokio::test]
async fn superseded_messages_are_not_read_from_the_bucket_and_a_restored_store_is_compacted_again() {
    let bucket = TempDir::new().unwrap();
    let mut broker = Compacted::with_history(|settings| {
        (settings.tier.url, settings.tier.upload_interval_ms) = (format!("file://{}", bucket.path().display()), 1);
    })
    .await;
    broker.restart().await;
    assert_eq!(content(&broker.peer).await, LATEST);

    broker.rig.stop().await;
    fs::remove_dir_all(broker.path("")).unwrap();
    let restore = || restore_store(&broker.rig.settings, Arc::new(RealDisk)).unwrap();
    std::thread::scope(|scope| drop(scope.spawn(restore)));
    broker.start();
    wait_for(&broker.peer, LATEST).await;
    broker.send(&["a=3"]).await;
    wait_for(&broker.peer, "3:c=1 6:d=1 7:b=4 1200000009:a=3").await;
    assert_eq!(broker.peer.runtime().await["compactionIncompleteQueues"], "0");
}

#[tokio::test]
async fn the_error_for_a_damaged_manifest_and_copy_says_how_to_start() {
    let mut broker = Compacted::with_history(|_| ()).await;
    broker.rig.stop().await;
    for file in ["compacted/T/0/manifest", "compacted/T/0/manifest.copy"] {
        fs::write(broker.path(file), "damaged").unwrap();
    }
    let opened = Broker::new(broker.rig.settings.clone(), Arc::new(RealDisk), broker.clock.clone());
    let error = opened.err().unwrap().to_string();
    assert!(error.contains("compacted/T/0/manifest") && error.contains("move it away"), "{error}");

    fs::rename(broker.path("compacted/T/0"), broker.rig.directory.path().join("damaged")).unwrap();
    broker.start();
    broker.send(&["e=1"]).await;
    assert_eq!(content(&broker.peer).await, "8:e=1");
    assert_eq!(broker.peer.runtime().await["compactionIncompleteQueues"], "1");
}
