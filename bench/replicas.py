"""The clusters of the comparisons: one topic in RaptorMQ, RocketMQ, NATS JetStream or Kafka, with one leader."""

import json
import os
import shutil
import socket
import struct
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any, Protocol

from common import Bench, Server, cpu_seconds, run
from frames import exactly
from groups import TIMEOUT_S, FixedJavaGroup, Group, call, log_bytes, wait_until
from lockstep import MAX_OFFSET, QUEUES
from rivals import KAFKA_CLUSTER_ID, TOPIC, fetch_nats, kafka_java, nats_request

UPDATE_BROKER_CONFIG, GET_ROUTE = 25, 105
LIST_OFFSETS, METADATA, CREATE_TOPICS, DELETE_TOPICS = 2, 3, 19, 20
# A request with this replica id is served by followers too, up to the end of their logs.
DEBUGGING_REPLICA, LATEST = -2, -1
# A JVM is warm when its compilers take less than this share of its CPU time.
COMPILING_MAX = 0.05
# RocketMQ's broker deletes no file until this long after its start.
FIRST_CLEANING_S = 60
DELETION_WAIT_S = 3
TOPICS = (f"{TOPIC}{number}" for number in count())


class Cluster(Protocol):
    servers: list[Server]
    topic: str

    def renew(self) -> None:
        """Deletes the stored messages, creates a new topic, and waits until all replicas are in sync."""

    def address(self) -> str:
        """Where the system's own clients connect."""

    def target(self) -> list[str]:
        """The load generator's arguments for sends to the current leader."""

    def stored(self) -> list[int]:
        """The number of messages of the topic that each replica has."""


def prepare_round(bench: Bench, cluster: Cluster) -> None:
    """Gives each round the same start: an empty topic, warm memory, and no write-back of earlier rounds."""
    cluster.renew()
    bench.refill_page_cache()
    os.sync()


def wait_for_copies(cluster: Cluster, messages: int) -> None:
    wait_until(f"each replica has the {messages:,} acknowledged messages", lambda: min(cluster.stored()) >= messages)


def remove_servers(bench: Bench) -> None:
    """Kills all servers and deletes their stores."""
    for server in bench.servers:
        server.launched.kill()
    for store in Path(bench.work).glob("store-*/"):
        shutil.rmtree(store)


def compiling_seconds(pids: Iterable[int]) -> float:
    """The CPU time of the JIT compilers of these processes."""
    nanos = 0
    for thread in (thread for pid in pids for thread in Path(f"/proc/{pid}/task").iterdir()):
        with suppress(FileNotFoundError, ProcessLookupError):
            if "Compiler" in (thread / "comm").read_text():
                nanos += int((thread / "schedstat").read_text().split()[0])
    return nanos / 1e9


def warm_up(jvms: list[int], load: Callable[[], object], limit_s: float) -> None:
    """Repeats the load until these processes have almost stopped compiling."""
    began = time.monotonic()
    while True:
        compiling, total = compiling_seconds(jvms), sum(map(cpu_seconds, jvms))
        load()
        share = (compiling_seconds(jvms) - compiling) / (sum(map(cpu_seconds, jvms)) - total)
        print(f"  compiling took {share:.0%} of the JVMs' CPU time", file=sys.stderr)
        if share < COMPILING_MAX:
            return
        if time.monotonic() - began > limit_s:
            print("  NOT WARM; raise --jvm-warmup", file=sys.stderr)
            return


def retention_keys(file_bytes: int) -> str:
    """The keys that `Brokers` needs. A broker never deletes its last file, so the files' size bounds what stays on disk."""
    hours = ";".join(f"{hour:02}" for hour in range(24))
    cleaning = f"deleteWhen={hours}\ncleanResourceInterval=250\ndeleteCommitLogFilesInterval=1\n"
    return f"mappedFileSizeCommitLog={file_bytes}\n{cleaning}"


