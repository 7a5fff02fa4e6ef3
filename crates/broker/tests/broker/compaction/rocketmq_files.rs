//! Exporting and importing RocketMQ's compaction logs. `.ci/suites/test_compacted.py` does that with a real RocketMQ.

use std::fs;
use std::path::PathBuf;

use raptormq_broker::{Broker, ImportOptions, export_compacted_topics, import_store};
use raptormq_store::disk::real::RealDisk;

use super::*;
use crate::group::send_back;

const LOG: &str = "compaction/compactionLog/T/0";

impl Compacted {
    /// A stopped store that has [`LATEST`] only in RocketMQ's files, two messages in each.
    async fn of_rocketmq() -> Compacted {
        let mut broker = Compacted::with_history(|settings| {
            (settings.store.compaction_mapped_file_size, settings.store.compaction_cq_mapped_file_size) =
                (1000, 3 * 46);
        })
        .await;
        broker.rig.stop().await;
        let exported = export_compacted_topics(&broker.rig.settings, Arc::new(RealDisk), broker.clock.clone());
        assert_eq!(exported.unwrap().1, 4);
        fs::remove_dir_all(broker.path("compacted")).unwrap();
        fs::remove_file(broker.path("compaction/raptormq.imported")).unwrap();
        broker
    }

    /// Restarts without the proof that RaptorMQ has run last.
    async fn restart_as_copy(&mut self) {
        self.rig.stop().await;
        fs::remove_file(self.path("raptormq.queues")).unwrap();
        self.start();
    }

    /// Runs `store import` after RocketMQ 5.5, which always leaves a database.
    fn import_rocksdb(&self) {
        let archive = fs::File::open(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/stores/5.5-v1-stopped.tar.gz"));
        let recorded = self.rig.directory.path().join("recorded");
        tar::Archive::new(flate2::read::GzDecoder::new(archive.unwrap())).unpack(&recorded).unwrap();
        for name in ["rocksdbstore", "config/users"] {
            fs::rename(recorded.join("store").join(name), self.path(name)).unwrap();
        }
        fs::remove_file(self.path("raptormq.queues")).unwrap();
        import_store(&self.rig.settings, ImportOptions::default(), Arc::new(RealDisk), self.clock.clone()).unwrap();
    }

    fn log_files(&self) -> [PathBuf; 2] {
        let mut files: Vec<_> = fs::read_dir(self.path(LOG)).unwrap().map(|entry| entry.unwrap().path()).collect();
        files.sort();
        files.try_into().unwrap()
    }
}

#[tokio::test]
async fn the_files_are_imported_once() {
    let mut broker = Compacted::of_rocketmq().await;
    broker.start();
    assert_eq!(content(&broker.peer).await, LATEST);
    // Their positions in those files are not commit log offsets.
    let first = messages(&ok(&broker.peer, Pull::new("T", 2).request()).await).remove(0);
    assert_eq!(first.commit_log_offset, -1);
    assert!(!broker.peer.call(send_back(-1)).await.is_success());

    ok(&broker.peer, Request::new(RequestCode::DELETE_TOPIC_IN_BROKER).field("topic", "T")).await;
    ok(&broker.peer, create(COMPACTION)).await;
    broker.restart_as_copy().await;
    assert_eq!(content(&broker.peer).await, "");
}

#[tokio::test]
async fn a_topic_that_rocketmq_has_deleted_does_not_come_back() {
    let mut broker = Compacted::of_rocketmq().await;
    broker.start();
    broker.rig.stop().await;
    // RocketMQ leaves both its own compaction logs and ours.
    fs::remove_dir_all(broker.path("consumequeue/T")).unwrap();
    fs::remove_dir_all(broker.path("config")).unwrap();
    fs::remove_file(broker.path("raptormq.queues")).unwrap();
    broker.start();
    ok(&broker.peer, create(COMPACTION)).await;
    assert_eq!(content(&broker.peer).await, "");
    broker.restart_as_copy().await;
    broker.send(&["e=1"]).await;
    assert_eq!(content(&broker.peer).await, "0:e=1");
}

#[tokio::test]
async fn the_files_are_imported_after_an_export_and_an_import_of_rocksdb() {
    let mut broker = Compacted::of_rocketmq().await;
    fs::write(broker.path("compaction/raptormq.imported"), "").unwrap();
    broker.import_rocksdb();
    broker.start();
    assert_eq!(content(&broker.peer).await, LATEST);
}

#[tokio::test]
async fn a_topic_that_rocketmq_has_deleted_does_not_come_back_after_an_import_of_rocksdb() {
    let mut broker = Compacted::of_rocketmq().await;
    fs::remove_dir_all(broker.path("consumequeue/T")).unwrap();
    fs::remove_dir_all(broker.path("config")).unwrap();
    fs::create_dir(broker.path("config")).unwrap();
    broker.import_rocksdb();
    broker.start();
    ok(&broker.peer, create(COMPACTION)).await;
    broker.restart().await;
    assert_eq!(content(&broker.peer).await, "");
}

#[tokio::test]
async fn the_export_tells_rocketmq_what_is_compacted_already() {
    let broker = Compacted::of_rocketmq().await;
    let checkpoint = fs::read_to_string(broker.path("compaction/position-checkpoint")).unwrap();
    assert!(checkpoint.starts_with(r#"{"queueOffsetMap":{"T_0":7"#), "{checkpoint}");
}

#[tokio::test]
async fn a_queue_without_a_consume_queue_continues_after_its_last_message() {
    let mut broker = Compacted::of_rocketmq().await;
    fs::remove_dir_all(broker.path("consumequeue/T")).unwrap();
    fs::remove_file(broker.path("raptormq.queues")).unwrap();
    broker.start();
    broker.send(&["e=1"]).await;
    assert_eq!(content(&broker.peer).await, format!("{LATEST} 8:e=1"));
}

#[tokio::test]
async fn the_files_of_an_interrupted_compaction_are_found() {
    let mut broker = Compacted::of_rocketmq().await;
    let [first, _] = broker.log_files();
    fs::create_dir(broker.path(LOG).join("compacting")).unwrap();
    fs::copy(&first, broker.path(LOG).join("compacting").join(first.file_name().unwrap())).unwrap();
    fs::rename(&first, first.with_extension("delete")).unwrap();
    broker.start();
    assert_eq!(content(&broker.peer).await, LATEST);
}

#[tokio::test]
async fn a_damaged_file_prevents_the_start_unless_it_is_ignored() {
    let mut broker = Compacted::of_rocketmq().await;
    let [first, _] = broker.log_files();
    let mut bytes = fs::read(&first).unwrap();
    let body = bytes.windows(3).position(|window| window == b"c=1").unwrap();
    bytes[body] = b'x';
    fs::write(&first, bytes).unwrap();
    let opened = Broker::new(broker.rig.settings.clone(), Arc::new(RealDisk), broker.clock.clone());
    let error = opened.err().unwrap().to_string();
    assert!(
        error.contains("00000000000000000000 is damaged at byte") && error.contains("ignoreUnsupportedStoreData"),
        "{error}"
    );

    broker.rig.settings.system.ignore_unsupported_store_data = true;
    broker.start();
    assert_eq!(content(&broker.peer).await, "2:a=2 6:d=1 7:b=4");
}
