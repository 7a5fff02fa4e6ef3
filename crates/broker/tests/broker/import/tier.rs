//! Messages that exist only in RocketMQ's tiered storage. `tests/golden/stores/RecordTier.java` wrote the stores.

use std::sync::atomic::AtomicI64;

use raptormq_protocol::message::record;

use super::faults::DyingDisk;
use super::*;

/// Shortly after the messages were stored.
const RECORDED_MS: i64 = 1_798_381_000_000;
const QUEUES: [(&str, i32, i64); 4] = [("Idle", 0, 5), ("Idle", 1, 5), ("Orders", 0, 60), ("Orders", 1, 60)];

/// A store with the configuration that RocketMQ had.
fn unpack(version: &str) -> JavaStore {
    let directory = TempDir::new().unwrap();
    let archive = format!("{}/tests/golden/stores/{version}-tiered.tar.gz", env!("CARGO_MANIFEST_DIR"));
    tar::Archive::new(flate2::read::GzDecoder::new(File::open(archive).unwrap())).unpack(&directory).unwrap();
    let mut settings = settings(&directory);
    settings.broker.broker_name = "broker-x".into();
    settings.broker.message_store_plug_in = "org.apache.rocketmq.tieredstore.TieredMessageStore".into();
    settings.tier.file_path = directory.path().join("tier").to_str().unwrap().into();
    // The import needs several segments.
    (settings.tier.upload_interval_ms, settings.tier.memory_limit_bytes) = (1, 16 << 10);
    let config = &mut settings.store;
    (config.mapped_file_size_commit_log, config.mapped_file_size_consume_queue) = (8192, 6000);
    (config.max_hash_slot_num, config.max_index_num, config.max_message_size) = (100, 1000, 1024);
    JavaStore { directory, settings, clock: Arc::new(ManualClock::new(RECORDED_MS)), notes: Value::Null }
}

fn java_directory(store: &JavaStore) -> PathBuf {
    store.directory.path().join("tier/212d6b50_DefaultCluster")
}

/// Every message can be pulled, and found by its log offset.
async fn assert_served(store: &JavaStore) {
    let mut settings = store.settings.clone();
    settings.tier.memory_limit_bytes = 1 << 20;
    let rig = Rig::on_with_clock(settings, Arc::new(RealDisk), store.clock.clone());
    let peer = rig.peer();
    for (topic, queue_id, count) in QUEUES {
        let mut all = Vec::new();
        while (all.len() as i64) < count {
            let header = PullMessageRequestHeader { queue_id, ..Pull::new(topic, all.len() as i64).header() };
            let response = peer.get(RequestCode::PULL_MESSAGE, &header).await;
            assert!(response.is_success(), "{topic}-{queue_id} at {}: {response:?}", all.len());
            all.extend(messages(&response));
        }
        assert!(all.is_sorted_by(|one, next| one.commit_log_offset < next.commit_log_offset));
        for (offset, message) in all.iter().enumerate() {
            assert_eq!(message.body.trim_ascii_end(), format!("{topic}-{queue_id}-{offset}").as_bytes());
            let header = ViewMessageRequestHeader { topic: Some(topic), offset: message.commit_log_offset };
            let viewed = peer.get(RequestCode::VIEW_MESSAGE_BY_ID, &header).await;
            assert_eq!((&messages(&viewed)[0].body, record::sealed(&viewed.body)), (&message.body, Some(true)));
        }
    }
    let query = QueryMessageRequestHeader {
        topic: "Idle",
        key: "Idle-1-3",
        max_num: 9,
        begin_timestamp: 0,
        end_timestamp: i64::MAX,
    };
    assert_eq!(messages(&peer.get(RequestCode::QUERY_MESSAGE, &query).await).len(), 1);
    assert_eq!(peer.try_send("Idle", "new").await.fields.get("queueOffset"), Some("5"));
}

#[tokio::test]
async fn tiered_messages_are_imported_and_served_with_the_local_ones() {
    for version in ["5.3.3", "5.5"] {
        let store = unpack(version);
        assert!(store.rejection().contains("to import them, run `raptormq store import "), "{}", store.rejection());
        let before = files_in(store.directory.path());
        let summary = store.try_import(Arc::new(RealDisk), |options| options.is_dry_run = true).unwrap();
        assert!(summary.contains(" of 4 queues") && summary.contains("2 tiered queues of deleted topics"), "{summary}");
        assert!(files_in(store.directory.path()) == before);

        let java_files = files_in(&java_directory(&store));
        store.import();
        assert!(store.import().contains("nothing to import") && files_in(&java_directory(&store)) == java_files);
        assert_served(&store).await;
    }
}

#[tokio::test]
async fn an_interrupted_import_keeps_the_broker_from_starting_and_can_be_repeated() {
    for changes in 0.. {
        let store = unpack("5.3.3");
        if store.try_import(Arc::new(DyingDisk(AtomicI64::new(changes))), |_| ()).is_ok() {
            break;
        }
        assert!(store.rejection().contains("raptormq store import"));
        store.import();
        assert_served(&store).await;
    }
}

#[test]
fn damaged_or_missing_files_are_skipped_only_on_request() {
    let mut store = unpack("5.3.3");
    let directory = java_directory(&store).join("broker-x");
    let first_file = |queue: &str| directory.join(queue).join("COMMIT_LOG/cfcd208400000000000000000000");
    let mut bytes = fs::read(first_file("Orders/1")).unwrap();
    bytes[100] ^= 1;
    fs::write(first_file("Orders/1"), bytes).unwrap();
    assert!(store.import_error().contains("queue offset 0 is missing or damaged in"));
    fs::remove_file(first_file("Idle/0")).unwrap();
    assert!(store.import_error().contains("Idle/0/COMMIT_LOG"));
    store.settings.system.ignore_unsupported_store_data = true;
    assert!(store.import().contains("skipped 6 tiered messages as damaged"));
}

#[tokio::test]
async fn a_tier_that_rocketmq_has_used_since_raptormq_ran_prevents_the_start() {
    let mut store = unpack("5.3.3");
    store.settings.broker.message_store_plug_in.clear();
    store.settings.system.ignore_unsupported_store_data = true;
    store.start().stop().await;
    store.settings.system.ignore_unsupported_store_data = false;
    // RocketMQ rewrites the lock at each start.
    fs::write(store.path("lock"), "lock").unwrap();
    store.start().stop().await;

    fs::write(store.path("lock"), "lock").unwrap();
    let later = std::time::SystemTime::now() + std::time::Duration::from_secs(60);
    File::open(store.path("config/tieredStoreMetadata.json")).unwrap().set_modified(later).unwrap();
    for error in [store.rejection(), store.import_error()] {
        assert!(error.contains("of messages in tiered storage"), "{error}");
    }
}
