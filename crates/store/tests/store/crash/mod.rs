//! Crash tests: workloads run on the memory disk, and the store is opened on every image that a kill or a power failure
//! could leave at any point.
//!
//! [`workload`] generates the operations, [`run`] executes them and records the guarantees, and [`check`] verifies an
//! image. [`injected_bugs`] checks that the test detects known bugs.
//!
//! `cargo xtask crash --images N` runs for longer; `CRASH_SEED=N` repeats one workload.

mod check;
mod injected_bugs;
mod run;
mod workload;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use proptest::test_runner::{Config, RngAlgorithm, TestError, TestRng, TestRunner};
use raptormq_wait::usual_or_full;

use run::Setup;
use workload::{Action, End, Run, Workload};

/// Number of images in the long form.
const LONG_IMAGES: u64 = 100_000;

/// Time limit for shrinking a failing workload, in milliseconds.
const SHRINK_MS_MAX: u32 = 30_000;

/// Runs the workload of a seed. Returns the number of images checked, or the failure of the smallest workload that
/// reproduces it.
fn run_seed(seed: u64, setup: &Setup, shrinks_max: u32) -> Result<u64, String> {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let config = Config {
        cases: 1,
        failure_persistence: None,
        max_shrink_iters: shrinks_max,
        max_shrink_time: SHRINK_MS_MAX,
        ..Config::default()
    };
    let mut runner = TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &bytes));
    let count = AtomicU64::new(0);
    let ran = runner.run(&workload::strategy(), |workload: Workload| {
        count.fetch_add(run::run(&workload, setup, seed)?, Ordering::Relaxed);
        Ok(())
    });
    match ran {
        Ok(()) => Ok(count.into_inner()),
        Err(TestError::Fail(reason, workload)) => Err(format!("CRASH_SEED={seed}: {reason}\n{workload:#?}")),
        Err(other) => Err(format!("CRASH_SEED={seed}: {other}")),
    }
}

/// Runs workloads from `first_seed` on, on all cores, until there were this many images.
fn run_images(wanted: u64, first_seed: u64) -> (u64, u64) {
    let (next, count) = (AtomicU64::new(first_seed), AtomicU64::new(0));
    let worker = || {
        while count.load(Ordering::Relaxed) < wanted {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            match run_seed(seed, &Setup::default(), 1000) {
                Ok(images) => count.fetch_add(images, Ordering::Relaxed),
                Err(failure) => {
                    // The other threads need not continue.
                    count.fetch_max(wanted, Ordering::Relaxed);
                    panic!("{failure}");
                }
            };
        }
    };
    std::thread::scope(|scope| {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        for _ in 0..cores {
            scope.spawn(worker);
        }
    });
    (count.into_inner(), next.into_inner() - first_seed)
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

#[test]
fn every_crash_leaves_a_store_that_keeps_its_promises() {
    if let Some(seed) = number("CRASH_SEED") {
        println!("{} images", run_seed(seed, &Setup::default(), 0).unwrap_or_else(|failure| panic!("{failure}")));
        return;
    }
    let started = Instant::now();
    let wanted = if std::env::var_os("RAPTORMQ_LONG").is_some() { LONG_IMAGES } else { usual_or_full(5_000, 20_000) };
    let (images, workloads) = run_images(wanted, 0);
    let believed = check::BELIEVED.load(Ordering::Relaxed);
    let took = started.elapsed();
    println!("{images} images of {workloads} workloads in {took:.0?}, {believed} with the queues' ends written down");
    assert!(images >= wanted);
    assert!(believed >= images / 20, "{believed} images had the queues' ends written down");
}

#[test]
fn the_promises_hold_where_files_are_synced_one_by_one() {
    let setup = Setup { between: |disk| std::sync::Arc::new(crate::syncfs::NoopSyncfs(disk)), ..Setup::default() };
    let (mut images, mut seed) = (0, 0);
    while images < usual_or_full(2_000, 10_000) {
        images += run_seed(seed, &setup, 100).unwrap_or_else(|failure| panic!("{failure}"));
        seed += 1;
    }
}

#[test]
fn the_promises_hold_for_lite_topics() {
    let setup = Setup { has_lite_topics: true, ..Setup::default() };
    let (mut images, mut seed) = (0, number("CRASH_FIRST_SEED").unwrap_or(0));
    while images < number("CRASH_IMAGES").unwrap_or(usual_or_full(1_000, 5_000)) {
        images += run_seed(seed, &setup, 100).unwrap_or_else(|failure| panic!("{failure}"));
        seed += 1;
    }
}

/// With a queue snapshot, startup does not check whether a removed directory has reappeared.
#[test]
fn a_queue_that_was_deleted_before_an_orderly_stop_stays_deleted() {
    let append = |queues: &[u8]| Action::Append(queues.iter().map(|queue| (*queue, 0)).collect());
    let runs = vec![
        Run { actions: vec![append(&[1]), append(&[2])], end: End::Close },
        Run { actions: vec![Action::Delete(1), append(&[2, 1]), Action::Drop(2)], end: End::Close },
    ];
    let images = run::run(&Workload { sync_flush: false, runs }, &Setup::default(), 0).unwrap();
    assert!(images > 0);
}

/// `cargo xtask crash` runs this.
#[test]
#[ignore = "runs for as long as it is told to"]
fn as_many_images_as_wanted() {
    let wanted = number("CRASH_IMAGES").unwrap_or(LONG_IMAGES);
    let first_seed = number("CRASH_FIRST_SEED").unwrap_or(0);
    let started = Instant::now();
    let (mut images, mut workloads) = (0, 0);
    while images < wanted {
        let more = run_images((wanted - images).min(1_000_000), first_seed + workloads);
        (images, workloads) = (images + more.0, workloads + more.1);
        let rate = images as f64 / started.elapsed().as_secs_f64();
        println!("{images} images of {workloads} workloads, seeds from {first_seed}, {rate:.0} images a second");
    }
}
