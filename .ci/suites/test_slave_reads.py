"""Java consumers with a backlog, in a group whose members differ in which pulls they serve."""

import pytest
from runner import RAPTORMQ
from runner.cluster import NAMESRV, PORT_A, PORT_B, PORT_SLAVE, Cluster
from runner.kits import java
from runner.machine import until, until_delivered

pytestmark = [pytest.mark.interop, pytest.mark.job(cores=1, minutes=1.5, needs=["binary", "kits"])]
CLIENTS = ["java-4.9.8", "java-5.3.3"]
TOPIC = "Backlog"
COUNT = 200
PORTS = {"a": PORT_A, "b": PORT_B, "c": PORT_SLAVE}
# With this ratio, every consumer counts as lagging.
COMMON = {"accessMessageInMemoryMaxRatio": 0, "brokerIP2": "127.0.0.1"}


def test_slave_reads(job):
    """Java's push, orderly and lite pull consumers receive a backlog, whichever members of the group serve pulls."""
    with Cluster(job) as cluster:
        cluster.namesrv()
        # As in the shipped files, only the slave has slaveReadEnable.
        start(cluster, "a", brokerRole="SYNC_MASTER")
        start(cluster, "b", brokerRole="SLAVE", brokerId=1, slaveReadEnable="true")
        cluster.change("updateTopic", "-t", TOPIC, "-r", 1, "-w", 1)
        until("the slave is in sync", lambda: is_in_sync(cluster))
        tool(job, "send", "--quiet", TOPIC, *range(COUNT))
        consume(job, "shipped")

        tool(job, "replicas", "switch", "-b", address("b"))
        cluster.registered(address("a"))
        consume(job, "switched")

        configure(job, "a", "slaveReadEnable", "true")
        consume(job, "both-serve")

        configure(job, "a", "brokerPermission", 2)
        consume(job, "slave-without-permission")

        configure(job, "a", "brokerPermission", 6)
        configure(job, "a", "slaveReadEnable", "false")
        consume(job, "slave-reads-off")

        cluster.stop("a")
        start(cluster, "c", brokerRole="SLAVE", brokerId=2)
        consume(job, "suggested-slave-absent")

        cluster.restart("a")
        cluster.registered(address("a"))
        until("the new slave has the backlog", lambda: log_end(cluster, "c") == log_end(cluster, "b"))
        cluster.stop("b")
        consume(job, "only-second-slave-serves", has_master=False)


def address(name):
    return f"127.0.0.1:{PORTS[name]}"


def start(cluster, name, **settings):
    cluster.broker(name, listenPort=PORTS[name], haListenPort=PORTS[name] + 1, **COMMON, **settings)
    cluster.registered(address(name))


def tool(job, *words):
    call = job.run("tool", RAPTORMQ, *words, "-n", NAMESRV)
    assert call.status == 0, call.ending()


def configure(job, name, key, value):
    tool(job, "admin", "updateBrokerConfig", "-b", address(name), "-k", key, "-v", value)


def is_in_sync(cluster):
    return cluster.job.run("probe", RAPTORMQ, "send", "Probe", "probe", "-n", NAMESRV).status == 0


def log_end(cluster, name):
    status = cluster.mqadmin("brokerStatus", "-b", address(name))
    return [line for line in status.splitlines() if line.startswith("commitLogMaxOffset")]


def consume(job, case, has_master=True):
    consumers = {}
    for client in CLIENTS:
        group = f"{case}-{client.replace('.', '')}"
        consumers[group] = job.start(
            group, *java(job.directory, client), "Backlog", NAMESRV, TOPIC, COUNT, group, str(has_master)
        )

    for group, consumer in consumers.items():
        until_delivered(f"{group} has received the backlog", lambda consumer=consumer: consumer.status is not None)
        job.succeeds(consumer)
