"""The binary under test, static or not, without the system calls and options that are newer than Linux 3.10."""

import itertools
import os
import shlex
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest
from runner import RAPTORMQ, old_kernel
from runner.cluster import BROKER_A, NAMESRV, PORT_A, Cluster
from runner.job import Job
from runner.machine import until
from runner.remoting import SEND, Connection

OLD_KERNEL = [sys.executable, "-I", old_kernel.__file__]
TOPIC = "Orders"
FILE_BYTES = 1 << 20
# Enough for several commit log files.
MESSAGES = 600
HEADER = {"producerGroup": "p", "topic": TOPIC, "defaultTopic": "TBW102", "defaultTopicQueueNums": 1, "queueId": 0}
HEADER |= {"sysFlag": 0, "bornTimestamp": 1, "flag": 0}


@pytest.mark.job(cores=1, minutes=0.5, needs=["binary"])
def test_old_kernel(job: Job) -> None:
    """Sends, crash recovery and cold reads work with only the system calls of Linux 3.10."""
    probe = job.run("probe", *OLD_KERNEL, sys.executable, "-c", "import os; os.getrandom(1)")
    assert "Function not implemented" in probe.output, probe.ending()
    binary = job.directory / "raptormq"
    binary.write_text(f'#!/bin/sh\nexec {shlex.join([*OLD_KERNEL, str(RAPTORMQ)])} "$@"\n')
    binary.chmod(0o755)
    job.env["RAPTORMQ_BIN"] = binary
    job.succeeds(job.start("quickstart", "env", "-C", job.directory, binary, "quickstart"))
    for flush in ["ASYNC_FLUSH", "SYNC_FLUSH"]:
        with Cluster(job) as cluster:
            cluster.namesrv()
            cluster.broker(flush, flushDiskType=flush, mappedFileSizeCommitLog=FILE_BYTES, maxMessageSize=FILE_BYTES // 4)
            cluster.registered(BROKER_A)
            cluster.change("updateTopic", "-t", TOPIC, "-r", 1, "-w", 1)
            count = crash_and_recover(cluster, flush)
            for directory in ["consumequeue", "commitlog"]:
                restart(cluster, flush)
                evict(cluster.home(flush) / "store" / directory)
                assert verified_count(job) == count
                threads = job.run("threads", "ps", "-eLo", "comm=").output
                assert "broker-read" in threads, f"an I/O thread has read {directory} from the disk"
                job.result.passed += 1


def crash_and_recover(cluster: Cluster, name: str) -> int:
    """Kills the broker during sends, and leaves an incomplete record. Returns the number of messages in the end."""
    acknowledged: list[int] = []

    def send_until_killed() -> None:
        with Connection(cluster.job, PORT_A) as connection, suppress(ConnectionError):
            for offset in itertools.count():
                send(connection, offset)
                acknowledged.append(offset)

    with ThreadPoolExecutor(1) as thread:
        sender = thread.submit(send_until_killed)
        try:
            until("the messages are acknowledged", lambda: len(acknowledged) >= MESSAGES or sender.done())
        finally:
            cluster.kill(name)
        sender.result()
    assert len(acknowledged) >= MESSAGES, "the broker closed the connection"
    log = cluster.home(name) / "store/commitlog"
    torn = tear(log)
    restart(cluster, name)
    assert not any(torn in file.read_bytes() for file in log.iterdir()), "recovery has not erased the incomplete record"
    count = verified_count(cluster.job)
    assert count in (len(acknowledged), len(acknowledged) + 1)
    with Connection(cluster.job, PORT_A) as connection:
        send(connection, count)
    cluster.job.result.passed += 1
    return count + 1


def body(offset: int) -> str:
    return f"{offset:07}," * 1024


def send(connection: Connection, offset: int) -> None:
    assert connection.call(SEND, body(offset).encode(), **HEADER).fields["queueOffset"] == str(offset)


def verified_count(job: Job) -> int:
    """Reads the whole topic, and checks each body."""
    reader = job.run("recv", job.env["RAPTORMQ_BIN"], "recv", "-n", NAMESRV, TOPIC, "--from", "first", "--no-follow")
    assert reader.status == 0, reader.ending()
    lines = reader.output.splitlines()
    wrong = [offset for offset, line in enumerate(lines) if line != body(offset)]
    assert not wrong, f"see {reader.log}"
    reader.log.write_text("")
    return len(lines)


def restart(cluster: Cluster, name: str) -> None:
    cluster.restart(name)
    until("the topic has a route", lambda: BROKER_A in cluster.mqadmin("topicRoute", "-t", TOPIC))


def tear(log: Path) -> bytes:
    """Appends the size and magic code of a record, and then other bytes, which are returned."""
    garbage = b"incomplete"
    head = min(log.iterdir()).read_bytes()[:8]
    for path in sorted(log.iterdir()):
        data = path.read_bytes()
        end = 0
        while size := int.from_bytes(data[end : end + 4]):
            end += size
        if end < FILE_BYTES:
            with path.open("r+b") as file:
                file.truncate(FILE_BYTES)
                os.pwrite(file.fileno(), head + garbage, end)
            break
    return garbage


def evict(directory: Path) -> None:
    """Removes a directory's files from the page cache."""
    for path in filter(Path.is_file, directory.rglob("*")):
        with path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
