//! `raptormq store import` on stores that Java has written.
//!
//! Each archive that `JavaStore` unpacks is the output of `interop/exchange/java_store.py`, without the timer wheel and
//! RocksDB's text files. `interop/exchange/state.py` describes the state in it, and `A.json` has its times.

mod deletions;
mod dledger;
mod faults;
mod history;
mod tier;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raptormq_broker::{Broker, ImportOptions, import_store};
use raptormq_config::{BrokerRole, BrokerSettings};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::*;
use raptormq_protocol::heartbeat::{HeartbeatData, ProducerData};
use raptormq_protocol::json;
use raptormq_protocol::message::sys_flag;
use raptormq_remoting::Request;
use raptormq_store::clock::ManualClock;
use raptormq_store::disk::Disk;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::timer::{Progress, Timer, TimerCheckpoint, TimerOptions};
use raptormq_store::{Clock, NewMessage, Store, StoreOptions};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::*;

const LOG_FILE_BYTES: u64 = 1 << 20;
const HALF_TOPIC: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
const DAY_MS: i64 = 86_400_000;

/// A Java broker's store, a minute before its first timer is due.
struct JavaStore {
    directory: TempDir,
    settings: BrokerSettings,
    clock: Arc<ManualClock>,
    notes: Value,
}

impl JavaStore {
    fn unpack(name: &str) -> JavaStore {
        let directory = TempDir::new().unwrap();
        let archive = File::open(format!("{}/tests/golden/stores/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"))).unwrap();
        tar::Archive::new(flate2::read::GzDecoder::new(archive)).unpack(&directory).unwrap();
        let notes: Value = serde_json::from_slice(&fs::read(directory.path().join("A.json")).unwrap()).unwrap();
        let now_ms = notes["now"].as_i64().unwrap_or_else(|| notes["timers"]["due"].as_i64().unwrap() - 60_000);
        let clock = Arc::new(ManualClock::new(now_ms));
        let mut settings = settings(&directory);
        settings.broker.broker_name = "broker-x".into();
        settings.broker.broker_config_path = "/etc/my broker.conf".into();
        settings.broker.transaction_check_interval = 50;
        settings.broker.transaction_check_max = 1000;
        settings.broker.revive_interval = 10;
        let config = &mut settings.store;
        config.mapped_file_size_commit_log = LOG_FILE_BYTES;
        config.mapped_file_size_consume_queue = 6000;
        config.mapped_file_size_timer_log = 52_000;
        (config.max_hash_slot_num, config.max_index_num) = (100, 1000);
        JavaStore { directory, settings, clock, notes }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join("store").join(name)
    }

    fn try_import(&self, disk: Arc<dyn Disk>, change: impl FnOnce(&mut ImportOptions)) -> Result<String, String> {
        let mut options = ImportOptions::default();
        change(&mut options);
        let import = || import_store(&self.settings, options, disk, self.clock.clone());
        let imported = std::thread::scope(|scope| scope.spawn(import).join()).unwrap();
        imported.map(|report| report.to_string()).map_err(|error| error.to_string())
    }

    /// Returns the summary.
    fn import(&self) -> String {
        self.try_import(Arc::new(RealDisk), |_| ()).unwrap()
    }

    /// The error of an import that must change nothing.
    fn import_error(&self) -> String {
        let before = self.files();
        let error = self.try_import(Arc::new(RealDisk), |_| ()).unwrap_err();
        assert!(self.files() == before, "{error}");
        error
    }

    fn rejection(&self) -> String {
        Broker::new(self.settings.clone(), Arc::new(RealDisk), self.clock.clone()).err().unwrap().to_string()
    }

    fn start(&self) -> Rig {
        Rig::on_with_clock(self.settings.clone(), Arc::new(RealDisk), self.clock.clone())
    }

    fn open(&self) -> Store {
        let options = StoreOptions {
            segment_bytes: LOG_FILE_BYTES,
            queue_file_bytes: 6000,
            index_slots: 100,
            index_entries: 1000,
            ..StoreOptions::new(self.path(""))
        };
        Store::open_manual(options, Arc::new(RealDisk), self.clock.clone()).unwrap()
    }

    fn table(&self, file: &str, table: &str) -> Value {
        json::parse_value(&fs::read(self.path("config").join(file)).unwrap()).unwrap()[table].take()
    }

    /// The content of every file but the timer wheel, which is large.
    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        files_in(&self.path(""))
    }

    /// What an import leaves: the range of each queue, the number of timers, and the tables.
    fn state(&self) -> Value {
        let store = self.open();
        let queues = store.queues().into_iter().filter(|queue| queue.max_offset() > 0);
        let queues = queues.map(|of| (format!("{}-{}", of.topic, of.queue_id), [of.min_offset(), of.max_offset()]));
        let timer = Timer::load(&store, TimerOptions::new(1000, 172_800, 52_000)).unwrap();
        let state = json!({
            "queues": BTreeMap::from_iter(queues),
            "timers": timer.map(|timer| timer.statistics()).map(|of| of.waiting_count + of.behind_count),
            "topics": self.table("topics.json", "topicConfigTable"),
            "groups": self.table("subscriptionGroup.json", "subscriptionGroupTable"),
            "offsets": self.table("consumerOffset.json", "offsetTable"),
            "users": fs::read_to_string(self.path("config/auth.json")).ok(),
        });
        store.close().unwrap();
        state
    }

    /// Moves the clock, and waits until the timer has delivered what is due.
    async fn advance(&self, rig: &Rig, ms: i64) {
        self.clock.advance(ms);
        rig.settle().await;
    }
}

