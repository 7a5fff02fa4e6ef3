//! The faults of which schedules consist, in both modes.

use std::time::Duration;

use raptormq_controller::Role;
use raptormq_protocol::code::ResponseCode;
use raptormq_store::disk::memory::{Fault, MemoryDisk};
use raptormq_wait::usual_or_full;
use tokio::time::{Instant, sleep, timeout};

use self::Step::*;
use self::Target::*;
use crate::simulation::{Defect, FIRST_CONTROLLER, Quality, Transcript, World, ms, note};

const HANG: Duration = Duration::from_secs(20);
const STALE_NAME: Duration = Duration::from_secs(8);

/// `Master`, `First` and `Second` are the master and two slaves when the schedule begins.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    Master,
    First,
    Second,
    /// The most recently elected master.
    Elected,
    Any,
    /// Any broker whose store the group can do without, if there is one.
    Spare,
    All,
    /// The leader of the controllers, if they have one.
    Leader,
    /// Another controller, if there is one.
    Follower,
    AnyController,
    Controllers,
}

/// Times are upper bounds in milliseconds; the actual time is random.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Wait(u64),
    /// Sends must be acknowledged in spite of a fault at one member; in DLedger mode, if the group has three or more.
    Served,
    /// Sends must resume within ten seconds, if the faults allow that.
    Live,
    /// Waits until all running brokers are in the sync state set.
    Synced,
    /// `mqadmin electMaster`, which may fail.
    ElectMaster(Target),
    /// What an operator does for controllers that have lost their data: elects the broker with the newest log.
    ElectNewest,
    /// Waits until that member has deleted log files.
    Deleted(Target),
    /// No master has served without the first log file, if the group has three or more.
    BacklogKept,
    Start(Target),
    StartDoomed(Target),
    Kill(Target),
    Terminate(Target),
    PowerOff(Target),
    /// Applies to a stopped broker, also under ASYNC_FLUSH.
    LoseUnsynced(Target),
    Wipe(Target),
    /// Keeps the identity file.
    WipeStore(Target),
    /// Applies to a stopped broker.
    LoseConfirmed(Target),
    DeleteGroupFile(Target),
    TakeCopy(Target),
    /// Stops the broker, and replaces its store with that copy.
    RestoreCopy(Target),
    /// Stops the broker, and replaces its store with another group's, until the repair.
    ForeignStore(Target),
    /// From DLedger mode to controller mode. Leaves all stopped.
    ConvertMode,
    Stop(Target, u64),
    StallLog(Target, u64),
    /// For 20 s.
    HangSyncs(Target),
    HangWrites(Target),
    /// Restarts it at a new address. A controller's name leads to the old one for 8 s.
    Move(Target),
    /// Moves each controller once the previous one is ready, and a slave meanwhile.
    RollOut,
    Isolate(Target),
    /// One direction.
    Cut(Target, Target),
    Reset(Target),
    BadNetwork,
    WrongMtu(Target),
    Heal,
    SetClock(Target),
    FillDisk(Target),
    /// To 88 %, with `cleanFileForciblyEnable`.
    CrowdDisk(Target),
    FreeDisk(Target),
    FailVotes(Target),
    SlowDisk(Target, u64),
    FailDisk(Target),
    ExpireFiles(Target),
}

/// Schedules that replace stores, for both modes. Controllers stop before the master, so that the replaced store is not
/// the only one in the sync state set.
#[rustfmt::skip]
pub(crate) const STORE_SCHEDULES: &[(&str, &[Step])] = &[
    ("master restored", &[TakeCopy(Master), Wait(1000), Served, RestoreCopy(Master), Start(Master), Served]),
    ("restored beside a slave that lags", &[
        TakeCopy(Second), Isolate(First), Wait(1000), Kill(Controllers), Kill(Master), RestoreCopy(Second), Heal,
        Start(Controllers), Start(Second), Wait(5000),
    ]),
    ("foreign store", &[ForeignStore(First), Start(First), Wait(2000), Kill(Master), Wait(500), Start(All), Wait(2000)]),
    ("foreign store without a master", &[
        Kill(Controllers), Kill(All), ForeignStore(First), Start(Controllers), Start(First), Start(Second), Wait(2000),
        Start(All), Wait(100), Kill(Any), Start(All), Wait(2000),
    ]),
    ("anything with stores", &[]),
];

/// What their random steps add to those of the mode.
pub(crate) const STORE_ANYTHING: &[Step] = &[Wipe(Spare), Wipe(Spare), FillDisk(Any), FillDisk(Elected), FreeDisk(All)];