class Brokers:
    """A group of RaptorMQ's or RocketMQ's brokers, which has the `retention_keys`."""

    def __init__(self, group: Group, is_batch_queue: bool = False) -> None:
        self.is_batch_queue = is_batch_queue
        self.group, self.servers, self.topic = group, list(group.servers.values()), ""
        self.first_cleaning = time.monotonic() + (FIRST_CLEANING_S if isinstance(group, FixedJavaGroup) else 0)

    def renew(self) -> None:
        if time.monotonic() >= self.first_cleaning:
            self.delete_logs()
        self.create_topic()

    def create_topic(self) -> None:
        self.topic = next(TOPICS)
        self.group.create_topic(self.topic, QUEUES, self.is_batch_queue)
        self.wait_for_route(self.topic)

    def wait_for_route(self, topic: str) -> None:
        wait_until("the topic has a route", lambda: self.group.call(self.group.namesrv, GET_ROUTE, topic=topic)[0]["code"] == 0)

    def delete_logs(self) -> None:
        """If one replica kept an older file than the others, it would become the master, and they would copy its log.

        A pop that has stayed open becomes a timer message, and all replicas then keep its files for ten minutes.
        """
        deadline = time.monotonic() + DELETION_WAIT_S

        def is_done() -> bool:
            counts = set(map(self.count_older_files, self.group.brokers))
            return counts == {0} or (len(counts) == 1 and time.monotonic() > deadline)

        self.retain(hours=0)
        wait_until("the older log files are deleted", is_done)
        self.retain(hours=72)
        if kept := self.count_older_files(self.group.brokers[0]):
            print(f"  each broker keeps {kept} older log files, which take disk and memory", file=sys.stderr)

    def count_older_files(self, port: int) -> int:
        end = log_bytes(port)
        files = Path(self.group.bench.work, f"store-{port}", "commitlog").iterdir()
        return max(sum(file.name.isdigit() and int(file.name) < end for file in files) - 1, 0)

    def retain(self, hours: int) -> None:
        for port in self.group.brokers:
            if (response := call(port, UPDATE_BROKER_CONFIG, f"fileReservedTime={hours}\n".encode())[0])["code"] != 0:
                raise SystemExit(f"cannot set fileReservedTime: {response}")

    def address(self) -> str:
        return f"127.0.0.1:{self.group.namesrv}"

    def target(self) -> list[str]:
        return ["--addr", f"127.0.0.1:{self.group.registered()[0]}", "--topic", self.topic]

    def stored(self) -> list[int]:
        def end(port: int, queue: int) -> int:
            return int(self.group.call(port, MAX_OFFSET, topic=self.topic, queueId=str(queue))[0]["extFields"]["offset"])

        return [sum(end(port, queue) for queue in range(QUEUES)) for port in self.group.brokers]


def read_page(port: int, path: str) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{port}/{path}", timeout=TIMEOUT_S) as page:
        return str(page.read().decode())


class Nats:
    """Servers with one stream. A server is named after its client port."""

    def __init__(self, bench: Bench, size: int, syncs: bool = False, retention: str = "limits") -> None:
        self.retention = retention
        ports = [bench.port(f"nats-{number}") for number in range(size)]
        routes = [f"nats://127.0.0.1:{port + 1}" for port in ports]
        self.servers, self.topic = [], ""
        for port in ports:
            jetstream = {"store_dir": f"{bench.work}/store-{port}"} | ({"sync_interval": "always"} if syncs else {})
            cluster = {"cluster": {"name": "bench", "listen": f"127.0.0.1:{port + 1}", "routes": routes}} if size > 1 else {}
            addresses = {"server_name": f"n{port}", "listen": f"127.0.0.1:{port}", "http": f"127.0.0.1:{port - 2}"}
            conf = Path(bench.work, f"nats-{port}.conf")
            conf.write_text(json.dumps(addresses | {"jetstream": jetstream} | cluster, indent=2))
            self.servers.append(bench.serve(f"nats-{port}", port, [fetch_nats(), "-c", conf]).wait(TIMEOUT_S))

    def renew(self) -> None:
        if self.topic:
            self.request("DELETE")
            wait_until("NATS has deleted the stream", lambda: not any(self.stored()))
        self.topic = next(TOPICS)
        stream = {"name": self.topic, "subjects": [f"{self.topic}.*"], "storage": "file", "num_replicas": len(self.servers)}
        stream |= {"retention": self.retention, "allow_batched": True}
        wait_until("NATS has created the stream", lambda: "config" in self.request("CREATE", stream))
        self.address()

    def request(self, verb: str, body: object = None) -> dict[str, Any]:
        """Empty if there is no response, as during an election."""
        with suppress(TimeoutError):
            return nats_request(self.servers[0].port, f"$JS.API.STREAM.{verb}.{self.topic}", body, timeout_s=2)
        return {}

    def address(self) -> str:
        """The leader's."""
        cluster: dict[str, Any] = {}

        def is_complete() -> bool:
            nonlocal cluster
            cluster = self.request("INFO").get("cluster", {})
            return "leader" in cluster and sum(peer["current"] for peer in cluster.get("replicas", [])) == len(self.servers) - 1

        if len(self.servers) == 1:
            return f"127.0.0.1:{self.servers[0].port}"
        wait_until("the stream has a leader, and all replicas are current", is_complete)
        return f"127.0.0.1:{cluster['leader'].removeprefix('n')}"

    def target(self) -> list[str]:
        return ["--protocol", "nats", "--addr", self.address(), "--topic", self.topic]

    def stored(self) -> list[int]:
        """Includes the messages that a work queue has deleted after their acks."""

        def messages(server: Server) -> int:
            accounts = json.loads(read_page(server.port - 2, "jsz?streams=true")).get("account_details", [])
            return sum(stream["state"]["last_seq"] for account in accounts for stream in account.get("stream_detail", []))

        return [messages(server) for server in self.servers]