fn files_in(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = directory.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let contents = paths.filter(|path| !path.ends_with("timerwheel")).flat_map(|path| match path.is_dir() {
        true => files_in(&path),
        false => [(path.clone(), fs::read(path).unwrap())].into(),
    });
    contents.collect()
}

async fn read(peer: &Peer, topic: &str) -> Vec<String> {
    bodies(&peer.try_pull(Pull::new(topic, 0)).await)
}

async fn pop(peer: &Peer) -> Vec<(String, i32)> {
    let header = PopMessageRequestHeader {
        consumer_group: "PopsAGroup",
        topic: "PopsA",
        queue_id: -1,
        max_msg_nums: 32,
        invisible_time: DAY_MS,
        ..PopMessageRequestHeader::default()
    };
    let popped = messages(&peer.get(RequestCode::POP_MESSAGE, &header).await);
    popped.iter().map(|message| (String::from_utf8_lossy(&message.body).into(), message.reconsume_times)).collect()
}

async fn assert_metadata(store: &JavaStore, peer: &Peer) {
    let (topics, groups) = (
        store.table("topics.json", "topicConfigTable"),
        store.table("subscriptionGroup.json", "subscriptionGroupTable"),
    );
    assert_eq!([&topics["MetadataA"]["writeQueueNums"], &groups["MetadataAGroup"]["retryMaxTimes"]], [3, 7]);
    assert!(topics["MetadataAGone"].is_null() && groups["MetadataAGone"].is_null());
    let offsets = json::parse_value(&peer.call(Request::new(RequestCode::GET_ALL_CONSUMER_OFFSET)).await.body).unwrap();
    assert_eq!(offsets["offsetTable"]["MetadataA@MetadataAGroup"], json!({"0": 2}));
    assert_eq!(read(peer, "MetadataA").await, ["plain 0", "plain 1", "plain 2"]);
    let query = Request::new(RequestCode::QUERY_MESSAGE).field("topic", "MetadataA").field("key", "key1");
    let query = query.field("maxNum", "8").field("beginTimestamp", "0").field("endTimestamp", &i64::MAX.to_string());
    assert_eq!(bodies(&peer.call(query).await), ["plain 1"]);
}

async fn assert_open_transaction_is_checked(store: &JavaStore, peer: &Peer) {
    let half = messages(&peer.try_pull(Pull::new(HALF_TOPIC, 0)).await).remove(0);
    let group = half.property("PGROUP").unwrap();
    let producer_data_set = vec![ProducerData { group_name: group.into() }];
    peer.call(heartbeat_request(&HeartbeatData { client_id: "c".into(), producer_data_set, ..Default::default() }))
        .await;
    let begun = std::time::Instant::now();
    let check = loop {
        assert!(begun.elapsed() < LONG, "timed out waiting for a transaction check");
        store.clock.advance(50);
        if let Ok(check) = tokio::time::timeout(std::time::Duration::from_millis(500), peer.next_request()).await {
            break check;
        }
    };
    assert_eq!(bodies(&check), ["open"]);
    let check: CheckTransactionStateRequestHeader<'_> = check.header().unwrap();
    let commit = EndTransactionRequestHeader {
        producer_group: group,
        tran_state_table_offset: check.tran_state_table_offset,
        commit_log_offset: check.commit_log_offset,
        commit_or_rollback: sys_flag::TRANSACTION_COMMIT,
        from_transaction_check: true,
        ..EndTransactionRequestHeader::default()
    };
    assert!(peer.get(RequestCode::END_TRANSACTION, &commit).await.is_success());
    assert_eq!(read(peer, "TransactionsA").await, ["committed", "open"]);
}

