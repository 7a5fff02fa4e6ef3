//! Tests every kind of [state] against every way in which a group gets its next master.
//!
//! The rule is the same in each [cell]: the successor accepts sends, has all that was acknowledged, and reuses no queue
//! offset. [`exceptions`] lists what the manual allows instead.

mod cell;
mod exceptions;
mod scenario;
mod site;
mod state;

use std::thread;

use parking_lot::Mutex;

use self::cell::{Cell, Change, History, Topology};

/// A cell mostly waits for elections and periodic copies.
const CONCURRENT_CELLS: usize = 6;

/// This cell has no election that a stalled machine could disturb.
#[tokio::test]
async fn a_broker_that_is_restored_from_the_bucket_succeeds_a_lost_pair() {
    let (history, change) = (History::Current, Change::Restore);
    let cell = Cell { topology: Topology::Configured, has_bucket: true, history, change };
    assert_eq!(scenario::play(cell).await, [""; 0]);
}

/// `SUCCESSION=Dledger_,_Kill` selects the cells whose name contains one of the words.
#[test]
#[ignore = "takes minutes, and some cells fail; see docs/internals/succession-test.md"]
fn every_successor_keeps_the_data_and_serves() {
    let words = std::env::var("SUCCESSION").unwrap_or_default();
    let cells = Vec::from_iter(Cell::all().filter(|cell| words.split(',').any(|word| cell.name().contains(word))));
    assert!(!cells.is_empty(), "SUCCESSION={words} matches no cell");
    let waiting = Mutex::new(cells.iter().copied());
    let work = || std::iter::from_fn(|| waiting.lock().next()).filter(|cell| !passes(*cell)).count();
    let failed_count: usize = thread::scope(|scope| {
        [(); CONCURRENT_CELLS].map(|()| scope.spawn(work)).into_iter().map(|worker| worker.join().unwrap()).sum()
    });
    assert!(failed_count == 0, "{failed_count} of {} cells failed", cells.len());
}

/// Plays a cell on a thread that has its name, and prints the result.
fn passes(cell: Cell) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let playing = thread::Builder::new().name(cell.name()).spawn(move || runtime.block_on(scenario::play(cell)));
    let violations = playing
        .unwrap()
        .join()
        .unwrap_or_else(|panic| vec![panic.downcast_ref::<String>().cloned().unwrap_or_else(|| "panicked".to_owned())]);
    println!("{} {} {}", if violations.is_empty() { "ok" } else { "FAILED" }, cell.name(), violations.join("; "));
    violations.is_empty()
}
