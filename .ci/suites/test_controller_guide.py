"""Follows RocketMQ's guide to controller mode with the shipped scripts and files, Java's client and Java's mqadmin."""

import re
from functools import partial

import pytest
from runner import INTEROP, RAPTORMQ, Word
from runner.cluster import booted
from runner.controlled import ControlledCluster, until_served
from runner.guide import NAMESRV, Installation, check_all_received, reported, wait_for_more
from runner.job import Job
from runner.kits import JARS, java
from runner.machine import Process, until
from runner.result import Failure

pytestmark = pytest.mark.job(needs=["binary", "kits"])
CONTROLLER = "localhost:9878"
CONFS = {port: f"./conf/controller/quick-start/broker-n{number}.conf" for number, port in enumerate([30911, 30921])}
# The first is thrown if the time passes before the request has been written.
CLIENT_TIMEOUT = "RemotingSendRequestException|RemotingTimeoutException"
PEERS = ["n0:127.0.0.1:9878", "n1:127.0.0.1:9868", "n2:127.0.0.1:9858"]


class Guide(Installation):
    def fast_try(self, script: str, action: str) -> None:
        self.job.succeeds(self.sh(f"bin/controller/{script}.sh", action))

    def check_stopped(self) -> None:
        self.job.check(not self.pids("raptormq (broker|namesrv|controller)"), Failure("`stop` has left a server running"))

    def master(self, in_sync: set[int]) -> int:
        """Waits until `getSyncStateSet` shows the brokers with these ports in sync, and one of them as the master."""
        masters: list[int] = []

        def is_shown() -> bool:
            shown = self.mqadmin(f"getSyncStateSet -a {CONTROLLER} -b broker-a")
            masters[:] = map(int, re.findall(r"^#MasterAddr\t\S+:(\d+)$", shown, re.MULTILINE))
            members = set(map(int, re.findall(r"^InSyncReplica:\t.*:(\d+)', alive=true", shown, re.MULTILINE)))
            return members == in_sync and bool(in_sync.intersection(masters))

        until(f"getSyncStateSet shows {in_sync} in sync", is_shown)
        until("the master is registered", lambda: re.search(rf"broker-a +0 +\S+:{masters[0]} ", self.mqadmin("clusterList")))
        return masters[0]

    def switch(self, signal: str) -> None:
        """Stops the master, and restarts it after the other broker is elected."""
        old = self.master(set(CONFS))
        self.kill(CONFS[old].removeprefix("./"), signal)
        self.master(set(CONFS) - {old})
        booted(self.sh("bin/mqbroker", "-c", CONFS[old]))

    def java_mqadmin(self, words: str) -> str:
        command: list[Word] = [INTEROP / "java-cluster/run.sh", "mqadmin", *words.split()]
        output = self.job.run("java-mqadmin", *command, LIB=JARS, DATA=self.job.directory / "client", JAVA_HEAP="64m").output
        if re.search(CLIENT_TIMEOUT, output):
            raise TimeoutError(output)
        return output

    def check_java_prints(self, words: str, pattern: str) -> str:
        output = self.java_mqadmin(words)
        self.job.check(re.search(pattern, output), Failure(f"Java's {words} printed, instead of {pattern!r}:\n{output}"))
        return output


@pytest.mark.interop
@pytest.mark.job(cores=0.2, minutes=3)
def test_controller_quick_start(job: Job) -> None:
    """RocketMQ's guide to controller mode works, with Java's client and mqadmin."""
    guide = Guide(job)
    guide.fast_try("fast-try", "start")
    guide.master(set(CONFS))

    def is_created(topic: str, queues: int) -> bool:
        return "success" in guide.mqadmin(f"updateTopic -c DefaultCluster -t {topic} -r {queues} -w {queues}")

    until("a topic is created", partial(is_created, "java", 2))
    until("a topic is created", partial(is_created, "java_ordered", 1))
    client = until_served("the client has started", partial(start_client, job))
    wait_for_more([client], "got")
    for signal in ["KILL", "TERM", "KILL"]:
        guide.switch(signal)
        wait_for_more([client], "sent")
    check_all_received(job, client, reported(client, "sent"))
    client.stop()

    check_java_mqadmin(guide)
    guide.fast_try("fast-try", "stop")
    guide.check_stopped()
    for number in range(len(CONFS)):
        job.succeeds(job.start("store-check", RAPTORMQ, "store", "check", guide.home / f"rmqstore/node0{number}"))