/// Imports a store, and checks that a broker continues each kind of state.
async fn assert_continues(name: &str, timer_topics: &[&str]) {
    let mut store = JavaStore::unpack(name);
    // As in the configuration of a broker with timers in RocksDB.
    (store.settings.store.timer_rocksdb_enable, store.settings.store.timer_stop_enqueue) = (true, true);
    let command =
        format!("`raptormq store import {} -c '/etc/my broker.conf'`", store.settings.store.store_path_root_dir);
    assert!(store.rejection().contains(&command), "{}", store.rejection());
    let before = store.files();
    let planned = store.try_import(Arc::new(RealDisk), |options| options.is_dry_run = true).unwrap();
    assert!(store.files() == before, "a dry run changes nothing");
    let summary = store.import();
    assert_eq!(planned.split_once("result").unwrap().0, summary.split_once("result").unwrap().0);
    let after = store.files();
    let is_rocksdb = |path: &Path| path.with_file_name("CURRENT").exists();
    assert!(before.iter().filter(|(path, _)| is_rocksdb(path)).all(|(path, content)| after[path] == *content));
    assert!(store.import().contains("nothing to import") && store.files() == after);

    let mut rig = store.start();
    rig.restart().await;
    let peer = rig.peer();
    assert_metadata(&store, &peer).await;
    assert_open_transaction_is_checked(&store, &peer).await;
    assert_eq!(pop(&peer).await, [("waiting".to_owned(), 0)]);
    let popped = &store.notes["pops"]["popped"];
    let [time, invisible, queue] = ["popTime", "invisibleTime", "reviveQid"].map(|name| popped[name].as_str().unwrap());
    let ack = Request::new(RequestCode::ACK_MESSAGE).field("consumerGroup", "PopsAGroup").field("topic", "PopsA");
    let ack = ack.field("queueId", "0").field("offset", "1");
    assert!(
        peer.call(ack.field("extraInfo", &format!("0 {time} {invisible} {queue} 0 broker-x 0 1"))).await.is_success()
    );
    repeat_until("the ack is in the commit log", async || {
        store.clock.advance(10);
        let timers = messages(&peer.try_pull(Pull::new("rmq_sys_wheel_timer", 0)).await);
        timers
            .iter()
            .filter(|timer| timer.property("TAGS") == Some("ack"))
            .any(|ack| ack.body.starts_with(br#"{"ao":1,"#))
    })
    .await;
    store.advance(&rig, 120_000).await;
    let mut retried = Vec::new();
    repeat_until("the popped messages return", async || {
        retried.extend(pop(&peer).await);
        !retried.is_empty()
    })
    .await;
    assert_eq!(retried, [("in flight".to_owned(), 1)]);
    let delivered = ["delivered", "last", "recalled by the next broker", "pending", "distant"];
    for (ms, count) in [(0, 4), (2 * DAY_MS, 5)] {
        store.advance(&rig, ms).await;
        for topic in timer_topics {
            assert_eq!(read(&peer, topic).await, delivered[..count], "{topic}");
        }
    }
}

#[tokio::test]
async fn a_stopped_broker_with_everything_in_rocksdb_is_continued() {
    assert_continues("5.5-v1-stopped", &["TimersA"]).await;
}

#[tokio::test]
async fn a_killed_broker_with_everything_in_rocksdb_is_continued() {
    assert_continues("5.5-v1-killed", &["TimersA"]).await;
}

#[tokio::test]
async fn a_broker_with_one_database_and_both_timer_engines_is_continued() {
    assert_continues("5.5-single-killed", &["TimersA", "TimersB"]).await;
}

#[tokio::test]
async fn a_broker_of_5_3_3_is_continued_in_both_layouts() {
    // Its timers are in the wheel, which after a kill repeats the deliveries since its last checkpoint.
    assert_continues("5.3.3-v1-killed", &[]).await;
    // This one has only its metadata in RocksDB, and ran until its timers and popped messages were due.
    let store = JavaStore::unpack("5.3.3-v2-stopped");
    store.import();
    let rig = store.start();
    assert_metadata(&store, &rig.peer()).await;
    assert_open_transaction_is_checked(&store, &rig.peer()).await;
}

#[tokio::test]
async fn the_empty_database_of_a_default_store_needs_no_import() {
    let store = JavaStore::unpack("5.5-default-stopped");
    let before = store.files();
    assert!(store.import().contains("nothing to import") && store.files() == before);
    fs::write(store.path("timerwheel.520"), "outdated").unwrap();
    let mut rig = store.start();
    store.advance(&rig, 120_000).await;
    assert_eq!(read(&rig.peer(), "TimersA").await, ["delivered", "last", "recalled by the next broker", "pending"]);
    rig.stop().await;
    assert!(!store.path("timerwheel.520").exists(), "RocketMQ would prefer the snapshot to the wheel");
}

#[test]
fn users_and_offsets_of_lite_topics_are_imported() {
    for name in ["5.5-v1-stopped", "5.3.3-v1-killed"] {
        let store = JavaStore::unpack(name);
        store.import();
        let users: raptormq_auth::Users =
            serde_json::from_slice(&fs::read(store.path("config/auth.json")).unwrap()).unwrap();
        let names: Vec<_> = users.users().map(|user| (user.username, user.password.unwrap())).collect();
        assert_eq!(names, [("UsersA".to_owned(), "secret".to_owned())]);
        let entry =
            json!({"resource": "Topic:Orders", "actions": ["Pub"], "sourceIps": ["10.0.0.0/8"], "decision": "Allow"});
        assert_eq!(
            json!(users.acl("User:UsersA").unwrap())["policies"],
            json!([{"policyType": "Custom", "entries": [entry]}])
        );
        let opened = store.open();
        let end = opened.queue("%LMQ%$LiteA$a", 0).map(|queue| queue.max_offset());
        assert_eq!(end, name.starts_with("5.5").then_some(3));
        let lite = &store.table("consumerOffset.json", "offsetTable")["%LMQ%$LiteA$a@LiteAGroup"];
        assert_eq!(*lite, if name.starts_with("5.5") { json!({"0": 2}) } else { Value::Null });
    }
}

#[test]
fn timers_are_exact_even_if_a_kill_has_lost_all_writes_to_their_database() {
    let (intact, store) = (JavaStore::unpack("5.5-v1-killed"), JavaStore::unpack("5.5-v1-killed"));
    for (path, _) in files_in(&store.path("rocksdbstore")) {
        if path.extension().is_some_and(|extension| extension == "log") {
            fs::write(path, "").unwrap();
        }
    }
    for summary in [intact.import(), store.import()] {
        assert!(summary.contains("timers        3 pending\ntransactions  1 open\n"), "{summary}");
    }
    assert_eq!(store.state(), intact.state());
}

#[test]
fn timers_and_transactions_are_recognized_after_a_kill_without_their_keys() {
    let store = JavaStore::unpack("5.5-v1-killed");
    store.import();
    // As if only these had been in RocksDB, and RocketMQ had been killed before it wrote to their database.
    let killed = JavaStore::unpack("5.5-v1-killed");
    for name in ["config", "consumequeue", "kvStore"] {
        fs::remove_dir_all(killed.path(name)).unwrap();
    }
    fs::rename(store.path("consumequeue"), killed.path("consumequeue")).unwrap();
    fs::remove_file(killed.path("consumequeue/CURRENT")).unwrap();
    fs::create_dir(killed.path("config")).unwrap();
    let progress = Progress { queue_offset: 0, read_ms: killed.clock.now_ms() };
    fs::write(killed.path("config/timercheck"), TimerCheckpoint { progress, ..Default::default() }.encode()).unwrap();
    assert!(killed.rejection().contains("timers, transactions in RocksDB in rocksdbstore"), "{}", killed.rejection());
}

fn append(store: &Store, topic: &str, properties: &str) {
    let host = "127.0.0.1:1".parse().unwrap();
    let message = NewMessage {
        flag: 0,
        sys_flag: 0,
        born_timestamp_ms: 0,
        born_host: host,
        store_host: host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body: b"x",
        properties: &[properties],
    };
    let mut staging = store.staging();
    staging.put(&store.queue_or_create(topic, 0).unwrap(), &message).unwrap();
    store.append(&mut staging);
}

#[test]
fn a_store_whose_log_is_not_where_the_settings_say_is_neither_imported_nor_served() {
    for name in ["5.5-default-stopped", "5.5-v1-stopped"] {
        let mut store = JavaStore::unpack(name);
        let configured = store.directory.path().join("configured");
        let actual = store.directory.path().join("actual");
        store.settings.store.store_path_commit_log = configured.to_str().unwrap().into();
        let assert_rejected = |advice: &str| {
            for error in [store.import_error(), store.rejection()] {
                assert!(error.contains(advice), "{name}: {error}");
            }
        };
        fs::create_dir(&configured).unwrap();
        assert_rejected("correct storePathCommitLog");

        fs::remove_dir(&configured).unwrap();
        fs::rename(store.path("commitlog"), &actual).unwrap();
        assert_rejected("set storePathCommitLog");

        fs::rename(&actual, &configured).unwrap();
        store.import();
    }
}

/// A store that has only a later log file, with one record that RocksDB has not seen.
fn expired_store() -> JavaStore {
    let store = JavaStore::unpack("5.5-v1-stopped");
    let other = TempDir::new().unwrap();
    let options =
        StoreOptions { segment_bytes: LOG_FILE_BYTES, index_enabled: false, ..StoreOptions::new(other.path()) };
    let later = Store::open_manual(options, Arc::new(RealDisk), store.clock.clone()).unwrap();
    let file = format!("commitlog/{:020}", later.begin_log_after(100 * LOG_FILE_BYTES as i64).unwrap());
    append(&later, "Later", "");
    later.close().unwrap();
    fs::remove_dir_all(store.path("commitlog")).unwrap();
    fs::create_dir(store.path("commitlog")).unwrap();
    fs::copy(other.path().join(&file), store.path(&file)).unwrap();
    store
}

#[tokio::test]
async fn queues_whose_messages_have_expired_keep_their_offsets() {
    let store = expired_store();
    assert!(store.rejection().contains("queue offsets in RocksDB"));
    assert!(store.import().contains("the commit log no longer has 3 timer messages"));
    // The second state is read from the queue files.
    for _ in 0..2 {
        let queues = store.state()["queues"].take();
        assert_eq!([&queues["MetadataA-0"], &queues["Later-0"]], [&json!([3, 3]), &json!([0, 1])]);
        fs::remove_file(store.path("raptormq.queues")).unwrap();
    }
    assert_eq!(store.start().peer().try_send("MetadataA", "next").await.fields.get("queueOffset"), Some("3"));
}

#[test]
fn an_idle_queue_that_double_write_has_copied_keeps_its_offset() {
    let store = expired_store();
    // Java: `RocksDBConsumeQueue.initializeWithOffset` puts the log offset 0 and the last queue offset.
    let key = [&4_u32.to_be_bytes()[..], b"\x01Idle\x01max\x01", &[0; 4]].concat();
    let value = [0, 99_999].map(i64::to_be_bytes);
    let put = [&[5, 1, key.len() as u8][..], &key, &[16], value.as_flattened()].concat();
    let typed = [&[1][..], &1_000_000_u64.to_le_bytes(), &1_u32.to_le_bytes(), &put].concat();
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82F6_3B78);
    let crc = !typed.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift));
    let masked = crc.rotate_right(15).wrapping_add(0xA282_EAD8);
    let record = [&masked.to_le_bytes()[..], &(typed.len() as u16 - 1).to_le_bytes(), &typed].concat();
    fs::write(store.path("consumequeue/000004.log"), record).unwrap();
    store.import();
    assert_eq!(store.state()["queues"]["Idle-0"], json!([100_000, 100_000]));
}

