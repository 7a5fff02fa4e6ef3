"""A broker group with standbys in a second cluster: the guide, and Java's clients while production moves between the sides."""

import json
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

import pytest
from runner import RAPTORMQ, ROOT, Word
from runner.cluster import BROKER, Cluster
from runner.guide import check_all_received, reported, wait_for_more
from runner.job import Job
from runner.kits import java
from runner.machine import Process, until, until_delivered
from runner.page import Shell
from runner.result import Failure

ADMIN = {"accessKey": "admin", "secretKey": "admin-secret"}
SERVERS = {"accessKey": "servers", "secretKey": "servers-secret"}
SHOP = {"ACCESS_KEY": "shop", "SECRET_KEY": "shop-secret"}
# The topics of each client. Each has one queue, and one consumer group that is named after it.
TOPICS = {"remoting": ["Mixed", "Ordered"], "grpc": ["Pushed", "Polled"]}
# After a failover, each queue gets this many times the messages that its client has lost, while that client is paused.
REFILL_FACTOR = 3


@dataclass(frozen=True)
class Side:
    """A name server, which is also the controller, two brokers and a proxy."""

    name: str
    namesrv_port: int
    broker_ports: tuple[int, int]
    grpc_port: int

    @property
    def namesrv(self) -> str:
        return f"127.0.0.1:{self.namesrv_port}"

    @property
    def controller(self) -> str:
        return f"127.0.0.1:{self.namesrv_port + 2}"

    @property
    def servers(self) -> list[str]:
        return [f"{self.name}-{role}" for role in ["namesrv", "broker0", "broker1", "proxy"]]


EAST = Side("east", 29876, (20911, 20921), 8081)
WEST = Side("west", 28876, (21911, 21921), 8181)


