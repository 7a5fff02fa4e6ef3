"""Types the commands of a Markdown page into one shell, as its reader would, and compares their output with the page.

An `sh` block is typed as a whole. In a `console` block, each command follows `$ `, and the lines after it must appear in its
output, in that order; `…` matches any text, and the amount of white space does not matter. Words after the language, which
readers do not see, change that: `repeat` types each command again until it passes, and `fails` expects a nonzero exit status.
"""

import os
import re
from dataclasses import dataclass
from pathlib import Path

from runner import RAPTORMQ
from runner.job import Job
from runner.machine import until

BLOCK = re.compile(r"^```(\w*)([^\n]*)\n(.*?)^```", re.S | re.M)
# A command with its continuation lines, and the output up to the next prompt.
PROMPT = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.M)
# The trap records a failure in the middle of a block, and lets the shell continue as an interactive one would.
STEP = """status=0; trap 'status=$?' ERR
. {0}.sh < /dev/null > {0}.out 2>&1
trap - ERR; echo $status > {0}.status
"""


@dataclass
class Step:
    command: str
    shown: list[str]
    flags: list[str]

    def accepts(self, status: int, output: str) -> bool:
        lines = (" ".join(line.split()) for line in output.splitlines())
        patterns = [".*".join(re.escape(" ".join(part.split())) for part in line.split("…")) for line in self.shown]
        is_shown = all(any(re.fullmatch(pattern, line) for line in lines) for pattern in patterns)
        return is_shown and (status != 0) == ("fails" in self.flags)


def steps(markdown: str) -> list[Step]:
    found = []
    for language, flags, text in BLOCK.findall(markdown):
        if language == "sh":
            found.append(Step(text, [], flags.split()))
        elif language == "console":
            for command, output in PROMPT.findall(text):
                found.append(Step(command, [line for line in output.splitlines() if line.strip(" …")], flags.split()))
    return found


class Shell:
    """A bash in an empty directory, with `raptormq`, `mqadmin` and the programs in `tools` on its PATH."""

    def __init__(self, job: Job, tools: tuple[Path, ...] = ()) -> None:
        self._job, self._count = job, 0
        # With this name, an ERROR in a server's log fails the job.
        self.directory = job.directory / "ours"
        programs, keyboard = job.directory / "bin", job.directory / "keyboard"
        self.directory.mkdir()
        programs.mkdir()
        (programs / "raptormq").symlink_to(RAPTORMQ)
        (programs / "mqadmin").symlink_to(RAPTORMQ)
        for tool in tools:
            (programs / tool.name).symlink_to(tool)
        os.mkfifo(keyboard)
        self._keyboard = os.open(keyboard, os.O_RDWR)
        path = f"{programs}:{job.env['PATH']}"
        self._bash = job.start("bash", "env", "-C", self.directory, "bash", stdin=keyboard, PATH=path, no_proxy="*")

    def type(self, command: str) -> tuple[int, str]:
        """Returns the status of the last command that failed, or else 0, and the output."""
        self._count += 1
        stem = self._job.directory / f"step-{self._count:03}"
        stem.with_suffix(".sh").write_text(command)
        os.write(self._keyboard, STEP.format(stem).encode())
        status = stem.with_suffix(".status")

        def has_ended() -> bool:
            assert self._bash.status is None, f"the shell has exited in: {command}"
            return status.exists() and status.read_text().endswith("\n")

        until(f"this has ended: {command}", has_ended, interval_s=0.05)
        return int(status.read_text()), stem.with_suffix(".out").read_text(errors="replace")

    def output(self, command: str) -> str:
        """Types a command that must succeed."""
        status, output = self.type(command)
        assert status == 0, f"$ {command}\nexited with {status} and printed:\n{output}"
        return output

    def follow(self, markdown: str) -> None:
        found = steps(markdown)
        assert found, "the text has no commands"
        for step in found:
            self._follow(step)
            self._job.result.passed += 1

    def _follow(self, step: Step) -> None:
        status, output = 0, ""

        def passes() -> bool:
            nonlocal status, output
            status, output = self.type(step.command)
            return step.accepts(status, output)

        def failure() -> str:
            return "\n".join([f"$ {step.command}", f"exited with {status} and printed:", output, "The page shows:", *step.shown])

        if "repeat" not in step.flags:
            assert passes(), failure()
            return
        try:
            until("the command passes", passes, interval_s=1)
        except TimeoutError as error:
            raise TimeoutError(f"{error}\n{failure()}") from None
