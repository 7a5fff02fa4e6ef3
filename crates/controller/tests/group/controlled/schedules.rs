//! Random faults under load, in controller mode.

use tokio::time::sleep;

use crate::simulation::{Defect, Transcript, Vendor, World, ms, note, play};
use crate::steps::Step::{self, *};
use crate::steps::Target::*;
use crate::steps::{
    STORE_ANYTHING, STORE_SCHEDULES, check_defect, check_repetition, check_seeds, follow, repair, rounds, take,
};

/// A store is wiped only while another member of the sync state set is intact, because a set of one is one copy.
#[rustfmt::skip]
const SCHEDULES: &[(&str, &[Step])] = &[
    ("master killed", &[Kill(Master), Served, LoseUnsynced(Master), Wait(1000)]),
    ("master restarted", &[Kill(Master), Wait(30), Start(Master)]),
    ("master restarted unnoticed", &[Isolate(Master), Kill(Master), Start(Master), Wait(300), Heal]),
    ("slave, then master", &[Kill(First), Wait(60), Kill(Master), Start(First), Wait(1000)]),
    ("each new master", &[
        Kill(Elected), Wait(100), Start(All), Kill(Elected), Wait(100), Start(All), Kill(Elected), Wait(100),
    ]),
    ("all together", &[Isolate(First), Wait(3000), Kill(All), Kill(Controllers), Heal, Start(Any), Wait(500)]),
    ("killed in a truncation", &[
        Isolate(Master), Wait(400), Kill(Master), Heal, Served, StartDoomed(Master), Wait(600), PowerOff(Master),
    ]),
    ("rolling restart", &[
        Terminate(Master), Served, Start(All), Wait(300), Terminate(First), Start(All), Terminate(Leader),
        Start(Controllers), Wait(300), Terminate(Elected),
    ]),
    ("all stop", &[Terminate(All), Terminate(Controllers), Start(All), Wait(500)]),
    ("operator moves the master", &[
        ElectMaster(First), Wait(300), ElectMaster(Master), Wait(100), ElectMaster(Any), Kill(Elected),
    ]),
    ("operator replaces a deaf master", &[Cut(Controllers, Master), ElectMaster(First), Served]),
    ("master stopped", &[Stop(Master, 6000), Served]),
    ("slave stopped", &[Stop(First, 5000), Served, Kill(Master), Wait(500)]),
    ("all stopped", &[Stop(All, 4000), Stop(Controllers, 4000), Wait(4000)]),
    ("log hangs", &[StallLog(First, 4000), Wait(3000), Isolate(Master), StallLog(Any, 1000), Wait(3000)]),
    ("master cut off", &[Isolate(Master), Wait(100), Served]),
    ("master without controllers", &[Cut(Master, Controllers), Cut(Controllers, Master), Wait(5000), Served]),
    ("master without slaves", &[Cut(Master, All), Wait(100), Served, Kill(Master), Wait(1000)]),
    ("master deaf to controllers", &[Cut(Controllers, Master), Reset(First), Wait(3000), Kill(Master), Wait(500)]),
    ("newcomer's response lost", &[
        Kill(First), Served, Start(First), Wait(60), Cut(Controllers, Master), Wait(100), Cut(Master, First),
        Wait(3000), Kill(Master), Heal, Wait(500),
    ]),
    ("newcomer's request delayed", &[
        Kill(First), Served, Cut(Master, Controllers), Start(First), Wait(300), Cut(Master, First), Wait(1500), Heal,
        Wait(20), Kill(Master), Wait(500),
    ]),
    ("one way cut", &[Cut(Any, Any), Cut(Any, AnyController), Cut(AnyController, AnyController), Wait(4000)]),
    ("bad network", &[BadNetwork, Reset(All), Wait(1000), Kill(Master), Wait(500), Reset(Controllers), Wait(1000)]),
    ("clocks jump", &[SetClock(All), Wait(500), Kill(Master), SetClock(All), Served]),
    ("master full", &[FillDisk(Master), Wait(500), Served]),
    ("all full", &[FillDisk(All), Wait(4000)]),
    ("slow disks", &[SlowDisk(All, 300), SlowDisk(Controllers, 200), Kill(Master), Served]),
    ("disk fails", &[FailDisk(Any), Wait(600), Served]),
    ("power loss", &[Isolate(First), Wait(300), PowerOff(Master), PowerOff(Any), Heal, Start(Second), Wait(500)]),
    ("power loss of all", &[PowerOff(All), Kill(Controllers)]),
    ("master loses what it has sent, and leads again", &[
        SlowDisk(Master, 400), Wait(1500), PowerOff(Master), Kill(First), Kill(Second), Start(Master), Wait(8000),
    ]),
    ("master loses what it has sent, and follows", &[SlowDisk(Master, 400), Wait(1500), PowerOff(Master), Served]),
    ("master replaced", &[Wipe(Master), Wait(50), Start(Master), Synced]),
    ("master emptied", &[WipeStore(Master), Wait(50), Start(Master), Synced]),
    ("master emptied unnoticed", &[Kill(Controllers), WipeStore(Master), Start(Master), Start(Controllers), Synced]),
    ("slave emptied without a master", &[
        Kill(Controllers), Kill(All), WipeStore(First), Start(Controllers), Start(First), Wait(6000), Start(All), Synced,
    ]),
    ("emptied in an election", &[
        SlowDisk(Controllers, 300), Cut(Controllers, First), Kill(Master), Wait(30), WipeStore(First), Heal, Start(First),
        Wait(3000), Start(All), Wait(3000), ElectNewest,
    ]),
    ("leader and master", &[Kill(Leader), Wait(20), Kill(Master), Wait(300), Start(Controllers), Served]),
    ("leader in an election", &[Kill(Master), Wait(20), Kill(Leader), Start(Master), Wait(1000)]),
    ("leader in a removal", &[Kill(First), Wait(20), Kill(Leader), Wait(500), Start(Controllers), Served]),
    ("leader stopped", &[Stop(Leader, 5000), Wait(500), Kill(Master), Served]),
    ("leader cut off with the master", &[
        Cut(Leader, Controllers), Cut(Controllers, Leader), Cut(Master, Follower), Cut(Master, All), Wait(5000),
    ]),
    ("no controllers", &[Kill(Controllers), Wait(3000), Served, Kill(Any), Wait(500)]),
    ("no votes written", &[FailVotes(AnyController), Kill(Master), Wait(300), Start(Master), Wait(2000)]),
    ("controller emptied", &[
        Kill(Follower), ElectMaster(First), Synced, Wipe(Leader), Start(Controllers), Wait(4000), ElectNewest, Synced,
    ]),
    ("all controllers emptied", &[Wipe(Controllers), Start(Controllers), Served, Wait(5000), ElectNewest, Synced]),
    ("all controllers emptied beside an old master", &[
        Isolate(Master), Wait(100), Served, Wipe(Controllers), Heal, Isolate(Elected), Start(Controllers), Wait(6000), Heal,
        Wait(1000), ElectNewest, Synced,
    ]),
    ("all controllers emptied and a broker replaced", &[
        Wipe(Controllers), Wipe(First), Start(First), Start(Controllers), Wait(6000), ElectNewest, Synced,
    ]),
    ("all controllers emptied and all restarted", &[
        Kill(First), Served, Kill(All), Wipe(Controllers), Start(Controllers), Start(First), Wait(5000), Start(All),
        ElectNewest, Synced,
    ]),
    ("anything", &[]),
    ("anything else", &[]),
];

