"""Runs the jobs in parallel, retries the retryable failures one at a time, and prints the report."""

import argparse
import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

from runner import CACHE
from runner.report import report, times_table
from runner.result import Result, after_retry

LOGS = CACHE / "last"
# A run with more flaky jobs than this fails.
FLAKY_MAX = 3
PYTEST = [sys.executable, "-m", "pytest", "-p", "runner.plugin", "-q", "suites"]


def main() -> int:
    parser = argparse.ArgumentParser(prog=".ci/run")
    parser.add_argument("--list", action="store_true", help="list the jobs without running them")
    parser.add_argument("--only", action="append", default=[], metavar="JOB[:CASE,...]", help="such as kit or 'kit[go]:orderly'")
    parser.add_argument("-m", metavar="MARK", default="", help="interop: only the jobs with a foreign program")
    parser.add_argument("--long", action="store_true", help="run the long forms, which `cargo xtask campaign` includes")
    parser.add_argument("--times", type=int, default=1, metavar="N", help="run up to N times, until a run fails")
    parser.add_argument("--stalls", action="store_true", help="pause each job's processes for 0.5 to 3 s at random moments")
    arguments = parser.parse_args()
    if arguments.long:
        os.environ["RAPTORMQ_LONG"] = "1"
    options = [*(f"--only={job}" for job in arguments.only), f"--marked={arguments.m}", *["--stalls"] * arguments.stalls]
    if arguments.list:
        print("\n".join(jobs(options)))
        return 0
    return 0 if all(passes(options) for _ in range(arguments.times)) else 1


def passes(options: list[str]) -> bool:
    started = time.monotonic()
    shutil.rmtree(LOGS, ignore_errors=True)
    results = run(options, LOGS)
    (LOGS / "times.tsv").write_text(times_table(list(results.values())))
    retryable = [result for result in results.values() if result.may_be_retried()]
    if len(retryable) > FLAKY_MAX:
        print(f"not retrying: {len(retryable)} jobs failed, and at most {FLAKY_MAX} may be flaky", flush=True)
        retryable = []
    for number, first in enumerate(retryable, 1):
        print(f"retrying alone: {first.selector()}", flush=True)
        second = run([f"--only={first.selector()}"], LOGS / f"retry-{number}")[first.job]
        results[first.job] = after_retry(first, second)
    print(report(list(results.values()), f"{(time.monotonic() - started) / 60:.1f} minutes; logs in {LOGS}"), flush=True)
    return not any(result.failures for result in results.values())


def jobs(options: list[str]) -> list[str]:
    listed = subprocess.run([*PYTEST, "--collect-only", *options], stdout=subprocess.PIPE, text=True)
    if listed.returncode != 0:
        sys.exit(listed.stdout)
    return re.findall(r"::test_(\S+)", listed.stdout)


def run(options: list[str], logs: Path) -> dict[str, Result]:
    names = jobs(options)
    logs.mkdir(parents=True)
    with open(logs / "pytest.log", "w") as log:
        subprocess.run([*PYTEST, "--capture=no", f"--logs={logs}", *options], stdout=log, stderr=sys.stdout)
    return {name: Result.load(logs, name) for name in names}


sys.exit(main())
