//! Shared test helpers: small stores and sample messages.

use std::sync::Arc;

pub(crate) use fastrand::Rng;
use proptest::test_runner::{Config, RngSeed};
use raptormq_protocol::message::MessageExt;
use raptormq_store::clock::ManualClock;
use raptormq_store::disk::Disk;
use raptormq_store::{GetLimits, GetResult, NewMessage, PutResult, Staging, Store, StoreOptions};
pub(crate) use raptormq_wait::until_blocking;

/// When the tests' clocks start, in milliseconds.
pub(crate) const START_MS: i64 = 1_700_000_000_000;
/// Limits that read everything.
pub(crate) const ALL: GetLimits = GetLimits { count: usize::MAX, bytes: usize::MAX };

/// Settings with files so small that a few messages fill them.
pub(crate) fn small_options() -> StoreOptions {
    let limits = raptormq_store::TransferLimits { bytes: usize::MAX, count: usize::MAX };
    StoreOptions {
        segment_bytes: 4096,
        queue_file_bytes: 20 * 20,
        index_slots: 16,
        index_entries: 32,
        filter_bytes_max: 1 << 20,
        in_memory: limits,
        on_disk: limits,
        body_bytes_max: 2048,
        ..StoreOptions::new("/store")
    }
}

pub(crate) fn clock() -> Arc<ManualClock> {
    Arc::new(ManualClock::new(START_MS))
}

/// A store whose background work is done by `step`.
pub(crate) fn open(disk: &(impl Disk + Clone), clock: &Arc<ManualClock>) -> Store {
    open_with(small_options(), disk, clock)
}

pub(crate) fn open_with(options: StoreOptions, disk: &(impl Disk + Clone), clock: &Arc<ManualClock>) -> Store {
    Store::open_manual(options, Arc::new(disk.clone()), clock.clone()).unwrap()
}

pub(crate) fn message<'a>(body: &'a [u8], properties: &'a [&'a str]) -> NewMessage<'a> {
    NewMessage {
        flag: 0,
        sys_flag: 0,
        born_timestamp_ms: START_MS,
        born_host: "127.0.0.1:1000".parse().unwrap(),
        store_host: "127.0.0.1:10911".parse().unwrap(),
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body,
        properties,
    }
}

/// Appends one message in its own turn.
pub(crate) fn put(store: &Store, topic: &str, queue_id: i32, new: &NewMessage<'_>) -> PutResult {
    let mut staging = store.staging();
    let slot = stage(store, &mut staging, topic, queue_id, new);
    store.append(&mut staging);
    *staging.placed(slot)
}

pub(crate) fn stage(
    store: &Store,
    staging: &mut Staging,
    topic: &str,
    queue_id: i32,
    new: &NewMessage<'_>,
) -> raptormq_store::Slot {
    let queue = store.queue_or_create(topic, queue_id).unwrap();
    staging.put(&queue, new).unwrap()
}

/// The LMQ of a lite topic, and the property that sends a message of the parent there.
pub(crate) fn lite_names(parent: &str, name: impl std::fmt::Display) -> (String, String) {
    let queue = format!("%LMQ%${parent}${name}");
    let property = format!("INNER_MULTI_DISPATCH\u{1}{queue}\u{2}");
    (queue, property)
}

/// Reads a queue from an offset on.
pub(crate) fn get(store: &Store, topic: &str, queue_id: i32, from: i64) -> GetResult {
    let queue = store.queue(topic, queue_id).unwrap();
    store.get(&queue, from, &ALL, &mut |_| true)
}

/// The messages of a read.
pub(crate) fn messages(result: &GetResult) -> Vec<MessageExt> {
    result.slices.iter().flat_map(|slice| MessageExt::decode_all(slice, 1 << 20).unwrap()).collect()
}

/// The bodies of a queue from its first message on.
pub(crate) fn bodies(store: &Store, topic: &str, queue_id: i32) -> Vec<Vec<u8>> {
    let Some(queue) = store.queue(topic, queue_id) else { return Vec::new() };
    let result = store.get(&queue, queue.min_offset(), &ALL, &mut |_| true);
    messages(&result).into_iter().map(|message| message.body.to_vec()).collect()
}

/// Settings of small files, with a topic of batch queues.
pub(crate) fn mixed_options() -> StoreOptions {
    StoreOptions { batch_queue_file_bytes: 46 * 5, batch_topics: ["B".to_owned()].into(), ..small_options() }
}

/// Makes a property test draw the same cases in every run, unless `PROPTEST_RNG_SEED` names other ones.
pub(crate) fn seeded(mut config: Config) -> Config {
    if matches!(config.rng_seed, RngSeed::Random) {
        config.rng_seed = RngSeed::Fixed(1);
    }
    config
}

/// Returns a random element of a non-empty slice.
pub(crate) fn pick<T: Copy>(random: &mut Rng, all: &[T]) -> T {
    all[random.usize(..all.len())]
}

/// Prints the seed of a failing case.
struct Case(&'static str, u64);

impl Drop for Case {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}_SEED={}", self.0, self.1);
        }
    }
}

/// Runs `count` cases, or `NAME_CASES`, each with its own seed. Returns the number of cases and how many returned true.
/// With `NAME_SEED`, runs only that case and returns `None`.
pub(crate) fn run_cases(name: &'static str, count: u64, mut run: impl FnMut(&mut Rng) -> bool) -> Option<(u64, u64)> {
    let mut run = |seed: u64| {
        let _case = Case(name, seed);
        run(&mut Rng::with_seed(seed))
    };
    let number = |what: &str| std::env::var(format!("{name}_{what}")).ok().map(|text| text.parse::<u64>().unwrap());
    if let Some(seed) = number("SEED") {
        run(seed);
        return None;
    }
    let cases = number("CASES").unwrap_or(count);
    Some((cases, (0..cases).filter(|seed| run(*seed)).count() as u64))
}
