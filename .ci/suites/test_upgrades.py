"""Upgrades from the last release that the randomized cluster test does not cover."""

import sys

import pytest
from runner import RAPTORMQ, ROOT, Word
from runner.cluster import BROKER, BROKER_A, NAMESRV, OURS, PORT_A, PORT_SLAVE, Cluster, booted, properties
from runner.controlled import address, until_served
from runner.job import Job
from runner.last_release import last_release_binary
from runner.ledger import TOPIC, send_fields
from runner.machine import Process
from runner.remoting import MAX_OFFSET, SEND, call
from runner.result import Failure

RUNTIME_INFO, DELETE_EXPIRED_LOG = 28, 329
EXPIRING: dict[str, Word] = {
    "mappedFileSizeCommitLog": 1 << 20,
    "maxMessageSize": 200_000,
    "cleanResourceInterval": 500,
    "fileReservedTime": 0,
}


@pytest.mark.job(cores=0.2, minutes=0.2, needs=["binary"])
def test_released_commands(job: Job) -> None:
    """The binary reads the contexts, finds the selected store and resumes the copy that each release from 1.0.0 on has left."""
    job.succeeds(job.start("check", sys.executable, ROOT / "golden/released/check_commands.py", RAPTORMQ))


@pytest.mark.job(cores=0.2, minutes=1, needs=["last_release"])
def test_upgrade_after_new_slave(job: Job) -> None:
    """A slave that the last release has filled reuses no offset of an expired queue, once its master is upgraded."""
    count = 5
    with Cluster(job) as cluster:
        cluster.namesrv()
        old_master = start_old_master(cluster)
        for topic in [TOPIC, "Filler"]:
            cluster.change("updateTopic", "-t", topic)
        for _ in range(count):
            send(job, PORT_A, TOPIC)
        for _ in range(25):
            send(job, PORT_A, "Filler")
        until_served("the log expires", lambda: call(job, PORT_A, DELETE_EXPIRED_LOG) and log_offset(job, PORT_A, "Min"))
        cluster.broker("slave", listenPort=PORT_SLAVE, brokerId=1, brokerRole="SLAVE", **EXPIRING)
        until_served("the slave has the log", lambda: log_offset(job, PORT_SLAVE, "Max") == log_offset(job, PORT_A, "Max"))

        old_master.stop()
        cluster.broker("a", **EXPIRING)
        until_served(
            "the slave has the end of the queue",
            lambda: int(call(job, PORT_SLAVE, MAX_OFFSET, topic=TOPIC, queueId=0).fields["offset"]) == count,
        )
        job.succeeds(job.start("switch", RAPTORMQ, "replicas", "switch", "-n", NAMESRV, "-b", address(PORT_SLAVE)))
        offset = until_served("the new master accepts a message", lambda: send(job, PORT_SLAVE, TOPIC))
        job.check(int(offset) == count, Failure(f"the new master continues at offset {offset}, instead of {count}"))


def start_old_master(cluster: Cluster) -> Process:
    home = cluster.home("a")
    conf = home / "conf/old.conf"
    conf.write_text(properties({**BROKER, **EXPIRING, "storePathRootDir": home / "store"}))
    command = [*OURS, home, "broker", "-n", NAMESRV, "-c", conf]
    master = booted(cluster.job.start("old-a", *command, RAPTORMQ_BIN=last_release_binary()))
    cluster.registered(BROKER_A)
    return master


def send(job: Job, port: int, topic: str) -> str:
    return call(job, port, SEND, b"x" * 100_000, **send_fields() | {"topic": topic}).fields["queueOffset"]


def log_offset(job: Job, port: int, end: str) -> int:
    return int(call(job, port, RUNTIME_INFO).json()["table"][f"commitLog{end}Offset"])
