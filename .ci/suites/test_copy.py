"""`raptormq copy` from RocketMQ's brokers, directly and through RocketMQ's proxy, into a cluster of ours."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from runner import RAPTORMQ, Word
from runner.cluster import BROKER, BROKER_A, NAMESRV, PORT_A, PORT_B, Cluster, properties
from runner.job import Job
from runner.kits import JARS, OLDER_JARS
from runner.machine import Process, until, until_delivered
from runner.result import Failure

# The releases of the source. The jars of 5.3.3 include the proxy.
SOURCE_JARS = {"4.7.1": OLDER_JARS["4.7.1"], "5.3.3": JARS, "5.3.3-proxy": JARS}
# The remoting port of interop/java-cluster/run.sh.
JAVA_PROXY = "127.0.0.1:8080"
TARGET_PORT = 28876
TARGET = f"127.0.0.1:{TARGET_PORT}"
TOPIC, GROUP = "Orders", "billing"
QUEUE_COUNT = 4
BACKLOG, LATER, CONSUMED = 2000, 200, 700
KILLS = 3
EPOCH = datetime.fromtimestamp(0, UTC)
# At this rate the backlog takes about half a minute, so each kill interrupts it.
BYTES_PER_SECOND = 20_000


@pytest.mark.interop
@pytest.mark.job(cores=0.4, minutes=3, needs=["binary", "kits", "older_kits"])
@pytest.mark.parametrize("source", SOURCE_JARS)
def test_copy(job: Job, source: str) -> None:
    """`raptormq copy` resumes after kills, follows new messages, and moves a group, with RocketMQ or its proxy as the source."""
    with Cluster(job) as cluster:
        address = start_source(cluster, source)
        start_target(cluster)
        for namesrv in [NAMESRV, TARGET]:
            create_topic(job, namesrv)
        # A message of the target's own makes the offsets of the two sides differ.
        send(job, TARGET, [{"body": "own", "queueId": 0}])
        send(job, NAMESRV, [message(number) for number in range(BACKLOG)])
        until_delivered("the source serves the backlog", lambda: len(read(job, NAMESRV)) == BACKLOG)
        copy: list[Word] = [RAPTORMQ, "copy", "-n", TARGET, "--from", address, "--topic", TOPIC]

        copied = 0
        for _ in range(KILLS):
            copier = job.start("copy", *copy, "--bytes-per-second", BYTES_PER_SECOND)
            wait_for_copies(job, copier, min(copied + 50, BACKLOG))
            copier.kill()
            copied = len(copies(job))
        job.check(copied < BACKLOG, Failure("the copier had finished before it was killed", is_final=False))

        copier = job.start("copy", *copy)
        send(job, NAMESRV, [message(number) for number in range(BACKLOG, BACKLOG + LATER)])
        tool(job, "send", TOPIC, "delayed", "--delay-level", 1, "-n", NAMESRV)
        wait_for_copies(job, copier, BACKLOG + LATER + 1)
        copier.stop()
        job.succeeds(copier)

        check_finish(job, copy)
        originals = read(job, NAMESRV)
        job.check(contents(copies(job)) == contents(originals), Failure("the copies differ from the originals"))
        job.check(not any("DELAY" in one["properties"] for one in copies(job)), Failure("a copy has a delay level"))
        check_range(job, copy, originals)


def check_finish(job: Job, copy: list[Word]) -> None:
    finish = [*copy, "--group", GROUP, "--finish"]
    tool(job, "admin", "updateSubGroup", "-n", TARGET, "-c", "DefaultCluster", "-g", GROUP)
    tool(job, "recv", TOPIC, "-n", NAMESRV, "-g", GROUP, "--from", "first", "-c", CONSUMED)
    # The source notices a little later that the member has left.
    until("--finish succeeds", lambda: is_finished(job.run("finish", *finish)), interval_s=1)

    expected, found = (ids(read(job, namesrv, "-g", GROUP, "--no-commit")) for namesrv in [NAMESRV, TARGET])
    job.check(0 < len(expected) <= BACKLOG + LATER, Failure(f"the group has {len(expected)} messages left at the source"))
    job.check(found == expected, Failure(f"the group has {len(found)} messages left instead of {len(expected)}"))


def is_finished(finish: Process) -> bool:
    assert finish.status == 0 or "has members at the source" in finish.output, finish.ending()
    return finish.status == 0


def check_range(job: Job, copy: list[Word], originals: list[dict]) -> None:
    """RocketMQ 4 answers a search by time with the nearest message, which may be outside the range."""
    times = sorted(one["storeTimestamp"] for one in originals)
    since_ms, until_ms = times[len(times) // 4], times[-1]
    create_topic(job, TARGET, "Replay")
    job.succeeds(job.run("replay", *copy, "--to-topic", "Replay", "--since", time(since_ms), "--until", time(until_ms)))

    expected = [one for one in originals if since_ms <= one["storeTimestamp"] < until_ms]
    found = read(job, TARGET, topic="Replay")
    job.check(contents(found) == contents(expected), Failure(f"the range has {len(found)} messages, not {len(expected)}"))


def start_source(cluster: Cluster, source: str) -> str:
    """Returns the address from which to copy."""
    for role in ["namesrv", "broker"]:
        cluster.java(role, "broker-a", PORT_A, SOURCE_JARS[source])
    cluster.registered(BROKER_A)
    if not source.endswith("proxy"):
        return NAMESRV

    cluster.java("proxy")
    return JAVA_PROXY


def start_target(cluster: Cluster) -> None:
    """`Cluster.broker` would register with the source's name server."""
    cluster.namesrv(listenPort=TARGET_PORT)
    home = cluster.home("target")
    conf = home / "conf/server.conf"
    conf.write_text(properties(BROKER | {"listenPort": PORT_B, "storePathRootDir": home / "store"}))
    cluster.boot("target", ["broker", "-n", TARGET, "-c", conf])
    wait_for_route(cluster.job, TARGET, "TBW102")


