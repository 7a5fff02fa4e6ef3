//! Every read is compared with a list of what was sent, while files and topics are deleted and reserve times change.

use std::sync::atomic::Ordering;

use raptormq_protocol::hash::java_hash;
use raptormq_store::{Boundary, Clock as _, Filter, GetLimits, GetStatus, Wait};

use super::memory::{Sent, Tiered, log_offsets};
use crate::common::*;

const TOPICS: [&str; 3] = ["T", "U", "B"];

#[test]
fn reads_return_what_was_sent_whatever_is_deleted_meanwhile() {
    let cases = run_cases("ARCHIVE", 16, |random| {
        let mut model = Model { tiered: Tiered::new(), deleted_before: [0; 3], has_met_untrimmed_queue: false };
        (0..150).for_each(|_| model.step(random));
        model.has_met_untrimmed_queue
    });
    assert!(cases.is_none_or(|(all, untrimmed)| untrimmed > all / 4), "{cases:?}");
}

struct Model {
    tiered: Tiered,
    /// The end of the log when each topic was last deleted.
    deleted_before: [i64; 3],
    has_met_untrimmed_queue: bool,
}

impl Model {
    fn step(&mut self, random: &mut Rng) {
        let number = random.usize(..TOPICS.len());
        let (topic, tiered) = (TOPICS[number], &mut self.tiered);
        match random.u32(..40) {
            0 => {
                tiered.store.delete_topic(topic).unwrap();
                tiered.store.set_queue_type("B", raptormq_store::QueueType::Batch);
                self.deleted_before[number] = tiered.store.log_max_offset();
            }
            1..4 => tiered.store.set_reserve_time(topic, random.bool().then(|| random.i64(0..150_000))),
            4..10 => tiered.delete_files(random.i64(1..3)),
            10..16 => tiered.step(random.i64(0..5_000)),
            _ => tiered.send(topic, random.usize(1..4)),
        }
        let (queue, store) = (self.tiered.queue(topic), &self.tiered.store);
        let first_local = store.local_log_offset_of(&queue, queue.local_min_offset()).unwrap();
        self.has_met_untrimmed_queue |= first_local.is_some_and(|log_offset| log_offset < store.log_min_offset());

        let live: Vec<Sent> =
            self.tiered.sent.iter().filter(|sent| sent.topic == topic && self.is_live(sent)).cloned().collect();
        assert!(live.first().is_none_or(|first| queue.min_offset() <= first.offsets.start));
        self.check_offsets(random, topic, &live);
        self.check_times(random, topic, &live);
        self.check_queries(random, topic, &live);
        self.check_pulls(random, topic, &live);
    }

    fn is_live(&self, sent: &Sent) -> bool {
        let number = TOPICS.iter().position(|topic| *topic == sent.topic).unwrap();
        let age_ms = self.tiered.clock.now_ms() - sent.stored_ms;
        sent.log_offset >= self.deleted_before[number]
            && self.tiered.store.reserve_time(&sent.topic).is_none_or(|reserved_ms| age_ms <= reserved_ms)
    }

    /// Consumes to the end, while the archive fails now and then, and files are deleted in the middle of a read.
    fn check_pulls(&self, random: &mut Rng, topic: &str, live: &[Sent]) {
        let (tiered, queue) = (&self.tiered, self.tiered.queue(topic));
        let (start, skipped) = (random.i64(0..=queue.max_offset()), pick(random, &["a", "none"]));
        let limits = GetLimits { count: random.usize(1..12), bytes: random.usize(..5_000) };
        let (mut from, mut found) = (start, Vec::new());
        while from < queue.max_offset() {
            let is_down = random.u32(..6) == 0;
            tiered.archive.is_down.store(is_down, Ordering::Relaxed);
            tiered.archive.is_cold.store(random.bool(), Ordering::Relaxed);
            let (kind, mut until_deletion) = (random.u32(..3), random.i32(0..200));
            let mut by_tags = |code| {
                until_deletion -= 1;
                if until_deletion == 0 {
                    tiered.delete_files(2);
                }
                code != i64::from(java_hash(skipped))
            };
            let filter = Filter { by_tags: &mut by_tags, by_extension: None, by_record: None };
            let result = match kind {
                0 => Some(tiered.store.get_filtered(&queue, from, &limits, filter)),
                1 => tiered.store.get_cached_filtered(&queue, from, &limits, filter),
                _ => tiered.store.get_cached_joined(&queue, from, &limits, filter),
            };
            let Some(result) = result else { continue };
            let records = log_offsets(&result);
            match result.status {
                GetStatus::Found => {
                    assert!(records.len() == 1 || result.count <= limits.count && result.bytes <= limits.bytes)
                }
                GetStatus::NoMatchedMessage => assert!(result.next_offset > from),
                GetStatus::OffsetFoundNull => assert!(is_down && result.next_offset == from),
                _ => panic!("from {from}: {result:?}"),
            }
            found.extend(records);
            from = result.next_offset;
        }
        tiered.archive.is_down.store(false, Ordering::Relaxed);
        let wanted = live.iter().filter(|sent| sent.offsets.end > start && sent.tag != skipped);
        assert_eq!(found, wanted.map(|sent| sent.log_offset).collect::<Vec<_>>(), "{queue:?} from {start}");
    }

