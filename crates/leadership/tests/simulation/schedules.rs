//! The schedules, and how a seed plays one.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use crate::broker::Standing::{Behind, Diverged};
use crate::operator::Operator;
use crate::operator::Procedure::{Cancel, Detach, Failover, Switch};
use crate::setup::{Defect, Mode, Needs, Setup};
use crate::steps::Director;
use crate::steps::Step::{self, *};
use crate::steps::Target::*;
use crate::trace::{self, note};
use crate::world::{Group, World};
use crate::{checks, executor};

const ONE_SIDE: Needs = Needs {
    modes: &[Mode::Configured, Mode::Controller, Mode::DLedger],
    standbys: false,
    foreign_group: false,
    async_flush: false,
};
const CONFIGURED: Needs = Needs { modes: &[Mode::Configured], ..ONE_SIDE };
const UNFLUSHED: Needs = Needs { async_flush: true, ..CONFIGURED };
const TWO_SIDES: Needs = Needs { modes: &[Mode::Configured, Mode::Controller], standbys: true, ..ONE_SIDE };
const TWO_CONTROLLED_SIDES: Needs = Needs { modes: &[Mode::Controller], ..TWO_SIDES };
const TWO_GROUPS: Needs = Needs { foreign_group: true, ..TWO_SIDES };
const EVERYTHING: Needs = Needs { modes: ONE_SIDE.modes, ..TWO_GROUPS };

/// Each schedule continues with a few random steps for some seeds. An empty one has only those.
#[rustfmt::skip]
pub(crate) const SCHEDULES: &[(&str, Needs, &[Step])] = &[
    ("anything on one side", ONE_SIDE, &[]),
    ("anything with configured roles", CONFIGURED, &[]),
    ("anything on two sides", TWO_SIDES, &[]),
    ("anything", EVERYTHING, &[]),
    ("master cut off", ONE_SIDE, &[Isolate(Master), Wait(3000), Promote, Wait(8000)]),
    ("master paused", ONE_SIDE, &[Pause(Master, 6000), Wait(1500), Promote, Wait(6000)]),
    ("master lost", ONE_SIDE, &[CutPower(Master), Wait(1000), Promote, Wait(3000), StartAll, Wait(2000)]),
    ("master loses its tail", UNFLUSHED, &[CutPower(Master), Wait(500), StartAll, Wait(2000)]),
    ("tail lost beside a silent slave", UNFLUSHED, &[CutPower(Master), Isolate(Slave), StartAll, Wait(6000)]),
    ("slave started as master", CONFIGURED, &[Isolate(Slave), StartAsMaster(Same), Wait(5000), Heal, Wait(3000)]),
    ("switch canceled", TWO_SIDES, &[
        AnyFault, Settle, Begin(Switch), Wait(300), Interrupt, Wait(500), Repeat(Cancel), AwaitCommand,
    ]),
    ("switch repeated", TWO_SIDES, &[Begin(Switch), Wait(300), Repeat(Switch), Wait(3000), Begin(Switch), Wait(2000)]),
    ("switch without controllers", TWO_CONTROLLED_SIDES, &[KillControllers, Settle, Begin(Switch), AwaitCommand]),
    ("switch after faults", TWO_SIDES, &[AnyFault, AnyFault, Settle, Begin(Switch), AwaitCommand]),
    ("switch abandoned", TWO_SIDES, &[AnyFault, Settle, Begin(Switch), Wait(300), Abandon]),
    ("fault during a switch", TWO_SIDES, &[Begin(Switch), Wait(300), AnyFault, Wait(300), AnyFault, AwaitCommand]),
    ("fault during a cancel", TWO_SIDES, &[
        Begin(Switch), Wait(300), Repeat(Cancel), Wait(300), AnyFault, Wait(1000), Repeat(Switch), AwaitCommand,
    ]),
    ("side cut off", TWO_SIDES, &[IsolateActiveSide, Wait(2000), Begin(Failover), Wait(12_000)]),
    ("side lost", TWO_SIDES, &[KillActiveSide, Begin(Failover), Wait(4000), CutSides, StartAll, Wait(5000)]),
    ("store replaced", EVERYTHING, &[Wipe(Any), AnyFault, Wait(2000)]),
    ("drill", TWO_SIDES, &[Begin(Detach), Wait(5000)]),
    ("master's peer mistyped", TWO_GROUPS, &[MistypePeer(Master), Wait(4000)]),
    ("standby's peer mistyped", TWO_GROUPS, &[MistypePeer(Standby), Wait(4000)]),
    ("foreign group's mistakes", EVERYTHING, &[MistypePeer(ForeignBroker), Wait(4000), MistypeNameServer, Wait(3000)]),
];

