"""Starts name servers, controllers, brokers and proxies, ours and Java's, in a job's namespaces."""

import json
from pathlib import Path

from runner import INTEROP, RAPTORMQ, Word
from runner.job import Job
from runner.kits import JARS, JAVA_8, OLDER_JARS
from runner.machine import Process, until
from runner.result import Failure

# The masks of the mqadmin records recognize servers by their five-digit ports.
NAMESRV_PORT, PORT_A, PORT_B, PORT_SLAVE = 29876, 20911, 21911, 22911
NAMESRV, BROKER_A, BROKER_B = (f"127.0.0.1:{port}" for port in (NAMESRV_PORT, PORT_A, PORT_B))
# By default a broker rejects a send that has waited for 200 ms, as happens on a busy machine. The Go client does not retry it.
NO_FAST_FAILURE: dict[str, Word] = {"brokerFastFailureEnable": "false", "osPageCacheBusyTimeOutMills": 60_000}
# Java's broker reads its whole timer wheel at each flush, which costs half a core at the default interval of 1 s.
RARE_TIMER_FLUSH = "timerFlushIntervalMs=60000"
# For interop/java-cluster/run.sh with the jars of an older release.
ON_JAVA_8: dict[str, Word] = {"JAVA_HOME": JAVA_8, "JAVA_GC": "Serial"}
# With these providers a broker stores users and policies. They do not enable authentication.
ACL_2 = {
    f"{part}MetadataProvider": f"org.apache.rocketmq.auth.{part}.provider.Local{part.title()}MetadataProvider"
    for part in ["authentication", "authorization"]
}
BROKER: dict[str, Word] = {
    "brokerName": "broker-a",
    "brokerIP1": "127.0.0.1",
    "listenPort": PORT_A,
    "flushDiskType": "ASYNC_FLUSH",
    "mappedFileSizeCommitLog": 64 << 20,
    "maxHashSlotNum": 50_000,
    "maxIndexNum": 200_000,
    "traceTopicEnable": "true",
    "transactionCheckInterval": 5000,
    "enablePropertyFilter": "true",
    "recallMessageEnable": "true",
    **NO_FAST_FAILURE,
}
# A long timeout for brokers. Go clients do not retry by themselves: their kit does, and then expects a duplicate.
PROXY = {"rocketMQClusterName": "DefaultCluster", "connectTimeoutMillis": 30_000, "grpcClientProducerMaxAttempts": 1}
# Runs our binary with the home directory $0, which `Job` searches for ERROR lines and panics.
OURS = ["sh", "-c", 'mkdir -p "$0" && HOME=$0 ROCKETMQ_HOME=$0 exec "$RAPTORMQ_BIN" "$@" 2>> "$0/stderr"']


def properties(settings: dict[str, Word]) -> str:
    return "".join(f"{key}={value}\n" for key, value in settings.items())


def booted(server: Process) -> Process:
    return server.wait_for_boot()


