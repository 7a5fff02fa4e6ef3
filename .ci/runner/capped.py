"""Servers that each run under a memory limit of their own.

The limit is a control group below the one that the job runs in. That needs the memory controller of cgroup v1, because in v2 a
group with processes cannot pass a controller on.
"""

import os
import re
import uuid
from pathlib import Path

import psutil

from runner import Word
from runner.cluster import OURS, Cluster, booted
from runner.control_groups import own_groups, remove_group
from runner.job import Job
from runner.machine import Process

MIB = 1 << 20


class Capped:
    def __init__(self, process: Process, group: Path) -> None:
        self.process = process
        self._socket_peak = group / "memory.kmem.tcp.max_usage_in_bytes"
        (self._server,) = psutil.Process(process.nsenter.pid).children()
        self._proc = Path(f"/proc/{self._server.pid}")

    def reset_peak(self) -> None:
        (self._proc / "clear_refs").write_text("5")
        self._socket_peak.write_text("0")

    def socket_peak_bytes(self) -> int:
        """The peak of the kernel's socket buffers since the reset. Only cgroup v2 counts them toward the limit."""
        return int(self._socket_peak.read_text())

    def cpu_s(self) -> float:
        try:
            return float(sum(self._server.cpu_times()[:2]))
        except psutil.NoSuchProcess:
            return 0

    def peak_bytes(self) -> int | None:
        """The peak of resident memory since the reset, less the mapped files. None if the server has exited."""
        try:
            sizes = dict(re.findall(r"(\w+):\s+(\d+) kB", (self._proc / "status").read_text()))
            return (int(sizes["VmHWM"]) - int(sizes["RssFile"])) << 10
        except (OSError, KeyError):
            return None


class CappedCluster(Cluster):
    """Limits every server but the name server."""

    def __init__(self, job: Job, bytes_max: int) -> None:
        super().__init__(job)
        self.capped: dict[str, Capped] = {}
        self._bytes_max = bytes_max
        self._groups: list[Path] = []
        parent = own_groups().get("memory")
        if parent is None or not os.access(parent, os.W_OK):
            raise OSError("a memory limit needs the memory controller of cgroup v1, mounted for writing")
        self._parent = parent

    def __exit__(self, *_: object) -> None:
        try:
            super().__exit__()
        finally:
            self.kill_all()

    def kill_all(self) -> None:
        while self._ours:
            self._ours.pop().kill()
        while self._groups:
            remove_group(self._groups.pop())

    def boot(self, name: str, words: list[Word]) -> None:
        if name == "namesrv":
            return super().boot(name, words)
        group = self._create_group()
        enter: list[Word] = ["sh", "-c", 'echo 0 > "$0/cgroup.procs" && exec "$@"', group]
        self._ours.append(self.job.start(f"ours-{name}", *enter, *OURS, self.home(name), *words))
        self._started[name] = booted(self._ours[-1]), words
        self.capped[name] = Capped(self._ours[-1], group)

    def _create_group(self) -> Path:
        group = self._parent / f"raptormq-ci-{uuid.uuid4()}"
        group.mkdir()
        self._groups.append(group)
        (group / "memory.limit_in_bytes").write_text(str(self._bytes_max))
        (group / "memory.swappiness").write_text("0")
        # The kernel counts socket buffers only once they have a limit.
        (group / "memory.kmem.tcp.limit_in_bytes").write_text(str(1 << 40))
        return group
