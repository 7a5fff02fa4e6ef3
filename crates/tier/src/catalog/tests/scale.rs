//! Shows that the catalog's cost is linear: `cargo test --release -p raptormq-tier --lib catalog_cost -- --ignored --nocapture`.

use std::time::Instant;

use super::*;
use crate::bucket::Operation;

/// With 128 MiB each, these are 1 TiB and 10 TiB.
const SEGMENT_COUNTS: [u64; 2] = [8_192, 81_920];
const SEGMENT_BYTES: i64 = 128 << 20;
/// Each segment has this many of the queues, in turn.
const RUN_COUNT: usize = 1_000;

#[test]
#[ignore = "a measurement that takes a minute in a release build"]
fn catalog_cost() {
    println!(
        "| Queues | Segments | Memory, MiB | Snapshot, MiB | Commit, µs | Requests per commit | KiB written per commit | Load, ms | Load, requests |"
    );
    println!("|{}", "---:|".repeat(9));
    for queue_count in [1_000, 50_000] {
        SEGMENT_COUNTS.into_iter().for_each(|segment_count| measure(queue_count, segment_count));
    }
}

fn measure(queue_count: usize, segment_count: u64) {
    let (bucket, faults) = Bucket::faulty();
    let mut log = open(&bucket);
    // The bucket is in memory.
    log.grace_ms = 0;
    log.commit(take_over(0)).unwrap();
    let mut last: Vec<Run> =
        (0..queue_count).map(|n| run(&format!("topic-{:05}", n / 8), n as i32 % 8, 0..0, 0)).collect();
    let started = Instant::now();
    for n in 0..segment_count {
        let log_range = n as i64 * SEGMENT_BYTES..(n as i64 + 1) * SEGMENT_BYTES;
        let runs = &mut last[n as usize * RUN_COUNT % queue_count..][..RUN_COUNT];
        for (run, index) in runs.iter_mut().zip(0..) {
            (run.offsets, run.bytes) = (run.offsets.end..run.offsets.end + 128, 128 << 10);
            (run.first_log_offset, run.last_log_offset) =
                (log_range.start + index * 1024, log_range.end - 1 - index * 1024);
        }
        let advance = Change::Advance(progress(log_range.end));
        log.commit(vec![Change::Add(segment(n, log_range), runs.to_vec()), advance]).unwrap();
        log.compact().unwrap();
    }
    let commit_us = started.elapsed().as_micros() as u64 / segment_count;
    let (requests, written) =
        (faults.request_count(), bucket.counts(Operation::Create).bytes + bucket.counts(Operation::Put).bytes);

    let (started, mut loaded) = (Instant::now(), open(&bucket));
    loaded.refresh().unwrap();
    let (load_ms, load_requests) = (started.elapsed().as_millis(), faults.request_count() - requests);
    assert_same(&log, &loaded);

    let catalog = log.catalog().read();
    let mib = |bytes: usize| bytes as f64 / f64::from(1 << 20);
    let (memory, snapshot) = (mib(memory_bytes(&catalog)), mib(encoded(&catalog).len()));
    let (requests, written_kib) = (requests as f64 / segment_count as f64, written / segment_count / 1024);
    println!(
        "| {queue_count} | {segment_count} | {memory:.1} | {snapshot:.1} | {commit_us} | {requests:.2} | {written_kib} | {load_ms} | {load_requests} |"
    );
}

/// An estimate, in which the nodes of the trees are half full.
fn memory_bytes(catalog: &Catalog) -> usize {
    let queues =
        catalog.queues().map(|(.., queue)| 2 * size_of::<QueueState>() + queue.marks.capacity() * size_of::<Mark>());
    size_of_val(catalog.segments()).next_power_of_two() + queues.sum::<usize>()
}