/// These need RaptorMQ's controllers.
#[rustfmt::skip]
const OWN_SCHEDULES: &[(&str, &[Step])] = &[
    ("power loss at the master's site", &[
        Isolate(First), Isolate(Second), PowerOff(Master), Kill(Controllers), Start(Controllers), Start(Master),
        Wait(20_000), Heal, Served,
    ]),
    ("power loss anywhere", &[PowerOff(Any), PowerOff(Any), Kill(AnyController), Wait(2000), Start(Any), Wait(6000)]),
    ("power loss in turn", &[PowerOff(First), Wait(200), PowerOff(All), Start(Any), Wait(4000), Move(Any), Wait(3000)]),
    ("syncs hang", &[HangSyncs(Master), Served]),
    ("writes hang", &[HangWrites(Master), Served]),
    ("successor hangs", &[HangSyncs(First), HangSyncs(Second), Kill(Master), Wait(2000), Start(Master), Live]),
    ("successor reaches nobody", &[
        Cut(First, Second), Cut(Second, First), Cut(First, Master), ElectMaster(First), Wait(3000), Live,
    ]),
    ("leader hangs", &[HangSyncs(Leader), Kill(Master), Live]),
    ("log does not arrive", &[WrongMtu(Master), Wait(3000), Served, Kill(Master), Live]),
    ("slaves leave, then the master", &[
        Kill(Second), Wait(300), Kill(First), Wait(2000), Kill(Master), Start(First), Start(Second), Live,
    ]),
    ("leader without brokers", &[Cut(Leader, All), Cut(All, Leader), Wait(5000), Kill(Master), Live]),
    ("leader without one broker", &[Cut(First, Leader), Wait(3000), Kill(Master), Live]),
    ("new addresses", &[RollOut, Move(Master), Served]),
    ("slave deletes files", &[
        CrowdDisk(First), Deleted(First), Wait(3000), FreeDisk(First), Wait(8000), Terminate(Master), Start(All), Synced,
    ]),
    ("any of these", &[]),
    ("any more of these", &[]),
];