/// Plays the seeds that `RAPTORMQ_GROUP_SEED` and `RAPTORMQ_GROUP_SEEDS` select: the first, and their number.
pub(crate) fn check_seeds(default_count: u64, play_seed: impl Fn(u64) -> Transcript) {
    let first = number("RAPTORMQ_GROUP_SEED").unwrap_or(0);
    let count = number("RAPTORMQ_GROUP_SEEDS").unwrap_or(default_count);
    let fails = |seed: &u64| {
        let Transcript { lines, failure, .. } = play_seed(*seed);
        failure.inspect(|failure| println!("{}\nseed {seed} {failure}\n", lines.join("\n"))).is_some()
    };
    let failed: Vec<_> = (first..first + count).filter(fails).take(10).collect();
    assert!(failed.is_empty(), "RAPTORMQ_GROUP_SEEDS=1 RAPTORMQ_GROUP_SEED=N repeats each of {failed:?}");
}

/// Checks that a seed gives the same transcript twice.
pub(crate) fn check_repetition(full_count: u64, play_seed: impl Fn(u64) -> Transcript) {
    for seed in 0..number("RAPTORMQ_GROUP_SEEDS").unwrap_or(usual_or_full(1, full_count)) {
        let [once, again] = [(); 2].map(|()| play_seed(seed).lines.join("\n"));
        assert!(once == again, "{once}\n\n{again}");
    }
}

/// Checks that one of 20 seeds of a schedule shows the symptom with the defect, and passes without it. The search
/// starts at `first_round`, which saves playing the seeds that are known to miss.
pub(crate) fn check_defect(
    schedules: &[(&str, &[Step])],
    (defect, name, first_round): (Defect, &str, usize),
    symptom: &str,
    play_seed: impl Fn(u64, Option<Defect>) -> Transcript,
) {
    let at = schedules.iter().position(|schedule| schedule.0 == name).unwrap();
    let failure = |round, defect| play_seed((round * schedules.len() + at) as u64, defect).failure;
    let shows = |round: &usize| failure(*round, Some(defect)).is_some_and(|it| it.contains(symptom));
    let round =
        (first_round..20).chain(0..first_round).find(shows).unwrap_or_else(|| panic!("{defect:?} is not found"));
    println!("{defect:?} is found in round {round} of {name:?}");

    // Each schedule is also played without a defect, so this adds only a seed.
    if usual_or_full(false, true) {
        assert_eq!(failure(round, None), None);
    }
}

/// How many seeds each schedule gets: one, or `long` in a campaign.
pub(crate) fn rounds(long: u64) -> u64 {
    if std::env::var_os("RAPTORMQ_LONG").is_some() { long } else { 1 }
}

pub(crate) fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect(variable))
}

/// Takes the steps. Some seeds continue with steps from `anything`, and an empty schedule has only those.
pub(crate) async fn follow(world: &mut World, steps: &[Step], anything: &[Step]) {
    let mut steps = steps.to_vec();
    let more = if steps.is_empty() { 20 } else { world.random.usize(..16).saturating_sub(10) };
    steps.extend((0..more).flat_map(|_| [anything[world.random.usize(..anything.len())], Wait(400)]));
    let master = world.served().await;
    let mut cast = world.all();
    cast.sort_by_key(|machine| *machine != master);
    for step in steps {
        take(world, &cast, step).await;
    }
    world.check_liveness().await;
}

/// Does what an operator would: ends every fault, and restarts the brokers that are down or have a failed disk.
pub(crate) async fn repair(world: &mut World) {
    note("repair".to_owned());
    world.net.heal();
    for machine in world.all() {
        if world.brokers().any(|(at, broker)| at == machine && broker.store.failure().is_some()) {
            world.cut_power(machine).await;
        }
        if world.machines[machine].hardware.lock().is_foreign {
            world.wipe(machine).await;
        }
        world.set_free_bytes(machine, 1 << 40);
        let mut hardware = world.machines[machine].hardware.lock();
        hardware.refuses_votes = false;
        hardware.sync_ms = 0;
    }

    for machine in &world.controllers {
        let mut hardware = machine.hardware.lock();
        hardware.refuses_votes = false;
        hardware.sync_ms = 0;
    }

    world.start_all();
    world.check_liveness().await;
}

fn targets(world: &mut World, cast: &[usize], who: Target) -> Vec<usize> {
    let epoch = |role| if let Role::Master { epoch, .. } = role { epoch } else { 0 };
    match who {
        Master | First | Second => vec![cast[(who as usize).min(cast.len() - 1)]],
        Elected => world.brokers().max_by_key(|(_, broker)| epoch(broker.role())).map(|it| it.0).into_iter().collect(),
        Any => vec![world.all()[0]],
        Spare => world.all().into_iter().filter(|it| world.can_lose_store(*it)).take(1).collect(),
        All => world.all(),
        Leader => world.leader().into_iter().collect(),
        Follower => world.all_controllers().into_iter().filter(|it| Some(*it) != world.leader()).take(1).collect(),
        AnyController => vec![FIRST_CONTROLLER + world.random.usize(..world.controllers.len())],
        Controllers => world.all_controllers(),
    }
}