def create_topic(job: Job, namesrv: str, topic: str = TOPIC) -> None:
    tool(job, "admin", "updateTopic", "-n", namesrv, "-c", "DefaultCluster", "-t", topic, "-r", QUEUE_COUNT, "-w", QUEUE_COUNT)
    wait_for_route(job, namesrv, topic)


def wait_for_route(job: Job, namesrv: str, topic: str) -> None:
    words = ["admin", "topicRoute", "-n", namesrv, "-t", topic]
    until(f"{topic} has a route", lambda: "broker-a" in job.run("route", RAPTORMQ, *words).output, interval_s=1)


def message(number: int) -> dict[str, object]:
    """Neighbors share their born time, and so form batches. Some bodies are binary, and some large enough to be compressed."""
    if number % 100 == 0:
        body = {"body": f"{number} " * 3000}
    elif number % 10 == 0:
        body = {"bodyHex": f"ff00{number:08x}"}
    else:
        body = {"body": f"{number:<100}"}
    fields = {"tags": f"tag-{number % 3}", "keys": [f"key-{number}"], "properties": {"region": "欧洲"}, "flag": number % 2}
    return {**body, **fields, "queueId": number % QUEUE_COUNT, "bornTimestamp": 1_700_000_000_000 + number // 40}


def send(job: Job, namesrv: str, messages: list[dict[str, object]]) -> None:
    file = job.directory / "input.jsonl"
    file.write_text("".join(json.dumps(one) + "\n" for one in messages))
    tool(job, "send", TOPIC, "-n", namesrv, "--format", "json", "--lines", file, "--quiet")


def read(job: Job, namesrv: str, *options: Word, topic: str = TOPIC) -> list[dict]:
    """The log has standard error too, and is too large to keep."""
    recv = tool(job, "recv", topic, "-n", namesrv, "--until", "last", "--format", "json", *options)
    lines = recv.output.splitlines()
    job.processes.remove(recv)
    recv.log.unlink()
    return [json.loads(line) for line in lines if line.startswith("{")]


def copies(job: Job) -> list[dict]:
    return [one for one in read(job, TARGET) if one.get("body") != "own"]


def wait_for_copies(job: Job, copier: Process, count: int) -> None:
    until_delivered(f"the target has {count} copies", lambda: copier.status is not None or len(copies(job)) >= count)
    assert copier.status is None, copier.ending()


def contents(messages: list[dict]) -> list[list[object]]:
    """What a copy must have too, by queue and in the queue's order."""
    fields = ["queueId", "msgId", "body", "bodyHex", "tags", "keys", "flag", "bornTimestamp"]
    ordered = sorted(messages, key=lambda one: (one["queueId"], one["queueOffset"]))
    return [[*map(one.get, fields), one["properties"].get("region")] for one in ordered]


def ids(messages: list[dict]) -> list[str]:
    return sorted(one["msgId"] for one in messages if one.get("body") != "own")


def time(milliseconds: int) -> str:
    return (EPOCH + timedelta(milliseconds=milliseconds)).isoformat()


def tool(job: Job, *words: Word) -> Process:
    """Runs a command that must succeed."""
    call, may_have_timed_out = job.call(str(words[0]), RAPTORMQ, *words)
    if call.status != 0 and may_have_timed_out:
        raise TimeoutError(call.ending())
    assert call.status == 0, call.ending()
    return call
