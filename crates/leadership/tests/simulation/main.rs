//! A deterministic simulation of broker groups on two sides, with name servers, an operator and an unrelated group.
//!
//! Every decision comes from this crate. Only the network, the logs, the electors and the timing are models. Start with
//! [`schedules`]; `docs/internals/testing.md` lists what is checked, and what is not modeled.

mod broker;
mod checks;
mod electors;
mod executor;
mod ledger;
mod name_server;
mod network;
mod operator;
mod schedules;
mod setup;
mod steps;
mod trace;
mod world;

use raptormq_wait::usual_or_full;

use self::schedules::{SCHEDULES, play};
use self::setup::Defect;

/// Plays the seeds that `RAPTORMQ_LEADERSHIP_SEED` and `RAPTORMQ_LEADERSHIP_SEEDS` select: the first, and their number.
#[test]
fn no_schedule_loses_a_message_or_leaves_the_group_without_one_master() {
    let first = number("RAPTORMQ_LEADERSHIP_SEED").unwrap_or(0);
    let count = number("RAPTORMQ_LEADERSHIP_SEEDS").unwrap_or(usual_or_full(1200, 12_000));

    let mut failed = Vec::new();
    for seed in first..first + count {
        let transcript = play(seed, None);
        if count == 1 {
            println!("{}", transcript.lines.join("\n"));
        }
        if let Some(failure) = transcript.failure {
            println!("seed {seed}: {failure}");
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "RAPTORMQ_LEADERSHIP_SEEDS=1 RAPTORMQ_LEADERSHIP_SEED=N traces each of {failed:?}");
}

#[test]
fn a_seed_repeats() {
    for seed in 0..SCHEDULES.len() as u64 {
        let first = play(seed, None);
        let on_other_thread = std::thread::spawn(move || play(seed, None)).join().unwrap();
        assert_eq!(first, on_other_thread);
    }
}

#[test]
fn planted_defects_are_found() {
    for (defect, schedule, symptom) in [
        (Defect::StartCountsAsPromotion, "slave started as master", "a message is lost"),
        (Defect::ReplacedByOtherGroup, "master's peer mistyped", "another group stops"),
        (Defect::RegistersAtOtherGroup, "foreign group's mistakes", "another group takes the route"),
        (Defect::FollowsOtherGroup, "standby's peer mistyped", "another group is copied"),
        (Defect::SwitchNeedsControllers, "switch without controllers", "an unfinished switch stops all sends"),
    ] {
        let first = SCHEDULES.iter().position(|(name, ..)| *name == schedule).unwrap() as u64;
        let mut seeds = (first..).step_by(SCHEDULES.len()).take(50);
        let shows = |seed: &u64| play(*seed, Some(defect)).failure.is_some_and(|failure| failure.contains(symptom));

        let seed = seeds.find(shows).unwrap_or_else(|| panic!("{defect:?} is not found"));
        println!("{defect:?} is found by seed {seed}");
        assert_eq!(play(seed, None).failure, None);
    }
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect(variable))
}
