"""Mistakes and outages in controller mode: each gets one clear error, and never a second master or a lost message."""

import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from runner.cluster import NAMESRV, NAMESRV_PORT
from runner.controlled import CONTROLLER_PORTS, PORTS, ControlledCluster, address, dledger_keys
from runner.job import Job
from runner.ledger import Ledger, send_fields
from runner.machine import until
from runner.remoting import ROUTE, SEND, RejectedError, call
from runner.result import Failure

pytestmark = pytest.mark.job(cores=0.15, minutes=0.7, needs=["binary"])


@contextmanager
def loaded_pair(cluster: ControlledCluster) -> Iterator[Ledger]:
    """The master a and its slave b."""
    cluster.replica("a")
    cluster.settled("a")
    cluster.replica("b")
    cluster.settled("ab", "a")
    with cluster.load() as ledger:
        yield ledger


@contextmanager
def reported_once(cluster: ControlledCluster, name: str, pattern: str) -> Iterator[None]:
    """Waits until a server prints the error. It must not repeat it during the block."""

    def lines() -> list[str]:
        return re.findall(f"^.*{pattern}.*", (cluster.home(name) / "stderr").read_text(), re.MULTILINE)

    try:
        until(f"{name} reports {pattern!r}", lines, timeout_s=60)
    except TimeoutError as error:
        raise TimeoutError(f"{error}; it printed:\n{(cluster.home(name) / 'stderr').read_text()}") from None
    cluster.job.expected_errors.append(re.findall(pattern, lines()[0])[0])
    yield
    cluster.job.check(len(lines()) == 1, Failure(f"{name} has repeated its error: {lines()}"))


def check_has_no_role(cluster: ControlledCluster, name: str) -> None:
    try:
        call(cluster.job, PORTS[name], SEND, b"to a broker without a role", **send_fields())
        is_rejected = False
    except RejectedError:
        is_rejected = True
    cluster.job.check(is_rejected, Failure(f"{name} has accepted a message"))


def check_kept_out(cluster: ControlledCluster, ledger: Ledger, pattern: str) -> None:
    """The broker c reports the error, and the pair does not notice it. Removes c afterwards."""
    with reported_once(cluster, "c", pattern):
        check_has_no_role(cluster, "c")
        cluster.settled("ab", "a")
        cluster.check_replicas(ledger, "ab", "a")
        ledger.check_no_failure(pattern)
        (group,) = call(cluster.job, NAMESRV_PORT, ROUTE, topic="TBW102").json()["brokerDatas"]
        is_intact = group["cluster"] == "DefaultCluster" and address(PORTS["c"]) not in group["brokerAddrs"].values()
        cluster.job.check(is_intact, Failure(f"{pattern}: the name server has {group}"))
    cluster.stop("c")
    shutil.rmtree(cluster.home("c") / "store")


@pytest.mark.parametrize("controller", ["ours", pytest.param("java", marks=pytest.mark.interop)])
@pytest.mark.job(needs=["binary", "kits"])
def test_controller_wrong_identity(job: Job, controller: str) -> None:
    """A broker with a wrong identity gets one error, and does not become a second master.

    Under Java's controller, our broker has to detect these mistakes itself.
    """
    with ControlledCluster(job) as cluster:
        if controller == "ours":
            cluster.start_controllers()
        else:
            cluster.java_controller("n0")
        with loaded_pair(cluster) as ledger:
            epoch = cluster.state().epoch
            (cluster.home("c") / "store").mkdir()
            shutil.copy(cluster.home("a") / "store/brokerIdentity", cluster.home("c") / "store")
            cluster.replica("c")
            check_kept_out(cluster, ledger, f"{address(PORTS['a'])}.*copied")

            cluster.replica("c", brokerClusterName="Other")
            check_kept_out(cluster, ledger, "brokerName=broker-a belongs to")
            job.check(cluster.state().epoch == epoch, Failure(f"the epoch {epoch} has ended: {cluster.state()}"))


def test_controller_wrong_address(job: Job) -> None:
    """A wrong controller address gets one error, and causes no second master."""
    with ControlledCluster(job) as cluster:
        cluster.start_controllers()
        cluster.controller("n3", **dledger_keys("n3", ["n3"]))
        unrelated = address(CONTROLLER_PORTS["n3"])
        with loaded_pair(cluster) as ledger:
            for controllers, pattern in {
                address(CONTROLLER_PORTS["n1"]): "no controller responds.*correct controllerAddr",
                NAMESRV: f"{NAMESRV} is not a controller",
                unrelated: "master, which does not use these controllers",
                f"{cluster.controller_addr};{unrelated}": "leaders of different groups",
            }.items():
                cluster.replica("c", controllerAddr=controllers)
                check_kept_out(cluster, ledger, pattern)


def test_controller_outage(job: Job) -> None:
    """All controllers are down, and return with their data, then without it, then after the brokers have restarted too."""
    with ControlledCluster(job, "n0 n1 n2") as cluster:

        def kill_controllers(wipe: bool) -> None:
            for id in cluster.controllers:
                cluster.kill(id)
                if wipe:
                    shutil.rmtree(cluster.home(id) / "data")

        cluster.start_controllers()
        with loaded_pair(cluster) as ledger:
            before = cluster.state()
            for wipe in [False, True]:
                kill_controllers(wipe)
                cluster.check_replicas(ledger, "ab", "a")
                cluster.start_controllers()
                cluster.settled("ab", "a")
                ledger.check_no_failure("an outage of the controllers")
                job.check(cluster.state() == before, Failure(f"{before} has become {cluster.state()}"))

            # Only b has the messages of the next epoch.
            cluster.kill("a")
            cluster.settled("b")
            cluster.check_replicas(ledger, "b", "b")
            kill_controllers(wipe=True)
            cluster.kill("b")
            cluster.start_controllers()
            cluster.replica("b")
            cluster.replica("a")
            with reported_once(cluster, cluster.leader(), "no record of this group.*mqadmin electMaster.* -b 2"):
                job.check(cluster.state().master is None, Failure(f"a master without proof: {cluster.state()}"))
                check_has_no_role(cluster, "a")
                check_has_no_role(cluster, "b")
                with pytest.raises(AssertionError, match="broker 2 was the master later than broker 1"):
                    cluster.elect("a")
                cluster.elect("b")
                cluster.settled("ab", "b")
                cluster.check_replicas(ledger, "ab", "b")


def test_controller_peers_disagree(job: Job) -> None:
    """Controllers with different lists of peers report it, and elect no second master."""
    with ControlledCluster(job, "n0 n1 n2") as cluster:
        cluster.controller("n0")
        cluster.controller("n1", **dledger_keys("n1", ["n0", "n1", "n3"]))
        job.expected_errors.append("controllerDLegerPeers names n0, n1, n3 here, but n0, n1, n2")
        with reported_once(cluster, "n0", "controllerDLegerPeers names n0, n1, n2 here, but n0, n1, n3"):
            cluster.replica("c")
            with reported_once(cluster, "c", "the controllers have no leader"):
                check_has_no_role(cluster, "c")
        cluster.stop("c")
        cluster.stop("n1")
        cluster.controller("n1")
        with loaded_pair(cluster) as ledger:
            cluster.controller("n2", controllerDLegerGroup="other")
            job.expected_errors.append("has controllerDLegerGroup=group1, but this one has other")
            with reported_once(cluster, "n0", "has controllerDLegerGroup=other, but this one has group1"):
                cluster.check_replicas(ledger, "ab", "a")
                ledger.check_no_failure("a controller of another group")
            cluster.kill("a")
            cluster.settled("b")
            cluster.check_replicas(ledger, "b", "b")