def start_kafka_cluster(bench: Bench, size: int, keys: str = "", name: str = "kafka") -> list[Server]:
    """Brokers that are also the controllers. A broker's id is its position."""
    ports = [bench.port(f"{name}-{number}") for number in range(size)]
    voters = ",".join(f"{number}@127.0.0.1:{port + 1}" for number, port in enumerate(ports))
    java, confs = kafka_java(), [Path(bench.work, f"kafka-{port}.properties") for port in ports]
    for number, (port, conf) in enumerate(zip(ports, confs, strict=True)):
        conf.write_text(
            f"process.roles=broker,controller\nnode.id={number}\ncontroller.quorum.voters={voters}\n"
            f"listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{port + 1}\n"
            f"controller.listener.names=CONTROLLER\nlog.dirs={bench.work}/store-{port}\nauto.create.topics.enable=false\n"
            f"offsets.topic.replication.factor={size}\noffsets.topic.num.partitions=1\ngroup.initial.rebalance.delay.ms=0\n"
            # A share group's state has the replicas of its topic, and its members get their partitions soon.
            f"share.coordinator.state.topic.replication.factor={size}\nshare.coordinator.state.topic.min.isr={min(size, 2)}\n"
            f"share.coordinator.state.topic.num.partitions={QUEUES}\n"
            "group.share.heartbeat.interval.ms=500\ngroup.share.min.heartbeat.interval.ms=500\n"
            # The kernel sizes the socket buffers, as it does for the other systems.
            "socket.send.buffer.bytes=-1\nsocket.receive.buffer.bytes=-1\nreplica.socket.receive.buffer.bytes=-1\n"
            # The files of a deleted topic go at once.
            "log.segment.delete.delay.ms=100\nlog.initial.task.delay.ms=0\n"
            # A broker that is short of CPU must not lose its partitions.
            f"broker.session.timeout.ms=3600000\ninitial.broker.registration.timeout.ms=3600000\n{keys}"
        )
        format_command = ["kafka.tools.StorageTool", "format", "-t", KAFKA_CLUSTER_ID, "-c", conf]
        run(*java, "-XX:TieredStopAtLevel=1", *format_command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    # The heap and the collector of kafka-server-start.sh.
    command = [*java, "-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:+AlwaysPreTouch", "kafka.Kafka"]
    servers = [bench.serve(f"kafka-{port}", port, [*command, conf]) for port, conf in zip(ports, confs, strict=True)]
    return [server.wait(600) for server in servers]


@dataclass
class Fields:
    """Reads the fields of a Kafka response in order."""

    rest: bytes

    def numbers(self, layout: str) -> tuple[int, ...]:
        numbers = struct.unpack_from(f">{layout}", self.rest)
        self.rest = self.rest[struct.calcsize(f">{layout}") :]
        return numbers

    def count(self) -> int:
        return self.numbers("i")[0]

    def skip_string(self) -> None:
        (length,) = self.numbers("h")
        self.rest = self.rest[max(length, 0) :]


def string(text: str) -> bytes:
    return len(text).to_bytes(2) + text.encode()


def array(*items: bytes) -> bytes:
    return len(items).to_bytes(4) + b"".join(items)


def kafka_request(port: int, api: int, body: bytes, version: int = 1) -> Fields:
    request = struct.pack(">hhi", api, version, 0) + string("") + body
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as stream:
        stream.sendall(len(request).to_bytes(4) + request)
        return Fields(exactly(stream.recv, int.from_bytes(exactly(stream.recv, 4)))[4:])


class Kafka:
    """A topic whose partitions are all led by the first broker, and which has a replica on each."""

    def __init__(self, servers: list[Server], syncs: bool = False) -> None:
        self.servers, self.syncs, self.topic = servers, syncs, ""

    def logs(self) -> list[Path]:
        """The directories of this cluster's partitions."""
        return [log for server in self.servers for log in Path(server.path).parent.glob(f"store-{server.port}/{TOPIC}*")]

    def renew(self) -> None:
        port = self.servers[0].port
        if logs := self.logs():
            topics = {string(log.name.partition("-")[0]) for log in logs}
            kafka_request(port, DELETE_TOPICS, array(*topics) + struct.pack(">i", 60_000))
            wait_until("Kafka has deleted the old topic", lambda: not self.logs())
        self.topic = next(TOPICS)
        replicas = array(*(number.to_bytes(4) for number in range(len(self.servers))))
        partitions = array(*(number.to_bytes(4) + replicas for number in range(QUEUES)))
        settings = {"min.insync.replicas": str(min(len(self.servers), 2))} | ({"flush.messages": "1"} if self.syncs else {})
        configs = array(*(string(key) + string(value) for key, value in settings.items()))
        topic = string(self.topic) + struct.pack(">ih", -1, -1) + partitions + configs
        request = array(topic) + struct.pack(">i?", 60_000, False)

        def create() -> bool:
            fields = kafka_request(port, CREATE_TOPICS, request, version=2)
            fields.numbers("i")  # throttle time
            fields.count()
            fields.skip_string()
            return fields.numbers("h") == (0,)

        wait_until("Kafka has created the topic", create)
        wait_until("the first broker leads all partitions, and all replicas are in sync", self.is_complete)
        wait_until("each broker has opened its logs", lambda: min(self.stored()) >= 0)

    def is_complete(self) -> bool:
        fields = kafka_request(self.servers[0].port, METADATA, array(string(self.topic)))
        for _ in range(fields.count()):
            fields.numbers("i")  # id
            fields.skip_string()  # host
            fields.numbers("i")  # port
            fields.skip_string()  # rack
        fields.numbers("iih")  # controller, topics, error
        fields.skip_string()
        fields.numbers("?")  # internal
        states = []
        for _ in range(fields.count()):
            _, _, leader = fields.numbers("hii")
            fields.numbers(f"{fields.count()}i")  # replicas
            states.append((leader, len(fields.numbers(f"{fields.count()}i"))))
        return states == [(0, len(self.servers))] * QUEUES

    def address(self) -> str:
        return f"127.0.0.1:{self.servers[0].port}"

    def target(self) -> list[str]:
        return ["--protocol", "kafka", "--acks-all", "--addr", self.address(), "--topic", self.topic]

    def stored(self) -> list[int]:
        """Negative for a broker that lacks a partition."""
        partitions = array(*(struct.pack(">iq", number, LATEST) for number in range(QUEUES)))
        request = struct.pack(">i", DEBUGGING_REPLICA) + array(string(self.topic) + partitions)

        def messages(server: Server) -> int:
            fields = kafka_request(server.port, LIST_OFFSETS, request)
            fields.count()
            fields.skip_string()
            ends = [fields.numbers("ihqq")[3] for _ in range(fields.count())]
            return sum(ends) if min(ends) >= 0 else -1

        return [messages(server) for server in self.servers]
