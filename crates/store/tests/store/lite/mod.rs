//! Lite topics: sending, reading, quotas, deletion and replication. [`files`] covers what is on disk. The model, crash
//! and epoch tests include lite topics too.

mod backlog;
mod files;

use std::ops::Range;
use std::sync::Arc;

use raptormq_protocol::message::batch;
use raptormq_store::disk::memory::MemoryDisk;
use raptormq_store::{
    Boundary, Clock as _, GetLimits, NewBatch, NewMessage, PutError, PutResult, PutStatus, Queue, Store, StoreOptions,
};

use crate::common::*;
use crate::older_java::violations;

/// Sends messages with these numbers as bodies to a lite topic of `P`.
fn send(store: &Store, name: &str, numbers: Range<u32>) -> Vec<PutResult> {
    let property = lite_names("P", name).1;
    let placed: Vec<_> =
        numbers.map(|number| put(store, "P", 0, &message(&number.to_be_bytes(), &[&property]))).collect();
    assert!(placed.iter().all(|placed| placed.status == PutStatus::PutOk));
    placed
}

fn find(store: &Store, name: &str) -> Option<Arc<Queue>> {
    store.queue(&lite_names("P", name).0, 0)
}

fn numbers(store: &Store, name: &str) -> Vec<u32> {
    let bodies = bodies(store, &lite_names("P", name).0, 0);
    bodies.iter().map(|body| u32::from_be_bytes(*body.first_chunk().unwrap())).collect()
}

#[track_caller]
fn assert_holds(store: &Store, name: &str, expected: Range<u32>) {
    assert_eq!(numbers(store, name), expected.collect::<Vec<_>>(), "{name}");
}

fn delete(store: &Store, name: &str) {
    let queue = find(store, name).unwrap();
    assert!(store.delete_lite_topic(&queue, queue.max_offset()));
}

fn replicate(master: &Store, slave: &Store) {
    let mut copy = slave.log_copy();
    while let (at, Some(bytes)) = (copy.next(), master.log_part(copy.next(), 1000).unwrap()) {
        slave.append_copy(&mut copy, at, &bytes, &mut |_| ()).unwrap();
    }
}

#[test]
fn a_lite_topic_is_read_like_any_queue() {
    let (disk, clock) = (MemoryDisk::default(), clock());
    let store = open(&disk, &clock);
    let mut placed = Vec::new();
    for round in 0..11 {
        placed.extend(send(&store, "a", round * 100..round * 100 + 100));
        send(&store, "b", round..round + 1);
        if round < 10 {
            clock.advance(1_000);
            store.step(clock.now_ms());
        }
    }
    assert_holds(&store, "a", 0..1_100);
    assert_holds(&store, "b", 0..11);
    let queue = find(&store, "a").unwrap();
    for from in [0, 1, 31, 32, 33, 1_023, 1_024, 1_025, 1_097] {
        let found = messages(&store.get(&queue, from, &GetLimits { count: 3, ..ALL }, &mut |_| true));
        let offsets: Vec<_> = found.iter().map(|it| it.property("INNER_MULTI_QUEUE_OFFSET").unwrap()).collect();
        assert_eq!(offsets, [from, from + 1, from + 2].map(|offset| offset.to_string()));
        assert_eq!(store.log_offset_of(&queue, from).unwrap(), Some(placed[from as usize].log_offset));
    }
    assert_eq!(store.offset_by_time(&queue, START_MS + 2_500, Boundary::Lower).unwrap(), 300);
    assert_eq!(queue.lite_topic(), Some(("P", "a")));
    assert_eq!(find(&store, "b").unwrap().lite_generation(), placed[99].log_end);
    assert_eq!(queue.lite_last_stored_ms(), START_MS + 10_000);
    assert_eq!((store.queues().len(), store.lite_topics("P").len(), store.lite_topics("Q").len()), (1, 2, 0));
    assert_eq!((0..).map_while(|part| store.lite_topics_part(part)).flatten().count(), 2);
    assert_eq!(store.lite_parents(), [("P".to_owned(), 2)]);

    disk.set_cold(true);
    assert!(store.get_cached(&queue, 0, &ALL, &mut |_| true).is_none(), "the links are not in memory");
    disk.set_cold(false);
    store.close().unwrap();
    assert!(!disk.files().keys().any(|path| path.to_string_lossy().contains("%LMQ%")));
    assert_eq!(violations(&disk), 0);
}