    fn check_offsets(&self, random: &mut Rng, topic: &str, live: &[Sent]) {
        let (store, queue) = (&self.tiered.store, self.tiered.queue(topic));
        let (offset, count) = (random.i64(0..=queue.max_offset()), random.usize(1..20));
        let at = live.iter().position(|sent| sent.offsets.contains(&offset));
        let sent = at.map(|at| &live[at]);
        assert_eq!(store.record_of(&queue, offset, Wait::Yes).unwrap(), sent.map(|sent| sent.bytes.clone()));
        assert_eq!(store.log_offset_of(&queue, offset).unwrap(), sent.map(|sent| sent.log_offset));
        assert_eq!(store.timestamp_at(&queue, offset).unwrap(), sent.map_or(-1, |sent| sent.stored_ms));
        let entries = store.entries(&queue, offset, count).unwrap();
        let entries: Vec<_> = entries.iter().map(|entry| (entry.log_offset, entry.tags_code)).collect();
        let expected = live[at.unwrap_or(live.len())..].iter().take(count);
        assert_eq!(entries, expected.map(|sent| (sent.log_offset, java_hash(sent.tag).into())).collect::<Vec<_>>());
    }

    fn check_times(&self, random: &mut Rng, topic: &str, live: &[Sent]) {
        let (store, queue) = (&self.tiered.store, self.tiered.queue(topic));
        assert_eq!(store.earliest_time(&queue).unwrap(), live.first().map_or(-1, |sent| sent.stored_ms));
        let Some(last) = live.last() else { return };
        let time_ms = live[random.usize(..live.len())].stored_ms + pick(random, &[-100_000, -300, 0, 0, 300]);
        let after = live.iter().find(|sent| sent.stored_ms >= time_ms);
        let expected = if topic == "B" {
            [after.unwrap_or(last).offsets.start; 3]
        } else {
            let before = live.iter().rfind(|sent| sent.stored_ms <= time_ms);
            let nearest = live.iter().rev().min_by_key(|sent| sent.stored_ms.abs_diff(time_ms)).unwrap();
            let offset = |sent: Option<&Sent>, or| sent.map_or(or, |sent| sent.offsets.start);
            [offset(after, last.offsets.end), offset(before, 0), nearest.offsets.start]
        };
        let boundaries = [Boundary::Lower, Boundary::Upper, Boundary::Nearest];
        assert_eq!(boundaries.map(|boundary| store.offset_by_time(&queue, time_ms, boundary).unwrap()), expected);
    }

    fn check_queries(&self, random: &mut Rng, topic: &str, live: &[Sent]) {
        let (store, count_max) = (&self.tiered.store, random.usize(1..12));
        let expected: Vec<_> = live.iter().filter(|sent| sent.tag == "b").map(|sent| sent.bytes.clone()).collect();
        let found = store.query(topic, "b", count_max, 0..=i64::MAX).unwrap().records;
        assert_eq!(found, expected[expected.len().saturating_sub(count_max)..]);
        if let Some(sent) = random.choice(&self.tiered.sent) {
            assert_eq!(store.record_at(sent.log_offset), self.is_live(sent).then(|| sent.bytes.clone()));
        }
    }
}
