//! Random faults under load, in DLedger mode.

use tokio::time::sleep;

use crate::simulation::{Defect, Transcript, World, ms, note, play};
use crate::steps::Step::{self, *};
use crate::steps::Target::*;
use crate::steps::{
    STORE_ANYTHING, STORE_SCHEDULES, check_defect, check_repetition, check_seeds, follow, repair, rounds, take,
};

#[rustfmt::skip]
const SCHEDULES: &[(&str, &[Step])] = &[
    ("master killed", &[Kill(Master), Served, LoseUnsynced(Master), Wait(1000)]),
    ("master restarted", &[Kill(Master), Wait(30), Start(Master)]),
    ("slave, then master", &[Kill(First), Wait(300), Kill(Master), Start(First), Served]),
    ("each new master", &[
        Kill(Elected), Wait(100), Start(All), Kill(Elected), Wait(100), Start(All), Kill(Elected), Wait(100),
    ]),
    ("two together", &[Kill(Master), Kill(First), Wait(600), Start(Master), Served]),
    ("all together", &[Isolate(First), Wait(300), Kill(All), Heal, Start(First), Wait(300), Start(Any), Wait(1000)]),
    ("killed in a truncation", &[
        Isolate(Master), Wait(400), Kill(Master), Heal, Served, StartDoomed(Master), Wait(600), PowerOff(Master),
    ]),
    ("longer log of an older epoch", &[
        Isolate(Master), Served, Kill(Master), Kill(Elected), Heal, Start(Master), Served,
    ]),
    ("rolling restart", &[
        Terminate(Master), Served, Start(All), Wait(300), Terminate(First), Start(All), Wait(300), Terminate(Second),
    ]),
    ("master stopped", &[Stop(Master, 3000), Served]),
    ("stopped in an election", &[Kill(Master), Wait(25), Stop(First, 1500), Start(Master), Wait(1000)]),
    ("all stopped", &[Stop(All, 1500), Wait(1500)]),
    ("log hangs", &[StallLog(First, 1500), Wait(300), Isolate(Master), StallLog(Any, 1000), Served]),
    ("master cut off", &[Isolate(Master), Served]),
    ("master deaf", &[Cut(All, Master), Served]),
    ("master mute", &[Cut(Master, All), Served]),
    ("one way cut", &[Cut(Any, Any), Wait(1500), Served]),
    ("bridge", &[Cut(Master, First), Cut(First, Master), Wait(1000), Served, Kill(Master), Served]),
    ("bad network", &[BadNetwork, Reset(All), Wait(1000), Kill(Master), Wait(500), Reset(Any), Served]),
    ("back after files expired", &[Kill(Master), Served, Wait(3000), ExpireFiles(All), Wait(1000), Terminate(Elected)]),
    ("clocks jump", &[SetClock(All), Wait(500), Kill(Master), SetClock(All), Served]),
    ("master full", &[FillDisk(Master), Wait(500), Served]),
    ("slave full", &[FillDisk(First), Wait(500), Served, Kill(Master), Wait(1000)]),
    ("no votes written", &[FailVotes(Any), Kill(Master), Wait(300), Start(Master), Served]),
    ("one slow disk", &[SlowDisk(Any, 2000), Kill(Master), Start(Master), Served]),
    ("slow disks", &[SlowDisk(All, 300), Kill(Master), Served]),
    ("disk fails", &[FailDisk(Any), Wait(600), Served]),
    ("power loss", &[Isolate(First), Wait(300), PowerOff(Master), PowerOff(Any), Heal, Start(Second), Wait(500)]),
    ("power loss of all", &[PowerOff(All)]),
    ("slaves return first from a power loss", &[PowerOff(All), Start(First), Start(Second), Wait(3000)]),
    ("master loses what it has sent, and leads again", &[
        Isolate(Second), SlowDisk(Master, 400), Wait(1500), PowerOff(Master), PowerOff(First), Heal, Start(Master), Served,
    ]),
    ("master loses what it has sent, and follows", &[SlowDisk(Master, 400), Wait(1500), PowerOff(Master), Served]),
    ("master emptied", &[Wipe(Master), Wait(50), Start(Master)]),
    ("emptied beside a slave that lags", &[
        Cut(Master, First), Served, Wipe(Second), StallLog(First, 1000), StallLog(Master, 3000), Reset(Master), Heal,
        Start(Second), Wait(1500), Kill(Master), Wait(2000),
    ]),
    ("emptied beside the old master", &[
        Isolate(Master), Served, Wipe(First), Heal, Isolate(Second), Start(First), Wait(2000),
    ]),
    ("emptied in an election", &[Kill(Master), Wait(30), Wipe(First), Start(All), Wait(60), Kill(First)]),
    ("group file deleted", &[DeleteGroupFile(Any), Start(All), Wait(100), Kill(Elected)]),
    ("slave deleted its files", &[
        CrowdDisk(First), Deleted(First), FreeDisk(First), Wait(5000), Terminate(Master), Served, BacklogKept,
    ]),
    ("incomplete slave has the last records", &[
        CrowdDisk(First), Deleted(First), FreeDisk(First), Served, Cut(Master, Second), Served, Kill(Master), Served,
        BacklogKept,
    ]),
    ("two slaves deleted their files", &[
        CrowdDisk(First), CrowdDisk(Second), Deleted(First), Deleted(Second), FreeDisk(All), Wait(8000), Kill(Any),
    ]),
    ("master short of space", &[CrowdDisk(Master), Deleted(Master), Served, BacklogKept]),
    ("all short of space", &[CrowdDisk(All), Deleted(All), Kill(Master), Served]),
    ("damaged beside a slave that lags", &[
        Isolate(First), Wait(2000), Served, Kill(Master), Kill(Second), LoseConfirmed(Second), Heal, Start(Second),
        Wait(3000),
    ]),
    ("master with a wrong MTU", &[WrongMtu(Master), Wait(1000), Served]),
    ("master's log hangs", &[StallLog(Master, 15_000), Wait(500), Served]),
    ("anything", &[]),
];