class Regions(Cluster):
    """Both sides, with TLS on every port, access control and a secret for replication."""

    def __init__(self, job: Job, mode: str) -> None:
        super().__init__(job)
        self.has_controllers = mode == "controller"
        self.ca = job.directory / "ca.pem"
        self.tls: dict[str, Word] = {
            "tls.server.mode": "enforcing",
            "tls.server.certPath": str(job.directory / "server.pem"),
            "tls.server.keyPath": str(job.directory / "server.key"),
            "tls.client.trustCertPath": str(self.ca),
            "tls.client.verifyHostname": "true",
        }

    def create_certificates(self) -> None:
        new = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -days 2"
        script = f"""{new} -subj /CN=ca -keyout ca.key -out ca.pem
            {new} -subj /CN=server -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key \\
              -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"""
        self.job.succeeds(self.job.start("openssl", "env", "-C", self.job.directory, "sh", "-ec", script))

    def start_side(self, side: Side, **broker_keys: Word) -> None:
        namesrv, *brokers, proxy = side.servers
        self._start(namesrv, self._namesrv_keys(side), "namesrv")
        for number, broker in enumerate(brokers):
            store = self.home(broker) / "store"
            self._start(broker, {**self._broker_keys(side, number), "storePathRootDir": store, **broker_keys}, "broker")

        ports = {"grpcServerPort": side.grpc_port, "remotingListenPort": side.grpc_port - 1}
        access = {"authenticationEnabled": True, "innerClientAuthenticationCredentials": json.dumps(SERVERS)}
        self.boot(proxy, ["proxy", "-n", side.namesrv, "-pc", self.proxy_file(proxy, **ports, **access, **self.tls)])

        options = ["-n", side.namesrv, "--access-key", ADMIN["accessKey"], "--tls-ca", self.ca, "--tls-verify-hostname"]
        add = [RAPTORMQ, "context", "add", side.name, *options]
        self.job.succeeds(self.job.start("context", *add, RAPTORMQ_SECRET_KEY=ADMIN["secretKey"]))

    def _namesrv_keys(self, side: Side) -> dict[str, Word]:
        keys = {**self.tls, "listenPort": side.namesrv_port, "namesrvWriteCredentials": json.dumps([SERVERS, ADMIN])}
        if not self.has_controllers:
            return keys

        return keys | {
            "enableControllerInNamesrv": "true",
            "controllerDLegerGroup": side.name,
            "controllerDLegerPeers": f"n0-{side.controller}",
            "controllerDLegerSelfId": "n0",
        }

    def _broker_keys(self, side: Side, number: int) -> dict[str, Word]:
        keys = {
            **BROKER,
            **self.tls,
            "listenPort": side.broker_ports[number],
            "brokerIP2": "127.0.0.1",
            "namesrvAddr": side.namesrv,
            "haTlsMode": "enforcing",
            "haSharedSecret": "replication-secret",
            "authenticationEnabled": "true",
            "authorizationEnabled": "true",
            "initAuthenticationUser": json.dumps({"username": ADMIN["accessKey"], "password": ADMIN["secretKey"]}),
            "innerClientAuthenticationCredentials": json.dumps(SERVERS),
            "forwardSendsOnStopMillis": 0,
        }
        if self.has_controllers:
            # A slow process on a busy machine must not lose its role.
            patient = {"controllerHeartBeatTimeoutMills": 120_000}
            return keys | patient | {"enableControllerMode": "true", "controllerAddr": side.controller}

        return keys | {"brokerId": number, "brokerRole": "SLAVE" if number else "SYNC_MASTER"}

    def attempt(self, side: Side, command: str, *words: Word) -> Process:
        """Runs a tool as the administrator of a side."""
        return self.job.run(command.split()[0], RAPTORMQ, *command.split(), *words, "--context", side.name)

    def tool(self, side: Side, command: str, *words: Word) -> str:
        """`attempt` for a command that must succeed. Returns its output."""
        call = self.attempt(side, command, *words)
        assert call.status == 0, call.ending()
        self.job.result.passed += 1
        return call.output

    def await_members(self, side: Side) -> None:
        def has_both() -> bool:
            shown = self.attempt(side, "cluster status")
            return shown.status == 0 and "master" in shown.output and "slave" in shown.output

        until(f"the {side.name} has a master and a slave", has_both, interval_s=1)

    def await_standbys(self, side: Side) -> None:
        """Waits until both brokers of this side follow the other side, whose brokers are both active."""

        def are_following() -> bool:
            status = self.attempt(side, "standby status --json")
            if status.status != 0:
                return False
            brokers = [json.loads(line) for line in status.output.splitlines() if line.startswith("{")]
            states = [(broker["isOnThisSide"], broker["state"]) for broker in brokers]
            return states == [(True, "standby")] * 2 + [(False, "active")] * 2

        until(f"the {side.name} is a standby", are_following, interval_s=1)

    def stored(self, side: Side, client: str) -> set[str]:
        """The bodies in a client's topics."""
        output = "".join(self.tool(side, "recv --until last", topic) for topic in TOPICS[client])
        return set(re.findall(r"^\w+ \d+$", output, re.MULTILINE))


@pytest.mark.job(cores=0.2, minutes=0.7, needs=["binary"])
def test_second_region(job: Job) -> None:
    """The commands of the guide to disaster recovery print what the page shows."""
    Shell(job).follow((ROOT / "docs/operating/second-region.md").read_text())


@pytest.mark.interop
@pytest.mark.job(cores=0.5, minutes=3, needs=["binary", "kits"])
@pytest.mark.parametrize("mode", ["configured", "controller"])
def test_standby_clients(job: Job, mode: str) -> None:
    """With TLS and access control, running Java remoting and gRPC clients lose nothing in a switch to the standbys and back,
    and skip nothing after a failover."""
    with Regions(job, mode) as regions:
        set_up(regions)
        clients = start_clients(regions)

        for target, former in [(WEST, EAST), (EAST, WEST)]:
            regions.tool(target, "standby switch")
            wait_for_more(list(clients.values()), "sent")
            regions.await_standbys(former)
            for client in clients.values():
                check_all_received(job, client, reported(client, "sent"))

        fail_over(regions, clients)
        for client in clients.values():
            client.kill()

        for server in EAST.servers:
            regions.restart(server)
        until("the east has stepped aside", lambda: regions.attempt(EAST, "standby status").output.count(" replaced ") == 2)
        regions.tool(EAST, "standby rejoin")
        regions.await_standbys(EAST)


