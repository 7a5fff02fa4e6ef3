"""The clients of bench/peers: one producer and one consumer in a process, which fails unless every message is read back.

The programs in bench/peer-clients outlive the rounds, so that a JVM stays warm. A round has three steps, each a line on
the standard input and a line in response:

1. The address, the topic and the fields of `Load`. The program connects, sends and receives one message, and prints `ready`.
2. An empty line. It sends, waits for all acknowledgements and messages, and prints the fields of `Outcome` as JSON.
3. An empty line. It disconnects, and prints `closed`.
"""

import json
import resource
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import astuple, dataclass
from pathlib import Path
from typing import Protocol

from common import ROOT, TOOLS, Bench, cpu_seconds, fetch_jars, run
from groups import BINARY
from replicas import Cluster
from rivals import kafka_java

SOURCES = Path(ROOT, "bench/peer-clients")
# What `raptormq bench --batch-bytes` counts for each message besides its body.
ENVELOPE_BYTES = 75


@dataclass(frozen=True)
class Load:
    body_bytes: int
    # Messages per second, or 0 for as many as possible.
    rate: int
    # Seconds of sends that have no part in the latencies, and seconds after these.
    warmup_s: int
    seconds: int
    linger_ms: int
    # Of bodies.
    batch_bytes: int
    fetch_messages: int = 1024
    in_flight: int = 16_384


@dataclass
class Outcome:
    messages: int
    # From the first send until the last message was received.
    seconds: float
    # From when a message was due until it was received; only with a rate.
    p50_ms: float
    p99_ms: float


class Client(Protocol):
    # Its processes between the rounds.
    pids: list[int]

    def connected(self, cluster: Cluster, load: Load) -> AbstractContextManager[None]:
        """The part of a round that is not measured."""

    def run(self) -> Outcome:
        """Sends and receives."""

    def cpu_seconds(self) -> float:
        """The client's CPU time so far."""

    def close(self) -> None:
        """Ends its process."""


class Program:
    """A program of bench/peer-clients."""

    def __init__(self, bench: Bench, command: list[str]) -> None:
        self.log = Path(bench.work, "client.log")
        with open(self.log, "w") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)
        self.pids = [self.process.pid]

    def ask(self, *words: object) -> str:
        assert self.process.stdin and self.process.stdout
        print(*words, file=self.process.stdin, flush=True)
        if not (line := self.process.stdout.readline()):
            raise RuntimeError(f"the client has failed:\n{self.log.read_text()}")
        return str(line)

    @contextmanager
    def connected(self, cluster: Cluster, load: Load) -> Iterator[None]:
        self.ask(cluster.address(), cluster.topic, *astuple(load))
        yield
        self.ask()

    def run(self) -> Outcome:
        return Outcome(**json.loads(self.ask()))

    def cpu_seconds(self) -> float:
        return float(cpu_seconds(self.process.pid))

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


def java_client(bench: Bench, main: str, jars: str) -> Program:
    run("javac", "-nowarn", "-proc:none", "-d", bench.work, "-cp", jars, SOURCES / "Round.java", SOURCES / f"{main}.java")
    # The collector with the highest throughput. Its pauses are short, because few objects survive.
    memory = ["-Xms2g", "-Xmx2g", "-XX:+UseParallelGC", "-XX:+AlwaysPreTouch"]
    return Program(bench, ["java", *memory, f"-Duser.home={bench.work}", "-cp", f"{bench.work}:{jars}", main])


def kafka_client(bench: Bench) -> Program:
    return java_client(bench, "KafkaLoad", kafka_java()[-1])


def rocketmq_client(bench: Bench) -> Program:
    return java_client(bench, "RocketMqLoad", f"{fetch_jars()}/*")


def nats_client(bench: Bench) -> Program:
    run("go", "build", "-C", SOURCES / "nats", "-buildvcs=false", "-o", f"{TOOLS}/nats-load")
    return Program(bench, [f"{TOOLS}/nats-load"])


class RustClient:
    """`raptormq bench`, started for each round. Its start and its connecting count as its CPU time."""

    def __init__(self, bench: Bench) -> None:
        self.report = Path(bench.work, "report.json")
        self.pids: list[int] = []
        self.command: list[str] = []

    @contextmanager
    def connected(self, cluster: Cluster, load: Load) -> Iterator[None]:
        options = {"namesrvAddr": cluster.address(), "topic": cluster.topic, "producers": 1, "consumers": 1, "threads": 1}
        options |= {"size": load.body_bytes, "warmup": load.warmup_s, "seconds": load.seconds, "json": self.report}
        options |= {"linger": load.linger_ms, "fetch": load.fetch_messages, "depth": load.in_flight}
        options |= {"batch-bytes": load.batch_bytes * (load.body_bytes + ENVELOPE_BYTES) // load.body_bytes}
        options |= {"rate": load.rate} if load.rate else {}
        self.command = [BINARY, "bench", *(f"--{key}={value}" for key, value in options.items())]
        yield

    def run(self) -> Outcome:
        done = subprocess.run(self.command, capture_output=True, text=True)
        report = json.loads(self.report.read_text()) if done.returncode == 0 else None
        if not report or report["missing"] or report["weakAcks"]:
            raise RuntimeError(f"the client has failed: {' '.join(self.command)}\n{done.stdout}{done.stderr}")
        latency_us = report["endToEndMicros"]
        return Outcome(report["acknowledged"], report["elapsedSeconds"], latency_us["p50"] / 1000, latency_us["p99"] / 1000)

    def cpu_seconds(self) -> float:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return usage.ru_utime + usage.ru_stime

    def close(self) -> None:
        """No process is left between rounds."""
