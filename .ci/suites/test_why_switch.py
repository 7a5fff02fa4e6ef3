"""Measures the README's table "Why switch": the same scenarios at RaptorMQ and at RocketMQ, each with its default settings.

A scenario only counts what happens, and does not know which of the two it runs at.
docs/reference/differences.md#the-comparison-in-the-readme describes each one.
"""

import fcntl
import mmap
import os
import re
import shutil
import signal
import time
import uuid
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import frames
import pytest
from runner import RAPTORMQ, ROOT, Word, kits
from runner.cluster import NAMESRV, NAMESRV_PORT, OURS, PORT_A, booted, properties
from runner.differential import requests
from runner.differential.session import Session
from runner.differential.variations import Request, encode
from runner.job import Job
from runner.machine import Process, until, until_delivered
from runner.remoting import MAX_OFFSET, ROUTE, UPDATE_OFFSET
from runner.result import Failure
from test_networks import PRIVATE, PUBLIC, OtherMachine

# The table's last two columns.
SYSTEMS = ["RaptorMQ", "RocketMQ"]
# For each README: the heading of the table, and the form of a cell.
PAGES = {"README.md": ("Why switch", "{} of {}"), "README.zh-CN.md": ("为什么要切换", "{} / {}")}
JAVA_CLASSES = {"namesrv": "namesrv.NamesrvStartup", "broker": "broker.BrokerStartup", "mqadmin": "tools.command.MQAdminStartup"}

DISK_BYTES, LOG_FILE_BYTES = 400 << 20, 1 << 20
# With small files, a small disk behaves like a large one.
FILE_SIZES = {
    "mappedFileSizeCommitLog": LOG_FILE_BYTES,
    "mappedFileSizeConsumeQueue": 60_000,
    "mappedFileSizeTimerLog": 1 << 20,
    "maxHashSlotNum": 1000,
    "maxIndexNum": 20_000,
}
# With this argument, the file system writes neither its data nor its journal any more.
EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, (2).to_bytes(4, "little")
SUCCESS, SYSTEM_BUSY, NO_NEW_MESSAGE, RETRY_IMMEDIATELY, OFFSET_MOVED, NO_OFFSET = 0, 2, 19, 20, 21, 22


class Count(NamedTuple):
    affected: int
    total: int


def lost(sent: set[bytes], received: set[bytes]) -> Count:
    return Count(len(sent - received), len(sent))


