"""Unmodified Java, Go, C++ and Node clients against our servers, and our client together with them."""

import json

import pytest
from runner import INTEROP, RAPTORMQ, TARGET, clients
from runner.cluster import BROKER_A, NAMESRV, Cluster
from runner.kits import GO, PYTHON, java
from runner.machine import until
from runner.plan import variants
from runner.result import Failure, is_rpc_timeout

pytestmark = [pytest.mark.interop, pytest.mark.job(needs=["binary", "kits"])]
GATE_KIT = pytest.param("java-5.5.0", marks=pytest.mark.job(level="gate", needs=["binary", "gate_kits"]))
# The cases of 5.3.3 are a subset of those of 5.5.0, and most other jobs use that client.
KITS = [GATE_KIT, *variants(full=["java-4.9.8", "go", "python", "node"], campaign=["java-5.3.3"])]


@pytest.mark.job(cores=0.1, minutes=7)
@pytest.mark.parametrize("kit", KITS)
def test_kit(job, kit):
    """The remoting clients in Java, Go, C++ (through Python) and Node work unchanged."""
    with Cluster(job).up() as cluster:
        clients.run(cluster, kit, clients.CASES[kit])


@pytest.mark.job(cores=0.1, minutes=2)
def test_resets(job):
    """Java consumers whose queues the broker assigns. Their offsets, and a Go consumer's, are reset while they run."""
    with Cluster(job).up():
        job.count(job.start("Resets", GO / "Resets", NAMESRV, BROKER_A, RAPTORMQ))
        job.count(job.start("Shares", *java(job.directory), "Shares", NAMESRV, BROKER_A))


@pytest.mark.job(cores=0.2, minutes=2)
@pytest.mark.parametrize("broker", variants(full=["ours"], campaign=["java"]))
def test_mixed(job, broker):
    """Java consumers and ours in one group; messages from our client to the others and back."""
    with Cluster(job).up(broker=broker):
        job.count(job.start("Mixed", *java(job.directory), "Mixed", NAMESRV, BROKER_A, RAPTORMQ))
        exchange_messages(job, "java", [*java(job.directory), "Crossing"])
        exchange_messages(job, "go", [GO / "Crossing"])
        exchange_messages(job, "cpp", [PYTHON, INTEROP / "programs/python/crossing.py"])


@pytest.mark.job(cores=0.3, minutes=3, needs=["build", "binary", "kits"])
def test_our_client(job):
    """Our client works at a Java broker."""
    with Cluster(job).up(broker="java"):
        job.count(job.start("cases", TARGET / "debug/examples/cases", NAMESRV))


def exchange_messages(job, other, program):
    """Each message keeps its tag, key, property and body; one is long enough to be compressed."""
    bodies = [f"{7:06000}", *(f"body {number}, äöü" for number in range(49))]
    file = job.directory / "bodies"
    file.write_text("".join(f"{body}\n" for body in bodies))
    sent = {f"TagX KeyX blue {body}" for body in bodies}

    def compare(direction, consumed):
        reason = f"{direction}: {len(sent - consumed)} of {len(sent)} missing; unexpected: {list(consumed - sent)[:2]}"
        job.check(consumed == sent, Failure(reason))

    def sends(sender):
        job.check(sender.status == 0, Failure(sender.ending(), is_final=not is_rpc_timeout(sender.output)))
        return sender.status == 0

    topic, lines = f"To_{other}", job.directory / f"to-{other}"
    if sends(job.run("send", RAPTORMQ, "send", topic, "-n", NAMESRV, *"-q -t TagX -k KeyX -p color=blue -l".split(), file)):
        job.run(other, "sh", "-c", 'exec "$@" > "$0"', lines, *program, "recv", NAMESRV, topic, f"g_{topic}", len(sent))
        compare(f"ours to {other}", set(lines.read_text().splitlines()))

    topic = f"From_{other}"
    if sends(job.run(other, *program, "send", NAMESRV, topic, stdin=file)):
        recv = job.start("recv", RAPTORMQ, "recv", topic, "-n", NAMESRV, "-g", f"g_{topic}", "--from", "first", "-f", "json")
        try:
            until("all messages are received", lambda: len(received(recv.output)) >= len(sent))
        finally:
            compare(f"{other} to ours", received(recv.output))
        recv.stop()


def received(output):
    messages = [json.loads(line) for line in output.split("\n")[:-1] if line.startswith("{")]
    return {" ".join([one["tags"], *one["keys"], str(one["properties"].get("color")), one["body"]]) for one in messages}