/// What this mode adds to [`STORE_SCHEDULES`].
#[rustfmt::skip]
const OWN_STORE_SCHEDULES: &[(&str, &[Step])] = &[
    ("converted with a slave that lags", &[
        Isolate(First), Wait(1000), ConvertMode, Heal, Start(Controllers), Start(First), Wait(12_000), Start(Any),
        Wait(2000), Start(All), Synced,
    ]),
    ("crash while a member comes and goes", &[
        Kill(First), Wait(600), SlowDisk(Master, 100), Start(First), StallLog(Second, 1500), Wait(600), Kill(First),
        Wait(400), Kill(Master), LoseUnsynced(Master), Start(Master), Wait(3000),
    ]),
];

/// The steps from which a fully random schedule chooses.
#[rustfmt::skip]
const ANYTHING: &[Step] = &[
    Kill(Elected), PowerOff(Any), Terminate(Elected), Start(All), Start(All), Start(Any), Stop(Any, 1000),
    StallLog(Any, 1000), Isolate(Elected), Cut(Any, Any), Reset(Any), Heal, Heal, SlowDisk(Any, 50), BadNetwork,
];

#[test]
fn no_schedule_loses_a_message_or_leaves_the_group_without_a_master() {
    check_seeds(rounds(3) * SCHEDULES.len() as u64, |seed| play_seed(seed, None));
}

#[test]
fn no_schedule_of_replaced_stores_loses_a_message_or_leaves_the_group_without_a_master() {
    let schedules = [STORE_SCHEDULES, OWN_STORE_SCHEDULES].concat();
    let anything = [ANYTHING, STORE_ANYTHING].concat();
    check_seeds(rounds(3) * schedules.len() as u64, |seed| {
        let round = seed as usize / schedules.len();
        play_schedule(seed, [3, 5, 3][round % 3], schedules[seed as usize % schedules.len()], &anything, None)
    });
}

/// Two members on a slow network once took Raft leadership from each other forever.
#[test]
fn an_election_is_left_to_the_member_that_started_it() {
    let play =
        |(seed, count)| play_schedule(seed, count, SCHEDULES[position_of("bad network")], ANYTHING, None).failure;
    assert_eq!([(543, 3), (648, 4)].map(play), [None, None]);
}

#[test]
fn a_seed_repeats() {
    check_repetition(8, |seed| play_seed(seed, None));
}

#[test]
fn planted_defects_are_found() {
    for case in [
        (Defect::AcknowledgesAlone, "master cut off", 5),
        (Defect::AcknowledgesBeforeOwnFlush, "master loses what it has sent, and leads again", 7),
        (Defect::AcknowledgesUnflushed, "slaves return first from a power loss", 7),
        (Defect::IgnoresEnds, "slave, then master", 1),
        (Defect::IgnoresStarts, "incomplete slave has the last records", 0),
        (Defect::TrustsEmptied, "damaged beside a slave that lags", 2),
        (Defect::SkipsJoin, "emptied beside the old master", 0),
        (Defect::TrustsEmptied, "emptied beside a slave that lags", 0),
    ] {
        check_defect(SCHEDULES, case, "a message is lost", play_seed);
    }
}

fn position_of(name: &str) -> usize {
    SCHEDULES.iter().position(|schedule| schedule.0 == name).unwrap()
}

fn play_seed(seed: u64, defect: Option<Defect>) -> Transcript {
    let round = seed as usize / SCHEDULES.len();
    let at = seed as usize % SCHEDULES.len();
    play_schedule(seed, [3, 5, 3, 2, 3, 3, 5, 3, 4, 3][round % 10], SCHEDULES[at], ANYTHING, defect)
}

fn play_schedule(
    seed: u64,
    count: usize,
    (name, steps): (&str, &[Step]),
    anything: &[Step],
    defect: Option<Defect>,
) -> Transcript {
    play(seed, count, async |world| {
        world.defect = defect;
        world.is_sync_flush = world.random.bool();
        note(format!("{name}, SYNC_FLUSH: {}", world.is_sync_flush));
        found(world).await;
        follow(world, steps, anything).await;
        repair(world).await;
        world.verify().await;
    })
}

/// Starts a group, sometimes from classic stores of unequal length, with a preferred member, or with a kill in the middle.
async fn found(world: &mut World) {
    let preferred = if world.random.u8(..5) == 0 { Some(world.all()[0] as u32) } else { None };
    let is_migration = world.random.u8(..4) == 0;
    for machine in world.all() {
        if let Some(preferred) = preferred {
            world.machines[machine].options.group.preferred.push(preferred);
        }
        if is_migration && world.random.bool() {
            let count = world.random.i32(1..40);
            world.give_store(machine, count);
        }
        world.start(machine);
        sleep(ms(world.random.u64(..30))).await;
    }

    if world.random.u8(..4) == 0 {
        sleep(ms(world.random.u64(520..680))).await;
        take(world, &[], PowerOff(Any)).await;
        world.start_all();
    }

    world.verify().await;
    sleep(ms(world.random.u64(..400))).await;
}
