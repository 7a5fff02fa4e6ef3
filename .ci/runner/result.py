"""The result of a job, and which failures may be retried."""

import json
import re
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

# The errors with which the foreign client libraries report an RPC timeout: Java's exception classes, gRPC's status code, and
# the Go client's ErrRequestTimeout. The libraries are pinned, and no text of ours is matched, so rewording excuses nothing.
RPC_TIMEOUT = re.compile(
    r"\b(RemotingTimeoutException|RemotingTooMuchRequestException|DEADLINE_EXCEEDED|DeadlineExceeded)\b"
    r"|(?<=[ =])request timeout( \([\d.]+s\))?$"
)


def is_rpc_timeout(error: str) -> bool:
    return bool(RPC_TIMEOUT.search(error))


@dataclass
class Failure:
    reason: str
    # Whether the failure is final, so that the job is not retried.
    is_final: bool = True
    # The CASE of `--only JOB:CASE`. Empty if the job can only run as a whole.
    case: str = ""


@dataclass
class Result:
    job: str
    passed: int = 0
    failures: list[Failure] = field(default_factory=list)
    flaky: list[Failure] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    stall: str = ""
    logs: str = ""
    # The commit that was tested, as `git describe` names it.
    revision: str = ""
    # The local time of day at which the job started.
    started: str = ""
    wall_s: float = 0
    # User and system time of the job's worker and of all its processes.
    cpu_s: float = 0

    def times(self) -> str:
        return f"{self.wall_s:.0f} s, CPU {self.cpu_s:.0f} s"

    def has_passed(self) -> bool:
        """False also for a job that did not run because of a prerequisite."""
        return self.passed > 0 and not self.failures

    def may_be_retried(self) -> bool:
        return bool(self.failures) and not any(failure.is_final for failure in self.failures)

    def selector(self) -> str:
        """The argument of `--only` that repeats what failed."""
        cases = [failure.case for failure in self.failures]
        return f"{self.job}:{','.join(cases)}" if all(cases) else self.job

    def save(self, logs: Path) -> None:
        partial = logs / f"{self.job}.partial"
        partial.write_text(json.dumps(asdict(self), indent=1))
        partial.rename(logs / f"{self.job}.json")

    @staticmethod
    def discard(logs: Path, job: str) -> None:
        (logs / f"{job}.json").unlink(missing_ok=True)

    @staticmethod
    def load(logs: Path, job: str) -> "Result":
        path = logs / f"{job}.json"
        if not path.exists():
            return Result(job, failures=[Failure("the job exited without saving a result")], logs=str(logs / "pytest.log"))
        fields = json.loads(path.read_text())
        return Result(**fields | {key: [Failure(**failure) for failure in fields[key]] for key in ["failures", "flaky"]})


def after_retry(first: Result, second: Result) -> Result:
    if not second.passed and not second.failures:
        return first
    if second.failures:
        return replace(second, passed=first.passed)
    return replace(first, passed=max(first.passed + len(first.failures), second.passed), failures=[], flaky=first.failures)
