//! Stores of RocketMQ 5: a start that would lose something is refused, every other one goes on.

use std::path::Path;
use std::sync::Arc;

use raptormq_broker::Broker;
use raptormq_config::{BrokerRole, BrokerSettings, Environment};
use raptormq_store::clock::ManualClock;
use raptormq_store::disk::Disk;
use raptormq_store::disk::memory::MemoryDisk;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::{NewMessage, Store, StoreOptions};

use crate::support::settings;

const NOW_MS: i64 = 1_700_000_000_000;
const TIMER: &str = "rmq_sys_wheel_timer";
const REVIVE: &str = "rmq_sys_REVIVE_LOG_DefaultCluster";
const OURS: &str = "/store/raptormq.queues";
const FILE_BYTES: u64 = 20_000;

/// Topic, properties as `name=value name=value`, body.
type Record = (&'static str, String, &'static str);

/// A record of the timer topic whose slot is so many seconds from now.
fn timer(seconds: i64, more: &str) -> Record {
    (TIMER, format!("TIMER_OUT_MS={} REAL_TOPIC=T REAL_QID=0 {more}", NOW_MS + seconds * 1_000), "x")
}

/// A store's folder.
#[derive(Default)]
struct Folder(MemoryDisk);

impl Folder {
    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        self.0.replace(&Path::new("/store").join(name), content.as_ref()).unwrap();
    }

    /// Appends to a store that is left open.
    fn append(&self, records: &[Record]) -> Store {
        let options = StoreOptions {
            segment_bytes: FILE_BYTES,
            queue_file_bytes: FILE_BYTES,
            index_enabled: false,
            ..StoreOptions::new("/store")
        };
        let store = Store::open_still(options, Arc::new(self.0.clone()), Arc::new(ManualClock::new(NOW_MS))).unwrap();
        let (mut staging, host) = (store.staging(), "127.0.0.1:1".parse().unwrap());
        for (topic, text, body) in records {
            let text = text.replace('=', "\u{1}").replace(' ', "\u{2}");
            let message = NewMessage {
                flag: 0,
                sys_flag: 0,
                born_timestamp_ms: NOW_MS,
                born_host: host,
                store_host: host,
                reconsume_times: 0,
                prepared_transaction_offset: 0,
                body: body.as_bytes(),
                properties: &[&text],
            };
            staging.put(&store.queue_or_create(topic, 0).unwrap(), &message).unwrap();
        }
        store.append(&mut staging);
        store
    }

    /// Says that the timer is at the present, and that so many records have entered its wheel.
    fn write_timercheck(&self, entered: i64) {
        self.write("config/timercheck", [NOW_MS, 0, entered, entered].map(i64::to_be_bytes).concat());
    }

    /// Leaves the folder as RocketMQ would that stored these and was stopped.
    fn run_rocketmq(&self, records: &[Record]) {
        let ours = self.0.read(OURS.as_ref(), 1 << 20);
        let store = self.append(records);
        self.write_timercheck(store.queue(TIMER, 0).map_or(0, |queue| queue.max_offset()));
        store.close().unwrap();
        match ours {
            Ok(content) => self.write(OURS, content),
            Err(_) => self.0.remove(OURS.as_ref()).unwrap(),
        }
        self.write("lock", "lock");
    }

    /// Why a broker does not start on a copy of the folder.
    fn refusal_with(&self, change: impl FnOnce(&mut BrokerSettings)) -> Option<String> {
        let mut settings = BrokerSettings::new(&Environment::default());
        settings.store.store_path_root_dir = "/store".into();
        settings.store.mapped_file_size_commit_log = FILE_BYTES;
        settings.store.mapped_file_size_consume_queue = FILE_BYTES;
        settings.store.message_index_enable = false;
        change(&mut settings);
        let copy = self.0.after_kill();
        let error = Broker::new(settings, Arc::new(copy.clone()), Arc::new(ManualClock::new(NOW_MS))).err()?;
        assert!(copy.files() == self.0.files(), "a start that is refused changes nothing");
        Some(error.to_string())
    }

    #[track_caller]
    fn assert_opens(&self) {
        assert_eq!(self.refusal_with(|_| ()), None);
    }

    #[track_caller]
    fn assert_refused(&self, found: &str) {
        let line = self.refusal_with(|_| ()).unwrap_or_default();
        assert!(line.contains(found) && line.contains("ignoreUnsupportedStoreData=true"), "{line}");
        assert_eq!(line.lines().count(), 1);
        assert_eq!(self.refusal_with(|settings| settings.system.ignore_unsupported_store_data = true), None);
    }
}

#[test]
fn timer_messages_count_until_they_are_delivered_or_recalled() {
    let folder = Folder::default();
    let delivered = ("T", timer(1, "UNIQ_KEY=b").1, "x");
    folder.run_rocketmq(&[timer(-5, "UNIQ_KEY=a"), timer(1, "UNIQ_KEY=b"), delivered]);
    folder.run_rocketmq(&[timer(60, "UNIQ_KEY=c"), timer(60, "UNIQ_KEY=c TIMER_DEL_UNIQKEY=T+c")]);
    folder.assert_opens();
    folder.run_rocketmq(&[timer(0, "UNIQ_KEY=d"), timer(39, "UNIQ_KEY=e"), timer(39, "UNIQ_KEY=e TIMER_ROLL_TIMES=1")]);
    folder.assert_refused(
        "2 timer messages waiting (let RocketMQ deliver them; the last is due at 2023-11-14T22:14:00Z)",
    );
    assert_eq!(folder.refusal_with(|settings| settings.store.broker_role = BrokerRole::Slave), None);
}

