"""Compacted topics with RocketMQ's client, its store files, and its broker as master and as slave."""

import json
import re

import pytest
from runner import INTEROP, RAPTORMQ
from runner.cluster import BROKER, BROKER_A, NAMESRV, OURS, PORT_A, PORT_SLAVE, RARE_TIMER_FLUSH, Cluster, booted, properties
from runner.kits import JARS, java
from runner.ledger import BODY_LENGTH, QUEUE_OFFSET, send_fields
from runner.machine import until
from runner.remoting import PULL, SEND, Connection, RejectedError, call
from runner.result import Failure

pytestmark = [pytest.mark.interop, pytest.mark.job(needs=["binary", "kits"])]
TOPIC, FILE_BYTES, GET_RUNTIME_INFO, DELETE_TOPIC = "Prices", 1 << 20, 28, 215
# RocketMQ's compaction logs get nine messages per file.
SETTINGS = {
    "mappedFileSizeCommitLog": FILE_BYTES,
    "compactionScheduleInternal": 500,
    "compactionMinDirtyPercent": 0,
    "compactionCqMappedFileSize": 460,
    "compactionMappedFileSize": 5000,
    "slaveReadEnable": "true",
}
# Our broker deletes each full log file at once. RocketMQ begins with that only after a minute.
EXPIRY = {"fileReservedTime": 0, "deleteWhen": ";".join(f"{hour:02}" for hour in range(24)), "cleanResourceInterval": 100}
SLAVE = {"brokerRole": "SLAVE", "brokerId": 1, "listenPort": PORT_SLAVE, "haListenPort": PORT_SLAVE + 1}


@pytest.mark.job(cores=0.5, minutes=0.3)
def test_compacted_clients(job):
    """Java's client reads a compacted topic after the commit log has expired."""
    def client(step):
        job.count(job.start(f"client-{step}", *java(job.directory / "client", "java-5.3.3"), "Compacted", NAMESRV, step))

    with Cluster(job) as cluster:
        cluster.namesrv()
        cluster.broker("a", **SETTINGS | EXPIRY)
        create_topic(cluster, 4)
        client("write")
        until("the topic is compacted", lambda: status(job)["compactionRecords"] == "20")
        expire(job, cluster.home("a") / "store")
        cluster.restart("a")
        cluster.registered(BROKER_A)
        client("read")
        keys = dumped_keys(job, (cluster.home("a") / "store/compacted").rglob("*.seg"))
        job.check(len(keys) == len(set(keys)) == 20, Failure(f"dumpCompactionLog shows the keys {keys}"))


@pytest.mark.job(cores=0.5, minutes=0.8)
def test_compacted_takeover(job):
    """Our broker imports what RocketMQ has compacted, and RocketMQ serves and compacts what ours exports."""
    store, table = job.directory / "store", Table(job)
    with Cluster(job) as cluster:
        cluster.namesrv()
        broker = java_master_with_history(cluster, store, table)
        broker.stop()
        keys = dumped_keys(job, (store / "compaction/compactionLog" / TOPIC / "0").glob("0*"))
        job.check(set(keys) == set(table.latest), Failure(f"dumpCompactionLog shows the keys {keys}"))
        delete_old_log(store)

        conf = write_conf(job, "ours", store, **EXPIRY)
        broker = booted(job.start("ours", *OURS, job.directory / "ours", "broker", "-c", conf))
        table.wait_for(PORT_A, "after the import", is_compacted=True)
        table.put(range(5, 40))
        expire(job, store)
        table.put(range(38, 42))
        broker.stop()
        job.succeeds(broker)
        job.succeeds(job.start("export", RAPTORMQ, "store", "export-compacted-topics", "-c", conf))

        broker = start_java(job, "java", store)
        table.wait_for(PORT_A, "after the export")
        table.put([6] * 20)
        table.wait_for_compaction_of(6)
        table.wait_for(PORT_A, "after RocketMQ has compacted the export")
        fill_file(job)
        broker.stop()
        delete_old_log(store)

        broker = booted(job.start("ours", *OURS, job.directory / "ours", "broker", "-c", conf))
        table.wait_for(PORT_A, "after the second import", is_compacted=True)
        broker.stop()
        job.succeeds(broker)


@pytest.mark.job(cores=0.5, minutes=1)
def test_compacted_java_master(job):
    """Our new slave copies a compacted topic from RocketMQ's master, and infers its deletion."""
    store, table = job.directory / "store", Table(job)
    with Cluster(job) as cluster:
        cluster.namesrv()
        java_master_with_history(cluster, store, table)
        cluster.broker("slave", **SETTINGS | SLAVE)
        table.wait_for(PORT_SLAVE, "at our slave", is_compacted=True)
        first_file = min(path.name for path in (cluster.home("slave") / "store/commitlog").iterdir())
        job.check(int(first_file) > 0, Failure("the slave has the whole commit log, so it needed no copy"))
        table.put(range(3))
        table.wait_for(PORT_SLAVE, "at our slave, after more sends", is_compacted=True)

        # RocketMQ reports no deletions, so our slave has to infer this one.
        call(job, PORT_A, DELETE_TOPIC, topic=TOPIC)
        slave_store = cluster.home("slave") / "store"
        directories = [slave_store / parent / TOPIC for parent in ("compacted", "consumequeue")]
        until("our slave has deleted the topic's files", lambda: not any(path.exists() for path in directories))
        job.result.passed += 1


