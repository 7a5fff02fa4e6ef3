"""A broker group in controller mode whose brokers and controllers, ours and Java's, are replaced one at a time."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self, TypeVar

from runner import INTEROP, RAPTORMQ, Word
from runner.cluster import BROKER, NAMESRV_PORT, RARE_TIMER_FLUSH, Cluster, booted, properties
from runner.job import Job
from runner.kits import JARS
from runner.ledger import TOPIC, Ledger, send_fields
from runner.machine import Process, until
from runner.remoting import CONTROLLER_METADATA, EPOCHS, ROUTE, SEND, SYNC_STATE, Connection, call
from runner.result import Failure

PORTS = {"a": 20911, "b": 21911, "c": 22911, "d": 23911, "e": 24911}
CONTROLLER_PORTS = {"n0": 29878, "n1": 29868, "n2": 29858, "n3": 29848}
PROXY_PORT = 8080
# A store that changes hands must have the same file sizes as in interop/java-cluster/run.sh.
STORE: dict[str, Word] = {"mappedFileSizeConsumeQueue": 600_000, "mappedFileSizeTimerLog": 10 << 20, "slaveReadEnable": "true"}
# A slow process on a busy machine must not lose its role or its place in the sync state set.
TIMEOUTS: dict[str, Word] = {
    "controllerHeartBeatTimeoutMills": 120_000,
    "haMaxTimeSlaveNotCatchup": 120_000,
    "haHousekeepingInterval": 120_000,
    "slaveTimeout": 20_000,
}
# The settings that make a Java master safe, and short intervals for what a Java broker only finds out by polling.
JAVA: dict[str, Word] = {
    "allAckInSyncStateSet": "true",
    "minInSyncReplicas": 2,
    "haSendHeartbeatInterval": 500,
    "registerNameServerPeriod": 10_000,
    "syncControllerMetadataPeriod": 1000,
    "syncBrokerMetadataPeriod": 1000,
    "checkSyncStateSetPeriod": 1000,
}
UNCONFIRMED = b"no slave has this message"
T = TypeVar("T")


def address(port: int) -> str:
    return f"127.0.0.1:{port}"


def dledger_keys(id: str, peers: list[str]) -> dict[str, Word]:
    listed = ";".join(f"{peer}-{address(CONTROLLER_PORTS[peer])}" for peer in peers)
    return {"controllerDLegerGroup": "group1", "controllerDLegerPeers": listed, "controllerDLegerSelfId": id}


def jraft_keys(id: str, peers: list[str]) -> dict[str, Word]:
    return {
        "controllerType": "jRaft",
        "jRaftGroupId": "group1",
        "jRaftServerId": address(CONTROLLER_PORTS[id] + 1),
        "jRaftInitConf": ",".join(address(CONTROLLER_PORTS[peer] + 1) for peer in peers),
        "jRaftControllerRPCAddr": ",".join(address(CONTROLLER_PORTS[peer]) for peer in peers),
    }


CONTROLLER_KEYS = {"DLedger": dledger_keys, "jRaft": jraft_keys}


def until_served(what: str, condition: Callable[[], T | None]) -> T:
    """`until` for a condition whose requests fail while a server starts or changes its role. Returns its value."""
    values: list[T] = []
    errors: list[OSError] = []

    def holds() -> bool:
        try:
            if value := condition():
                values.append(value)
        except OSError as error:
            errors.append(error)
        return bool(values)

    try:
        until(what, holds)
    except TimeoutError as error:
        raise TimeoutError("; ".join(map(str, [error, *errors[-1:]]))) from None
    return values[0]


@dataclass
class GroupState:
    """What the controllers' leader says about broker-a. Brokers are given by their names in `PORTS`."""

    master: str | None
    epoch: int
    in_sync: set[str]
    alive: set[str]
    ids: dict[str, int]


