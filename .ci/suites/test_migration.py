"""Follows docs/operating/migrating.md with a running cluster of an older RocketMQ release, and goes back."""

import json

import pytest
from runner import RAPTORMQ, kits
from runner.cluster import Cluster
from runner.job import Job
from runner.machine import until, until_delivered
from runner.migration import (
    BROKERS,
    GROUPS,
    MASTER_A,
    MASTER_B,
    NAME_SERVERS,
    NAMESRV_ADDR,
    SLAVE_A,
    SLAVE_B,
    MixedCluster,
    Server,
    read_table,
)
from runner.migration_load import TOPIC, Load
from runner.plan import variants
from runner.remoting import ALL_GROUPS, ALL_OFFSETS, ALL_TOPICS, MAX_OFFSET, UPDATE_OFFSET, call
from runner.result import Failure

RELEASES = {"full": ["4.4.0", "4.7.1", "5.1.4", "5.3.3"], "campaign": ["4.3.2", "4.9.7"]}
QUEUES = 2
# More than the pulls in flight can return to a paused consumer.
BACKLOG = 10
FIRST_MARKER = "before"
# What RocketMQ 4 logs.
UNREADABLE_OP_MESSAGE = "GetLong error"


# Maven does not lock its repository, so this waits for the other kits.
@pytest.mark.job(cores=1, minutes=2, needs=["kits"], stage="build")
def test_older_kits(job: Job) -> None:
    """Downloads the older releases of RocketMQ, and Java 8 with micromamba."""
    kits.install(job.directory, kits.OLDER_RECIPES)
    job.result.passed += 1


@pytest.mark.interop
@pytest.mark.job(cores=0.5, minutes=8, needs=["binary", "older_kits"])
@pytest.mark.parametrize("release", variants(**RELEASES))
def test_migration(job: Job, release: str) -> None:
    """Two masters with slaves move to RaptorMQ and back under load. Consumers read from our slave while its master is down."""
    with Cluster(job) as ours:
        migration = Migration(MixedCluster(ours, release))
        migration.replace(*NAME_SERVERS, SLAVE_A, SLAVE_B)
        migration.kill_and_start_ours(MASTER_A)
        migration.replace(MASTER_B)
        migration.kill_and_start_ours(MASTER_B)
        migration.check_delivered()
        # One group has Java's slave at our master, and the other our slave at Java's master.
        migration.replace(SLAVE_A, MASTER_A, MASTER_B, SLAVE_B, *NAME_SERVERS)
        migration.finish()


