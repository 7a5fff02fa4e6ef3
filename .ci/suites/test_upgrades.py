"""Upgrades from the last release that the randomized cluster test does not cover."""

import itertools
import re
import sys

import pytest
from runner import RAPTORMQ, ROOT, Word
from runner.cluster import BROKER, BROKER_A, NAMESRV, OURS, PORT_A, PORT_SLAVE, Cluster, booted, properties
from runner.controlled import PORTS, ControlledCluster, address, until_served
from runner.job import Job
from runner.last_release import last_release_binary
from runner.ledger import TOPIC, send_fields
from runner.machine import Process
from runner.remoting import MAX_OFFSET, SEND, RejectedError, call
from runner.result import Failure

CREATE_TOPIC, RUNTIME_INFO, DELETE_EXPIRED_LOG = 17, 28, 329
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


@pytest.mark.job(cores=0.2, minutes=1, needs=["last_release"])
def test_batch_queues_after_upgrade(job: Job) -> None:
    """In both modes with elections, a member of release 0.5.0 prevents a new BatchCQ topic until it is upgraded."""
    with ControlledCluster(job) as cluster:
        cluster.start_controllers()
        ids = {"c": "n0", "d": "n1", "e": "n2"}
        peers = ";".join(f"{id}-{address(PORTS[name] + 2)}" for name, id in ids.items())
        dledger: dict[str, Word] = {"brokerName": "broker-b", "enableDLegerCommitLog": "true", "dLegerGroup": "b"}
        dledger |= {"dLegerPeers": peers, "preferredLeaderId": "n0"}
        controlled: dict[str, Word] = {"enableControllerMode": "true", "controllerAddr": cluster.controller_addr}

        upgrade_last_member(cluster, dict.fromkeys("ab", controlled))
        upgrade_last_member(cluster, {name: dledger | {"dLegerSelfId": id} for name, id in ids.items()})


def upgrade_last_member(cluster: Cluster, members: dict[str, dict[str, Word]]) -> None:
    """Starts a group whose first member becomes the master, and whose last member runs the last release at first."""
    job = cluster.job
    settings = {name: keys | {"listenPort": PORTS[name], "haListenPort": PORTS[name] + 1} for name, keys in members.items()}
    *upgraded, last = members
    port = PORTS[upgraded[0]]
    for name in upgraded:
        cluster.broker(name, **settings[name])
    until_served(
        "the first member is the master", lambda: call(job, port, RUNTIME_INFO).json()["table"]["brokerActive"] == "true"
    )

    old_member = start_old_broker(cluster, last, settings[last])
    topics = (f"Batch{number}" for number in itertools.count())
    rejection = until_served("the master rejects a batch topic", lambda: rejection_of_batch_topic(job, port, next(topics)))
    job.check(re.search(r"the member at [\d.:]+ runs an earlier release", rejection), Failure(rejection))

    old_member.stop()
    cluster.broker(last, **settings[last])
    until_served("the upgraded member has the log", lambda: log_offset(job, PORTS[last], "Max") == log_offset(job, port, "Max"))
    until_served("the master creates a batch topic", lambda: not rejection_of_batch_topic(job, port, next(topics)))


def rejection_of_batch_topic(job: Job, port: int, topic: str) -> str:
    """Empty if the topic was created. Raises an `OSError` if the group is not available."""
    fields: dict[str, Word] = {"topic": topic, "defaultTopic": "TBW102", "topicFilterType": "SINGLE_TAG", "order": "false"}
    try:
        call(job, port, CREATE_TOPIC, b"", readQueueNums=1, writeQueueNums=1, perm=6, attributes="+queue.type=BatchCQ", **fields)
    except RejectedError as error:
        if "queue.type" not in str(error):
            raise
        return str(error)
    return ""


def start_old_master(cluster: Cluster) -> Process:
    master = start_old_broker(cluster, "a", EXPIRING)
    cluster.registered(BROKER_A)
    return master


def start_old_broker(cluster: Cluster, name: str, settings: dict[str, Word]) -> Process:
    home = cluster.home(name)
    conf = home / "conf/old.conf"
    conf.write_text(properties({**BROKER, **settings, "storePathRootDir": home / "store"}))
    return booted(
        cluster.job.start(f"old-{name}", *OURS, home, "broker", "-n", NAMESRV, "-c", conf, RAPTORMQ_BIN=last_release_binary())
    )


def send(job: Job, port: int, topic: str) -> str:
    return call(job, port, SEND, b"x" * 100_000, **send_fields() | {"topic": topic}).fields["queueOffset"]


def log_offset(job: Job, port: int, end: str) -> int:
    return int(call(job, port, RUNTIME_INFO).json()["table"][f"commitLog{end}Offset"])
