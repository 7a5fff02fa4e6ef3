"""A master and a slave of RocketMQ, a RaptorMQ standby for each, and the Java applications that use them."""

import json
import re
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import frames

from runner import INTEROP, RAPTORMQ, Word, kits
from runner.cluster import ACL_2, BROKER, NO_FAST_FAILURE, ON_JAVA_8, RARE_TIMER_FLUSH, Cluster, booted, properties
from runner.job import Job
from runner.machine import Process, until
from runner.remoting import Connection, RejectedError, Response, call

SEND, UPDATE_CONFIG, RUNTIME_INFO, CLUSTER_INFO = 10, 25, 28, 106
# RocketMQ's ports, and ours. A broker's replication port is the next one.
NAMESRV, MASTER, SLAVE = 9876, 10911, 11911
OUR_NAMESRV, OUR_MASTER, OUR_SLAVE = 19876, 20911, 21911
STANDBYS = {"master": OUR_MASTER, "slave": OUR_SLAVE}
TOPIC, GROUP = "Orders", "billing"
APPLICATION, PASSWORD = "shop-app", "shop-secret"
LOG_FILE_BYTES = 1 << 20
# RocketMQ 4 requires names of more than six characters.
ADMIN = {"accessKey": "operator", "secretKey": "operator-secret"}
INNER: dict[str, Word] = {"innerClientAuthenticationCredentials": json.dumps(ADMIN)}
USERS: dict[str, Word] = {
    **ACL_2,
    **INNER,
    "authenticationEnabled": "true",
    "authorizationEnabled": "true",
    "initAuthenticationUser": json.dumps({"username": ADMIN["accessKey"], "password": ADMIN["secretKey"]}),
}
ACCOUNTS = {
    "accounts": [
        {**ADMIN, "admin": True},
        {"accessKey": APPLICATION, "secretKey": PASSWORD, "defaultTopicPerm": "PUB|SUB", "defaultGroupPerm": "SUB"},
    ]
}


@dataclass(frozen=True)
class Release:
    jars: Path
    # The keys of its access control, for both sides.
    access: dict[str, Word]
    has_timers: bool = True


RELEASES = {
    "4.7.1": Release(kits.OLDER_JARS["4.7.1"], {"aclEnable": "true"}, has_timers=False),
    "5.3.3": Release(kits.JARS, USERS),
    # Its broker is that of 5.5.1.
    "5.5.0": Release(kits.JARS_5_5, {}),
}


def address(port: int) -> str:
    return f"127.0.0.1:{port}"


def start_rocketmq(job: Job, release: Release, role: str, settings: dict[str, Word]) -> Process:
    """Starts `namesrv`, `broker` or `slave` at its port in this module."""
    home = job.directory / f"java-{role}"
    write_accounts(home)

    env: dict[str, Word] = {"LIB": release.jars, "DATA": home, "JAVA_GC": "Serial", "JAVA_HEAP": "384m"}
    env["EXTRA_CONF"] = properties(NO_FAST_FAILURE | settings) + RARE_TIMER_FLUSH
    if release.jars in kits.OLDER_JARS.values():
        env |= ON_JAVA_8
    return booted(job.start(home.name, INTEROP / "java-cluster/run.sh", role, **env))


def write_accounts(home: Path) -> None:
    (home / "conf").mkdir(parents=True, exist_ok=True)
    (home / "conf/plain_acl.yml").write_text(json.dumps(ACCOUNTS))


