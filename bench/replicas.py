"""The clusters of bench/quorum: three replicas of one topic in RaptorMQ, NATS JetStream and Kafka, with one leader."""

import json
import socket
import struct
import subprocess
import urllib.request
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from common import Bench, Server, run
from groups import TIMEOUT_S, DLedgerGroup, call, wait_until
from groups import TOPIC as DLEDGER_TOPIC
from lockstep import MAX_OFFSET, QUEUES, receive
from rivals import KAFKA_CLUSTER_ID, TOPIC, fetch_nats, kafka_java, nats_request

REPLICAS = 3
LIST_OFFSETS, METADATA, CREATE_TOPICS = 2, 3, 19
# A request with this replica id is served by followers too, up to the end of their logs.
DEBUGGING_REPLICA, LATEST = -2, -1


class Cluster(Protocol):
    servers: list[Server]

    def target(self) -> list[str]:
        """The load generator's arguments for sends to the current leader."""

    def stored(self) -> list[int]:
        """The number of messages that each replica has."""


class Ours:
    """A DLedger group."""

    def __init__(self, bench: Bench, syncs: bool) -> None:
        bench.flush = "SYNC_FLUSH" if syncs else "ASYNC_FLUSH"
        self.group = DLedgerGroup(bench, bench.flush)
        self.servers = [self.group.servers[port] for port in self.group.brokers]

    def target(self) -> list[str]:
        wait_until("the group is complete", self.group.is_complete)
        return ["--addr", f"127.0.0.1:{self.group.registered()[0]}", "--topic", DLEDGER_TOPIC]

    def stored(self) -> list[int]:
        def end(port: int, queue: int) -> int:
            return int(call(port, MAX_OFFSET, topic=DLEDGER_TOPIC, queueId=str(queue))[0]["extFields"]["offset"])

        return [sum(end(port, queue) for queue in range(QUEUES)) for port in self.group.brokers]


class Nats:
    """Three servers with one stream. A server is named after its client port."""

    def __init__(self, bench: Bench, syncs: bool) -> None:
        ports = [bench.port(f"nats-{syncs}-{number}") for number in range(REPLICAS)]
        routes = [f"nats://127.0.0.1:{port + 1}" for port in ports]
        self.servers = []
        for port in ports:
            jetstream = {"store_dir": f"{bench.work}/store-{port}"} | ({"sync_interval": "always"} if syncs else {})
            cluster = {"name": "bench", "listen": f"127.0.0.1:{port + 1}", "routes": routes}
            addresses = {"server_name": f"n{port}", "listen": f"127.0.0.1:{port}", "http": f"127.0.0.1:{port - 2}"}
            conf = Path(bench.work, f"nats-{port}.conf")
            conf.write_text(json.dumps(addresses | {"jetstream": jetstream, "cluster": cluster}, indent=2))
            self.servers.append(bench.serve(f"nats-{port}", port, [fetch_nats(), "-c", conf]).wait(TIMEOUT_S))
        stream = {"name": TOPIC, "subjects": [f"{TOPIC}.*"], "storage": "file", "num_replicas": REPLICAS}
        wait_until("NATS has created the stream", lambda: "config" in self.request("CREATE", stream))

    def request(self, verb: str, body: object = None) -> dict[str, Any]:
        """Empty if there is no response, as during an election."""
        with suppress(TimeoutError):
            return nats_request(self.servers[0].port, f"$JS.API.STREAM.{verb}.{TOPIC}", body, timeout_s=2)
        return {}

    def target(self) -> list[str]:
        cluster: dict[str, Any] = {}

        def is_complete() -> bool:
            nonlocal cluster
            cluster = self.request("INFO").get("cluster", {})
            return "leader" in cluster and sum(peer["current"] for peer in cluster.get("replicas", [])) == REPLICAS - 1

        wait_until("the stream has a leader and two current replicas", is_complete)
        return ["--protocol", "nats", "--addr", f"127.0.0.1:{cluster['leader'].removeprefix('n')}", "--topic", TOPIC]

    def stored(self) -> list[int]:
        def messages(server: Server) -> int:
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with opener.open(f"http://127.0.0.1:{server.port - 2}/jsz", timeout=TIMEOUT_S) as page:
                return int(json.load(page)["messages"])

        return [messages(server) for server in self.servers]


def start_kafka_cluster(bench: Bench) -> list[Server]:
    """Three brokers that are also the controllers. A broker's id is its position."""
    ports = [bench.port(f"kafka-{number}") for number in range(REPLICAS)]
    voters = ",".join(f"{number}@127.0.0.1:{port + 1}" for number, port in enumerate(ports))
    java, confs = kafka_java(), [Path(bench.work, f"kafka-{port}.properties") for port in ports]
    for number, (port, conf) in enumerate(zip(ports, confs, strict=True)):
        conf.write_text(
            f"process.roles=broker,controller\nnode.id={number}\ncontroller.quorum.voters={voters}\n"
            f"listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{port + 1}\n"
            f"controller.listener.names=CONTROLLER\nlog.dirs={bench.work}/store-{port}\nauto.create.topics.enable=false\n"
            # A broker that is short of CPU must not lose its partitions.
            "broker.session.timeout.ms=3600000\ninitial.broker.registration.timeout.ms=3600000\n"
        )
        format_command = ["kafka.tools.StorageTool", "format", "-t", KAFKA_CLUSTER_ID, "-c", conf]
        run(*java, "-XX:TieredStopAtLevel=1", *format_command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    command = [*java, "-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "kafka.Kafka"]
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


def kafka_request(port: int, api: int, body: bytes) -> Fields:
    """Sends version 1 of a request."""
    request = struct.pack(">hhi", api, 1, 0) + string("") + body
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as stream:
        stream.sendall(len(request).to_bytes(4) + request)
        return Fields(receive(stream, int.from_bytes(receive(stream, 4)))[4:])


class Kafka:
    """A topic whose partitions are all led by the first broker. The brokers serve both topics, to share their warm-up."""

    def __init__(self, servers: list[Server], syncs: bool) -> None:
        self.servers, self.topic = servers, f"{TOPIC}Synced" if syncs else TOPIC
        replicas = array(*(number.to_bytes(4) for number in range(REPLICAS)))
        partitions = array(*(number.to_bytes(4) + replicas for number in range(QUEUES)))
        settings = {"min.insync.replicas": "2"} | ({"flush.messages": "1"} if syncs else {})
        configs = array(*(string(key) + string(value) for key, value in settings.items()))
        topic = string(self.topic) + struct.pack(">ih", -1, -1) + partitions + configs
        request = array(topic) + struct.pack(">i?", 60_000, False)

        def create() -> bool:
            fields = kafka_request(servers[0].port, CREATE_TOPICS, request)
            fields.count()
            fields.skip_string()
            return fields.numbers("h") == (0,)

        wait_until("Kafka has created the topic", create)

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
        return states == [(0, REPLICAS)] * QUEUES

    def target(self) -> list[str]:
        wait_until("the first broker leads all partitions, each with three in-sync replicas", self.is_complete)
        wait_until("each broker has opened its logs", lambda: min(self.stored()) >= 0)
        return ["--protocol", "kafka", "--acks-all", "--addr", f"127.0.0.1:{self.servers[0].port}", "--topic", self.topic]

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
