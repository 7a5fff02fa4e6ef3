"""The pytest plugin that turns tests into jobs: selects and orders them, provides the `job` fixture, and saves results."""

import os
import re
import sys
import time
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass, field
from multiprocessing.context import ForkProcess
from pathlib import Path

import pytest

from runner import IS_LONG, pool
from runner.job import Job
from runner.result import Failure, Result
from runner.stalls import Stalls

# These jobs start first, in this order. Then come those that do not need the release build, then the rest, longest first.
FIRST = ["build", "kits", "release", "workspace"]
JOB = pytest.StashKey[Job]()


@dataclass
class Plan:
    """The arguments of `pytest.mark.job`."""

    cores: float
    minutes: float
    needs: list[str] = field(default_factory=list)
    on_request: bool = False
    # `--long` runs the jobs with either of these. The first kind does more then, and the second kind is otherwise left out.
    has_long_form: bool = False
    is_long_only: bool = False

    def is_selected(self, is_long: bool) -> bool:
        """Whether the job is part of a run without `--only`."""
        if self.on_request:
            return False
        return self.has_long_form or self.is_long_only if is_long else not self.is_long_only


def variants(*values: str, long_only: Sequence[str]) -> list[object]:
    """The values for `pytest.mark.parametrize`, of which some run only with `--long`."""
    return [*values, *(pytest.param(value, marks=pytest.mark.job(is_long_only=True)) for value in long_only)]


def plan(item: pytest.Item) -> Plan:
    marks = reversed(list(item.iter_markers("job")))
    return Plan(**{key: value for mark in marks for key, value in mark.kwargs.items()})


def name(item: pytest.Item) -> str:
    return item.name.removeprefix("test_")


def requested_jobs(config: pytest.Config) -> dict[str, str]:
    """The jobs of `--only`, each with its cases."""
    return {job: cases for job, _, cases in (word.partition(":") for word in config.option.only)}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--only", action="append", default=[])
    parser.addoption("--marked", default="")
    parser.addoption("--stalls", action="store_true")
    parser.addoption("--logs")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    chosen = [] if config.option.only else [item for item in items if plan(item).is_selected(IS_LONG)]
    for job in requested_jobs(config):
        named = [item for item in items if job in (name(item), name(item).partition("[")[0])]
        matches = [item for item in named if not plan(item).on_request] or named
        if not matches:
            raise pytest.UsageError(f"--only {job}: no such job; the jobs are {', '.join(map(name, items))}")
        chosen += matches
    chosen = [item for item in chosen if not config.option.marked or item.get_closest_marker(config.option.marked)]
    names = {job for item in chosen for job in [name(item), *plan(item).needs]}
    items[:] = [item for item in items if name(item) in names]
    items.sort(key=lambda item: ([*FIRST, name(item)].index(name(item)), "release" in plan(item).needs, -plan(item).minutes))
    for item in items:
        item.add_marker(pytest.mark.timeout(60 * (10 + (6 if IS_LONG else 3) * plan(item).minutes)))


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> bool | None:
    """Forks one worker per job, so that the suites are imported only once. `pool` decides when each job starts."""
    if session.testsfailed or session.config.option.collectonly:
        return None
    sys.stdout.flush()
    run = session.config.hook.pytest_runtest_protocol
    workers = [ForkProcess(target=run, kwargs={"item": item, "nextitem": None}) for item in session.items]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    return True


@pytest.fixture
def job(request: pytest.FixtureRequest) -> Iterator[Job]:
    item, items, logs = request.node, request.session.items, Path(request.config.option.logs)
    before = [None, *map(name, items)][items.index(item)]
    directory = logs / re.sub(r"\[(.*)\]", r"-\1", name(item))
    result, needs = Result(name(item), logs=str(directory)), plan(item).needs
    with pool.admitted(logs / "pool", result.job, before, needs, plan(item).cores):
        if failed := [needed for needed in needs if Result.load(logs, needed).failures]:
            # The failed prerequisite already fails the run, so this job takes no space in the report.
            result.save(logs)
            item.user_properties.append(("line", f"NOT RUN {result.job}: {failed[0]} failed"))
            pytest.skip()
        cases = requested_jobs(request.config).get(result.job)
        job = item.stash[JOB] = Job(directory, result, cases.split(",") if cases else [])
        started, began = time.strftime("%H:%M:%S"), time.monotonic()
        stalls = Stalls(inject=request.config.option.stalls and bool(needs))
        yield job
        result.stall = stalls.end()
        job.end()
        if not result.passed and not result.failures:
            result.failures.append(Failure("the job ran no cases"))
        result.started, result.wall_s, result.cpu_s = started, time.monotonic() - began, sum(os.times()[:4])
        result.save(logs)
    line = f"{'FAILED' if result.failures else 'ok':6} {result.job:32} {result.passed:4} cases, {result.times()}"
    item.user_properties.append(("line", line))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, object, object]:
    if call.excinfo and JOB in item.stash and call.when != "teardown":
        job = item.stash[JOB]
        # Reaching the job's time limit is final, because failures that its program had printed are not counted.
        running = [process.ending() for process in job.processes if process.status is None]
        reason = [call.excinfo.exconly(), *running[-1:]]
        job.result.failures.append(Failure("\n".join(reason), is_final=not call.excinfo.errisinstance(TimeoutError)))
    return (yield)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.failed:
        print(report.nodeid, report.longreprtext, sep="\n", flush=True)
    if report.when == "teardown":
        print(time.strftime("%H:%M:%S"), dict(report.user_properties).get("line", report.nodeid), file=sys.stderr, flush=True)