class Migration:
    """A marker is a topic and a consumer group of one name, with a committed offset that no consumer renews."""

    def __init__(self, cluster: MixedCluster) -> None:
        self.cluster, self.job = cluster, cluster.job
        self._marker_count = 0
        for server in [*NAME_SERVERS, *BROKERS]:
            cluster.start_java(server)
        cluster.wait_until_registered()
        cluster.admin("updateTopic", "-c", "DefaultCluster", "-t", TOPIC, "-r", QUEUES, "-w", QUEUES)
        self.load = Load(self.job, cluster.release, NAMESRV_ADDR)
        for master, _ in GROUPS.values():
            self.load.wait_for_traffic(master.group)
            self._add_marker(master, FIRST_MARKER)
        # A new JVM can spend the timeout of its first requests on loading classes.
        self.load.take_failed_sends()
        for broker in BROKERS:
            self.job.succeeds(self.job.start("print-config", RAPTORMQ, "broker", "-c", cluster.conf(broker), "-p"))

    def replace(self, *servers: Server) -> None:
        """Replaces each process with the other implementation. No send may fail."""
        for server in servers:
            start = self.cluster.start_ours if self.cluster.runs_java(server) else self.cluster.start_java
            is_master = server.role.endswith("MASTER")
            if is_master:
                self._drain_and_stop(server)
            else:
                self.cluster.stop(server)
            if server.group:
                self.cluster.check_store(server)
            start(server)
            self.cluster.wait_until_registered()
            if is_master:
                self.cluster.admin("addWritePerm", "-b", server.group)
            if server.group:
                self._check_group(server.group)
            self.load.check_no_failed_send(f"replacing {server.name}")

    def kill_and_start_ours(self, master: Server) -> None:
        load, group = self.load, master.group
        until("the first marker is persisted", lambda: FIRST_MARKER in read_table(self.cluster.table(master, "consumerOffset")))
        load.check_received(load.sent(group, "plain"), "read")
        with load.flag("undecided"), load.flag("paused"):
            load.wait_for_traffic(group)
            until("a backlog has grown", lambda: len(load.sent(group, "plain") - load.reported("read")) >= BACKLOG)
            replicated = load.sent(group, "plain")
            self._wait_for_slave(group)
            self.cluster.kill(master)
            load.require_waiting(group)
            backlog = replicated - load.reported("read")
        assert backlog, "the paused consumer has read its backlog"
        load.check_received(backlog, "read")
        self.cluster.start_ours(master)
        self.cluster.wait_until_registered()
        self._check_group(group)
        load.take_failed_sends()

    def check_delivered(self) -> set[str]:
        sent = self.load.sent()
        self.load.check_received(self.load.sent(kind="plain"), "read")
        self.load.check_received(sent, "got")
        return sent

    def finish(self) -> None:
        """RocketMQ delivers what is left, and still serves every message that either implementation has stored."""
        sent = self.check_delivered()
        self.load.stop()
        reader = self.job.run("recv", RAPTORMQ, "recv", TOPIC, "-n", NAMESRV_ADDR, "--from", "first", "--no-follow", "-f", "json")
        assert reader.status == 0, reader.ending()
        stored = {json.loads(line)["keys"][0] for line in reader.output.split("\n") if line.startswith("{")}
        self.job.check(sent <= stored, Failure(f"consumed, but no longer stored: {sorted(sent - stored)[:10]}"))
        for broker in BROKERS:
            self.cluster.stop(broker)
            self.cluster.check_store(broker)
        unreadable = [process.log.name for process in self.job.processes if UNREADABLE_OP_MESSAGE in process.output]
        self.job.check(not unreadable, Failure(f"RocketMQ could not read which transactions had ended: see {unreadable}"))

    def _drain_and_stop(self, master: Server) -> None:
        with self.load.flag("undecided"):
            self.load.wait_for_traffic(master.group)
            self.cluster.admin("wipeWritePerm", "-b", master.group)
            self.load.wait_until_avoided(master.group)
            self.cluster.stop(master)
            self.load.require_waiting(master.group)

    def _check_group(self, group: str) -> None:
        """The master serves clients and has kept its tables. The slave copies its log and its tables."""
        master, slave = GROUPS[group]
        self.load.wait_for_traffic(group)
        self._wait_for_slave(group)
        self.job.check(self._has_marker(master, FIRST_MARKER), Failure(f"{master.name} has lost a topic, group or offset"))
        if self.cluster.runs_java(master) and self.cluster.runs_java(slave):
            return
        self._marker_count += 1
        marker = f"marker-{self._marker_count}"
        self._add_marker(master, marker)
        until(f"{slave.name} has copied the tables", lambda: self._has_marker(slave, marker), interval_s=1)

    def _wait_for_slave(self, group: str) -> None:
        def end(broker: Server, queue_id: int) -> int:
            return int(call(self.job, broker.port, MAX_OFFSET, topic=TOPIC, queueId=queue_id).fields["offset"])

        master, slave = GROUPS[group]
        ends = {queue_id: end(master, queue_id) for queue_id in range(QUEUES)}
        until_delivered(f"{slave.name} has the log", lambda: all(end(slave, queue_id) >= ends[queue_id] for queue_id in ends))

    def _add_marker(self, master: Server, name: str) -> None:
        self.cluster.admin("updateTopic", "-b", master.address, "-t", name)
        self.cluster.admin("updateSubGroup", "-b", master.address, "-g", name)
        call(self.job, master.port, UPDATE_OFFSET, consumerGroup=name, topic=TOPIC, queueId=0, commitOffset=1)

    def _has_marker(self, broker: Server, name: str) -> bool:
        topics = call(self.job, broker.port, ALL_TOPICS).json()["topicConfigTable"]
        groups = call(self.job, broker.port, ALL_GROUPS).json()["subscriptionGroupTable"]
        offsets = call(self.job, broker.port, ALL_OFFSETS).json()["offsetTable"]
        return name in topics and name in groups and offsets.get(f"{TOPIC}@{name}") == {"0": 1}