class Servers:
    """A name server, and a broker whose store is on an ext4 file system of its own."""

    def __init__(self, job: Job, system: str) -> None:
        self.job = job
        self._is_ours = system == "RaptorMQ"
        self._home = job.directory / ("ours" if self._is_ours else "java")
        self._mount_point = job.directory / "disk"
        self.image = job.directory / "disk.img"
        # The mount exists only in the job's namespace.
        self.disk = Path(f"/proc/{job._init.pid}/root{self._mount_point}")

        self._home.mkdir()
        self._mount_point.mkdir()
        self._sh(f"truncate -s {DISK_BYTES} $image; mkfs.ext4 -q -m0 -b4096 $image; mount -o loop $image $disk")
        self._start("namesrv", {"listenPort": NAMESRV_PORT})
        self.names = Session(job, NAMESRV_PORT, "names", [])
        self.start_broker()

    def start_broker(self) -> None:
        addresses = {"brokerName": "broker-a", "brokerIP1": "127.0.0.1", "listenPort": PORT_A, "namesrvAddr": NAMESRV}
        self.process = self._start("broker", {**addresses, "storePathRootDir": self._mount_point / "store", **FILE_SIZES})
        until("the broker is registered", lambda: self.queues("TBW102"))
        self.broker = Session(self.job, PORT_A, "broker", [])

    def cut_power(self) -> None:
        """The disk keeps only what has reached its block device, and the machine gets a new boot id."""
        self.process.send_signal(signal.SIGKILL)
        root = os.open(self.disk, os.O_RDONLY)
        fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH)
        os.close(root)
        self.process.wait()

        until("the disk is unmounted", lambda: self.job.run("umount", "umount", self._mount_point).status == 0)
        boot_id = self.job.directory / "boot_id"
        boot_id.write_text(f"{uuid.uuid4()}\n")
        self._sh(f"mount -o loop $image $disk; mount --bind '{boot_id}' /proc/sys/kernel/random/boot_id")

    def sync(self) -> None:
        self._sh("sync --file-system $disk")

    def mqadmin(self, words: str, system: str | None = None) -> Process:
        """Runs the servers' own tool, or that of `system`."""
        is_ours = system == "RaptorMQ" if system else self._is_ours
        tool = [RAPTORMQ, "mqadmin"] if is_ours else self._java("mqadmin")
        return self.job.run("mqadmin", *tool, *words.split(), "-n", NAMESRV)

    def queues(self, topic: str) -> int:
        """How many queues the topic's route gives to consumers."""
        route = self.names.query(ROUTE, topic=topic)
        return route.json()["queueDatas"][0]["readQueueNums"] if route.code == SUCCESS else 0

    def create_topic(self, topic: str, queues: int = 1) -> None:
        self.broker.prepare(requests.update_topic(topic, queues, queues))
        until(f"{topic} has a route", lambda: self.queues(topic) == queues)

    def send(self, topic: str, tag: str, count: int, queues: int = 1, size: int = 0) -> set[bytes]:
        """Returns the bodies, when the broker has acknowledged each of them and consumers can pull them."""
        ends = {}
        bodies = [f"{topic} {tag} {number:03}".encode().ljust(size) for number in range(count)]
        for number, body in enumerate(bodies):
            request = send_request(topic, body, tag, number % queues)
            # RocketMQ rejects a send that has waited for 200 ms, and its clients repeat it.
            while (reply := self.broker.query(request.code, body, **request.fields)).code == SYSTEM_BUSY:
                time.sleep(0.1)
            assert reply.code == SUCCESS, reply
            ends[number % queues] = int(reply.fields["queueOffset"]) + 1

        def is_visible() -> bool:
            return all(self.end(topic, queue) == end for queue, end in ends.items())

        until(f"the messages of {topic} are visible", is_visible, interval_s=0.01)
        return set(bodies)

    def end(self, topic: str, queue: int) -> int:
        return int(self.broker.prepare(Request(MAX_OFFSET, {"topic": topic, "queueId": queue})).fields["offset"])

    def fill_log_files(self, count: int) -> None:
        """Sends that much traffic to a topic that nobody reads."""
        self.send("Other", "other", 16 * count, size=LOG_FILE_BYTES // 16)

    def log_files(self) -> list[Path]:
        return sorted(path for path in (self.disk / "store/commitlog").iterdir() if path.name.isdigit())

    def _start(self, role: str, settings: dict[str, Word]) -> Process:
        conf = self._home / f"{role}.conf"
        conf.write_text(properties(settings))
        zone = f"-Duser.timezone={zone_at_four()}"
        command = [*OURS, self._home, role, zone] if self._is_ours else self._java(role, zone)
        return booted(self.job.start(role, *command, "-c", conf))

    def _java(self, role: str, *options: str) -> list[Word]:
        logging = f"-Drmq.logback.configurationFile=rmq.{role.replace('mqadmin', 'tools')}.logback.xml"
        return [*kits.java(self.job.directory / "java"), logging, *options, f"org.apache.rocketmq.{JAVA_CLASSES[role]}"]

    def _sh(self, script: str) -> None:
        shell = self.job.run("sh", "sh", "-ec", script, image=self.image, disk=self._mount_point)
        assert shell.status == 0, shell.ending()


def zone_at_four() -> str:
    """A time zone in which it is just after four in the morning, the hour in which brokers delete expired files."""
    minutes = (4 * 60 + 5 - int(time.time()) // 60 + 720) % 1440 - 720
    return f"GMT{'-' if minutes < 0 else '+'}{abs(minutes) // 60:02}:{abs(minutes) % 60:02}"


def send_request(topic: str, body: bytes, tag: str, queue: int) -> Request:
    now_ms = time.time_ns() // 1_000_000
    return requests.send(topic, body, {"TAGS": tag}, queueId=queue, bornTimestamp=now_ms, flag=0, reconsumeTimes=0)


class Member:
    """A member of the topic's consumer group. It makes the requests of Java's push consumer. Tags are single letters."""

    def __init__(self, servers: Servers, topic: str, client: str = "client", tags: str = "A") -> None:
        self._servers = servers
        self._client = client
        self._tags = list(tags)
        self._group = {"consumerGroup": f"{topic}_readers", "topic": topic}
        self._version = time.time_ns() // 1_000_000
        self._session = Session(servers.job, PORT_A, client, [])

        heartbeat = requests.heartbeat(topic, self._group["consumerGroup"])
        heartbeat.body |= {"clientID": client, "producerDataSet": []}
        subscription = heartbeat.body["consumerDataSet"][0]["subscriptionDataSet"][0]
        subscription |= {"subString": " || ".join(tags), "tagsSet": self._tags, "codeSet": list(tags.encode())}
        subscription["subVersion"] = self._version
        self._session.prepare(heartbeat)

    def consume(self) -> set[bytes]:
        """Takes what the broker gives out now, from this member's share of the queues."""
        return {body for queue in self._share() for body in self._consume_queue(queue)}

    def finish(self) -> set[bytes]:
        """Consumes until the group has no lag in this member's queues, and leaves the group."""
        received: set[bytes] = set()

        def has_caught_up() -> bool:
            received.update(self.consume())
            return all(self._offset(queue) == self._servers.end(self._group["topic"], queue) for queue in self._share())

        until_delivered(f"{self._group['consumerGroup']} has no lag", has_caught_up)
        self.leave()
        return received

    def leave(self) -> None:
        self._session.prepare(Request(requests.UNREGISTER, {"clientID": self._client, **self._group}))
        self._session.close()

    def _share(self) -> list[int]:
        members = sorted(self._session.prepare(Request(requests.MEMBERS, self._group)).json()["consumerIdList"])
        count = self._servers.queues(self._group["topic"])
        assert count, "the topic has no route"
        return [queue for queue in range(count) if members[queue * len(members) // count] == self._client]

    def _consume_queue(self, queue: int) -> set[bytes]:
        received = set()
        offset = self._offset(queue)
        while True:
            # Without a flag, the broker filters by the subscription of the heartbeats.
            pull = requests.pull(offset=offset, **self._group, queueId=queue, sysFlag=0, subVersion=self._version)
            del pull.fields["subscription"]
            reply = self._session.query(pull.code, **pull.fields)
            assert reply.code in (SUCCESS, NO_NEW_MESSAGE, RETRY_IMMEDIATELY, OFFSET_MOVED), reply
            received |= {message.content["body"] for message in reply.messages() if message.content["TAGS"] in self._tags}
            if int(reply.fields["nextBeginOffset"]) == offset:
                break
            offset = int(reply.fields["nextBeginOffset"])

        self._session.prepare(Request(UPDATE_OFFSET, {**self._group, "queueId": queue, "commitOffset": offset}))
        return received

    def _offset(self, queue: int) -> int:
        reply = self._session.query(requests.QUERY_OFFSET, **self._group, queueId=queue)
        assert reply.code in (SUCCESS, NO_OFFSET), reply
        return int(reply.fields["offset"]) if reply.code == SUCCESS else 0


def subscribed_topic(servers: Servers, topic: str, queues: int = 1) -> None:
    """Creates a topic whose group has consumed from each queue, and is now stopped."""
    servers.create_topic(topic, queues)
    first = servers.send(topic, "A", queues, queues, size=64)
    assert Member(servers, topic).finish() == first


def power_loss(servers: Servers) -> Count:
    """Acknowledged messages that are lost if the power fails just after their sends."""
    subscribed_topic(servers, "Power")
    # The sends follow a periodic flush, so that the next one does not happen to come before the cut.
    (flushed,) = servers.send("Power", "A", 1, size=32)
    with open(servers.image, "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as device:
        until("the broker flushes", lambda: device.find(flushed) >= 0)
    # Only the last messages are at stake, and not the topics or the offsets.
    servers.sync()
    sent = servers.send("Power", "A", 10)
    servers.cut_power()

    servers.start_broker()
    received = Member(servers, "Power").finish()
    assert flushed in received, "even a flushed message is lost"
    return lost(sent, received)


def full_disk(servers: Servers) -> Count:
    """Unconsumed messages that are lost when another file takes the disk to 87 % for 30 s."""
    subscribed_topic(servers, "Full")
    sent = servers.send("Full", "A", 100)
    servers.fill_log_files(1)

    usage = shutil.disk_usage(servers.disk)
    with open(servers.disk / "other", "wb") as file:
        os.posix_fallocate(file.fileno(), 0, (usage.used + usage.free) * 87 // 100 - usage.used)
    time.sleep(30)
    (servers.disk / "other").unlink()
    return lost(sent, Member(servers, "Full").finish())


def expiry(servers: Servers) -> Count:
    """Unconsumed messages that are lost when their group is stopped for four days."""
    subscribed_topic(servers, "Expiry")
    sent = servers.send("Expiry", "A", 100)
    old_files = servers.log_files()
    newest = max(path for path in old_files if max(sent) in path.read_bytes())
    servers.fill_log_files(1)

    def is_deleted() -> bool:
        # Repeated, because a late write would set a file's time again.
        then = time.time() - 4 * 24 * 3600
        for path in old_files[: old_files.index(newest) + 1]:
            with suppress(FileNotFoundError):
                os.utime(path, (then, then))
        return not newest.exists()

    until("the expired commit log files are deleted", is_deleted, interval_s=1)
    return lost(sent, Member(servers, "Expiry").finish())


def added_tag(servers: Servers) -> Count:
    """Messages with a new tag that are never delivered, if they arrive while only one of two members has that tag."""
    subscribed_topic(servers, "Tags", queues=4)
    old = Member(servers, "Tags", "old", "A")
    # A subscription's version is its time in milliseconds.
    time.sleep(0.01)
    new = Member(servers, "Tags", "new", "AB")
    sent = servers.send("Tags", "B", 100, queues=4)
    both_want = servers.send("Tags", "A", 4, queues=4)

    received = old.consume() | new.consume()
    old.leave()
    received |= new.finish()
    assert both_want <= received
    return lost(sent, received)


def damaged_body(servers: Servers) -> Count:
    """Messages that Java's client receives with another body, after one byte has changed on the disk."""
    servers.create_topic("Damage")
    servers.send("Damage", "A", 2)
    # At a start, RocketMQ checks the last three files.
    servers.fill_log_files(4)
    servers.process.stop()

    original, damaged = b"Damage A 001", b"Damage A 901"
    (path,) = [path for path in servers.log_files() if original in path.read_bytes()]
    with open(path, "r+b") as file:
        file.seek(file.read().index(original))
        file.write(damaged)

    servers.start_broker()
    printed = servers.mqadmin("printMsg -t Damage -d true", "RocketMQ").output
    assert "Damage A 000" in printed, printed
    return Count(printed.count(damaged.decode()), 1)


def public_peer(servers: Servers) -> Count:
    """Requests to send, to read and to delete a topic that are served for a public address without a password."""
    other = OtherMachine(servers.job)

    def served(source: str, topic: str) -> Count:
        subscribed_topic(servers, topic)
        attempts = [send_request(topic, b"foreign", "A", 0), requests.pull(topic, 0, queueId=0)]
        attempts.append(Request(requests.DELETE_TOPIC, {"topic": topic}))
        codes = []
        for request in attempts:
            with other.connect(source, PORT_A) as connection:
                connection.sendall(encode(request, []))
                codes.append(frames.read(connection.recv)[0]["code"])
        return Count(codes.count(SUCCESS), len(codes))

    control = served(PRIVATE, "Private")
    assert control.affected == control.total, "the requests fail for a private address too"
    return served(PUBLIC, "Public")


def failed_commands(servers: Servers) -> Count:
    """Commands of mqadmin that fail, and exit with 0."""
    control = servers.mqadmin("updateTopic -c DefaultCluster -t Created")
    assert control.status == 0 and "success" in control.output, control.ending()

    failing = [
        "updateTopic -c NoSuchCluster -t Orders",
        "updateTopicPerm -c DefaultCluster -t NoSuchTopic -p 4",
        "resetOffsetByTime -g billing -t NoSuchTopic -s 0",
    ]
    calls = [servers.mqadmin(words) for words in failing]
    for call in calls:
        assert re.search("(?i)error|exception|failed", call.output), call.ending()
    return Count(sum(call.status == 0 for call in calls), len(calls))


# In the order of the table.
ROWS = [power_loss, full_disk, expiry, added_tag, damaged_body, public_peer, failed_commands]
# RocketMQ deletes no file in its first minute. `expiry` waits for that, so it precedes `full_disk`. Damage stays, so it is last.
SEQUENCE = [failed_commands, added_tag, public_peer, expiry, full_disk, power_loss, damaged_body]


def published_column(page: str, system: str) -> list[str]:
    section = (ROOT / page).read_text().partition(f"\n## {PAGES[page][0]}\n")[2].partition("\n## ")[0]
    rows = [[cell.strip() for cell in line.strip("|").split("|")] for line in section.splitlines() if line.startswith("|")]
    assert rows, f"{page} has no table under the heading {PAGES[page][0]}"
    (column,) = [index for index, title in enumerate(rows[0]) if title.startswith(system)]
    return [row[column] for row in rows[2:]]


@pytest.mark.interop
@pytest.mark.job(cores=0.5, minutes=3, needs=["binary", "gate_kits"])
@pytest.mark.parametrize("system", SYSTEMS)
def test_why_switch(job: Job, system: str) -> None:
    """Each cell of the README's comparison with RocketMQ's defaults is what happens, in both languages."""
    job.expected_errors += ["stored messages are damaged"]
    servers = Servers(job, system)
    servers.create_topic("Other")
    counts = {scenario: scenario(servers) for scenario in SEQUENCE}
    servers.process.stop()
    (job.directory / "observed.txt").write_text("".join(f"{row.__name__}: {counts[row]}\n" for row in ROWS))

    for page, (_, form) in PAGES.items():
        observed = [form.format(*counts[row]) for row in ROWS]
        published = published_column(page, system)
        job.check(published == observed, Failure(f"{page} has {published} for {system}, but the scenarios gave {observed}"))
    if not job.result.failures:
        servers.image.unlink()
