"""Controller mode with Java's brokers and controllers: follows docs/operating/controller-migration.md under load."""

import shutil
from pathlib import Path

import pytest
from runner import CACHE, INTEROP, linters
from runner.cluster import NAMESRV
from runner.controlled import PORTS, ControlledCluster, until_served
from runner.job import Job
from runner.kits import JARS
from runner.ledger import TOPIC, Ledger
from runner.remoting import ALL_GROUPS, ALL_OFFSETS, ALL_TOPICS, UPDATE_OFFSET, call
from runner.result import Failure

pytestmark = [pytest.mark.interop, pytest.mark.job(needs=["binary", "kits"])]
ON_REQUEST = pytest.mark.job(level="manual")
RELEASES = ["5.3.3", pytest.param("5.5.0", marks=ON_REQUEST)]


def jars(job: Job, release: str) -> Path:
    """Only jobs on request use another release, so it is not one of the kits."""
    if release == "5.3.3":
        return JARS
    lib = CACHE / f"java-cluster-{release}"
    options = [f"-Drocketmq.version={release}", f"-DoutputDirectory={lib}", f"-DmarkersDirectory={lib}", "-DincludeScope=runtime"]
    pom = str(INTEROP / "java-cluster/pom.xml")
    linters.download(["mvn", "-q", "-B", "dependency:copy-dependencies", "-f", pom, *options], job.directory / "mvn.out")
    return lib


class Metadata:
    """Each change replaces a topic and a group with new ones, and advances an offset. Stale tables therefore always differ."""

    def __init__(self, cluster: ControlledCluster, ledger: Ledger) -> None:
        self.cluster, self.ledger, self.number, self.offset = cluster, ledger, 0, 0

    def change(self, master: str, slave: str) -> None:
        """Waits until the slave has the change, because a group with a Java member copies its tables periodically."""
        if self.number:
            self.cluster.change("deleteTopic", "-t", f"Probe{self.number}")
            # Without -r, RocketMQ 5.5.0 creates the group again while it deletes it.
            self.cluster.change("deleteSubGroup", "-g", f"Probe{self.number}", "-r", "true")
        else:
            self.cluster.change("updateSubGroup", "-g", "progress")
        self.number, self.offset = self.number + 1, self.ledger.acknowledged[-1][0]
        self.cluster.change("updateTopic", "-t", f"Probe{self.number}")
        self.cluster.change("updateSubGroup", "-g", f"Probe{self.number}")
        job, port = self.cluster.job, PORTS[master]
        call(job, port, UPDATE_OFFSET, consumerGroup="progress", topic=TOPIC, queueId=0, commitOffset=self.offset)
        until_served(f"{slave} has copied the tables of {master}", lambda: self._tables(slave) == self._expected())

    def check(self, master: str) -> None:
        found = self._tables(master)
        reason = f"the new master {master} has topics, groups and offset {found}, expected {self._expected()}"
        self.cluster.job.check(found == self._expected(), Failure(reason))

    def _expected(self) -> tuple[list[str], list[str], int | None]:
        return [f"Probe{self.number}"], [f"Probe{self.number}"], self.offset

    def _tables(self, name: str) -> tuple[list[str], list[str], int | None]:
        topics, groups, offsets = (
            call(self.cluster.job, PORTS[name], code).json()[table]
            for code, table in [
                (ALL_TOPICS, "topicConfigTable"),
                (ALL_GROUPS, "subscriptionGroupTable"),
                (ALL_OFFSETS, "offsetTable"),
            ]
        )
        topics, groups = ([key for key in table if key.startswith("Probe")] for table in (topics, groups))
        return topics, groups, offsets.get(f"{TOPIC}@progress", {}).get("0")


def check_pair(cluster: ControlledCluster, ledger: Ledger, master: str) -> None:
    cluster.settled("ab", master)
    cluster.check_replicas(ledger, "ab", master)


def replace_controllers(cluster: ControlledCluster, ledger: Ledger) -> None:
    """Replaces Java's controller with ours, at the same address."""
    before, file = cluster.state(), cluster.job.directory / "controllers.json"
    ledger.allow_failures()
    cluster.tool("controllers", "export", "-a", cluster.controller_addr, "-n", NAMESRV, "-o", file)
    cluster.stop("n0")
    cluster.start_controllers()
    cluster.tool("controllers", "import", "-a", cluster.controller_addr, "-n", NAMESRV, "--file", file)
    after = cluster.state(lambda state: state.alive == before.alive, "the brokers have found the new controller")
    ledger.check_no_failure("replacing the controllers")
    cluster.job.check(after == before, Failure(f"the import has changed {before} into {after}"))


