"""Two name servers and two broker groups, whose processes run an older RocketMQ or RaptorMQ on the same files."""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from runner import RAPTORMQ, Word
from runner.cluster import BROKER, NO_FAST_FAILURE, RARE_TIMER_FLUSH, Cluster, booted, properties
from runner.kits import older_java, version
from runner.machine import Process, until
from runner.remoting import call

CLUSTER_INFO = 106
MAIN_CLASSES = {"namesrv": "org.apache.rocketmq.namesrv.NamesrvStartup", "broker": "org.apache.rocketmq.broker.BrokerStartup"}
# RocketMQ 4 reads its log configuration from its home directory.
LOGBACK = """<configuration>
<appender name="out" class="ch.qos.logback.core.ConsoleAppender"><encoder><pattern>%d %p %m%n</pattern></encoder></appender>
<root level="WARN"><appender-ref ref="out"/></root>
</configuration>"""


@dataclass(frozen=True)
class Server:
    name: str
    port: int
    # A name server has neither.
    group: str = ""
    role: str = ""

    @property
    def program(self) -> str:
        return "broker" if self.group else "namesrv"

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"


NAME_SERVERS = [Server("namesrv-1", 29876), Server("namesrv-2", 29877)]
NAMESRV_ADDR = ";".join(server.address for server in NAME_SERVERS)
MASTER_A, SLAVE_A = Server("master-a", 20911, "broker-a", "SYNC_MASTER"), Server("slave-a", 22911, "broker-a", "SLAVE")
MASTER_B, SLAVE_B = Server("master-b", 21911, "broker-b", "ASYNC_MASTER"), Server("slave-b", 23911, "broker-b", "SLAVE")
BROKERS = [MASTER_A, MASTER_B, SLAVE_A, SLAVE_B]
GROUPS = {"broker-a": (MASTER_A, SLAVE_A), "broker-b": (MASTER_B, SLAVE_B)}


class MixedCluster:
    def __init__(self, cluster: Cluster, release: str) -> None:
        self.job, self.release = cluster.job, release
        self._ours = cluster
        self._java: dict[Server, Process] = {}
        for server in [*NAME_SERVERS, *BROKERS]:
            conf = self.conf(server)
            conf.parent.mkdir(parents=True)
            conf.write_text(self._broker_conf(server) if server.group else properties({"listenPort": server.port}))
            conf.with_name(f"logback_{server.program}.xml").write_text(LOGBACK)

    def conf(self, server: Server) -> Path:
        return self._home(server) / "conf/server.conf"

    def store(self, broker: Server) -> Path:
        return self._home(broker) / "store"

    def table(self, broker: Server, name: str) -> Path:
        return self.store(broker) / f"config/{name}.json"

    def runs_java(self, server: Server) -> bool:
        return server in self._java

    def start_java(self, server: Server) -> None:
        home = self._home(server)
        logging = f"-Drmq.logback.configurationFile=rmq.{server.program}.logback.xml"
        command = [*older_java(home, self.release), logging, MAIN_CLASSES[server.program], "-c", self.conf(server)]
        self._java[server] = booted(self.job.start(home.name, *command))

    def start_ours(self, server: Server) -> None:
        self._ours.boot(server.name, [server.program, "-c", self.conf(server)])

    def stop(self, server: Server) -> None:
        self._java.pop(server).stop() if self.runs_java(server) else self._ours.stop(server.name)

    def kill(self, server: Server) -> None:
        self._java.pop(server).kill() if self.runs_java(server) else self._ours.kill(server.name)

    def check_store(self, broker: Server) -> None:
        slots: list[Word] = ["--index-slots", BROKER["maxHashSlotNum"]]
        self.job.succeeds(self.job.start(f"check-{broker.name}", RAPTORMQ, "store", "check", self.store(broker), *slots))

    def admin(self, *words: Word) -> None:
        command, may_have_timed_out = self.job.call(str(words[0]), RAPTORMQ, "admin", *words, "-n", NAMESRV_ADDR)
        if command.status != 0 and may_have_timed_out:
            raise TimeoutError(command.ending())
        assert command.status == 0, command.ending()

    def wait_until_registered(self) -> None:
        def lists_all(name_server: Server) -> bool:
            listed = call(self.job, name_server.port, CLUSTER_INFO).body.decode()
            return all(broker.address in listed for broker in BROKERS)

        until("both name servers list all brokers", lambda: all(map(lists_all, NAME_SERVERS)), interval_s=0.5)

    def _home(self, server: Server) -> Path:
        return self.job.directory / f"java-{server.name}"

    def _broker_conf(self, broker: Server) -> str:
        # The keys of the releases' conf/2m-2s-sync and conf/2m-2s-async, which do not set slaveReadEnable.
        keys: dict[str, Word] = {"brokerClusterName": "DefaultCluster", "brokerName": broker.group, "brokerRole": broker.role}
        keys |= {"brokerId": int(broker.role == "SLAVE"), "deleteWhen": "04", "fileReservedTime": 48}
        keys |= {"flushDiskType": "ASYNC_FLUSH"}
        # For four brokers on one machine.
        keys |= {"namesrvAddr": NAMESRV_ADDR, "brokerIP1": "127.0.0.1", "brokerIP2": "127.0.0.1", "listenPort": broker.port}
        keys |= NO_FAST_FAILURE
        # The guide asks for these.
        keys |= {"storePathRootDir": self.store(broker), "storePathCommitLog": self.store(broker) / "commitlog"}
        if version(self.release) < (5,):
            keys["transactionOpMsgMaxSize"] = 1
        # Each program fills several files of the commit log and of the queues.
        mapped = "mapped" if version(self.release) >= (4, 6) else "maped"
        keys |= {f"{mapped}FileSizeCommitLog": 1 << 20, f"{mapped}FileSizeConsumeQueue": 6000}
        keys |= {key: BROKER[key] for key in ["maxHashSlotNum", "maxIndexNum", "transactionCheckInterval"]}
        keys |= {"transactionCheckMax": 1000, "registerNameServerPeriod": 10_000}
        return properties(keys) + (RARE_TIMER_FLUSH if version(self.release) >= (5,) else "")


def read_table(path: Path) -> str:
    """Reads a JSON file of a running broker. RocketMQ deletes or truncates such a file before it writes the next version."""
    text = ""

    def is_complete() -> bool:
        nonlocal text
        with suppress(FileNotFoundError):
            text = path.read_text()
        return text.rstrip().endswith("}")

    until(f"{path} is complete", is_complete)
    return text
