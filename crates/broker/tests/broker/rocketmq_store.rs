//! RocketMQ 5 stores: a start that would lose data is rejected, and any other succeeds.

use std::path::Path;
use std::sync::Arc;

use raptormq_broker::Broker;
use raptormq_config::{BrokerSettings, Environment};
use raptormq_store::clock::ManualClock;
use raptormq_store::disk::Disk;
use raptormq_store::disk::memory::MemoryDisk;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::{Store, StoreOptions};

use crate::support::settings;

const NOW_MS: i64 = 1_700_000_000_000;
const OURS: &str = "/store/raptormq.queues";
const FILE_BYTES: u64 = 20_000;

/// A store directory.
#[derive(Default)]
struct StoreDirectory(MemoryDisk);

impl StoreDirectory {
    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        self.0.replace(&Path::new("/store").join(name), content.as_ref()).unwrap();
    }

    fn run_raptormq(&self) {
        let options = StoreOptions {
            segment_bytes: FILE_BYTES,
            queue_file_bytes: FILE_BYTES,
            index_enabled: false,
            ..StoreOptions::new("/store")
        };
        let store = Store::open_manual(options, Arc::new(self.0.clone()), Arc::new(ManualClock::new(NOW_MS))).unwrap();
        store.close().unwrap();
    }

    /// Leaves the directory as a start and stop of RocketMQ would.
    fn run_rocketmq(&self) {
        let ours = self.0.read(OURS.as_ref(), 1 << 20);
        self.run_raptormq();
        match ours {
            Ok(content) => self.write(OURS, content),
            Err(_) => self.0.remove(OURS.as_ref()).unwrap(),
        }
        self.write("lock", "lock");
    }

    /// The error of starting a broker on a copy of the directory.
    fn rejection_with(&self, change: impl FnOnce(&mut BrokerSettings)) -> Option<String> {
        let mut settings = BrokerSettings::new(&Environment::default());
        settings.store.store_path_root_dir = "/store".into();
        settings.store.mapped_file_size_commit_log = FILE_BYTES;
        settings.store.mapped_file_size_consume_queue = FILE_BYTES;
        settings.store.message_index_enable = false;
        change(&mut settings);
        let copy = self.0.after_kill();
        let error = Broker::new(settings, Arc::new(copy.clone()), Arc::new(ManualClock::new(NOW_MS))).err()?;
        assert!(copy.files() == self.0.files(), "a rejected start changes nothing");
        Some(error.to_string())
    }

    #[track_caller]
    fn assert_opens(&self) {
        assert_eq!(self.rejection_with(|_| ()), None);
    }

    #[track_caller]
    fn assert_rejected(&self, found: &str) {
        let line = self.rejection_with(|_| ()).unwrap_or_default();
        assert!(line.contains(found) && line.contains("ignoreUnsupportedStoreData=true"), "{line}");
        assert_eq!(line.lines().count(), 1);
        assert_eq!(self.rejection_with(|settings| settings.system.ignore_unsupported_store_data = true), None);
    }
}

#[test]
fn a_store_that_raptormq_has_used_opens() {
    let directory = StoreDirectory::default();
    directory.run_rocketmq();
    directory.write("config/rdb/CURRENT", "MANIFEST-000005");
    directory.run_raptormq();
    directory.assert_opens();
    directory.run_rocketmq();
    directory.assert_opens();
}

#[test]
fn rocksdb_and_tiered_storage_count_where_they_hold_something() {
    let tiered = "config/tieredStoreMetadata.json";
    for (file, content, found) in [
        ("compaction/position-checkpoint", "{}", None),
        ("compaction/compactionLog/Deleted/0/00000000000000000000", "\0\0\0x", None),
        ("config/topics/CURRENT", "x", Some("run `raptormq store import /store`")),
        ("config/rdb/CURRENT", "x", Some("RocksDB in config/rdb")),
        ("kvStore/CURRENT", "x", Some("RocksDB in kvStore")),
        ("kvStore/MANIFEST-000005", "x", Some("RocksDB in kvStore, which cannot be read")),
        ("consumequeue/CURRENT", "x", None),
        ("consumequeue_rocksdb/CURRENT", "x", None),
        ("rocksdbstore/CURRENT", "x", None),
        ("raptormq.import", r#"{"unfinished":{"wasClean":true,"hadQueueFiles":true}}"#, Some("an unfinished import")),
        (tiered, r#"{"commitLogFileSegmentTable":{}}"#, None),
        (tiered, r#"{"commitLogFileSegmentTable":{"a/T/0":{0:{},9:{}}}}"#, Some("2 files of messages in tiered")),
    ] {
        let directory = StoreDirectory::default();
        directory.run_rocketmq();
        directory.write(file, content);
        match found {
            Some(found) => directory.assert_rejected(found),
            None => directory.assert_opens(),
        }
    }
}

#[test]
fn a_store_with_extension_files_opens_when_it_was_raptormq_that_was_killed() {
    let directory = tempfile::TempDir::new().unwrap();
    let root = directory.path().join("store");
    std::fs::create_dir_all(root.join("kvStore")).unwrap();
    for name in ["kvStore/CURRENT", "abort", "abort.bak"] {
        std::fs::File::create(root.join(name)).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    let opens = |is_ignored| {
        let mut settings = settings(&directory);
        settings.store.enable_consume_queue_ext = true;
        settings.system.ignore_unsupported_store_data = is_ignored;
        Broker::new(settings, Arc::new(RealDisk), Arc::new(ManualClock::new(NOW_MS))).is_ok()
    };
    assert_eq!([false, true, false].map(opens), [false, true, true]);
}

#[test]
fn rocksdb_metadata_that_was_exported_opens() {
    let directory = tempfile::TempDir::new().unwrap();
    let config = directory.path().join("store/config");
    std::fs::create_dir_all(config.join("topics")).unwrap();
    std::fs::File::create(config.join("topics/CURRENT")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    let open = || Broker::new(settings(&directory), Arc::new(RealDisk), Arc::new(ManualClock::new(NOW_MS)));
    assert!(open().is_err());
    std::fs::write(config.join("topics.json"), r#"{"topicConfigTable":{}}"#).unwrap();
    assert!(open().is_ok());
}
