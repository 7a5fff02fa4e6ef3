"""Selects the jobs, runs them, retries the retryable failures one at a time, and prints the report."""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from runner import CACHE, ROOT
from runner.catalog import PYTEST, Catalog
from runner.plan import Level, Plans, named, with_prerequisites
from runner.report import report, revisions, times_table, underdeclared
from runner.result import Result, after_retry

# A run with more flaky jobs than this fails.
FLAKY_MAX = 3
# What a run tests. All clones share the directory of the results.
SUBJECT = os.environ.get("RAPTORMQ_BIN", "a build") + f" in {ROOT}"
COMMANDS = {"gate": ".ci/run", "full": ".ci/run --full", "campaign": ".ci/run --long"}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=".ci/run", description="Runs the gate. See docs/internals/testing.md.")
    levels = parser.add_mutually_exclusive_group()
    levels.add_argument("--full", action="store_true", help="run the gate's jobs and the slower ones, with a release build")
    levels.add_argument("--long", action="store_true", help="run the jobs of `cargo xtask campaign`")
    parser.add_argument("--resume", action="store_true", help="repeat what the level's last run has not passed, and --only")
    parser.add_argument("--list", action="store_true", help="describe the jobs without running them")
    parser.add_argument("--only", action="append", default=[], metavar="JOB[:CASE,...]", help="such as kit or 'kit[go]:orderly'")
    parser.add_argument("-m", choices=["interop"], help="only the jobs with a foreign program; implies --full")
    parser.add_argument("--times", type=int, default=1, metavar="N", help="run up to N times, until a run fails")
    parser.add_argument("--stalls", action="store_true", help="pause each job's processes for 0.5 to 3 s at random moments")
    arguments = parser.parse_args()
    if arguments.times < 1:
        parser.error("--times must be at least 1")
    if arguments.resume and (arguments.m or arguments.times > 1 or any(":" in job for job in arguments.only)):
        parser.error("--resume completes a whole run, so it cannot be combined with -m, --times or single cases")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    level: Level = "campaign" if arguments.long else "full" if arguments.full or arguments.m else "gate"
    catalog = catalog_at(level)
    requested = requested_jobs(catalog.plans, arguments.only)
    if level == "gate" and not arguments.resume and any(catalog.plans[job].level != "gate" for job in requested):
        level, catalog = "full", catalog_at("full")
    whole = [job for job, plan in catalog.plans.items() if plan.runs_in(level) or (arguments.list and level == "gate")]
    jobs = [job for job in requested or whole if not arguments.m or catalog.has_mark(job, arguments.m)]
    if not jobs:
        sys.exit(f"-m {arguments.m}: none of these jobs has that mark")
    if arguments.list:
        print(catalog.describe(jobs))
        return 0

    # Trying out some jobs leaves the results of the whole run in place, for --resume.
    is_partial = (requested or arguments.m) and not arguments.resume
    run = Run(catalog.plans, COMMANDS[level], CACHE / "logs" / ("only" if is_partial else level), arguments.stalls)
    if arguments.resume:
        if foreign := requested.keys() - set(whole):
            sys.exit(f"--resume: `{run.command}` does not include {', '.join(sorted(foreign))}; see `.ci/run --list`")
        return 0 if run.resumes(whole, list(requested)) else 1
    for _ in range(arguments.times):
        run.begin()
        if not run.passes([requested.get(job, job) for job in jobs], jobs):
            return 1
    return 0


def catalog_at(level: Level) -> Catalog:
    """Also sets the variables that tell the suites and their programs the level."""
    for variable, is_set in {"RAPTORMQ_FULL": level != "gate", "RAPTORMQ_LONG": level == "campaign"}.items():
        os.environ.pop(variable, None)
        if is_set:
            os.environ[variable] = "1"
    return Catalog()


def requested_jobs(plans: Plans, words: list[str]) -> dict[str, str]:
    """The jobs of `--only`, each with its selector, which includes the cases."""
    requested: dict[str, str] = {}
    for name, colon, cases in (word.partition(":") for word in words):
        if not (jobs := named(plans, name)):
            sys.exit(f"--only {name}: no such job; see `.ci/run --list`")
        if repeated := requested.keys() & jobs:
            sys.exit(f"--only names {min(repeated)} twice; separate its cases with commas")
        requested |= {job: job + colon + cases for job in jobs}
    return requested


def current_revision() -> str:
    describe = ["git", "-c", f"safe.directory={ROOT}", "describe", "--always", "--dirty"]
    return subprocess.check_output(describe, cwd=ROOT, text=True).strip()


@dataclass
class Run:
    plans: Plans
    command: str
    logs: Path
    has_stalls: bool

    def begin(self) -> None:
        shutil.rmtree(self.logs, ignore_errors=True)
        self.logs.mkdir(parents=True)
        (self.logs / "subject").write_text(SUBJECT)

    def resumes(self, jobs: list[str], requested: list[str]) -> bool:
        """Runs the requested jobs, and those that have not passed at their first attempt."""
        subject = self.logs / "subject"
        if not subject.exists() or subject.read_text() != SUBJECT:
            sys.exit(f"--resume: {self.logs} has no run of {SUBJECT}; start one with `{self.command}`")
        saved = [Result.load(self.logs, job) for job in jobs]
        left = [result.job for result in saved if result.job in requested or result.flaky or not result.has_passed()]
        if not left:
            sys.exit(f"--resume: the last run has passed ({revisions(saved)}); add --only JOB, or start a new run")
        print(f"resuming at {current_revision()}: {len(left)} of {len(jobs)} jobs are left", flush=True)
        return self.passes(left, jobs)

    def passes(self, selectors: list[str], reported: list[str]) -> bool:
        """Runs `selectors`. The other jobs of `reported` keep their saved results."""
        started = time.monotonic()
        self._execute(selectors, self.logs, self.has_stalls)
        results = [Result.load(self.logs, job) for job in sorted(with_prerequisites(self.plans, reported))]
        (self.logs / "times.tsv").write_text(times_table(results))
        if (count := sum(result.may_be_retried() for result in results)) > FLAKY_MAX:
            print(f"not retrying: {count} jobs failed, and at most {FLAKY_MAX} may be flaky", flush=True)
        else:
            results = [self._retry(result) if result.may_be_retried() else result for result in results]
        footer = [*underdeclared(results, self.plans), f"{(time.monotonic() - started) / 60:.1f} minutes; logs in {self.logs}"]
        print(report(results, "\n".join(footer), self.command), flush=True)
        return all(result.has_passed() for result in results)

    def _retry(self, first: Result) -> Result:
        print(f"retrying alone: {first.selector()}", flush=True)
        logs = self.logs / f"retry-{Path(first.logs).name}"
        self._execute([first.selector()], logs, has_stalls=False)
        result = after_retry(first, Result.load(logs, first.job))
        result.save(self.logs)
        return result

    def _execute(self, selectors: list[str], logs: Path, has_stalls: bool) -> None:
        """Prerequisites always run, so that a job never tests a stale build."""
        logs.mkdir(parents=True, exist_ok=True)
        for job in with_prerequisites(self.plans, (selector.partition(":")[0] for selector in selectors)):
            Result.discard(logs, job)
        options = [f"--logs={logs}", f"--revision={current_revision()}", *["--stalls"] * has_stalls]
        options += [f"--job={selector}" for selector in selectors]
        with open(logs / "pytest.log", "a") as log:
            subprocess.run([*PYTEST, "--capture=no", *options], stdout=log, stderr=sys.stdout)


signal.signal(signal.SIGINT, signal.SIG_DFL)
sys.exit(main())