def start_client(job: Job) -> Process | None:
    """A JVM on a busy machine may need more than the client's 3 s for its first request, and then exits."""
    client = job.start("java", *java(job.directory), "Switches", NAMESRV, "java", "java_ordered")
    until("the client sends or exits", lambda: client.status is not None or "sent " in client.output)
    if client.status is None:
        return client
    assert re.search(CLIENT_TIMEOUT, client.output), client.ending()
    return None


def check_java_mqadmin(guide: Guide) -> None:
    """Runs the seven commands. For those that only read, ours must print the same."""
    master = guide.master(set(CONFS))
    (slave,) = set(CONFS) - {master}
    guide.check_java_prints(f"updateControllerConfig -a {CONTROLLER} -k notifyBrokerRoleChanged -v false", "config success")
    for words, pattern in {
        f"getControllerMetaData -a {CONTROLLER}": "#ControllerLeaderAddress\t127.0.0.1:9878\n#Peer:\tn0:127.0.0.1:9878",
        f"getControllerConfig -a {CONTROLLER}": "notifyBrokerRoleChanged +=  false",
        f"getSyncStateSet -a {CONTROLLER} -b broker-a": "#SyncStateSetNums\t2",
    }.items():
        theirs, ours = guide.check_java_prints(words, pattern), guide.mqadmin(words)
        # Java prints settings in the order of a hash table.
        is_equal = sorted(theirs.splitlines()) == sorted(ours.splitlines()) if "Config" in words else theirs == ours
        guide.job.check(is_equal, Failure(f"{words}: Java's mqadmin printed\n{theirs}\nand ours\n{ours}"))
    guide.check_java_prints(f"getBrokerEpoch -n {NAMESRV} -b broker-a", r"#Epoch: EpochEntry\{epoch=1, startOffset=0, ")

    shown = guide.mqadmin(f"getSyncStateSet -a {CONTROLLER} -b broker-a")
    ids = {int(port): id for id, port in re.findall(r"brokerId=(\d+), brokerAddress='\S+:(\d+)'", shown)}
    group = f"-a {CONTROLLER} -c DefaultCluster -bn broker-a"
    guide.check_java_prints(f"electMaster {group} -b {ids[slave]}", rf"#BrokerMasterAddr\t\S+:{slave}\n")
    guide.job.check(guide.master(set(CONFS)) == slave, Failure("electMaster has not moved the master"))
    guide.kill(CONFS[master].removeprefix("./"), "KILL")
    guide.master({slave})
    guide.check_java_prints(f"cleanBrokerMetadata {group} -b {ids[master]}", "metadata from controller success")
    shown = guide.mqadmin(f"getSyncStateSet -a {CONTROLLER} -b broker-a")
    guide.job.check(f":{slave}'" in shown and f":{master}'" not in shown, Failure(f"after cleanBrokerMetadata:\n{shown}"))


@pytest.mark.job(cores=0.2, minutes=0.3)
@pytest.mark.parametrize("script", ["namesrv-plugin", "independent-deployment"])
def test_controller_fast_try(job: Job, script: str) -> None:
    """Three controllers on one machine, with the default controllerStorePath."""
    guide = Guide(job)
    guide.fast_try(f"fast-try-{script}", "start")

    def leader(address: str) -> str | None:
        shown = guide.mqadmin(f"getControllerMetaData -a {address}")
        found = re.search(r"#ControllerGroup\tgroup1\n#ControllerLeaderId\t(n\d)\n", shown)
        return found[1] if found and re.findall("#Peer:\t(.*)", shown) == PEERS else None

    old = until_served("the controllers have a leader", lambda: leader(CONTROLLER))
    guide.kill(f"conf/controller/.*-{old}.conf", "KILL")
    other = next(peer for peer in PEERS if not peer.startswith(f"{old}:")).partition(":")[2]
    until("they have another leader", lambda: leader(other) not in (None, old))
    guide.fast_try(f"fast-try-{script}", "stop")
    guide.check_stopped()


@pytest.mark.job(cores=0.1, minutes=0.3)
def test_controller_jraft(job: Job) -> None:
    """With controllerType=jRaft, a group fails over after the controllers' leader has died."""
    with ControlledCluster(job, "n0 n1 n2", "jRaft") as cluster:
        cluster.start_controllers()
        cluster.replica("a")
        cluster.replica("b")
        master = cluster.settled("ab")
        with cluster.load() as ledger:
            cluster.kill(cluster.leader())
            cluster.kill(master)
            successor = cluster.settled("ab".replace(master, ""))
            cluster.replica(master)
            cluster.settled("ab", successor)
            cluster.check_replicas(ledger, "ab", successor)
