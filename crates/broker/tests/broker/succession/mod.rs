//! Tests every kind of [state] against every way in which a group gets its next master.
//!
//! The rule is the same in each [cell]: the successor accepts sends, has all that was acknowledged, and reuses no queue
//! offset. [`exceptions`] lists what the manual allows instead.

mod cell;
mod exceptions;
mod network;
mod scenario;
mod site;
mod state;

use std::thread;

use parking_lot::Mutex;

use self::cell::Cell;

/// A cell mostly waits for elections and periodic copies.
const CONCURRENT_CELLS: usize = 6;

/// These cells have no election that a stalled machine could disturb.
#[test]
fn a_configured_pair_keeps_the_data_and_serves() {
    play("Configured_Bucket_Current_Restore,Configured_Local_Current_,Configured_Local_Refilled_Stop,LostTail_Stop");
}

/// `SUCCESSION=Dledger_,_Kill` selects the cells whose name contains one of the words.
#[test]
#[ignore = "takes minutes; see docs/internals/succession-test.md"]
fn every_successor_keeps_the_data_and_serves() {
    play(&std::env::var("SUCCESSION").unwrap_or_default());
}

fn play(words: &str) {
    let cells = Vec::from_iter(Cell::all().filter(|cell| words.split(',').any(|word| cell.name().contains(word))));
    assert!(!cells.is_empty(), "{words} matches no cell");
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