@pytest.mark.job(cores=0.4, minutes=3)
@pytest.mark.parametrize("release", RELEASES)
def test_controller_migration(job: Job, release: str) -> None:
    """From a cluster of Java's to one of ours, with a switch in each direction on the way."""
    with ControlledCluster(job, jars=jars(job, release)) as cluster:
        cluster.java_controller("n0")
        cluster.java_replica("a")
        cluster.settled("a")
        cluster.java_replica("b")
        cluster.settled("ab", "a")
        with cluster.load() as ledger:
            metadata = Metadata(cluster, ledger)
            cluster.stop("b")
            cluster.settled("a")
            cluster.replica("b")
            check_pair(cluster, ledger, "a")
            metadata.change("a", "b")

            cluster.elect("b")
            check_pair(cluster, ledger, "b")
            metadata.check("b")
            metadata.change("b", "a")

            cluster.kill_with_unconfirmed_tail("b", "a")
            cluster.replica("b")
            check_pair(cluster, ledger, "a")
            metadata.check("a")
            # The log of b now has a journal that is older than these changes.
            metadata.change("a", "b")

            replace_controllers(cluster, ledger)
            cluster.kill_with_unconfirmed_tail("a", "b")
            metadata.check("b")
            cluster.replica("a")
            check_pair(cluster, ledger, "b")

            cluster.kill("b")
            cluster.settled("a")
            cluster.check_replicas(ledger, "a", "a")
            metadata.check("a")
            cluster.replica("b")
            check_pair(cluster, ledger, "a")


@pytest.mark.job(cores=0.3, minutes=3)
@pytest.mark.parametrize("release", RELEASES)
def test_controller_java_brokers(job: Job, release: str) -> None:
    """Java's brokers under three of our controllers: beside one of ours, then on its store."""
    with ControlledCluster(job, "n0 n1 n2", jars=jars(job, release)) as cluster:
        cluster.start_controllers()
        cluster.java_replica("a")
        cluster.settled("a")
        cluster.replica("b")
        cluster.settled("ab", "a")
        with cluster.load() as ledger:
            metadata = Metadata(cluster, ledger)
            cluster.kill_with_unconfirmed_tail("a", "b")
            cluster.java_replica("a")
            check_pair(cluster, ledger, "b")
            metadata.change("b", "a")

            cluster.kill(cluster.leader())
            cluster.stop("b")
            cluster.settled("a")
            cluster.java_replica("b")
            check_pair(cluster, ledger, "a")
            metadata.check("a")

            cluster.elect("b")
            check_pair(cluster, ledger, "b")


@pytest.mark.job(cores=0.2, minutes=1)
@pytest.mark.parametrize("controller", ["DLedger", pytest.param("jRaft", marks=ON_REQUEST)])
def test_controller_of_java(job: Job, controller: str) -> None:
    """Two new brokers of ours under Java's controller, through each kind of switch."""
    with ControlledCluster(job, controller_type=controller) as cluster:
        cluster.java_controller("n0")
        cluster.replica("a")
        cluster.settled("a")
        cluster.replica("b")
        cluster.settled("ab", "a")
        with cluster.load() as ledger:
            cluster.kill_with_unconfirmed_tail("a", "b")
            cluster.replica("a")
            check_pair(cluster, ledger, "b")

            cluster.elect("a")
            check_pair(cluster, ledger, "a")

            cluster.restart("a")
            check_pair(cluster, ledger, "b")

            # The only member of the set returns.
            cluster.stop("a")
            cluster.settled("b")
            epoch = cluster.state().epoch
            cluster.kill("b")
            cluster.replica("a")
            cluster.replica("b")
            check_pair(cluster, ledger, "b")
            job.check(cluster.state().epoch > epoch, Failure("a restarted broker is the master of its old epoch"))
            replace_controllers(cluster, ledger)

            # The way back: Java's controller starts without data.
            cluster.stop("n0")
            shutil.rmtree(job.directory / "java-n0/controller")
            cluster.java_controller("n0")
            cluster.state(lambda state: state.alive == set("ab"), "both brokers have registered again")
            cluster.elect("b")
            check_pair(cluster, ledger, "b")
            cluster.kill("b")
            cluster.settled("a")
            cluster.check_replicas(ledger, "a", "a")