class Cluster:
    """When the `with` block ends, our servers must shut down cleanly, and their stores must pass `raptormq store check`."""

    def __init__(self, job: Job) -> None:
        self.job = job
        self._ours: list[Process] = []
        self._started: dict[str, tuple[Process, list[Word]]] = {}

    def __enter__(self) -> "Cluster":
        return self

    def __exit__(self, *_: object) -> None:
        for server in reversed(self._ours):
            server.stop()
            if server.status != 0:
                self.job.result.failures.append(Failure(server.ending()))
        for store in self.job.directory.glob("ours-*/store"):
            check = self.job.run("store-check", RAPTORMQ, "store", "check", store, "--index-slots", BROKER["maxHashSlotNum"])
            if check.status != 0:
                self.job.result.failures.append(Failure(check.ending()))

    def up(self, namesrv: str = "ours", broker: str = "ours") -> "Cluster":
        """Starts a name server and broker-a, each `ours` or `java`."""
        self.namesrv() if namesrv == "ours" else self.java("namesrv")
        self.broker("a") if broker == "ours" else self.java("broker")
        self.registered(BROKER_A)
        return self

    def namesrv(self, *options: Word, **settings: Word) -> None:
        self._start("namesrv", {"listenPort": NAMESRV_PORT, **settings}, "namesrv", *options)

    def controller(self, id: str, **settings: Word) -> None:
        self._start(id, {"controllerDLegerSelfId": id, **settings}, "controller")

    def broker(self, name: str, *options: Word, **settings: Word) -> None:
        store = self.home(name) / "store"
        self._start(name, {**BROKER, "storePathRootDir": store, **settings}, "broker", "-n", NAMESRV, *options)

    def proxy(self, name: str, **settings: object) -> None:
        """Starts a proxy in cluster mode."""
        self.boot(name, ["proxy", "-n", NAMESRV, "-pc", self.proxy_file(name, **settings)])

    def standalone(self, proxy: dict[str, object] | None = None, /, **settings: Word) -> None:
        """Starts `standalone`, with its name server and broker at the ports of this module."""
        home = self.home("standalone")
        namesrv, broker = home / "conf/namesrv.conf", home / "conf/server.conf"
        namesrv.write_text(properties({"listenPort": NAMESRV_PORT}))
        broker.write_text(properties(BROKER | settings))
        files: list[Word] = ["-d", home, "-nc", namesrv, "-c", broker, "-pc", self.proxy_file("standalone", **(proxy or {}))]
        server = self.job.start(home.name, *OURS, home, "standalone", *files)
        self._ours.append(server)
        until("standalone is ready", lambda: server.status is not None or "gRPC clients" in server.output)
        assert server.status is None, server.ending()

    def proxy_file(self, name: str, **settings: object) -> Path:
        file = self.home(name) / "conf/rmq-proxy.json"
        file.write_text(json.dumps(PROXY | settings))
        return file

    def boot(self, name: str, words: list[Word]) -> None:
        """Starts our binary with exactly these arguments."""
        self._ours.append(booted(self.job.start(f"ours-{name}", *OURS, self.home(name), *words)))
        self._started[name] = self._ours[-1], words

    def stop(self, name: str) -> None:
        self._started[name][0].stop()

    def kill(self, name: str) -> None:
        server = self._started[name][0]
        server.kill()
        self._ours.remove(server)

    def restart(self, name: str) -> None:
        self.stop(name)
        self.boot(name, self._started[name][1])

    def java(self, role: str, name: str = "broker-a", port: int = PORT_A, jars: Path = JARS, /, **settings: Word) -> None:
        older = [release for release in OLDER_JARS if OLDER_JARS[release] == jars]
        data = self.job.directory / "-".join(["java", role, *older])
        env: dict[str, Word] = {"LIB": jars, "DATA": data, "NS_PORT": NAMESRV_PORT, "BROKER_NAME": name, "BROKER_PORT": port}
        env["EXTRA_CONF"] = properties(NO_FAST_FAILURE | settings) + RARE_TIMER_FLUSH
        if older:
            env |= ON_JAVA_8
        booted(self.job.start(data.name, INTEROP / "java-cluster/run.sh", role, **env))

    def mqadmin(self, *words: Word) -> str:
        call = self.job.run("mqadmin", RAPTORMQ, "mqadmin", *words, "-n", NAMESRV)
        output = call.output
        self.job.processes.remove(call)
        call.log.unlink()
        return output

    def change(self, *words: Word) -> None:
        """Runs an mqadmin command that must succeed on all masters, signed if the job has a conf/tools.yml."""
        command: list[Word] = [RAPTORMQ, "admin", *words, "-c", "DefaultCluster", "-n", NAMESRV]
        for attempt in range(10):
            call, may_have_timed_out = self.job.call("mqadmin", *command, ROCKETMQ_HOME=self.job.directory)
            if call.status == 0:
                assert "not set any response code" not in call.output, "RocketMQ's placeholder was printed as a warning"
                return
            # A retry may be rejected because the attempt that timed out took effect.
            assert attempt or may_have_timed_out, call.ending()
        raise TimeoutError(call.ending())

    def registered(self, address: str) -> None:
        until(f"{address} is registered", lambda: address in self.mqadmin("topicRoute", "-t", "TBW102"))

    def home(self, name: str) -> Path:
        home = self.job.directory / f"ours-{name}"
        (home / "conf").mkdir(parents=True, exist_ok=True)
        return home

    def _start(self, name: str, settings: dict[str, Word], *words: Word) -> None:
        conf = self.home(name) / "conf/server.conf"
        conf.write_text(properties(settings))
        self.boot(name, [*words, "-c", conf])