class Sides:
    """RocketMQ's side is running once this is created. Every request is signed by an administrator."""

    def __init__(self, ours: Cluster, release: Release) -> None:
        self.job = ours.job
        self.ours = ours
        self.release = release
        self._java: dict[str, Process] = {}
        self._shared: dict[str, Word] = {"mappedFileSizeCommitLog": LOG_FILE_BYTES, "mappedFileSizeConsumeQueue": 600_000}
        # Without these two keys, a SYNC_MASTER of RocketMQ 5 waits for no slave.
        self._shared |= {"totalReplicas": 2, "inSyncReplicas": 2}
        self._shared |= {"transactionCheckMax": 1000, **release.access}

        self.start_java("namesrv")
        self._start_group()

    def start_java(self, role: str, **settings: Word) -> None:
        self._java[role] = start_rocketmq(self.job, self.release, role, self._shared | settings)

    def stop_java(self, role: str) -> None:
        self._java.pop(role).stop()

    def expire_first_file(self) -> None:
        """Leaves RocketMQ's brokers as their retention would."""
        for role in ["slave", "broker"]:
            self.stop_java(role)
        for commit_log in self.job.directory.glob("java-*/store*/commitlog"):
            min(commit_log.iterdir()).unlink()
        self._start_group()

    def start_standbys(self) -> None:
        self.ours.namesrv(listenPort=OUR_NAMESRV)
        for name, port in STANDBYS.items():
            home = self.ours.home(name)
            write_accounts(home)

            keys: dict[str, Word] = {**BROKER, **self._shared, **INNER, "listenPort": port, "storePathRootDir": home / "store"}
            keys |= {"brokerId": 0, "brokerRole": "SYNC_MASTER"} if name == "master" else {"brokerId": 1, "brokerRole": "SLAVE"}
            keys |= {"namesrvAddr": address(OUR_NAMESRV), "peerNamesrvAddr": address(NAMESRV), "transactionOpMsgMaxSize": 1}
            conf = home / "conf/server.conf"
            conf.write_text(properties(keys))
            self.ours.boot(name, ["broker", "-c", conf])

    def start_tool(self, namesrv: int, *words: Word) -> Process:
        home = self.job.directory / "operator"
        (home / "conf").mkdir(parents=True, exist_ok=True)
        (home / "conf/tools.yml").write_text(json.dumps(ADMIN))
        return self.job.start(str(words[0]), RAPTORMQ, *words, "-n", address(namesrv), ROCKETMQ_HOME=home)

    def tool(self, namesrv: int, *words: Word) -> str:
        """Runs a command that must succeed."""
        process = self.start_tool(namesrv, *words).wait()
        if process.status != 0 and "timed out" in process.output:
            raise TimeoutError(process.ending())
        assert process.status == 0, process.ending()
        return process.output

    def status(self) -> list[dict[str, Any]]:
        """What `standby status` says about each of our brokers."""
        process = self.start_tool(OUR_NAMESRV, "standby", "status", "--json").wait()
        brokers = [json.loads(line) for line in process.output.splitlines() if line.startswith("{")]
        return [broker for broker in brokers if broker["address"] in map(address, STANDBYS.values())]

    def call(self, port: int, code: int, body: bytes = b"", **fields: Word) -> Response:
        return call(self.job, port, code, body, **frames.signed(fields, body, ADMIN["accessKey"], ADMIN["secretKey"]))

    def try_call(self, port: int, code: int, body: bytes = b"", **fields: Word) -> int:
        """Returns the response code."""
        signed = frames.signed(fields, body, ADMIN["accessKey"], ADMIN["secretKey"])
        with Connection(self.job, port) as connection:
            header, _ = connection.exchange(frames.request(code, signed, body))
        return int(header["code"])

    def send(self, port: int, topic: str, body: bytes) -> int:
        fields: dict[str, Word] = {"producerGroup": "probe", "topic": topic, "defaultTopic": "TBW102", "queueId": 0}
        fields |= {"defaultTopicQueueNums": 1, "sysFlag": 0, "bornTimestamp": 1, "flag": 0, "properties": "WAIT\x01true\x02"}
        return self.try_call(port, SEND, body, **fields)

    def set_master_role(self, role: str) -> None:
        self.call(MASTER, UPDATE_CONFIG, f"brokerRole={role}\n".encode())

    def log_end(self, port: int) -> int:
        tables: list[dict[str, str]] = []

        def has_status() -> bool:
            # RocketMQ fails this request until it has taken its first statistics, a second after its start.
            with suppress(RejectedError):
                tables.append(self.call(port, RUNTIME_INFO).json()["table"])
            return bool(tables)

        until("the broker reports its status", has_status)
        return int(tables[0]["commitLogMaxOffset"])

    def log(self, home: str, end: int) -> bytes:
        """The commit log in a server's home directory, up to this offset."""
        files = sorted((self.job.directory / home / "store/commitlog").iterdir())
        return b"".join(file.read_bytes() for file in files)[: end - int(files[0].name)]

    def listed(self, namesrv: int) -> dict[int, str]:
        groups = call(self.job, namesrv, CLUSTER_INFO).json()["brokerAddrTable"]
        return {int(id): broker for group in groups.values() for id, broker in group["brokerAddrs"].items()}

    def followers(self, port: int) -> int:
        """The number of connections to a broker's replication port."""
        sockets = self.job.run("ss", "ss", "-Htn", "state", "established", f"sport = :{port + 1}")
        assert sockets.status == 0, sockets.ending()
        return len(sockets.output.splitlines())

    def _start_group(self) -> None:
        self.start_java("broker", brokerRole="SYNC_MASTER")
        until("the master is registered", lambda: self.listed(NAMESRV).get(0) == address(MASTER))
        self.start_java("slave")


class Applications:
    """Runs interop/programs/java/Trial.java with the release's own client, which knows only RocketMQ's name server."""

    def __init__(self, job: Job, release: Release) -> None:
        self.job = job
        # The kinds of messages that wait at a broker before they are delivered.
        self.waiting = ["delayed", "retried", "open", *(["timer"] if release.has_timers else [])]
        self._home = job.directory / "client"
        self._home.mkdir()

        arguments: list[Word] = [address(NAMESRV), TOPIC, GROUP, APPLICATION, PASSWORD, self._home]
        kinds = ["plain", "dead", "abandoned", *self.waiting]
        self._client = job.start("Trial", *kits.java(self._home, release.jars.parent.name), "Trial", *arguments, *kinds)

    def set_flag(self, name: str) -> None:
        (self._home / name).touch()

    def reported(self, word: str, *kinds: str) -> set[str]:
        """The bodies in the lines that begin with this word, optionally only those of some kinds."""
        assert self._client.status is None, self._client.ending()
        return set(re.findall(rf"^{word} ((?:{'|'.join(kinds) or '[a-z]+'})-\d+)\b.*\n", self._client.output, re.MULTILINE))

    def wait_for_traffic(self, *kinds: str) -> None:
        """Waits until new messages of these kinds are acknowledged, and the plain ones are consumed."""
        before = self.reported("sent")
        until("each kind is sent", lambda: all(self.reported("sent", kind) - before for kind in ["plain", *kinds]))
        self.check_reported("got", self.reported("sent", "plain"))

    def check_reported(self, word: str, bodies: set[str]) -> None:
        with suppress(TimeoutError):
            until("all have arrived", lambda: bodies <= self.reported(word), interval_s=0.5)

        missing = sorted(bodies - self.reported(word))
        assert not missing, f"{len(missing)} of {len(bodies)} acknowledged messages have no line `{word}`: {missing[:10]}"
        assert not self.reported("wrong"), f"wrong deliveries: {sorted(self.reported('wrong'))[:10]}"
        self.job.result.passed += 1

    def stop(self) -> None:
        self._client.kill()
