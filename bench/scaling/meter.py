"""Measures what a step costs the master, and how long a send waits meanwhile."""

import itertools
import multiprocessing
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from multiprocessing.connection import Connection as Pipe
from pathlib import Path

from common import Server, cpu_seconds, proc

from scaling.cluster import Cluster
from scaling.state import PROBE
from scaling.wire import TIMEOUT_S, Connection, WrongResult, sends

MIB = 1 << 20
PROBE_PAUSE_S = 0.005
DURATION, CPU, READ, WRITTEN = "time, s", "CPU, s", "read, MiB", "written, MiB"
STALL, HOLD, MEMORY = "longest send, ms", "I/O thread, ms", "memory, MiB"
COLUMNS = [DURATION, CPU, READ, WRITTEN, STALL, HOLD, MEMORY]

# The values by column. Those that were not measured are missing.
Row = dict[str, float]


class Meter:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.rows: dict[str, Row] = {}
        self.failures: list[str] = []
        # The number of acknowledged messages in `PROBE`.
        self.sent_count = 0

    @contextmanager
    def without_sends(self, name: str) -> Iterator[Row]:
        """Measures the block. If the master is down, the block must start it. A wrong result ends only the block."""
        row = self.rows[name] = {}
        before = usage(self.cluster.server)
        try:
            yield row
        except WrongResult as error:
            self.failures.append(f"{name}: {error}")
            print(f"FAILED {self.failures[-1]}", file=sys.stderr)
        row |= {column: value - before[column] for column, value in usage(self.cluster.server).items()}
        row[MEMORY] = proc(self.cluster.server.process.pid, "RssAnon")
        print(f"| {name} | {' | '.join(cell(row, column) for column in COLUMNS)} |", file=sys.stderr, flush=True)

    @contextmanager
    def __call__(self, name: str) -> Iterator[None]:
        """The same while the probe sends. It is a process, because a thread would also wait for the interpreter's lock."""
        pipe, other_end = multiprocessing.Pipe()
        probe = Probe(self.cluster.master, io_thread(self.cluster.server), self.sent_count)
        process = multiprocessing.get_context("fork").Process(target=probe.run, args=[other_end])
        process.start()
        other_end.close()
        try:
            pipe.recv()
            with self.without_sends(name) as row:
                try:
                    yield
                except WrongResult:
                    row |= self._finish(pipe)
                    raise
                row |= self._finish(pipe)
        finally:
            process.kill()
            process.join()

    def _finish(self, pipe: Pipe) -> Row:
        pipe.send("finish")
        if not pipe.poll(TIMEOUT_S):
            raise TimeoutError(f"the master accepted no send for {TIMEOUT_S} s\n{self.cluster.server.launched.ending()}")
        probe: Probe = pipe.recv()
        self.sent_count = probe.sent_count
        return {STALL: probe.stall_ms} | ({HOLD: probe.hold_ms} if probe.io_thread else {})


@dataclass
class Probe:
    """Sends one message at a time, and repeats it until it is accepted."""

    port: int
    io_thread: Path | None
    sent_count: int
    stall_ms: float = 0
    # The most CPU time that the I/O thread used between two acknowledgments.
    hold_ms: float = 0

    def run(self, pipe: Pipe) -> None:
        used_ms = self._io_thread_ms()
        pipe.send("ready")
        began = time.monotonic()
        for _ in self._acknowledgments():
            self.stall_ms = max(self.stall_ms, (time.monotonic() - began) * 1000)
            before_ms = used_ms
            used_ms = self._io_thread_ms()
            self.hold_ms = max(self.hold_ms, used_ms - before_ms)
            if pipe.poll(PROBE_PAUSE_S):
                break
            began = time.monotonic()
        self.hold_ms = max(self.hold_ms, self._io_thread_ms() - used_ms)
        pipe.send(self)

    def _acknowledgments(self) -> Iterator[None]:
        while True:
            with suppress(OSError, WrongResult), Connection(self.port) as master:
                for frame in sends(PROBE, itertools.count(self.sent_count)):
                    master.call(frame)
                    self.sent_count += 1
                    yield
            time.sleep(PROBE_PAUSE_S)

    def _io_thread_ms(self) -> float:
        return int((self.io_thread / "schedstat").read_text().split()[0]) / 1e6 if self.io_thread else 0


def io_thread(server: Server) -> Path | None:
    """Its directory in /proc, if the server runs."""
    for task in Path(f"/proc/{server.process.pid}/task").glob("*"):
        # Other threads may end at any time.
        with suppress(OSError):
            if (task / "comm").read_text() == "broker-io-0\n":
                return task
    return None


def usage(server: Server) -> Row:
    if server.process.returncode is not None:
        return {DURATION: time.monotonic(), CPU: 0, READ: 0, WRITTEN: 0}
    pid = server.process.pid
    io = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return {DURATION: time.monotonic(), CPU: cpu_seconds(pid), READ: int(io["rchar"]) / MIB, WRITTEN: int(io["wchar"]) / MIB}


def cell(row: Row, column: str) -> str:
    if column not in row:
        return "–"
    value = row[column]
    return f"{value:,.0f}" if value >= 10 else f"{round(value, 2):.2g}"
