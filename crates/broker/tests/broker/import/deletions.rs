//! Stores in which RocketMQ has deleted topics and expired lite topics: see `interop/exchange/java_deletions.py`.

use std::sync::atomic::Ordering;

use super::faults::DyingDisk;
use super::*;

/// The topic whose messages are the last in the log.
const LAST: &str = "Last-0";

fn unpack(layout: &str, stop: &str) -> JavaStore {
    let mut store = JavaStore::unpack(&format!("5.5-deletions-{layout}"));
    store.settings.store.index_rocksdb_enable = matches!(layout, "index" | "v1");
    fs::rename(store.directory.path().join(stop), store.directory.path().join("store")).unwrap();
    store
}

/// The queues that RocketMQ had deleted and that have messages after a start. All others must end as they did there.
fn revived(store: &JavaStore) -> Vec<String> {
    let opened = store.open();
    let mut revived = Vec::new();
    for (name, expected) in store.notes["ends"].as_object().unwrap() {
        let (topic, queue_id) = name.rsplit_once('-').unwrap();
        let end = opened.queue(topic, queue_id.parse().unwrap()).map_or(0, |queue| queue.max_offset());
        if end != *expected {
            assert_eq!(*expected, 0, "{name} ends at {end}");
            revived.push(name.clone());
        }
    }
    opened.close().unwrap();
    revived
}

#[test]
fn deleted_queues_stay_deleted_wherever_rocketmq_kept_them() {
    for layout in ["v1", "double", "switched", "index", "switched-back"] {
        let store = unpack(layout, "stopped");
        store.import();
        assert_eq!(revived(&store), [""; 0], "{layout}");
    }
}

#[tokio::test]
async fn deleted_queues_stay_deleted_in_a_store_that_needs_no_import() {
    let store = unpack("index", "stopped");
    fs::remove_dir_all(store.path("rocksdbstore")).unwrap();
    store.start().stop().await;
    assert_eq!(revived(&store), [""; 0]);
}

#[tokio::test]
async fn after_a_kill_a_topic_stays_deleted_if_the_table_is_newer_than_its_messages() {
    for (is_outdated, expected) in [(false, &[][..]), (true, &[LAST])] {
        for needs_import in [false, true] {
            let store = unpack("index", "killed");
            if is_outdated {
                let table = r#"{"dataVersion":{"timestamp":1},"topicConfigTable":{"Old":{"topicName":"Old"}}}"#;
                fs::write(store.path("config/topics.json"), table).unwrap();
            }
            if needs_import {
                store.import();
            } else {
                fs::remove_dir_all(store.path("rocksdbstore")).unwrap();
            }
            store.start().stop().await;
            assert_eq!(revived(&store), expected, "{needs_import}");
        }
    }
}

#[tokio::test]
async fn after_a_kill_of_a_replica_the_topics_before_its_checkpoint_stay_deleted() {
    let controllers = raptormq_testkit::Controllers::start(1).unwrap();
    for is_controlled in [false, true] {
        let mut store = unpack("index", "killed");
        fs::remove_dir_all(store.path("rocksdbstore")).unwrap();
        let broker = &mut store.settings.broker;
        if is_controlled {
            (broker.enable_controller_mode, broker.controller_addr) = (true, controllers.addresses());
        } else {
            (store.settings.store.broker_role, broker.broker_id) = (BrokerRole::Slave, 1);
        }
        store.start().stop().await;
        assert_eq!(revived(&store), [LAST], "{is_controlled}");
    }
}

#[tokio::test]
async fn a_store_without_its_queue_files_is_rebuilt() {
    let store = JavaStore::unpack("5.5-default-stopped");
    fs::remove_dir_all(store.path("consumequeue")).unwrap();
    let rig = store.start();
    assert_eq!(read(&rig.peer(), "MetadataA").await, ["plain 0", "plain 1", "plain 2"]);
}

#[test]
fn after_a_kill_only_the_deletions_that_left_no_trace_are_undone() {
    let [chat, session] = ["%LMQ%$Chat$deleted-0", "%LMQ%$Sessions$expired-0"];
    // Queues in RocksDB have no write-ahead log, so a kill undoes the deletions since their last flush.
    let layouts: [(_, &[_]); 5] = [
        ("index", &[]),
        ("v1", &[chat, "Recreated-1"]),
        ("switched", &[chat, session, "Deleted-0", "Recreated-1"]),
        ("double", &[chat]),
        ("switched-back", &[]),
    ];
    for (layout, expected) in layouts {
        let store = unpack(layout, "killed");
        store.import();
        assert_eq!(revived(&store), expected, "{layout}");
        // Only this broker had stored an offset in RocksDB, after several flushes.
        if layout == "v1" {
            assert_eq!(store.table("consumerOffset.json", "offsetTable")["Kept@Billing"], json!({"0": 1}), "{layout}");
        }
    }
}

#[test]
fn a_broker_whose_topics_may_be_outdated_keeps_the_queues_of_unknown_ones() {
    for (role, is_persisted) in [(BrokerRole::Slave, true), (BrokerRole::AsyncMaster, false)] {
        let mut store = unpack("v1", "killed");
        (store.settings.store.broker_role, store.settings.store.real_time_persist_rocksdb_config) =
            (role, is_persisted);
        store.import();
        assert!(revived(&store).iter().any(|name| name == LAST), "{role:?}");
    }
}

#[test]
fn an_outdated_file_of_topics_deletes_no_queue_that_rocksdb_lists() {
    let store = unpack("v1", "stopped");
    fs::remove_dir_all(store.path("config")).unwrap();
    fs::create_dir(store.path("config")).unwrap();
    fs::write(store.path("config/topics.json"), r#"{"topicConfigTable":{"Old":{"topicName":"Old"}}}"#).unwrap();
    store.import();
    assert_eq!(revived(&store), [""; 0]);
}

/// The stores are from `interop/exchange/java_unlisted.py`.
#[test]
fn a_queue_that_rocksdb_has_never_listed_is_kept() {
    for layout in ["v2", "double"] {
        let store = JavaStore::unpack(&format!("5.3.3-unlisted-{layout}"));
        store.import();
        let opened = store.open();
        let ends = ["Unlisted", "Last"].map(|topic| opened.queue(topic, 0).map(|queue| queue.max_offset()));
        // Double write still lists the deleted topic.
        assert_eq!(ends, [Some(1), None], "{layout}");
    }
}

#[test]
fn an_interrupted_import_remembers_which_queues_were_deleted() {
    let counter = Arc::new(DyingDisk(i64::MAX.into()));
    unpack("index", "stopped").try_import(counter.clone(), |_| ()).unwrap();
    // The first step changes nothing.
    for step in (1..i64::MAX - counter.0.load(Ordering::Relaxed)).step_by(4) {
        let store = unpack("index", "stopped");
        store.try_import(Arc::new(DyingDisk(step.into())), |_| ()).unwrap_err();
        store.import();
        assert_eq!(revived(&store), [""; 0], "{step}");
    }
}