class ControlledCluster(Cluster):
    """The brokers of `PORTS` are replicas of broker-a. Each has one store, whichever implementation runs on it."""

    def __init__(self, job: Job, controllers: str = "n0", controller_type: str = "DLedger", jars: Path = JARS) -> None:
        super().__init__(job)
        self.controllers, self.controller_type, self._jars = controllers.split(), controller_type, jars
        self._java: dict[str, Process] = {}

    def __enter__(self) -> Self:
        self.namesrv()
        return self

    def __exit__(self, *error: object) -> None:
        # A master would wait for the proxy to leave.
        if "proxy" in self._started:
            self.stop("proxy")
        for name in list(self._java):
            self.stop(name)
        super().__exit__(*error)

    @property
    def controller_addr(self) -> str:
        return ";".join(address(CONTROLLER_PORTS[id]) for id in self.controllers)

    def controller(self, id: str, **settings: Word) -> None:
        keys = CONTROLLER_KEYS[self.controller_type](id, self.controllers)
        keys |= {"healthCheckEnable": "true", "metricsPromExporterPort": CONTROLLER_PORTS[id] + 2}
        self._start(id, {**keys, "controllerStorePath": self.home(id) / "data", **settings}, "controller")

    def wait_until_ready(self, id: str) -> None:
        """Waits until our controller votes, has caught up and knows a leader."""
        url = f"http://{address(CONTROLLER_PORTS[id] + 2)}/readyz"
        until(
            f"{id} is ready", lambda: self.job.run("readyz", "curl", "-sS", "--fail-with-body", "--noproxy", "*", url).status == 0
        )

    def start_controllers(self) -> None:
        for id in self.controllers:
            self.controller(id)
        for id in self.controllers:
            self.wait_until_ready(id)

    def java_controller(self, id: str) -> None:
        self._start_java(id, "controller", CONTROLLER_KEYS[self.controller_type](id, self.controllers))
        self.leader()

    def replica(self, name: str, **settings: Word) -> None:
        self.broker(name, **self._replica_keys(name) | settings)

    def java_replica(self, name: str) -> None:
        store = self.home(name) / "store"
        keys = {**self._replica_keys(name), **JAVA, "storePathRootDir": store, "storePathCommitLog": store / "commitlog"}
        self._start_java(name, "broker", BROKER | keys, BROKER_PORT=PORTS[name])

    def stop(self, name: str) -> None:
        if name in self._java:
            self._java.pop(name).stop()
        else:
            super().stop(name)

    def kill(self, name: str) -> None:
        if name in self._java:
            self._java.pop(name).kill()
        else:
            server, _ = self._started[name]
            server.kill()
            self._ours.remove(server)

    def load(self, through_proxy: bool = False) -> Ledger:
        self.change("updateTopic", "-t", TOPIC, "-r", 1, "-w", 1)
        if through_proxy:
            self.proxy("proxy")
        return Ledger(self.job, PROXY_PORT if through_proxy else NAMESRV_PORT)

    def tool(self, *words: Word) -> str:
        """Runs one of our commands that must succeed."""
        process, may_have_timed_out = self.job.call(str(words[0]), RAPTORMQ, *words)
        if process.status != 0:
            raise (TimeoutError if may_have_timed_out else AssertionError)(process.ending())
        return process.output

    def elect(self, name: str) -> None:
        id = self.state().ids[name]
        self.tool("admin", "electMaster", "-a", self.leader_addr(), "-c", "DefaultCluster", "-bn", "broker-a", "-b", id)

    def leader(self) -> str:
        return until_served("the controllers have a leader", self._leader)

    def leader_addr(self) -> str:
        return address(CONTROLLER_PORTS[self.leader()])

    def state(self, condition: Callable[[GroupState], bool] = lambda _: True, what: str = "broker-a is known") -> GroupState:
        """Waits for a state that meets the condition."""

        def matching() -> GroupState:
            table = call(self.job, CONTROLLER_PORTS[self._leader()], SYNC_STATE, b'["broker-a"]').json()["replicasInfoTable"]
            state = _group_state(table["broker-a"]) if table else None
            if not state or not condition(state):
                raise OSError(f"the leader has {state}")
            return state

        return until_served(what, matching)

    def settled(self, in_sync: str, master: str | None = None) -> str:
        """Waits until these brokers are alive and form the sync state set, and their master is registered. Returns that."""
        members, masters = set(in_sync), set(master or in_sync)
        what = f"the sync state set is {in_sync}, and the master {master or 'one of them'}"
        master = self.state(lambda state: state.in_sync == members <= state.alive and state.master in masters, what).master
        assert master
        until_served(f"{master} is registered as the master", lambda: self.registered_master() == address(PORTS[master]))
        return master

    def registered_master(self) -> str | None:
        (group,) = call(self.job, NAMESRV_PORT, ROUTE, topic="TBW102").json()["brokerDatas"]
        master: str | None = group["brokerAddrs"].get("0")
        return master

    def log_end(self, name: str) -> int:
        return int(call(self.job, PORTS[name], EPOCHS).json()["maxOffset"])

    def log(self, name: str, length: int) -> bytes:
        with open(self.home(name) / f"store/commitlog/{0:020}", "rb") as file:
            return file.read(length)

    def check_replicas(self, ledger: Ledger, names: str, master: str) -> None:
        """The master accepts sends, and each replica has its log, byte for byte, with all acknowledged messages."""
        ledger.wait_for_more()
        ledger.check_stored(PORTS[master])
        end = self.log_end(master)
        for name in sorted(set(names) - {master}):
            self._wait_for_log(name, end)
            self.job.check(self.log(name, end) == self.log(master, end), Failure(f"the logs of {name} and {master} differ"))
            self.job.check(UNCONFIRMED not in self.log(name, end), Failure(f"{name} has kept an unconfirmed message"))

    def kill_with_unconfirmed_tail(self, master: str, slave: str) -> None:
        """Kills the master after it has stored a message that its slave never gets, and waits until the slave is master."""
        with self._replication_cut(master), Connection(self.job, PORTS[master]) as connection:
            connection.one_way(SEND, UNCONFIRMED, **send_fields())
            until(f"{master} has stored the message", lambda: UNCONFIRMED in self.log(master, self.log_end(master)))
            self.kill(master)
            self.settled(slave)

    @contextmanager
    def _replication_cut(self, master: str) -> Iterator[None]:
        port = PORTS[master] + 1
        rules = f"table ip cut {{ chain input {{ type filter hook input priority 0; tcp sport {port} drop; }}; }}"
        assert self.job.run("nft", "nft", rules).status == 0
        yield
        assert self.job.run("nft", "nft", "delete table ip cut").status == 0

    def _wait_for_log(self, name: str, end: int) -> None:
        until_served(f"{name} has {end} bytes of log", lambda: self.log_end(name) >= end)

    def _leader(self) -> str:
        names = {address(port): id for id, port in CONTROLLER_PORTS.items()}
        for id in self.controllers:
            with suppress(OSError):
                fields = call(self.job, CONTROLLER_PORTS[id], CONTROLLER_METADATA).fields
                if names.get(fields.get("controllerLeaderAddress", "")) == id:
                    return id
        raise OSError("no controller is the leader")

    def _replica_keys(self, name: str) -> dict[str, Word]:
        keys: dict[str, Word] = {"enableControllerMode": "true", "controllerAddr": self.controller_addr}
        return keys | {"listenPort": PORTS[name], "haListenPort": PORTS[name] + 1} | STORE | TIMEOUTS

    def _start_java(self, name: str, role: str, settings: dict[str, Word], **env: Word) -> None:
        data = self.job.directory / f"java-{name}"
        env |= {"LIB": self._jars, "DATA": data, "NS_PORT": NAMESRV_PORT, "JAVA_HEAP": "320m"}
        env["EXTRA_CONF"] = properties(settings) + RARE_TIMER_FLUSH
        self._java[name] = booted(self.job.start(data.name, INTEROP / "java-cluster/run.sh", role, **env))


def _group_state(info: dict[str, Any]) -> GroupState:
    names = {address(port): name for name, port in PORTS.items()}
    replicas = {names[replica["brokerAddress"]]: replica for replica in info["inSyncReplicas"] + info["notInSyncReplicas"]}
    return GroupState(
        master=names.get(info.get("masterAddress", "")),
        epoch=info["masterEpoch"],
        in_sync={names[replica["brokerAddress"]] for replica in info["inSyncReplicas"]},
        alive={name for name, replica in replicas.items() if replica["alive"]},
        ids={name: replica["brokerId"] for name, replica in replicas.items()},
    )