@pytest.mark.job(cores=0.5, minutes=1, level="manual")
def test_compacted_java_slave(job):
    """RocketMQ's new slave copies a compacted topic from our master.

    RocketMQ 5.3.3 cannot copy a topic with attributes from any master, so the slave starts with the topic.
    """
    store, table = job.directory / "store", Table(job)
    for directory in "config", f"compaction/compactionLog/{TOPIC}/0", f"compaction/compactionCq/{TOPIC}/0":
        (store / directory).mkdir(parents=True)
    topic = {"topicName": TOPIC, "readQueueNums": 1, "writeQueueNums": 1, "perm": 6}
    topic["attributes"] = {"cleanup.policy": "COMPACTION"}
    (store / "config/topics.json").write_text(json.dumps({"topicConfigTable": {TOPIC: topic}, "dataVersion": {}}))
    with Cluster(job) as cluster:
        cluster.namesrv()
        cluster.broker("a", **SETTINGS | EXPIRY)
        create_topic(cluster, 1)
        table.put([*range(20), *range(10)])
        expire(job, cluster.home("a") / "store")
        start_java(job, "java", store, **SLAVE)
        table.wait_for(PORT_SLAVE, "at RocketMQ's slave")


class Table:
    """Sends to the first queue of the master, and remembers the offset and the body of each key's last message."""

    def __init__(self, job):
        self.job, self.latest, self.count = job, {}, 0

    def put(self, numbers):
        with Connection(self.job, PORT_A) as broker:
            for key in (f"key{number}" for number in numbers):
                body, text = f"{key}={self.count}", f"KEYS\x01{key}\x02TAGS\x01price\x02"
                fields = broker.call(SEND, body.encode(), **send_fields() | {"topic": TOPIC, "properties": text}).fields
                assert int(fields["queueOffset"]) == self.count, f"{body} got {fields}"
                self.latest[key] = self.count, body
                self.count += 1

    def pull(self, port):
        fields = {"consumerGroup": "readers", "topic": TOPIC, "queueId": 0, "maxMsgNums": 32, "commitOffset": 0, "sysFlag": 4}
        fields |= {"suspendTimeoutMillis": 0, "subscription": "*", "subVersion": 0, "expressionType": "TAG"}
        messages, offset = [], 0
        while offset < self.count:
            try:
                response = call(self.job, port, PULL, queueOffset=offset, **fields)
            except RejectedError:
                break
            records, offset = response.body, int(response.fields["nextBeginOffset"])
            while records:
                body = records[BODY_LENGTH.stop :][: int.from_bytes(records[BODY_LENGTH])]
                messages.append((int.from_bytes(records[QUEUE_OFFSET]), body.decode()))
                records = records[int.from_bytes(records[:4]) :]
        return messages

    def wait_for(self, port, step, is_compacted=False):
        def is_served():
            messages = self.pull(port)
            latest = {body.split("=")[0]: (offset, body) for offset, body in messages}
            return latest == self.latest and (not is_compacted or len(messages) == len(latest))

        until(f"the last message of each key is served {step}", is_served)
        self.job.result.passed += 1

    def wait_for_compaction_of(self, number):
        """RocketMQ leaves its last file alone, so one older message remains besides those in that file."""
        until("RocketMQ has compacted", lambda: sum(body.startswith(f"key{number}=") for _, body in self.pull(PORT_A)) <= 10)


def java_master_with_history(cluster, store, table):
    """RocketMQ has compacted the topic, whose messages are not in its last commit log file."""
    broker = start_java(cluster.job, "java", store)
    create_topic(cluster, 1)
    table.put([*range(20), *range(10), *[3] * 20, 20])
    table.wait_for(PORT_A, "at RocketMQ")
    table.wait_for_compaction_of(3)
    fill_file(cluster.job)
    return broker


def create_topic(cluster, queues):
    cluster.registered(BROKER_A)
    cluster.change("updateTopic", "-t", TOPIC, "-r", queues, "-w", queues, "-a", "+cleanup.policy=COMPACTION")


def write_conf(job, name, store, **settings):
    conf = job.directory / f"{name}.conf"
    common = {"storePathRootDir": store, "namesrvAddr": NAMESRV, "haListenPort": PORT_A + 1, "diskMaxUsedSpaceRatio": 95}
    conf.write_text(properties(BROKER | SETTINGS | common | settings) + RARE_TIMER_FLUSH)
    return conf


def start_java(job, name, store, **settings):
    command = [INTEROP / "exchange/java.sh", "broker", write_conf(job, name, store, **settings), job.directory / name]
    return booted(job.start(name, *command, JAVA_LIB=JARS, JAVA_HEAP="320m"))


def status(job):
    return call(job, PORT_A, GET_RUNTIME_INFO).json()["table"]


def fill_file(job):
    """Returns the start of a commit log file after all earlier messages."""
    with Connection(job, PORT_A) as broker:
        sent = [broker.call(SEND, bytes(FILE_BYTES // 4), **send_fields() | {"topic": "Filler"}) for _ in range(4)]
    return int(sent[-1].fields["msgId"][-16:], 16) // FILE_BYTES * FILE_BYTES


def expire(job, store):
    start = fill_file(job)
    until("the commit log has expired", lambda: min(int(path.name) for path in (store / "commitlog").glob("*[0-9]")) >= start)


def delete_old_log(store):
    """Does what RocketMQ's retention does. It has preallocated files after the one that it writes."""
    written = [path for path in sorted((store / "commitlog").iterdir()) if any(path.read_bytes()[:4])]
    for path in written[:-1]:
        path.unlink()


def dumped_keys(job, files):
    dumps = [job.run("dump", RAPTORMQ, "admin", "dumpCompactionLog", "-f", file) for file in files]
    for dump in dumps:
        job.check(dump.status == 0, Failure(dump.ending()))
    return [key for dump in dumps for key in re.findall(r"KEYS=(\w+)", dump.output)]