/// The steps from which the random ones are chosen.
#[rustfmt::skip]
const ON_ONE_SIDE: &[Step] = &[
    Kill(Any), Kill(Master), CutPower(Master), Restart(Any), Pause(Any, 3000), Pause(Master, 8000), Wipe(Any),
    KillNameServer, RestartNameServer, KillAnyControllers, StartAll, StartAll, StartAll,
    Isolate(Master), Isolate(Any), CutLink(Any), CutLink(Master), CutFromNameServers(Any), Heal, Heal, Heal,
    BucketObjects(Master, Behind), BucketObjects(Master, Diverged),
    Promote, Promote, SwapRoles, StartAsMaster(Slave),
];

#[rustfmt::skip]
const ON_TWO_SIDES: &[Step] = &[
    CutSides, IsolateActiveSide, KillActiveSide, Begin(Switch), Begin(Switch), Begin(Switch), Begin(Failover),
    Begin(Failover), Begin(Detach), Repeat(Switch), Repeat(Cancel), Interrupt,
];

const WITH_FOREIGN_GROUP: &[Step] =
    &[MistypePeer(Any), MistypePeer(Any), MistypePeer(ForeignBroker), MistypeNameServer, CorrectMistakes];

/// The outcome of a run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Transcript {
    pub(crate) lines: Vec<String>,
    pub(crate) failure: Option<String>,
    /// Differs between two runs that have differed anywhere, almost always.
    wakeup_count: u64,
}

/// The seed selects the schedule, the setup, and all timing.
pub(crate) fn play(seed: u64, defect: Option<Defect>) -> Transcript {
    let (name, needs, steps) = SCHEDULES[seed as usize % SCHEDULES.len()];
    let mut random = fastrand::Rng::with_seed(seed);
    let setup = Setup::choose(&mut random, needs, defect);
    let mut steps = [steps, &random_steps(&mut random, &setup, steps.is_empty())].concat();
    for step in steps.iter_mut().filter(|step| matches!(step, AnyFault)) {
        *step = ON_ONE_SIDE[random.usize(..ON_ONE_SIDE.len())];
    }

    let world = Rc::new(World::new(setup, random));
    let operator = Rc::new(Operator::new(world.clone()));
    let running = run(operator.clone(), name, steps);
    let outcome = catch_unwind(AssertUnwindSafe(|| executor::run(running)));

    operator.interrupt();
    world.kill_all();
    let failure = outcome.err().map(|panic| match panic.downcast::<String>() {
        Ok(text) => *text,
        Err(panic) => panic.downcast_ref::<&str>().copied().unwrap_or_default().to_owned(),
    });
    Transcript { lines: trace::take(), failure, wakeup_count: executor::reset() }
}

fn random_steps(random: &mut fastrand::Rng, setup: &Setup, is_only_random: bool) -> Vec<Step> {
    let mut choices = ON_ONE_SIDE.to_vec();
    if setup.standby_count > 0 {
        choices.extend(ON_TWO_SIDES);
    }
    if setup.has_foreign_group {
        choices.extend(WITH_FOREIGN_GROUP.repeat(2));
    }

    let count = if is_only_random { random.usize(3..=12) } else { random.usize(..8).saturating_sub(3) };
    let mut steps = Vec::new();
    for _ in 0..count {
        steps.push(choices[random.usize(..choices.len())]);
        steps.push(Wait([100, 500, 2000, 6000][random.usize(..4)]));
    }
    steps
}

async fn run(operator: Rc<Operator>, name: &str, steps: Vec<Step>) {
    let world = &operator.world;
    note!("{name}: {:?}", world.setup);
    world.start_all();
    checks::until_healthy(world, Group::Own).await;
    if world.setup.has_foreign_group {
        checks::until_healthy(world, Group::Foreign).await;
    }
    // The first record is flushed, so no power loss leaves an empty log.
    executor::sleep(1000).await;

    let mut director = Director::new(operator.clone());
    for step in steps {
        director.take(step).await;
    }
    director.repair().await;
    checks::after_healing(&operator).await;
}