/// What a random schedule adds to [`ANYTHING`] under RaptorMQ's controllers.
const OWN_ANYTHING: &[Step] = &[
    PowerOff(Elected),
    HangSyncs(Any),
    HangWrites(Any),
    HangSyncs(Leader),
    Move(Any),
    Move(AnyController),
    Live,
    Live,
];

/// The numbers of controllers and of brokers, and `minInSyncReplicas`.
const OWN_TOPOLOGIES: [(usize, usize, usize); 4] = [(3, 2, 1), (3, 3, 2), (3, 3, 1), (1, 3, 2)];

/// The steps from which a fully random schedule chooses.
#[rustfmt::skip]
const ANYTHING: &[Step] = &[
    Kill(Elected), PowerOff(Any), Terminate(Elected), Start(All), Start(All), Start(Any), Stop(Any, 3000),
    StallLog(Any, 3000), Isolate(Elected), Cut(Any, Any), Reset(Any), Heal, Heal, SlowDisk(Any, 50), BadNetwork,
    Kill(Leader), Start(Controllers), Start(Controllers), Stop(AnyController, 3000), Isolate(AnyController),
    Cut(AnyController, Any), Cut(Any, AnyController), Reset(AnyController), ElectMaster(Any),
];

/// The controllers and the number of brokers, which change with each schedule and each round.
const TOPOLOGIES: [(Vendor, usize); 5] = [
    (Vendor::RaptorMq(3), 2),
    (Vendor::RaptorMq(1), 3),
    (Vendor::RocketMq, 2),
    (Vendor::RaptorMq(3), 3),
    (Vendor::RocketMq, 3),
];

#[test]
fn no_schedule_loses_a_message_or_leaves_the_group_without_a_master() {
    check_seeds(played_count(SCHEDULES), |seed| play_seed(seed, None));
}

#[test]
fn no_schedule_of_crashes_stalls_or_partial_networks_loses_a_message_or_stops_sends() {
    check_seeds(rounds(2) * played_count(OWN_SCHEDULES), |seed| play_own_seed(seed, None));
}

#[test]
fn no_schedule_of_replaced_stores_loses_a_message_or_stops_sends() {
    let anything = [ANYTHING, STORE_ANYTHING].concat();
    check_seeds(rounds(3) * STORE_SCHEDULES.len() as u64, |seed| {
        let schedule = STORE_SCHEDULES[seed as usize % STORE_SCHEDULES.len()];
        play_schedule(seed, schedule, (Vendor::RaptorMq(1), 3, 1 + seed as usize % 2), &anything, None)
    });
}

/// RocketMQ's controller is emptied, and elects a broker in an epoch that the brokers already know as vacant.
#[test]
fn an_election_in_a_reused_epoch_is_followed_by_a_higher_one() {
    let schedule = SCHEDULES.iter().find(|schedule| schedule.0 == "emptied in an election").unwrap();
    let Transcript { lines, failure, .. } = play_schedule(916, *schedule, (Vendor::RocketMq, 2, 1), ANYTHING, None);
    assert!(lines.iter().any(|line| line.contains("master_epoch: 4, ")), "the case no longer occurs");
    assert_eq!(failure, None, "\n{}", lines.join("\n"));
}

/// One controller's disk hangs, and of the other two the one with the shorter log stands first.
#[test]
fn a_controller_that_cannot_win_does_not_hold_up_the_one_that_can() {
    let Transcript { lines, failure, .. } = play_own_seed(3127, None);
    assert!(lines.iter().any(|line| line.contains("Reset(AnyController)")), "the case no longer occurs");
    assert_eq!(failure, None, "\n{}", lines.join("\n"));
}

#[test]
fn planted_defects_of_eligibility_are_found() {
    for (case, symptom) in [
        ((Defect::TrustsCrashed, "power loss at the master's site", 6), "a message is lost"),
        ((Defect::IgnoresStalls, "writes hang", 0), "sends have paused"),
        ((Defect::IgnoresSilence, "log does not arrive", 3), "timed out"),
    ] {
        check_defect(OWN_SCHEDULES, case, symptom, play_own_seed);
    }
}

#[test]
fn a_seed_repeats() {
    check_repetition(2, |seed| play_seed(seed, None));
}

