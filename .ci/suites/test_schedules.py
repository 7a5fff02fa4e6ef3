"""Short runs, with fixed seeds, of the tests that `cargo xtask campaign` runs for long and with new seeds."""

import json

import pytest
from runner import IS_FULL, IS_LONG, RAPTORMQ, ROOT, TARGET, libtest
from runner.linters import download
from runner.plan import ALL_CORES, variants
from runner.result import Failure

XTASK = TARGET / "debug/xtask"
# xtask's exit status after a timeout or a setup failure, if it found no violation.
EX_TEMPFAIL = 75
CYCLES = {"kill": 10, "power": 1}
# The seeds of each preset of the randomized cluster test. A test of xtask checks what they cover.
SEEDS = json.loads((ROOT / "xtask/seeds.json").read_text())
MISHAP_SEEDS = SEEDS.pop("mishaps")
UPGRADE_SEEDS = SEEDS.pop("upgrade")
JAVA_SEEDS = SEEDS.pop("java")
GATE_SCHEDULES = [f"{preset}-{SEEDS[preset][0]}" for preset in ["pair", "failover", "controller"]]
OTHER_SCHEDULES = sorted({f"{preset}-{seed}" for preset in SEEDS for seed in SEEDS[preset]} - set(GATE_SCHEDULES))
# Inputs for each fuzz target: fewer where each input is decompressed, or written to files.
INPUTS = {"frame json_header binary_header body batch condition record": 20_000, "grpc": 5000, "replication rocksdb": 2000}


def xtask(job, task, seed, cycles=1):
    process = job.run(task, XTASK, task, "--cycles", cycles, "--seed", seed)
    job.check(process.status == 0, Failure(process.ending(), is_final=process.status != EX_TEMPFAIL))


@pytest.mark.job(cores=0.8, minutes=1.5, needs=["build", "binary"])
@pytest.mark.parametrize("kind", variants(gate=["kill"], full=["power"]))
def test_crashes(job, kind):
    """Kills and power loss lose no acknowledged message at a single broker."""
    xtask(job, kind, 1, CYCLES[kind])


# An unoptimized server takes several times as much CPU.
@pytest.mark.job(cores=0.1 if IS_FULL else 0.3, minutes=2, needs=["build", "binary"])
@pytest.mark.parametrize("schedule", variants(gate=GATE_SCHEDULES, full=OTHER_SCHEDULES))
def test_schedules(job, schedule):
    """A preset of the randomized cluster test finds no violation with a fixed seed."""
    xtask(job, *schedule.split("-"))


@pytest.mark.job(cores=0.1, minutes=2, needs=["build", "binary"])
@pytest.mark.parametrize("seed", MISHAP_SEEDS)
def test_mishaps(job, seed):
    """A cluster survives a procedure of the manual in which one thing goes wrong."""
    xtask(job, "mishaps", seed)


@pytest.mark.job(cores=0.4, minutes=3, needs=["build", "binary", "kits"])
@pytest.mark.parametrize("seed", JAVA_SEEDS)
def test_java_schedules(job, seed):
    """Java consumers of 4.9 and 5.x get each message that their members keep wanting, through deployments and faults."""
    xtask(job, "java", seed)


@pytest.mark.job(cores=ALL_CORES, minutes=10, needs=["build", "binary"], stage="build")
def test_last_release(job):
    """Builds the last release, unless RAPTORMQ_OLD_BIN is set."""
    # Without a schedule, the task only builds the old binary. Its dependencies may need a download.
    download(["env", f"RAPTORMQ_BIN={RAPTORMQ}", str(XTASK), "upgrade", "--cycles=0"], job.directory / "build.out")
    job.result.passed += 1


@pytest.mark.job(cores=0.2, minutes=8, needs=["last_release"])
@pytest.mark.parametrize("seed", UPGRADE_SEEDS)
def test_upgrade(job, seed):
    """A rolling upgrade from the last release loses nothing, in each replication mode, also with passwords and standbys."""
    xtask(job, "upgrade", seed)


@pytest.mark.job(cores=1.2, minutes=0.5, needs=["build"], has_long_form=True)
def test_crowd(job):
    """While consumers join and leave for 20 s, nothing is lost and no queue is held by two. Long form: 120 s."""
    command = ["cargo", "test", "--workspace", "--test", "cluster", "--", *(job.cases or ["crowd::"])]
    libtest.count(job, job.start("cargo", *command, RAPTORMQ_CROWD_SECONDS=120 if IS_LONG else 20))


@pytest.mark.job(cores=ALL_CORES, minutes=10, level="campaign", stage="lint")
def test_fuzz(job):
    """No decoder panics on libFuzzer's inputs of a fixed seed.

    Most of its time is the instrumented build. `workspace` runs the same targets on fixed mutations of their seeds.
    """
    for targets, runs in INPUTS.items():
        job.succeeds(job.start("fuzz", "fuzz/run.sh", 0, *targets.split(), FUZZ_SEED=1, FUZZ_RUNS=runs))
