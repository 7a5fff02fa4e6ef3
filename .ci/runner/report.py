"""The summary of a run: everything needed to understand its failures, in at most 100 lines."""

import shlex
from collections import Counter
from collections.abc import Callable
from heapq import nlargest
from operator import attrgetter

from runner.plan import Plans
from runner.result import Result

LINES = 86
LINES_PER_JOB = 30
JOBS_SHOWN = 9
COLUMNS = 400
SLOWEST_SHOWN = 5


def report(results: list[Result], footer: str, command: str = ".ci/run") -> str:
    failed = [result for result in results if result.failures]
    shown, others = failed[:JOBS_SHOWN], failed[JOBS_SHOWN:]
    lines = [line for result in shown for line in explain(result, min(LINES_PER_JOB, LINES // len(shown)), command)]
    if others:
        lines.append("also FAILED: " + " ".join(result.job for result in others))
    for result in results:
        if result.flaky:
            reasons = "; ".join(" ".join(failure.reason.split())[:COLUMNS] for failure in result.flaky)
            lines.append(f"FLAKY {result.job}: {reasons} ({result.stall})")
    counts = f"{sum(result.passed for result in results)} passed, {sum(len(result.failures) for result in failed)} failed"
    return "\n".join([*lines, *slowest(results), revisions(results), footer, counts])


def revisions(results: list[Result]) -> str:
    """A resumed run can have results of several commits."""
    counts = Counter(result.revision for result in results if result.revision)
    return "jobs by commit: " + ", ".join(f"{count} at {revision}" for revision, count in counts.most_common())


def underdeclared(results: list[Result], plans: Plans) -> list[str]:
    """Names the jobs that took much more CPU than they declare, and so may have slowed others down."""
    found = [result for result in results if result.cpu_s > 1.5 * plans[result.job].cores * result.wall_s + 10]
    uses = [f"{result.job} {result.cpu_s / result.wall_s:.2f}" for result in found]
    return [f"more cores than declared: {', '.join(uses)}"] if uses else []


def slowest(results: list[Result]) -> list[str]:
    def top(seconds: Callable[[Result], float]) -> str:
        return "; ".join(f"{result.job} {result.times()}" for result in nlargest(SLOWEST_SHOWN, results, key=seconds))

    total_minutes = sum(result.cpu_s for result in results) / 60
    return [f"longest: {top(attrgetter('wall_s'))}", f"most CPU, of {total_minutes:.1f} minutes: {top(attrgetter('cpu_s'))}"]


def times_table(results: list[Result]) -> str:
    """The times of all jobs, as tab-separated values. `cores` is the value that `pytest.mark.job` should declare."""
    rows = [
        f"{result.job}\t{result.started}\t{result.wall_s:.0f}\t{result.cpu_s:.0f}\t{result.cpu_s / max(result.wall_s, 1):.2f}\n"
        for result in sorted(results, key=attrgetter("cpu_s"), reverse=True)
    ]
    return "".join(["job\tstarted\twall_s\tcpu_s\tcores\n", *rows])


def explain(result: Result, max_lines: int, command: str) -> list[str]:
    head = [f"FAILED {result.job}; repeat it with: {command} --only {shlex.quote(result.selector())}"]
    foot = [*result.warnings[: max_lines // 2 - 1], f"{result.stall}; logs in {result.logs}".lstrip("; ")]
    max_lines -= len(head) + len(foot)
    each = max(3, max_lines // len(result.failures))
    worst_first = sorted(result.failures, key=lambda failure: not failure.is_final)
    reasons = [line for failure in worst_first for line in shorten(failure.reason, each)]
    return head + [f"  {line[:COLUMNS]}" for line in reasons[:max_lines] + foot]


def shorten(text: str, max_lines: int) -> list[str]:
    """Keeps the first and the last lines: an assertion comes first, and a program's error message last."""
    lines = [line for line in text.splitlines() if line.strip()]
    return lines if len(lines) <= max_lines else lines[: max_lines - max_lines // 2] + lines[-(max_lines // 2) :]