#[test]
fn planted_defects_are_found() {
    for case in [
        (Defect::AcknowledgesAlone, "master cut off", 0),
        (Defect::ShrinksBeforeCommit, "master cut off", 0),
        (Defect::AcknowledgesBeforeOwnFlush, "master loses what it has sent, and leads again", 2),
        (Defect::AcknowledgesUnflushed, "power loss of all", 1),
        (Defect::TrustsEmptied, "slave emptied without a master", 0),
    ] {
        // The master's longer log would hide this defect.
        let slave_first = [Start(Controllers), Start(First), Wait(20_000)];
        let more = if case.0 == Defect::AcknowledgesUnflushed { &slave_first[..] } else { &[] };
        check_defect(SCHEDULES, case, "a message is lost", |seed, defect| play_seed_and(seed, more, defect));
    }
}

/// A list ends with two fully random schedules. The second is only another seed, which is left to the full run.
fn played_count(schedules: &[(&str, &[Step])]) -> u64 {
    assert!(matches!(schedules, [.., (_, []), (_, [])]));
    schedules.len() as u64 - raptormq_wait::usual_or_full(1, 0)
}

fn play_seed(seed: u64, defect: Option<Defect>) -> Transcript {
    play_seed_and(seed, &[], defect)
}

/// Plays a seed's schedule, followed by more steps.
fn play_seed_and(seed: u64, more: &[Step], defect: Option<Defect>) -> Transcript {
    let round = seed as usize / SCHEDULES.len();
    let at = seed as usize % SCHEDULES.len();
    let (vendor, count) = TOPOLOGIES[(round + at) % TOPOLOGIES.len()];
    let (name, steps) = SCHEDULES[at];
    play_schedule(seed, (name, &[steps, more].concat()), (vendor, count, 1), ANYTHING, defect)
}

fn play_own_seed(seed: u64, defect: Option<Defect>) -> Transcript {
    let round = seed as usize / OWN_SCHEDULES.len();
    let at = seed as usize % OWN_SCHEDULES.len();
    let (controller_count, count, size_min) = OWN_TOPOLOGIES[(round + at) % OWN_TOPOLOGIES.len()];
    let topology = (Vendor::RaptorMq(controller_count), count, size_min);
    play_schedule(seed, OWN_SCHEDULES[at], topology, &[ANYTHING, OWN_ANYTHING].concat(), defect)
}

fn play_schedule(
    seed: u64,
    (name, steps): (&str, &[Step]),
    (vendor, count, size_min): (Vendor, usize, usize),
    anything: &[Step],
    defect: Option<Defect>,
) -> Transcript {
    play(seed, count, async |world| {
        world.defect = defect;
        world.is_sync_flush = world.random.bool();
        world.send_period = ms(73);
        world.size_min = size_min;
        note(format!("{name}, under {vendor:?}, SYNC_FLUSH: {}, minimum: {size_min}", world.is_sync_flush));

        world.add_controllers(vendor);
        found(world).await;
        follow(world, steps, anything).await;

        repair(world).await;
        replace_learners_after_loss(world).await;
        world.verify().await;
        world.synced().await;
    })
}

/// If the whole set has lost confirmed messages with its power, a learner that has them keeps its log and stops.
async fn replace_learners_after_loss(world: &mut World) {
    for machine in 0..world.machines.len() {
        if world.ledger.lock().loss.is_some() && world.settings(machine).options.is_learner {
            world.wipe(machine).await;
            world.start(machine);
        }
    }
}

/// Starts a group, sometimes with a learner, from a classic master's store, or with a kill in the middle.
async fn found(world: &mut World) {
    let mut machines = world.all();
    if machines.len() > 2 && world.size_min == 1 && world.random.u8(..4) == 0 {
        world.settings(machines[2]).options.is_learner = true;
    }
    if world.random.u8(..4) == 0 {
        let count = world.random.i32(1..40);
        world.give_store(machines[0], count);
        for slave in &machines[1..] {
            world.settings(*slave).defers_first_election = true;
        }
    }

    machines.extend(world.all_controllers());
    world.random.shuffle(&mut machines);
    for machine in machines {
        world.start(machine);
        sleep(ms(world.random.u64(..30))).await;
    }

    if world.random.u8(..3) == 0 {
        let has_applied =
            |world: &World| world.machines.iter().any(|it| !it.hardware.lock().identity.application.is_empty());
        world.until("a broker applies for an id", has_applied).await;
        sleep(ms(world.random.u64(..80))).await;
        take(world, &[], PowerOff(Any)).await;
        world.start_all();
    }

    world.synced().await;
    // As they would at their next start, when the name servers list a master.
    for machine in world.all() {
        world.settings(machine).defers_first_election = true;
    }
    sleep(ms(world.random.u64(..400))).await;
}
