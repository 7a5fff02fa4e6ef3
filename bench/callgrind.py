"""Counts a server's instructions between two of its connections."""

from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from common import Bench

# The lowest sample is used, because initialization, timers and lock contention can only add instructions.
SAMPLES = 4

# Instructions per message, by function.
Profile = dict[str, float]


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

    def take(self) -> Counter[str]:
        """The counts that were dumped since the last call."""
        counts: Counter[str] = Counter()
        for dump in self.dumps.glob("out.*"):
            function, lines = "", iter(dump.read_text().splitlines())
            for line in lines:
                if line.startswith("fn="):
                    function = line[3:].removesuffix("'2")
                elif line.startswith("calls="):
                    next(lines)  # the cost of the callee
                elif line and line[0] in "0123456789+-*":
                    counts[function] += int(line.split()[1])
            dump.unlink()
        return counts

    def sample(self, peer: Peer, load: Callable[[], int]) -> Profile:
        """The load returns the number of its messages."""
        peer.connect()
        self.take()
        messages = load()
        peer.connect()
        if not (counts := self.take()):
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
