"""Short runs, with fixed seeds, of the tests that `cargo xtask campaign` runs for long and with new seeds."""

import pytest
from runner import IS_LONG, TARGET, libtest
from runner.result import Failure

# xtask's exit status after a timeout or a setup failure, if it found no violation.
EX_TEMPFAIL = 75
CYCLES = {"kill": 10, "power": 1}
# Presets of the randomized cluster test. Their seeds are in xtask/src/harness/schedule.rs, beside a test of their coverage.
PRESETS = ["schedules", "failover", "controller", "degraded", "pair", "cluster"]
# Inputs for each fuzz target: fewer where each input is decompressed, or written to files.
INPUTS = {"frame json_header binary_header body batch condition record": 20_000, "grpc": 5000, "replication rocksdb": 2000}


@pytest.mark.job(cores=0.8, minutes=1.5, needs=["build", "release"])
@pytest.mark.parametrize("kind", CYCLES)
def test_crashes(job, kind):
    xtask = job.run(kind, TARGET / "debug/xtask", kind, "--cycles", CYCLES[kind], "--seed", 1)
    job.check(xtask.status == 0, Failure(xtask.ending(), is_final=xtask.status != EX_TEMPFAIL))


@pytest.mark.job(cores=0.2, minutes=4, needs=["build", "release"])
@pytest.mark.parametrize("preset", PRESETS)
def test_schedules(job, preset):
    xtask = job.run(preset, TARGET / "debug/xtask", preset, "--fixed-seeds")
    job.check(xtask.status == 0, Failure(xtask.ending(), is_final=xtask.status != EX_TEMPFAIL))


@pytest.mark.job(cores=0.5, minutes=0.5, needs=["build"], has_long_form=True)
def test_crowd(job):
    command = ["cargo", "test", "--workspace", "--test", "cluster", "--", *(job.cases or ["crowd::"])]
    libtest.count(job, job.start("cargo", *command, RAPTORMQ_CROWD_SECONDS=120 if IS_LONG else 20))


@pytest.mark.job(cores=0, minutes=25, is_long_only=True)
def test_fuzz(job):
    """Most of its time is the instrumented build. `workspace` runs the same targets on fixed mutations of their seeds."""
    for targets, runs in INPUTS.items():
        job.succeeds(job.start("fuzz", "nice", "-n15", "fuzz/run.sh", 0, *targets.split(), FUZZ_SEED=1, FUZZ_RUNS=runs))