#[test]
fn only_the_parent_feeds_a_lite_topic_unless_lmqs_are_enabled() {
    let forged = [&*lite_names("P", "a").1, "INNER_MULTI_QUEUE_OFFSET\u{1}0\u{2}"].concat();
    for light_enabled in [false, true] {
        let options = StoreOptions { light_enabled, ..mixed_options() };
        let [master, slave] = [(); 2].map(|()| open_with(options.clone(), &MemoryDisk::default(), &clock()));
        send(&master, "a", 0..2);
        for topic in [
            "%RETRY%g",
            "%DLQ%g",
            "rmq_sys_wheel_timer",
            "SCHEDULE_TOPIC_XXXX",
            "RMQ_SYS_TRANS_HALF_TOPIC",
            "TRANS_CHECK_MAX_TIME_TOPIC",
            "B",
        ] {
            put(&master, topic, 0, &message(&9_u32.to_be_bytes(), &[&forged]));
        }
        // A stored message brings its old offset when it is stored again.
        put(&master, "P", 0, &message(&2_u32.to_be_bytes(), &[&forged]));
        put(&master, "Other", 0, &message(&3_u32.to_be_bytes(), &[&forged]));
        let directly = master.staging().put(&find(&master, "a").unwrap(), &message(b"m", &[]));
        assert_eq!(directly, Err(PutError::MessageIllegal));
        replicate(&master, &slave);
        for store in [&master, &slave] {
            assert_holds(store, "a", 0..3 + u32::from(light_enabled));
        }
    }
}

#[test]
fn the_messages_of_a_batch_get_consecutive_offsets() {
    let [master, slave] = [(); 2].map(|()| open(&MemoryDisk::default(), &clock()));
    let mut body = Vec::new();
    for number in 0..12_u32 {
        batch::encode(&batch::InnerMessage { flag: 0, body: &number.to_be_bytes(), properties: "" }, &mut body)
            .unwrap();
    }
    let (mut staging, queue) = (master.staging(), master.queue_or_create("P", 0).unwrap());
    staging.put_batch(&queue, &NewBatch { common: message(&body, &[&lite_names("P", "a").1]) }).unwrap();
    master.append(&mut staging);
    assert!(staging.has_lite_topics() && staging.lite_topics().count() == 12);
    send(&master, "a", 12..13);
    replicate(&master, &slave);
    assert_holds(&master, "a", 0..13);
    assert_holds(&slave, "a", 0..13);
}

#[test]
fn a_message_is_rejected_if_its_assigned_offset_makes_its_properties_too_long() {
    let options = StoreOptions { segment_bytes: 1 << 17, ..small_options() };
    let store = open_with(options, &MemoryDisk::default(), &clock());
    send(&store, "a", 0..9);
    let queue = store.queue_or_create("P", 0).unwrap();
    let name = lite_names("P", "a").1;
    let mut staging = store.staging();
    let mut stage = |number: u32, padding_bytes: usize| {
        let padding = format!("p\u{1}{}\u{2}", "x".repeat(padding_bytes));
        staging.put(&queue, &message(&number.to_be_bytes(), &[&padding, &name])).ok()
    };
    // All three are staged with the offset 9.
    stage(9, 1).unwrap();
    let longest = (0..32_767).rev().find_map(|padding_bytes| stage(99, padding_bytes)).unwrap();
    stage(10, 1).unwrap();
    store.append(&mut staging);
    assert_eq!(staging.placed(longest).status, PutStatus::ServiceNotAvailable);
    assert_holds(&store, "a", 0..11);
}

#[test]
fn quotas_reject_only_new_messages_for_new_lite_topics() {
    let options = StoreOptions { light_queues_max: 1, lite_topics_max: 2, ..small_options() };
    let store = open_with(options.clone(), &MemoryDisk::default(), &clock());
    let queue = store.queue_or_create("P", 0).unwrap();
    let stage = |name| store.staging().put(&queue, &message(b"m", &[&lite_names("P", name).1])).map(drop);
    send(&store, "a", 0..1);
    assert_eq!((stage("../b"), stage("b")), (Err(PutError::MessageIllegal), Ok(())));
    assert_eq!((stage("a"), stage("c")), (Ok(()), Err(PutError::LightQueuesExceeded)));
    assert_eq!(store.reached_lite_quota(), Some(("liteTopicsMax", 2)));

    let mut staging = store.staging().for_stored();
    staging.put(&queue, &message(&0_u32.to_be_bytes(), &[&lite_names("P", "timer").1])).unwrap();
    let pieces = [&*lite_names("P", "commit").1];
    store.staging().put(&queue, &NewMessage { prepared_transaction_offset: 7, ..message(b"m", &pieces) }).unwrap();
    store.step(START_MS);
    assert_eq!(store.lite_topic_count(None), 2, "lite topics stay empty only while a message is staged for them");
    store.append(&mut staging);
    assert_holds(&store, "timer", 0..1);

    store.set_limits(&StoreOptions { lite_topics_max: 9, has_lmq_quota: true, ..options });
    assert_eq!(stage("c"), Err(PutError::LightQueuesExceeded));
    assert_eq!(store.reached_lite_quota(), Some(("maxLmqConsumeQueueNum", 1)));
}

