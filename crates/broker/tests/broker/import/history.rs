//! Imports of stores that have changed hands.

use std::time::SystemTime;

use super::*;

async fn change_topic(peer: &Peer, topic: &str) {
    let request =
        Request::new(RequestCode::UPDATE_AND_CREATE_TOPIC).field("topic", topic).field("defaultTopic", "TBW102");
    let request = request.field("readQueueNums", "9").field("writeQueueNums", "9").field("perm", "6");
    assert!(peer.call(request.field("topicFilterType", "SINGLE_TAG").field("order", "false")).await.is_success());
}

fn queue_counts(store: &JavaStore, topics: &[&str]) -> Vec<Value> {
    let mut table = store.table("topics.json", "topicConfigTable");
    topics.iter().map(|topic| table[topic]["writeQueueNums"].take()).collect()
}

#[tokio::test]
async fn a_store_that_raptormq_has_run_on_opens_and_keeps_its_newer_state() {
    let mut store = JavaStore::unpack("5.5-v1-stopped");
    store.settings.system.ignore_unsupported_store_data = true;
    let mut rig = store.start();
    change_topic(&rig.peer(), "MetadataA").await;
    change_topic(&rig.peer(), "TimersA").await;
    store.advance(&rig.peer(), 120_000).await;
    rig.stop().await;
    store.settings.system.ignore_unsupported_store_data = false;
    store.start().stop().await;

    let summary = store.import();
    assert!(summary.contains("newer here and kept") && summary.contains("timers        1 pending"), "{summary}");
    assert_eq!(queue_counts(&store, &["MetadataA", "PriorityA"]), [9, 4]);
}

#[tokio::test]
async fn the_messages_of_a_topic_that_raptormq_has_deleted_do_not_return() {
    let mut store = JavaStore::unpack("5.5-v1-stopped");
    store.settings.system.ignore_unsupported_store_data = true;
    let mut rig = store.start();
    change_topic(&rig.peer(), "MetadataA").await;
    let delete = Request::new(RequestCode::DELETE_TOPIC_IN_BROKER).field("topic", "MetadataA");
    assert!(rig.peer().call(delete).await.is_success());
    change_topic(&rig.peer(), "MetadataA").await;
    rig.stop().await;

    store.import();
    let queues = store.state()["queues"].take();
    assert_eq!([&queues["MetadataA-0"], &queues["PopsA-0"]], [&Value::Null, &json!([0, 4])]);
}

#[tokio::test]
async fn a_store_that_went_back_to_rocketmq_is_imported_again_without_repeating_anything() {
    let store = JavaStore::unpack("5.5-v1-stopped");
    store.import();
    let mut rig = store.start();
    let peer = rig.peer();
    change_topic(&peer, "MetadataA").await;
    change_topic(&peer, "New").await;
    assert_open_transaction_is_checked(&store, &peer).await;
    store.advance(&peer, 120_000).await;
    rig.stop().await;
    let before = store.state();

    // RocketMQ rewrites the lock, and starts a write-ahead log in each database.
    fs::write(store.path("lock"), "lock").unwrap();
    for current in store.files().into_keys().filter(|path| path.ends_with("CURRENT")) {
        fs::write(current.with_file_name("000900.log"), "").unwrap();
        File::open(current).unwrap().set_modified(SystemTime::now()).unwrap();
    }
    assert!(store.rejection().contains("raptormq store import"));
    let summary = store.import();
    assert!(summary.contains("1 pending\ntransactions  0 open\npopped        0 unacknowledged"), "{summary}");
    assert_eq!(queue_counts(&store, &["MetadataA", "New"]), [9, 9]);
    assert_eq!(store.state(), before);
}

#[test]
fn files_from_before_the_change_to_rocksdb_are_replaced_however_new_their_copies_are() {
    let store = JavaStore::unpack("5.3.3-v2-stopped");
    let old = r#"{"dataVersion":{"timestamp":1},"topicConfigTable":{"Deleted":{"topicName":"Deleted"}}}"#;
    for (name, content) in [("topics", old), ("subscriptionGroup", "{}"), ("consumerOffset", "{}")] {
        let path = store.path(&format!("config/{name}.json"));
        fs::write(&path, content).unwrap();
        File::open(path)
            .unwrap()
            .set_modified(SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(1 << 32))
            .unwrap();
    }
    assert!(store.rejection().contains("topics, groups and offsets in RocksDB in config/rdb"));
    assert!(store.import().contains("1 deleted there"));
    assert_eq!(queue_counts(&store, &["MetadataA", "Deleted"]), [json!(3), Value::Null]);
    assert_eq!(fs::read_to_string(store.path("config/topics.json.before-import")).unwrap(), old);
}

#[test]
fn users_that_were_copied_and_then_deleted_do_not_return() {
    let store = JavaStore::unpack("5.3.3-v1-killed");
    fs::write(store.path("config/auth.json"), r#"{"users":[]}"#).unwrap();
    let opened = fs::metadata(store.path("config/acls/CURRENT")).unwrap().modified().unwrap();
    File::open(store.path("config/auth.json"))
        .unwrap()
        .set_modified(opened + std::time::Duration::from_secs(60))
        .unwrap();
    store.import();
    assert_eq!(fs::read_to_string(store.path("config/auth.json")).unwrap(), r#"{"users":[]}"#);
}
