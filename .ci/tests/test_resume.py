"""Runs the runner on a small suite, to test its levels and `--resume`."""

import os
import signal
import subprocess
import sys

import psutil
import pytest
from launcher import until
from runner import ROOT

# A file `JOB.fails` or `JOB.hangs` makes the job do so, after it has passed one case.
SUITE = """
import pytest
from pathlib import Path
from runner.linters import download

def variant(name, **plan):
    return pytest.param(name, marks=pytest.mark.job(cores=1, minutes=1, **plan))

@pytest.mark.parametrize("name", [
    variant("build", level="gate", stage="build"),
    variant("lint", level="gate", stage="lint"),
    variant("slow", needs=["step[build]"]),
])
def test_step(job, name):
    '''Does what the files say.'''
    job.result.passed += 1
    Path(f"{name}.ran").touch()
    assert not Path(f"{name}.fails").exists()
    if Path(f"{name}.hangs").exists():
        job.start("hang", "sleep", 1000)
        download(["sh", "-c", 'touch "$0"; sleep 1000', Path("hanging").absolute()], job.directory / "download.out")
"""


class Runner:
    def __init__(self, directory):
        self.directory = directory
        (directory / "suites").mkdir()
        (directory / "suites/test_steps.py").write_text(SUITE)

    def start(self, *options):
        for marker in self.directory.glob("*.ran"):
            marker.unlink()
        env = os.environ | {"RAPTORMQ_CI_CACHE": str(self.directory), "PYTHONPATH": str(ROOT / ".ci")}
        command = [sys.executable, "-m", "runner", *options]
        return subprocess.Popen(command, cwd=self.directory, env=env, stdout=subprocess.PIPE, text=True, start_new_session=True)

    def run(self, *options):
        """Returns the exit status, the jobs that ran, and the last line."""
        process = self.start(*options)
        last = process.communicate()[0].strip().rpartition("\n")[2]
        return process.returncode, sorted(marker.stem for marker in self.directory.glob("*.ran")), last


def test_resume_repeats_only_what_has_not_passed(tmp_path):
    runner = Runner(tmp_path)
    assert runner.run("--full", "--resume") == (1, [], ""), "there is no run yet"
    (tmp_path / "build.fails").touch()
    assert runner.run("--full") == (1, ["build", "lint"], "2 passed, 1 failed")
    (tmp_path / "build.fails").unlink()
    assert runner.run() == (0, ["build", "lint"], "2 passed, 0 failed")
    assert runner.run("--only=step[slow]") == (0, ["build", "slow"], "2 passed, 0 failed")
    assert runner.run("--full", "--resume") == (0, ["build", "slow"], "3 passed, 0 failed")
    assert runner.run("--full", "--resume", "--only=step[lint]") == (0, ["lint"], "3 passed, 0 failed")
    assert runner.run("--full", "--resume") == (1, [], ""), "a run of no job must not pass"


@pytest.mark.parametrize(("send", "number"), [(os.killpg, signal.SIGINT), (os.kill, signal.SIGKILL)])
def test_an_interrupted_run_leaves_no_process_and_can_be_resumed(tmp_path, send, number):
    runner = Runner(tmp_path)
    (tmp_path / "slow.hangs").touch()
    with runner.start("--full") as interrupted:
        until("the job hangs", (tmp_path / "hanging").exists)
        children = psutil.Process(interrupted.pid).children(recursive=True)
        send(interrupted.pid, number)
    until("its processes end", lambda: not any(child.is_running() for child in children))
    (tmp_path / "slow.hangs").unlink()
    assert runner.run("--full", "--resume") == (0, ["build", "slow"], "3 passed, 0 failed")
