use std::path::Path;

use bytes::Bytes;
use raptormq_protocol::body::{ConsumerOffsetSerializeWrapper, TopicConfigSerializeWrapper};
use raptormq_protocol::{RESTORE_GAP as GAP, json};
use raptormq_store::QueueType;
use raptormq_store::disk::Disk;
use raptormq_store::disk::memory::{MemoryDisk, Plan};

use super::*;
use crate::bucket::Bucket;
use crate::catalog::{Change, Log, Owner, Progress};
use crate::segment::{Run, Segment};

const COMPLETE_MS: i64 = 1_700_000_000_000;
const TOPICS: &str = r#"{"topicConfigTable":{"T":{"topicName":"T","readQueueNums":2,"writeQueueNums":2,"attributes":{"reserve.time":"1"}}}}"#;
const OFFSETS: &str = r#"{"offsetTable":{"T@g":{0:7,1:9},"New@g":{2:999}}}"#;

fn owner(broker_name: &str) -> Owner {
    Owner { cluster: "cluster".to_owned(), broker_name: broker_name.to_owned() }
}

fn options() -> StoreOptions {
    let (queue_file_bytes, batch_queue_file_bytes) = (20 * 20, 46 * 5);
    let sizes = StoreOptions { queue_file_bytes, batch_queue_file_bytes, ..StoreOptions::new("/store") };
    StoreOptions { segment_bytes: 4096, body_bytes_max: 1024, index_slots: 16, index_entries: 32, ..sizes }
}

/// A catalog with the queues T-0 and New-2, and metadata that is older than the topic New. A restore reads no segment.
fn bucket() -> Bucket {
    let bucket = Bucket::in_memory();
    let mut log = Log::open(bucket.clone(), Some(owner("a")), None).unwrap();
    log.commit(vec![Change::TakeOver { epoch: 3, address: "master".to_owned() }]).unwrap();
    let run = |topic: &str, queue_id, queue_type, offsets| Run {
        topic: topic.into(),
        queue_id,
        queue_type,
        offsets,
        first_log_offset: 100,
        last_log_offset: 200,
        last_ms: COMPLETE_MS,
        bytes: 200,
    };
    let runs = vec![run("New", 2, QueueType::Batch, 0..30), run("T", 0, QueueType::Simple, 5..50)];
    let segment = Segment {
        id: log.next_id(),
        log: 0..5000,
        first_ms: COMPLETE_MS,
        last_ms: COMPLETE_MS,
        bytes: 1000,
        table_at: 400,
        directory_at: 800,
        last_record: None,
    };
    bucket.block_on(bucket.put(&segment.name(), vec![vec![0; 1000].into()])).unwrap();
    let files = [("topics.json", TOPICS), ("consumerOffset.json", OFFSETS)];
    let metadata = Metadata { files: files.map(|(name, text)| (name.to_owned(), Bytes::from(text))).into() };
    let id = log.next_id();
    bucket.block_on(bucket.put(&metadata_name(id), metadata.encode())).unwrap();
    let changes = vec![
        Change::Add(segment, runs),
        Change::Advance(Progress { log_offset: 5000, last_record: None, complete_ms: COMPLETE_MS }),
        Change::Metadata(id, COMPLETE_MS - 1),
        Change::Reserve("T".into(), Some(48 * 3_600_000)),
    ];
    log.commit(changes).unwrap();
    bucket
}

fn restore_as(broker_name: &str, bucket: &Bucket, disk: &MemoryDisk) -> Result<Restored> {
    let (bucket, disk) = (bucket.clone(), Arc::new(disk.clone()));
    restore(&Target { bucket, owner: owner(broker_name), disk, root: Path::new("/store") }, &options())
}

fn open(disk: &MemoryDisk) -> Store {
    Store::open_manual(options(), Arc::new(disk.clone()), Arc::new(ManualClock::new(COMPLETE_MS))).unwrap()
}