def set_up(regions: Regions) -> None:
    """The user exists before the standbys do, and gets its roles while they follow. The west never gets either directly."""
    regions.create_certificates()
    regions.start_side(EAST)
    regions.await_members(EAST)
    change = partial(regions.tool, EAST)
    change("admin createUser -c DefaultCluster", "-u", SHOP["ACCESS_KEY"], "-p", SHOP["SECRET_KEY"])

    change("admin updateBrokerConfig -c DefaultCluster -a true -k peerNamesrvAddr -v", WEST.namesrv)
    regions.start_side(WEST, peerNamesrvAddr=EAST.namesrv)
    regions.await_standbys(WEST)

    for topic in [*TOPICS["remoting"], *TOPICS["grpc"]]:
        attributes = ["-a", "+message.type=NORMAL"] if topic in TOPICS["grpc"] else []
        change("admin updateTopic -c DefaultCluster -r 1 -w 1", "-t", topic, *attributes)
        change("admin updateSubGroup -c DefaultCluster", "-g", f"g_{topic}")
        change("admin grantRole -c DefaultCluster -r producer", "-u", SHOP["ACCESS_KEY"], "-t", topic)
        change("admin grantRole -c DefaultCluster -r consumer", "-u", SHOP["ACCESS_KEY"], "-t", topic, "-g", f"g_{topic}")


def start_clients(regions: Regions) -> dict[str, Process]:
    """Each client has the addresses of both sides."""
    job = regions.job
    tls = ["-Dtls.enable=true", "-Dtls.test.mode.enable=false", "-Dtls.client.authServer=true"]
    remoting = [*java(job.directory), *tls, f"-Dtls.client.trustCertPath={regions.ca}", "Regions"]
    grpc = [*java(job.directory, "java-grpc"), "kit.GrpcRegions"]
    commands = {
        "remoting": [*remoting, f"{EAST.namesrv};{WEST.namesrv}"],
        "grpc": [*grpc, f"127.0.0.1:{EAST.grpc_port};127.0.0.1:{WEST.grpc_port}"],
    }

    clients = {}
    for name, command in commands.items():
        clients[name] = job.start(name, *command, *TOPICS[name], **SHOP)
        wait_for_more([clients[name]], "got")
    return clients


def fail_over(regions: Regions, clients: dict[str, Process]) -> None:
    """The consumers get ahead of the standbys. When they reach the west, new messages have the offsets that they passed."""
    job = regions.job
    for port in WEST.broker_ports:
        regions.tool(WEST, "admin updateBrokerConfig -k standbyBytesPerSecond -v 1", "-b", f"127.0.0.1:{port}")
    for _ in range(2):
        wait_for_more(list(clients.values()), "got")

    with paused(list(clients.values())):
        for server in reversed(EAST.servers):
            regions.kill(server)
        regions.tool(WEST, "standby failover --allow-data-loss")
        regions.await_members(WEST)

        for name, client in clients.items():
            lost = set(reported(client, "got")) - regions.stored(WEST, name)
            job.check(lost, Failure(f"{name}: the failover has lost nothing that was consumed, so it proves nothing"))

            numbers = range(REFILL_FACTOR * len(lost) + 1)
            for topic in TOPICS[name]:
                regions.tool(WEST, "send --quiet", topic, *(f"new{topic} {number}" for number in numbers))

    wait_for_more(list(clients.values()), "sent")
    for name, client in clients.items():
        check_none_skipped(job, client, regions.stored(WEST, name))


@contextmanager
def paused(clients: list[Process]) -> Iterator[None]:
    for client in clients:
        client.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        # nsenter stops itself when its command is stopped.
        for client in clients:
            client.send_signal(signal.SIGCONT)
            client.nsenter.send_signal(signal.SIGCONT)


def check_none_skipped(job: Job, client: Process, stored: set[str]) -> None:
    def skipped() -> list[str]:
        return sorted(stored - set(reported(client, "got")))

    name = client.log.stem
    try:
        until_delivered(f"{name} has received all that the west stores", lambda: not skipped())
    finally:
        job.check(not skipped(), Failure(f"{name}: stored and not consumed: {skipped()[:10]}"))