pub(crate) async fn take(world: &mut World, cast: &[usize], step: Step) {
    note(format!("{step:?}"));
    match step {
        Wait(most) => sleep(ms(world.random.u64(..=most))).await,
        Served if cast.len() < 3 && world.controllers.is_empty() => sleep(ms(600)).await,
        Served => {
            world.check_liveness().await;
            world.served().await;
        }
        Live => world.check_liveness().await,
        RollOut => {
            for machine in world.all_controllers() {
                strike_controller(world, machine, Move(Controllers)).await;
                Box::pin(take(world, cast, Move(First))).await;
                let began = Instant::now();
                let count = world.ledger.lock().acks.len();
                world.until("the controller is ready", |world| world.is_ready(machine)).await;
                let has_paused = began.elapsed() > ms(5000) && world.ledger.lock().acks.len() < count + 10;
                assert!(!has_paused || world.controllers.len() == 1, "the rollout has taken the majority away");
            }
        }
        Synced => world.synced().await,
        ElectMaster(who) => {
            for machine in targets(world, cast, who) {
                world.elect_master(machine).await;
            }
        }
        ElectNewest => {
            let logs = world.voters().map(|(at, broker)| (broker.store.position(), broker.store.term().is_some(), at));
            let (.., newest) = logs.max_by_key(|(log, is_master, _)| (log.epoch, *is_master, log.end)).unwrap();
            let mut has_cleaned = false;
            for attempt in 0..20 {
                let response = world.elect_master(newest).await;
                let is_elected = response
                    .is_some_and(|it| it.is_success() || it.code == ResponseCode::CONTROLLER_MASTER_STILL_EXIST);
                // The brokers take a few seconds to report an election that came too early.
                sleep(ms(if is_elected { 4000 } else { 500 })).await;
                let says_clean =
                    world.ledger.lock().warnings.iter().any(|(_, line)| line.contains("cleanBrokerMetadata -l"));
                if says_clean && !has_cleaned && (is_elected || attempt >= 9) {
                    // For RocketMQ's only controller, that is the same as deleting its data.
                    world.wipe(FIRST_CONTROLLER).await;
                    world.start(FIRST_CONTROLLER);
                    sleep(ms(2000)).await;
                    has_cleaned = true;
                } else if is_elected {
                    break;
                }
            }
        }
        Deleted(who) => {
            let machines = targets(world, cast, who);
            let has_deleted = |world: &World| machines.iter().all(|at| world.broker(*at).store.log_min_offset() > 0);
            world.until("log files are deleted", has_deleted).await;
        }
        BacklogKept => {
            let start = world.ledger.lock().served_from;
            assert!(
                start == 0 || cast.len() < 3,
                "a message is lost: a master has served a log that starts at {start}"
            );
        }
        ConvertMode => world.convert_mode().await,
        Heal => world.net.heal(),
        BadNetwork => {
            let [delay_ms, loss_percent] = [[0, 20, 200], [1, 5, 20]].map(|it| world.random.choice(it).unwrap());
            *world.net.quality.lock() =
                Quality { delay_ms, loss_percent, bytes_per_ms: Some(125), ..Quality::default() };
        }
        Cut(from, to) => {
            for from in targets(world, cast, from) {
                for to in targets(world, cast, to) {
                    world.net.cut((from, to));
                }
            }
        }
        Start(who)
        | StartDoomed(who)
        | Kill(who)
        | Terminate(who)
        | PowerOff(who)
        | LoseUnsynced(who)
        | Wipe(who)
        | WipeStore(who)
        | LoseConfirmed(who)
        | WrongMtu(who)
        | CrowdDisk(who)
        | FreeDisk(who)
        | DeleteGroupFile(who)
        | TakeCopy(who)
        | RestoreCopy(who)
        | ForeignStore(who)
        | Stop(who, _)
        | StallLog(who, _)
        | HangSyncs(who)
        | HangWrites(who)
        | Move(who)
        | Isolate(who)
        | Reset(who)
        | SetClock(who)
        | FillDisk(who)
        | FailVotes(who)
        | SlowDisk(who, _)
        | FailDisk(who)
        | ExpireFiles(who) => {
            let machines = targets(world, cast, who);
            note(format!("  at {machines:?}"));
            for machine in machines {
                if machine < FIRST_CONTROLLER {
                    strike(world, machine, step).await;
                } else {
                    strike_controller(world, machine, step).await;
                }
            }
        }
    }
}