#[test]
fn a_message_staged_for_a_deleted_lite_topic_begins_its_next_generation() {
    let [master, slave] = [(); 2].map(|()| open(&MemoryDisk::default(), &clock()));
    send(&master, "a", 0..10);
    replicate(&master, &slave);
    let (old, old_at_slave) = (find(&master, "a").unwrap(), find(&slave, "a").unwrap());
    let mut staging = master.staging();
    let slot = stage(&master, &mut staging, "P", 0, &message(&10_u32.to_be_bytes(), &[&lite_names("P", "a").1]));
    assert!(!master.delete_lite_topic(&old, 9));
    assert!(master.delete_lite_topic(&old, 10) && !master.delete_lite_topic(&old, 10));
    master.append(&mut staging);
    replicate(&master, &slave);
    assert!(old.is_deleted() && old_at_slave.is_deleted());
    for store in [&master, &slave] {
        assert_holds(store, "a", 10..11);
        assert_eq!(find(store, "a").unwrap().lite_generation(), staging.placed(slot).log_offset);
    }

    // A slave may delete a lite topic that its master goes on with.
    delete(&slave, "a");
    send(&master, "a", 11..13);
    replicate(&master, &slave);
    let queue = find(&slave, "a").unwrap();
    assert_eq!((queue.min_offset(), queue.max_offset(), queue.lite_generation()), (1, 3, -1));
    assert_holds(&slave, "a", 11..13);
}

#[test]
fn no_message_is_lost_to_a_concurrent_deletion_or_commit() {
    const COUNT: u32 = 2_000;
    let (disk, clock) = (MemoryDisk::default(), clock());
    let store = open(&disk, &clock);
    let mut consumed = 0;
    let send_both = || {
        for number in 0..COUNT {
            send(&store, "consumed", number..number + 1);
            send(&store, "kept", number..number + 1);
        }
    };
    std::thread::scope(|scope| {
        let sender = scope.spawn(send_both);
        while !sender.is_finished() {
            if let Some(queue) = find(&store, "consumed") {
                let end = queue.max_offset();
                consumed += if store.delete_lite_topic(&queue, end) { end as u32 } else { 0 };
            }
            clock.advance(6_000);
            store.step(clock.now_ms());
        }
    });
    assert_holds(&store, "consumed", consumed..COUNT);
    assert_holds(&open(&disk.after_kill(), &clock), "kept", 0..COUNT);
}

/// Prints what a million lite topics cost on a real disk. Use an optimized build.
#[test]
#[ignore = "a measurement"]
fn a_million_lite_topics() {
    use std::time::Instant;

    let root = tempfile::tempdir().unwrap();
    let count: u32 = std::env::var("LITE_TOPICS").map_or(1_000_000, |text| text.parse().unwrap());
    let open = |what: &str| {
        let (begun, disk) = (Instant::now(), Arc::new(raptormq_store::disk::real::RealDisk));
        let store = Store::open(StoreOptions::new(root.path()), disk, Arc::new(raptormq_store::SystemClock)).unwrap();
        println!("{what}: {:?}, {} lite topics", begun.elapsed(), store.lite_topic_count(None));
        store
    };
    let fill = |store: &Store| {
        let (begun, mut staging) = (Instant::now(), store.staging());
        for number in 0..count {
            let property = lite_names("Chat", format_args!("session-{number:07}")).1;
            stage(store, &mut staging, "Chat", 0, &message(b"m", &[&property]));
            if number % 64 == 63 || number + 1 == count {
                store.append(&mut staging);
                staging.clear();
            }
        }
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        println!(
            "a message each: {:?}, {}",
            begun.elapsed(),
            status.lines().find(|it| it.contains("RssAnon")).unwrap()
        );
    };
    let store = open("empty");
    fill(&store);
    fill(&store);
    drop(store);
    let store = open("start after a crash");
    store.close().unwrap();
    drop(store);
    assert_eq!(open("start after a clean stop").lite_topic_count(Some("Chat")), count as usize);
}
