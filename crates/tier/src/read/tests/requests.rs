//! What lookups cost.

use super::*;

const MIB: u64 = 1 << 20;

fn queues(count: i32) -> Vec<Queue> {
    (0..count).map(|queue_id| ("orders", queue_id)).collect()
}

/// Uploads segments with the same number of messages in each queue.
fn fill(fixture: &mut Fixture, queues: &[Queue], segment_count: usize, message_count: usize, body_bytes: usize) {
    for _ in 0..segment_count {
        for queue in queues.iter().cycle().take(queues.len() * message_count) {
            fixture.send(*queue, body_bytes, "key");
        }
        fixture.upload();
        fixture.messages.clear();
    }
}

#[test]
fn a_backlog_is_read_in_large_requests_and_only_once() {
    let mut fixture = Fixture::new(64 << 20);
    fill(&mut fixture, &queues(2), 2, 512, 63 << 10);
    let bytes = fixture.read_all(&queues(2));
    let counters = fixture.reader.counters();
    // Small requests are the right response to a machine that stalls, so this bound is generous.
    assert!(counters.fetch_count < bytes / MIB, "{counters:?}");
    assert!(counters.read_bytes == bytes && counters.fetched_bytes < bytes + MIB, "{counters:?}");
    assert!(counters.cache_bytes <= 64 * MIB);
}

#[test]
fn many_readers_do_not_evict_each_others_blocks() {
    let mut fixture = Fixture::new(16 << 20);
    fill(&mut fixture, &queues(16), 1, 48, 63 << 10);
    let bytes = fixture.read_all(&queues(16));
    let counters = fixture.reader.counters();
    assert!(counters.fetched_bytes < bytes + bytes / 10 && counters.cache_bytes <= 16 * MIB, "{counters:?}");
}

#[test]
fn reading_ahead_crosses_into_the_next_segment() {
    let mut fixture = Fixture::new(16 << 20);
    fill(&mut fixture, &queues(1), 2, 8, 63 << 10);
    for offset in [0, 4] {
        until_blocking("the read succeeds", || fixture.read(("orders", 0), offset, Wait::Yes).ok());
    }
    // A directory and a request for each block of the first segment, then a directory and both blocks of the second.
    until_blocking("the fetches", || fixture.reader.counters().fetch_count == 5);
    fixture.faults.set_outage(true);
    assert_eq!(
        until_blocking("the read succeeds", || fixture.read(("orders", 0), 12, Wait::No).ok()).unwrap().offsets,
        12..16
    );
}

#[test]
fn small_queues_share_requests_if_many_are_read() {
    let mut fixture = Fixture::new(128 << 20);
    let mut queues = queues(50_000);
    fill(&mut fixture, &queues, 1, 1, 100);
    let segment = fixture.segment(0);
    fixture.read_all(&queues[..1]);
    assert!(fixture.reader.counters().fetched_bytes <= segment.bytes - segment.directory_at + (64 << 10));

    fastrand::Rng::with_seed(1).shuffle(&mut queues);
    fixture.read_all(&queues);
    let counters = fixture.reader.counters();
    assert!(counters.fetch_count < 500 && counters.fetched_bytes < segment.bytes, "{counters:?}");
}

#[test]
fn neighbors_that_nobody_reads_stop_being_fetched() {
    let mut fixture = Fixture::new(1 << 20);
    fill(&mut fixture, &queues(8), 64, 1, 16 << 10);
    let bytes = fixture.read_all(&queues(1));
    let counters = fixture.reader.counters();
    assert!(counters.fetched_bytes < bytes * 9 / 4 + MIB / 2, "{counters:?}");
}

#[test]
fn polling_advances_through_more_directories_than_the_cache_holds() {
    let (mut fixture, queues) = (Fixture::new(2 << 20), queues(5000));
    fill(&mut fixture, &queues, 6, 1, 10);
    for (offset, queue) in [0, 5, 1, 4, 2, 3, 0].into_iter().zip(queues.into_iter().step_by(700)) {
        assert_eq!(
            until_blocking("the read succeeds", || fixture.read(queue, offset, Wait::No).ok()).unwrap().offsets,
            offset..offset + 1
        );
        assert!(fixture.reader.counters().cache_bytes <= 2 * MIB);
    }
    assert!(fixture.faults.request_count() > 2 * 6, "no directory was evicted");
}

#[test]
fn marks_spare_the_search_of_directories() {
    for (catalog, requests_max) in [(Catalog::default(), 2), (Catalog::with_marks_max(4), 12)] {
        let mut fixture = Fixture::with_catalog(16 << 20, catalog);
        fill(&mut fixture, &queues(1), 256, 2, 10);
        assert_eq!(fixture.read(("orders", 0), 301, Wait::Yes).unwrap().unwrap().offsets, 300..302);
        let count = fixture.faults.request_count();
        assert!(count <= requests_max, "{count}");
        assert_eq!(fixture.reader.offset_by_time("orders", 0, START_MS + 77).unwrap(), Some(77));
        assert!(fixture.faults.request_count() <= count + 3);
    }
}

#[test]
fn a_repeated_search_does_not_scan_the_pause_of_a_queue_again() {
    const SPARSE: Queue = ("audit", 0);
    // The cache holds only a few directories, and the sparse queue keeps no mark at the end of its pause.
    let mut fixture = Fixture::with_catalog(4096, Catalog::with_marks_max(4));
    fill(&mut fixture, &[SPARSE], 1, 1, 10);
    let pause_ms = fixture.now_ms;
    fill(&mut fixture, &queues(1), 64, 1, 10);
    fill(&mut fixture, &[SPARSE], 256, 1, 10);
    let request_count = || {
        let before = fixture.faults.request_count();
        let search = || fixture.reader.offset_by_time(SPARSE.0, SPARSE.1, pause_ms).ok();
        assert_eq!(until_blocking("the search succeeds", search), Some(1));
        fixture.faults.request_count() - before
    };
    let counts = [request_count(), request_count()];
    assert!(counts[0] > 64 && counts[1] < 16, "{counts:?}");
}

#[test]
fn a_message_id_is_found_without_searching_all_segments() {
    let mut fixture = Fixture::new(64 << 20);
    let mut sent = Vec::new();
    for _ in 0..3000 {
        sent.push(fixture.send(("orders", 0), 10, "key"));
        fixture.upload();
        fixture.now_ms += 300_000;
    }
    let found = until_blocking("the query succeeds", || {
        fixture.reader.query("orders", &id_at(sent[500].stored_ms), 32, ALL_TIMES, i64::MAX).ok()
    });
    assert_eq!(found, [sent[500].record.clone()]);
    assert!(fixture.faults.request_count() < 350);

    let found =
        until_blocking("the query succeeds", || fixture.reader.query("orders", "key", 2, ALL_TIMES, i64::MAX).ok());
    assert_eq!(found, [sent[2998].record.clone(), sent[2999].record.clone()]);
    assert!(fixture.faults.request_count() < 400);
}
