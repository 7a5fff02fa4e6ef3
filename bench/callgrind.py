"""Counts a program's instructions between two calls of a function, such as a server's between two of its connections."""

import re
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from common import Bench

# The lowest sample is used, because initialization, timers and lock contention can only add instructions.
SAMPLES = 4

# Instructions per message, by function.
Profile = dict[str, float]


def instructions(dump: list[str]) -> Counter[str]:
    """The instructions of each function, without those of its callees."""
    counts: Counter[str] = Counter()
    function, lines = "", iter(dump)
    for line in lines:
        if line.startswith("fn="):
            function = name_in(line)
        elif line.startswith("calls="):
            next(lines)  # the cost of the callee
        elif line and line[0] in "0123456789+-*":
            counts[function] += int(line.split()[1])
    return counts


def calls(dump: list[str], callees: re.Pattern[str]) -> Counter[str]:
    """How often each other function has called one of these."""
    counts: Counter[str] = Counter()
    function = callee = ""
    for line in dump:
        if line.startswith("fn="):
            function = name_in(line)
        elif line.startswith("cfn="):
            callee = name_in(line)
        elif line.startswith("calls=") and callees.search(callee) and not callees.search(function):
            counts[function] += int(line.removeprefix("calls=").split()[0])
    return counts


def name_in(line: str) -> str:
    """The function that a line names, without the mark of a recursion."""
    return line.partition("=")[2].removesuffix("'2")


class Peer(Protocol):
    def connect(self) -> None:
        """Makes a new connection, for which the server calls the trigger before this returns."""


class Callgrind:
    """Under `command`, a thread that calls `trigger` in the C library dumps and resets its own counts, or all counts."""

    def __init__(self, bench: Bench, name: str, counts_all_threads: bool = False, trigger: str = "setsockopt") -> None:
        self.trigger = trigger
        self.dumps = Path(bench.work, f"{name}-counts")
        self.dumps.mkdir()
        self.command = ["valgrind", "--tool=callgrind", "--vgdb=no", f"--dump-before={trigger}", "--compress-strings=no"]
        self.command += [f"--separate-threads={'no' if counts_all_threads else 'yes'}", f"--callgrind-out-file={self.dumps}/out"]

    def take(self) -> list[str]:
        """The lines that were dumped since the last call."""
        lines = []
        for dump in self.dumps.glob("out.*"):
            lines += dump.read_text().splitlines()
            dump.unlink()
        return lines

    def sample(self, peer: Peer, load: Callable[[], int]) -> Profile:
        """The load returns the number of its messages."""
        peer.connect()
        self.take()
        messages = load()
        peer.connect()
        if not (counts := instructions(self.take())):
            raise SystemExit(f"callgrind wrote no counts; it needs a binary that calls {self.trigger} of the C library")
        return {function: count / messages for function, count in counts.items()}

    def profile(
        self, peer: Peer, load: Callable[[], int], prepare: Callable[[], None] = lambda: None, sample_count: int = SAMPLES
    ) -> Profile:
        samples = []
        for _ in range(sample_count):
            prepare()
            samples.append(self.sample(peer, load))
        return min(samples, key=lambda sample: sum(sample.values()))