fn assert_restored(disk: &MemoryDisk) {
    let read = |name: &str| disk.read(&Path::new("/store/config").join(name), 1 << 20).unwrap();
    let topics = json::from_slice::<TopicConfigSerializeWrapper>(&read("topics.json")).unwrap().topic_config_table;
    assert_eq!((topics["New"].read_queue_nums, &*topics["New"].attributes["queue.type"]), (3, "BatchCQ"));
    assert_eq!(topics["T"].attributes["reserve.time"], "48");
    let offsets =
        json::from_slice::<ConsumerOffsetSerializeWrapper>(&read("consumerOffset.json")).unwrap().offset_table;
    assert_eq!((offsets["T@g"][&0], offsets["T@g"][&1], offsets["New@g"][&2]), (7, GAP, GAP + 30));

    let store = open(disk);
    assert_eq!(store.log_min_offset(), 8192);
    assert_eq!(
        [("T", 0), ("New", 2)].map(|(topic, id)| store.queue(topic, id).unwrap().max_offset()),
        [GAP + 50, GAP + 30]
    );
    let copy = Log::open(Bucket::in_memory(), None, Some((Arc::new(disk.clone()), Path::new("/store/raptormq.tier"))));
    assert_eq!(copy.unwrap().catalog().read().progress().log_offset, 5000);
}

#[test]
fn the_tables_are_reconciled_with_the_messages_and_the_bucket_is_only_read() {
    let (bucket, disk) = (bucket(), MemoryDisk::default());
    let objects = || {
        let mut all = Vec::new();
        bucket.block_on(bucket.list("", &mut |object| all.push(object))).unwrap();
        all
    };
    let before = objects();
    let expected = Restored {
        complete_ms: COMPLETE_MS,
        metadata_ms: Some(COMPLETE_MS - 1),
        queue_count: 2,
        message_count: 75,
        topic_count: 2,
        created_topics: vec!["New".to_owned()],
        group_count: 0,
        offset_count: 3,
        clamped_count: 2,
        log_start: 8192,
        compacted_queue_count: 0,
        losses: Vec::new(),
    };
    assert_eq!(restore_as("a", &bucket, &disk).unwrap(), expected);
    assert_restored(&disk);
    assert!(!before.is_empty() && objects() == before);
}

#[test]
fn missing_objects_are_named_and_the_rest_is_restored() {
    let (bucket, disk) = (bucket(), MemoryDisk::default());
    let (segment, metadata) = ("segments/0000000001-0000000000", "metadata/0000000001-0000000001");
    bucket.block_on(bucket.put(metadata, vec![Bytes::from_static(b"damaged")])).unwrap();
    assert!(restore_as("a", &bucket, &disk).unwrap_err().to_string().contains("move the object away"));

    bucket.block_on(bucket.delete_all(vec![segment.to_owned(), metadata.to_owned()])).unwrap();
    let restored = restore_as("a", &bucket, &disk).unwrap();
    assert_eq!((restored.created_topics, restored.metadata_ms), (vec!["New".to_owned(), "T".to_owned()], None));
    let [first, second] = &restored.losses[..] else { panic!("{:?}", restored.losses) };
    assert!(first.contains(metadata) && second.contains(segment), "{first}; {second}");
    assert_eq!(open(&disk).queue("T", 0).unwrap().max_offset(), GAP + 50);
}

#[test]
fn a_wrong_bucket_or_a_used_store_is_rejected_without_a_change() {
    let (bucket, disk) = (bucket(), MemoryDisk::default());
    assert_eq!(restore_as("b", &bucket, &disk).unwrap_err().kind, ErrorKind::Foreign);
    assert_eq!(restore_as("a", &Bucket::in_memory(), &disk).unwrap_err().kind, ErrorKind::NotFound);
    assert!(disk.files().is_empty());

    restore_as("a", &bucket, &disk).unwrap();
    let assert_rejected = |reason: &str| {
        let before = disk.files();
        let error = restore_as("a", &bucket, &disk).unwrap_err().to_string();
        assert!(error.contains(reason) && disk.files() == before, "{error}");
    };
    assert_rejected("the store must be empty");
    append_first_record(&open(&disk), COMPLETE_MS).unwrap();
    disk.replace(&Path::new("/store").join(UNFINISHED_FILE), &[]).unwrap();
    assert_rejected("has new messages");
}

#[test]
fn after_a_crash_the_store_is_complete_or_can_be_restored_again() {
    let (bucket, disk) = (bucket(), MemoryDisk::default());
    disk.record(|| 0);
    restore_as("a", &bucket, &disk).unwrap();
    disk.recorded().images(&Plan { kind_max: 1, drawn: 1, seed: 1 }, &mut |image| {
        let disk = image.disk();
        if let Err(error) = restore_as("a", &bucket, &disk) {
            assert!(!disk.files().contains_key(&Path::new("/store").join(UNFINISHED_FILE)), "{error}");
        }
        assert_restored(&disk);
        true
    });
}