#[test]
fn a_timer_message_that_a_kill_kept_from_its_queue_counts() {
    let folder = Folder::default();
    drop(folder.append(&[("T", String::new(), "x")]));
    folder.write_timercheck(0);
    folder.assert_opens();
    drop(folder.append(&[timer(-5, "UNIQ_KEY=a")]));
    folder.assert_refused("1 timer message waiting");
}

#[test]
fn what_raptormq_has_run_with_opens_and_what_rocketmq_added_since_does_not() {
    let folder = Folder::default();
    folder.run_rocketmq(&[timer(60, "UNIQ_KEY=a")]);
    folder.write("config/rdb/CURRENT", "MANIFEST-000005");
    folder.append(&[]).close().unwrap();
    folder.assert_opens();
    folder.run_rocketmq(&[("T", String::new(), "x")]);
    folder.assert_opens();
    folder.run_rocketmq(&[timer(60, "UNIQ_KEY=b")]);
    folder.assert_refused("2 timer messages");
}

#[test]
fn popped_messages_count_until_they_are_acknowledged() {
    let checkpoint = r#"{"bm":8,"c":"g","d":[0,1,3,4],"it":60000,"n":4,"pt":7,"q":1,"so":100,"t":"T"}"#;
    let timed = |tags: &str, body| (TIMER, format!("TIMER_OUT_MS={NOW_MS} REAL_TOPIC={REVIVE} TAGS={tags}"), body);
    let folder = Folder::default();
    folder.run_rocketmq(&[timed("ck", checkpoint), (REVIVE, "TAGS=ck".into(), checkpoint)]);
    folder.assert_refused("found 3 popped messages not acknowledged");
    folder.run_rocketmq(&[timed("ack", r#"{"ao":103,"c":"g","pt":7,"q":1,"so":100,"t":"T"}"#)]);
    folder.assert_refused("found 2 popped messages");
    folder.run_rocketmq(&[timed("bAck", r#"{"ao":-1,"aol":[100,101],"c":"g","pt":7,"q":1,"so":100,"t":"T"}"#)]);
    folder.assert_opens();

    let folder = Folder::default();
    folder.run_rocketmq(&[(REVIVE, "TAGS=ck".into(), checkpoint), ("%RETRY%g_T", String::new(), "x")]);
    let offsets = |retried: i64| {
        format!(r#"{{"offsetTable":{{"{REVIVE}@CID_RMQ_SYS_REVIVE_GROUP":{{0:0}},"%RETRY%g_T@g":{{0:{retried}}}}}}}"#)
    };
    folder.write("config/consumerOffset.json", offsets(0));
    folder.assert_refused("found 1 popped message not");
    folder.write("config/consumerOffset.json", offsets(1));
    folder.assert_opens();
}

#[test]
fn compaction_rocksdb_and_tiered_storage_count_where_they_hold_something() {
    let (compacted, tiered) =
        ("compaction/compactionLog/Prices/0/00000000000000000000", "config/tieredStoreMetadata.json");
    for (file, content, found) in [
        ("compaction/position-checkpoint", "{}", None),
        (compacted, "\0\0\0\0", None),
        (compacted, "\0\0\0x", Some("1 compacted topic in compaction/ (Prices:")),
        ("config/topics/CURRENT", "x", Some("rocksDBConfigToJson")),
        ("config/rdb/CURRENT", "x", Some("RocksDB in config/rdb")),
        ("kvStore/CURRENT", "x", Some("RocksDB in kvStore")),
        ("consumequeue/CURRENT", "x", None),
        (tiered, r#"{"commitLogFileSegmentTable":{}}"#, None),
        (tiered, r#"{"commitLogFileSegmentTable":{"a/T/0":{0:{},9:{}}}}"#, Some("2 files of messages in tiered")),
    ] {
        let folder = Folder::default();
        folder.run_rocketmq(&[]);
        folder.write(file, content);
        match found {
            Some(found) => folder.assert_refused(found),
            None => folder.assert_opens(),
        }
    }
}

#[test]
fn a_store_with_extension_files_opens_when_it_was_raptormq_that_was_killed() {
    let folder = tempfile::TempDir::new().unwrap();
    let root = folder.path().join("store");
    std::fs::create_dir_all(root.join("kvStore")).unwrap();
    for name in ["kvStore/CURRENT", "abort", "abort.bak"] {
        std::fs::File::create(root.join(name)).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    let opens = |is_ignored| {
        let mut settings = settings(&folder);
        settings.store.enable_consume_queue_ext = true;
        settings.system.ignore_unsupported_store_data = is_ignored;
        Broker::new(settings, Arc::new(RealDisk), Arc::new(ManualClock::new(NOW_MS))).is_ok()
    };
    assert_eq!([false, true, false].map(opens), [false, true, true]);
}

#[test]
fn rocksdb_metadata_that_was_exported_opens() {
    let folder = tempfile::TempDir::new().unwrap();
    let config = folder.path().join("store/config");
    std::fs::create_dir_all(config.join("topics")).unwrap();
    std::fs::File::create(config.join("topics/CURRENT")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    let open = || Broker::new(settings(&folder), Arc::new(RealDisk), Arc::new(ManualClock::new(NOW_MS)));
    assert!(open().is_err());
    std::fs::write(config.join("topics.json"), r#"{"topicConfigTable":{}}"#).unwrap();
    assert!(open().is_ok());
}
