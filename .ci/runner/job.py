"""The `job` fixture of .ci/suites: isolated namespaces, and methods that record passed and failed cases."""

import os
import re
import shutil
from collections.abc import Callable
from pathlib import Path

from runner.machine import Machine, Process
from runner.result import Failure, Result, is_rpc_timeout

# Go's gRPC client 5.1.4 applies the first proxy's retry policy while it encodes the same object for the second proxy.
GO_SETTINGS_RACE = "marshaling apache.rocketmq.v2.TelemetryCommand: size mismatch"


def client_failure(reason: str) -> Failure:
    """The failure of a foreign client. It is final unless its first line reports an RPC timeout or GO_SETTINGS_RACE."""
    first_line = reason.partition("\n")[0]
    may_be_retried = is_rpc_timeout(first_line) or GO_SETTINGS_RACE in first_line
    return Failure(reason, is_final=not may_be_retried)


class Job(Machine):
    def __init__(self, directory: Path, result: Result, cases: list[str]) -> None:
        super().__init__(directory)
        self.result = result
        # The cases selected by `--only JOB:CASE,...`. Empty means all.
        self.cases = cases
        # Fragments of the ERROR lines that this job provokes in our servers.
        self.expected_errors: list[str] = []

    def check(self, condition: object, failure: Failure) -> None:
        if condition:
            self.result.passed += 1
        else:
            self.result.failures.append(failure)

    def succeeds(self, process: Process) -> None:
        self.check(process.wait().status == 0, Failure(process.ending()))

    def count(self, process: Process, judge: Callable[[str], Failure] = client_failure) -> None:
        """Counts a program's `PASS|FAIL|SKIP|RETRY case reason` lines, each with the indented lines that follow it.

        A skip is a failure. RETRY, like exit status 75 (EX_TEMPFAIL), reports a failure that may be retried.
        """
        verdicts = re.findall(r"^(PASS|FAIL|SKIP|RETRY) (.*(?:\n  .*)*)", process.wait().output, re.MULTILINE)
        failures = [
            judge(text) if word == "FAIL" else Failure(f"{word} {text}", is_final=word == "SKIP")
            for word, text in verdicts
            if word != "PASS"
        ]
        self.result.passed += len(verdicts) - len(failures)
        self.result.failures += failures
        # Any other exit status means that the program may not have run all of its cases.
        if not verdicts or process.status not in (0, int(bool(failures))):
            self.result.failures.append(Failure(process.ending(), is_final=process.status != os.EX_TEMPFAIL))

    def end(self) -> None:
        super().end()
        self._read_logs()
        if not self.result.failures:
            for commitlog in list(self.directory.rglob("commitlog")):
                shutil.rmtree(commitlog.parent, ignore_errors=True)

    def _read_logs(self) -> None:
        """Records each server's last warnings. An ERROR or a panic of a server whose home is named `ours*` is a failure."""
        last: list[list[str]] = []
        for path in sorted([*self.directory.rglob("*.log"), *self.directory.glob("**/ours*/stderr")]):
            name = path.relative_to(self.directory)
            if not path.is_file() or "client" in str(name):
                continue
            lines = re.findall(r"^.*(?: WARN | ERROR |panicked at).*", path.read_text(errors="replace"), re.MULTILINE)
            is_ours = name.parts[0] != "tmp" and any(part.startswith("ours") for part in name.parts)
            last.insert(0 if is_ours else len(last), [f"{name}: {line}" for line in lines[-2:]])
            if is_ours:
                errors = [line for line in lines if not any(text in line for text in [" WARN ", *self.expected_errors])]
                self.result.failures += [Failure(f"{name}: {line}") for line in errors[:1]]
        self.result.warnings = [line for lines in last for line in lines]