async fn strike(world: &mut World, machine: usize, step: Step) {
    let mut random = world.random.fork();
    let at = &world.machines[machine];
    let hardware = at.hardware.clone();
    let disk = at.disk.clone();

    match (step, at.process.as_ref().map(|process| process.broker.clone())) {
        (Start(_), _) => world.start(machine),
        (StartDoomed(_), None) => world.start_doomed(machine, random.usize(..40)),
        (Kill(_), _) => world.kill(machine).await,
        (PowerOff(_), _) => world.cut_power(machine).await,
        (LoseUnsynced(_), None) => world.lose_unsynced(machine),
        (Wipe(_), _) => world.wipe(machine).await,
        (TakeCopy(_), _) => world.take_copy(machine),
        (RestoreCopy(_), _) => world.restore_copy(machine).await,
        (ForeignStore(_), _) => world.give_foreign_store(machine).await,
        (WipeStore(_), _) => {
            world.kill(machine).await;
            world.machines[machine].disk = MemoryDisk::default();
        }
        (LoseConfirmed(_), None) => world.lose_confirmed(machine),
        (WrongMtu(_), _) => _ = world.net.wrong_mtus.lock().insert(machine),
        (CrowdDisk(_), Some(_)) => world.crowd_disk(machine),
        (FreeDisk(_), _) => world.set_free_bytes(machine, 1 << 40),
        (DeleteGroupFile(_), _) => {
            world.kill(machine).await;
            hardware.lock().saved = None;
        }
        (Terminate(_), Some(broker)) => {
            let is_clean = timeout(ms(1000), broker.elector.leave()).await.is_ok() && broker.store.close().is_ok();
            note(format!("  clean: {is_clean}"));
            world.kill(machine).await;
        }
        (Stop(_, most) | StallLog(_, most), _) => {
            let until = Instant::now() + ms(random.u64(..most));
            let mut hardware = hardware.lock();
            if let Stop(..) = step {
                hardware.stopped_until = Some(until);
            } else {
                hardware.stalled_until = Some(until);
            }
            if !world.controllers.is_empty() {
                world.net.hold_replication(machine, until);
            }
        }
        (HangSyncs(_) | HangWrites(_), _) => {
            let until = Instant::now() + HANG;
            let mut hardware = hardware.lock();
            hardware.hang = Some(Instant::now()..until);
            if let HangWrites(_) = step {
                hardware.stalled_until = Some(until);
                world.net.hold_replication(machine, until);
            }
        }
        (Move(_), _) => {
            world.kill(machine).await;
            // Another spelling of the machine's number.
            world.settings(machine).options.broker_address.insert("host".len(), '0');
            world.start(machine);
        }
        (Isolate(_), _) => world.isolate(machine),
        (Reset(_), _) => world.net.reset(machine),
        (SetClock(_), Some(broker)) => broker.clock.advance(random.i64(-3_600_000..3_600_000)),
        (FillDisk(_), Some(_)) => world.set_free_bytes(machine, 0),
        (FailVotes(_), _) => hardware.lock().refuses_votes = true,
        (SlowDisk(_, most), _) => hardware.lock().sync_ms = random.u64(..most),
        (FailDisk(_), _) => {
            disk.fail_next(if random.bool() { Fault::Sync } else { Fault::Write { after: 50 } });
            // The fault must occur before the repair.
            sleep(ms(300)).await;
        }
        (ExpireFiles(_), Some(broker)) => {
            world.has_expired_files = true;
            for path in disk.files().keys() {
                disk.set_modified(path, 0);
            }
            broker.store.delete_expired_files();
        }
        // The step needs a running process.
        _ => {}
    }
}

async fn strike_controller(world: &mut World, machine: usize, step: Step) {
    let mut random = world.random.fork();
    let hardware = world.controller(machine).hardware.clone();
    match step {
        Start(_) => world.start(machine),
        Kill(_) => world.kill(machine).await,
        Terminate(_) => world.stop_controller(machine).await,
        Wipe(_) => world.wipe(machine).await,
        Stop(_, most) => hardware.lock().stopped_until = Some(Instant::now() + ms(random.u64(..most))),
        HangSyncs(_) => hardware.lock().hang = Some(Instant::now()..Instant::now() + HANG),
        Move(_) => {
            world.stop_controller(machine).await;
            world.net.stale_names.lock().insert(machine, Instant::now() + STALE_NAME);
            world.start(machine);
        }
        Isolate(_) => world.isolate(machine),
        Reset(_) => world.net.reset(machine),
        FailVotes(_) => hardware.lock().refuses_votes = true,
        SlowDisk(_, most) => hardware.lock().sync_ms = random.u64(..most),
        _ => unreachable!("{step:?} does not apply to a controller"),
    }
}