#[test]
fn only_a_master_appends_to_the_commit_log() {
    let log = |store: &JavaStore| fs::read(store.path(&format!("commitlog/{:020}", 0))).unwrap();
    let mut slave = JavaStore::unpack("5.5-v1-stopped");
    let before = log(&slave);
    slave.settings.store.broker_role = BrokerRole::Slave;
    assert!(slave.import_error().contains("kvStore has unacknowledged popped messages"));
    fs::remove_dir_all(slave.path("kvStore")).unwrap();
    assert!(slave.import().contains("1 open, left to the master's import"));
    assert!(log(&slave) == before && slave.state()["timers"] == 3);
    assert!(slave.import().contains("nothing to import"));

    // It becomes the master after all.
    let mut expected = slave.state();
    expected["queues"][format!("{HALF_TOPIC}-0")] = json!([0, 1]);
    for result in ["transactions  1 open\n", "nothing to import"] {
        let summary = slave.try_import(Arc::new(RealDisk), |options| options.is_master = Some(true)).unwrap();
        assert!(summary.contains(result), "{summary}");
        assert_eq!(slave.state(), expected);
    }

    let mut elected = JavaStore::unpack("5.5-v1-stopped");
    elected.settings.broker.enable_controller_mode = true;
    assert!(elected.import_error().contains("--role master"));
    elected.try_import(Arc::new(RealDisk), |options| options.is_master = Some(true)).unwrap();
    assert_eq!(elected.state()["queues"][format!("{HALF_TOPIC}-0")], json!([0, 1]));
}
