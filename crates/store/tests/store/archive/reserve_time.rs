//! Retention per topic, and the records of deleted topics.

use std::sync::atomic::Ordering;

use raptormq_protocol::names;
use raptormq_store::{Boundary, GetStatus, ReadError, StoreOptions};

use super::memory::{Tiered, log_offsets, options};
use crate::common::*;

#[test]
fn messages_expire_at_once_and_the_minimum_offset_follows() {
    let mut tiered = Tiered::without_archive(options());
    tiered.send("U", 1);
    tiered.send("T", 10);
    let (store, queue) = (&tiered.store, tiered.queue("T"));
    store.set_reserve_time("T", Some(3_000));
    assert_eq!(queue.min_offset(), 0);
    assert_eq!(tiered.consume("T", 0), tiered.log_offsets(7..11));
    assert!(matches!(store.record(tiered.sent[6].log_offset), Err(ReadError::NotThere(_))));
    assert!(store.local_record(tiered.sent[6].log_offset).is_ok() && store.record(0).is_ok());

    tiered.step(0);
    assert_eq!((queue.min_offset(), queue.local_min_offset(), tiered.queue("U").min_offset()), (6, 0, 0));
    assert_eq!(store.local_entries(&queue, 0, 20).unwrap().len(), 10);
    assert_eq!(log_offsets(&get(store, "T", 0, 2)), tiered.log_offsets(7..11));

    tiered.step(4_000);
    let result = get(store, "T", 0, 2);
    assert_eq!((result.status, result.next_offset, queue.min_offset()), (GetStatus::NoMatchedMessage, 10, 10));

    store.set_reserve_time("T", None);
    assert_eq!(tiered.consume("T", queue.min_offset()), tiered.log_offsets(1..11));
}

#[test]
fn the_background_step_never_reads_the_archive() {
    let mut tiered = Tiered::new();
    tiered.send("T", 40);
    tiered.delete_files(1);
    tiered.store.set_reserve_time("T", Some(38_000));
    tiered.step(1_000);
    assert_eq!(tiered.queue("T").min_offset(), 0);
    tiered.step(30_000);
    assert_eq!(tiered.queue("T").min_offset(), 32);
    assert_eq!(tiered.archive.request_count.load(Ordering::Relaxed), 0);
}

#[test]
fn many_queues_expire_in_several_steps() {
    let tiered = Tiered::without_archive(options());
    tiered.store.set_reserve_time("T", Some(500));
    for queue_id in 0..600 {
        put(&tiered.store, "T", queue_id, &message(b"m", &[]));
    }
    tiered.clock.advance(501);
    (0..3).for_each(|_| tiered.step(0));
    assert!(tiered.store.queues().iter().all(|queue| queue.min_offset() == 1));
}

#[test]
fn lite_topics_and_lmqs_follow_the_topics_of_their_messages() {
    let tiered = Tiered::without_archive(StoreOptions { light_enabled: true, ..options() });
    let (lite, to_lite) = lite_names("T", "one");
    let send = |body: &[u8]| {
        for property in [&to_lite, "INNER_MULTI_DISPATCH\u{1}%LMQ%q\u{2}"] {
            put(&tiered.store, "T", 0, &message(body, &[property]));
        }
    };
    send(b"old");
    tiered.clock.advance(2_000);
    send(b"new");
    tiered.store.set_reserve_time("T", Some(1_000));
    for name in [&lite, "%LMQ%q"] {
        assert_eq!(bodies(&tiered.store, name, 0), [b"new"], "{name}");
        assert_eq!(tiered.store.timestamp_at(&tiered.queue(name), 0).unwrap(), -1);
    }
    assert_eq!(tiered.store.offset_by_time(&tiered.queue(&lite), 0, Boundary::Lower).unwrap(), 1);
}

#[test]
fn the_brokers_own_topics_never_expire() {
    let mut tiered = Tiered::new();
    for topic in [names::SCHEDULE_TOPIC, names::TRANS_HALF_TOPIC, names::TIMER_TOPIC] {
        tiered.store.set_reserve_time(topic, Some(1));
        tiered.send(topic, 1);
        tiered.step(1_000);
        assert_eq!(tiered.consume(topic, 0).len(), 1);
        assert!(tiered.store.record(tiered.sent.last().unwrap().log_offset).is_ok());
    }
}

#[test]
fn records_of_a_deleted_topic_stay_readable_as_in_rocketmq_unless_they_are_hidden() {
    let mut tiered = Tiered::without_archive(options());
    tiered.send("T", 1);
    tiered.store.delete_topic("T").unwrap();
    let found = |tiered: &Tiered| {
        let by_key = tiered.store.query("T", "id0", 8, 0..=i64::MAX).unwrap().records.len();
        (by_key, tiered.store.record(0).is_ok(), tiered.store.record_cached(0).is_ok())
    };
    assert_eq!(found(&tiered), (1, true, true));
    tiered.store.set_hides_deleted(true);
    assert_eq!(found(&tiered), (0, false, false));
    tiered.send("T", 1);
    assert_eq!(found(&tiered), (0, false, false));
    assert!(tiered.store.record(tiered.sent[1].log_offset).is_ok());
}
