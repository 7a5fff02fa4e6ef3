"""The servers of a run: a broker group in controller mode, on a clock that can be set forward."""

import json
import shutil
import struct
import time
from collections.abc import Callable
from pathlib import Path

from common import ROOT, Bench, Server, run
from frames import request
from groups import ControlledGroup, Setup
from launcher import until
from replicas import retention_keys

from scaling.wire import TIMEOUT_S, Connection

UPDATE_CONFIG, STATUS = 25, 28
# Periodic work makes a few read calls in a second.
IDLE_READS_MAX = 50
NEVER_MS = 20 * 86_400_000
KEYS = {
    # A request that holds the I/O thread then delays every send.
    "ioThreads": 1,
    "metricsExporterType": "PROM",
    # Every record contains these names.
    "brokerClusterName": "c",
    "regionId": "r",
    # The defaults, which other benchmarks lower.
    "maxIndexNum": 20_000_000,
    "cleanResourceInterval": 10_000,
    "cleanFileForciblyEnable": "false",
    # Heartbeats and transaction checks have rows of their own, and must not count in the others.
    "channelExpiredTimeout": NEVER_MS,
    "serverChannelMaxIdleTimeSeconds": NEVER_MS // 1000,
    "transactionTimeOut": NEVER_MS,
    # A stall is to be measured, so it must not cause an election or a rejection.
    "controllerHeartBeatTimeoutMills": TIMEOUT_S * 1000,
    "slaveTimeout": TIMEOUT_S * 1000,
    "brokerFastFailureEnable": "false",
    # The master is alone when it is stopped.
    "forwardSendsOnStopMillis": 0,
    # One pull reads a whole queue.
    "maxTransferCountOnMessageInMemory": 1000,
    "maxTransferCountOnMessageInDisk": 1000,
    "maxTransferBytesOnMessageInDisk": 262_144,
}


class Cluster(ControlledGroup):
    """It begins with only a master."""

    def __init__(self, bench: Bench, file_bytes: int, keys: dict[str, object]) -> None:
        self.work = Path(bench.work)
        self.file_bytes = file_bytes
        run("cc", "-shared", "-fPIC", "-O2", "-o", self.work / "machine.so", f"{ROOT}/xtask/src/harness/machine.c")
        (self.work / "machine").write_bytes(bytes(16))
        shutil.copyfile("/proc/sys/kernel/random/boot_id", self.work / "boot_id")
        super().__init__(bench, "ours", Setup(keys=retention_keys(file_bytes) + lines(KEYS | keys)), size=1)
        self.master: int = self.brokers[0]

    def command(self, role: str, home: Path) -> tuple[list[str], dict[str, str]]:
        command, env = super().command(role, home)
        return command, env | {"LD_PRELOAD": f"{self.work}/machine.so"}

    def add_broker(self, port: int, keys: str) -> None:
        super().add_broker(port, f"{keys}metricsPromExporterPort={self.metrics_port(port)}\n")

    def metrics_port(self, broker: int) -> int:
        return int(self.bench.port(f"metrics-{broker}"))

    @property
    def server(self) -> Server:
        """The master's process."""
        return self.servers[self.master]

    def log_files(self) -> list[Path]:
        return sorted((self.work / f"store-{self.master}/commitlog").glob("0*"))

    def add_slave(self) -> None:
        port = self.bench.port("slave")
        self.brokers.append(port)
        self.add_replica(port)
        self.wait("the slave is in sync", self.is_complete)

    def discard(self, port: int) -> None:
        """Frees the disk space of a broker that has ended."""
        self.brokers.remove(port)
        shutil.rmtree(self.work / f"store-{port}")

    def set_for_next_start(self, **keys: object) -> None:
        with open(self.work / self.server.name / "conf", "a") as file:
            file.write(lines(keys))

    def configure(self, **keys: object) -> None:
        self.call_master(request(UPDATE_CONFIG, {}, lines(keys).encode()))

    def set_clock_forward(self, seconds: int) -> None:
        with open(self.work / "machine", "r+b") as file:
            file.write(struct.pack("q", seconds))

    def call_master(self, frame: bytes) -> bytes:
        with Connection(self.master) as connection:
            return connection.call(frame)[1]

    def status(self, name: str) -> int:
        return int(json.loads(self.call_master(request(STATUS, {})))["table"].get(name, 0))

    def wait_until_reads_end(self) -> None:
        def read_count() -> int:
            fields = Path(f"/proc/{self.server.process.pid}/io").read_text().split()
            return int(fields[fields.index("syscr:") + 1])

        def is_idle() -> bool:
            before = read_count()
            time.sleep(1)
            return read_count() - before <= IDLE_READS_MAX

        self.wait("the master has stopped reading", is_idle)

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        until(what, condition, TIMEOUT_S)


def lines(keys: dict[str, object]) -> str:
    return "".join(f"{key}={value}\n" for key, value in keys.items())
