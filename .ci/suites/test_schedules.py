"""Fixed seeds of what `cargo xtask campaign` runs for long and with new ones."""

import pytest
from runner import TARGET, libtest
from runner.result import Failure

# xtask's status when a wait ran out and nothing was wrong.
EX_TEMPFAIL = 75
CYCLES = {"kill": 10, "power": 1}
# By preset of the randomized cluster test: the first seed, and how many follow from it. Chosen to cover most events.
# Seed 37 of "failover" has members with haTlsMode=enforcing.
SCHEDULES = {"schedules": (26, 4), "failover": (31, 7), "pair": (6, 2), "cluster": (1, 1)}
# By fuzz target: fewer where each input is decompressed, or opens two stores.
INPUTS = {"frame json_header binary_header body batch condition": 50_000, "record": 20_000, "replication": 2000}


@pytest.mark.job(cores=0.8, minutes=1.5, needs=["build", "release"])
@pytest.mark.parametrize("kind", CYCLES)
def test_crashes(job, kind):
    xtask = job.run(kind, TARGET / "debug/xtask", kind, "--cycles", CYCLES[kind], "--seed", 1)
    job.check(xtask.status == 0, Failure(xtask.ending(), is_final=xtask.status != EX_TEMPFAIL))


@pytest.mark.job(cores=0.2, minutes=4, needs=["build", "release"])
@pytest.mark.parametrize("preset", SCHEDULES)
def test_schedules(job, preset):
    seed, count = SCHEDULES[preset]
    xtask = job.run(preset, TARGET / "debug/xtask", preset, "--cycles", count, "--jobs", min(count, 4), "--seed", seed)
    job.check(xtask.status == 0, Failure(xtask.ending(), is_final=xtask.status != EX_TEMPFAIL))


@pytest.mark.job(cores=0.5, minutes=2.2, needs=["build"])
def test_crowd(job):
    command = ["cargo", "test", "--workspace", "--test", "cluster", "--", *(job.cases or ["crowd::"])]
    libtest.count(job, job.start("cargo", *command, RAPTORMQ_CROWD_SECONDS=120))


@pytest.mark.job(cores=0, minutes=20)
def test_fuzz(job):
    for targets, runs in INPUTS.items():
        job.succeeds(job.start("fuzz", "nice", "-n5", "fuzz/run.sh", 0, *targets.split(), FUZZ_SEED=1, FUZZ_RUNS=runs))
