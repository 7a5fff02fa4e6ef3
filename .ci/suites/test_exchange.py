"""A Java broker and ours taking turns on one store directory, and as master and slave: interop/exchange."""

import shlex

import pytest
from runner import CACHE, INTEROP, libtest
from runner.cluster import BROKER_A, NAMESRV_PORT, OURS, PORT_A, PORT_SLAVE, RARE_TIMER_FLUSH, booted
from runner.job import client_failure
from runner.kits import JARS, LOADGEN, STORECHECK, java
from runner.plan import variants
from runner.result import Failure

pytestmark = [pytest.mark.interop, pytest.mark.job(needs=["binary", "gate_kits"])]
KIT = INTEROP / "exchange"
JAVA = {"JAVA_LIB": JARS, "CLIENT_LIB": CACHE / "java-5.3.3/lib", "JAVA_HEAP": "320m"}
JAVA["CLIENT_ARCHIVE"] = CACHE / "exchange-archive/client.jsa"
BROKERS = {"ours": shlex.join([*OURS, "{home}/ours", "broker", "-c", "{conf}"]), "java": ""}
# In the full run, `replication_5_5` has both directions too.
PAIRS = variants(full=["java-ours-async", "ours-ours-late"], campaign=["ours-java-sync", "ours-java-async", "java-ours-sync"])


@pytest.mark.job(cores=0.3, minutes=4)
@pytest.mark.parametrize("variant", variants(gate=["ours-clean"], full=["java-kill"], campaign=["ours-kill", "java-clean"]))
def test_store(job, variant):
    """Java's broker and ours continue on each other's store.

    The first broker, and how it stops. After a clean stop the store is handed back, which covers both directions.
    """
    first, stop = variant.split("-")
    brokers = [first, "java" if first == "ours" else "ours"]
    run_script(job, brokers, (first, stop) == ("java", "kill"), "store.sh", stop, 2 if stop == "clean" else 1)
    if not job.result.failures:
        check_same_messages(job)


@pytest.mark.job(cores=0.4, minutes=4.5, needs=["binary", "kits"])
@pytest.mark.parametrize("pair", PAIRS)
def test_replication(job, pair):
    """A slave of either kind has all that its master has.

    Master, slave, mode: catching up, following, kills of both under load, reads from the slave, the logs byte for byte.
    """
    *brokers, mode = pair.split("-")
    # RocketMQ ignores the key. Our broker then falls back to plain text, and a TLS offer must not count as an acknowledgement.
    keys = "haTlsMode=permissive\ntls.client.authServer=false" if mode == "sync" else ""
    run_script(job, brokers, "java" in brokers, "ha.sh", mode, keys=keys)


@pytest.mark.job(cores=0.5, minutes=1, needs=["build", "gate_kits"])
def test_store_formats(job):
    """Java's store classes read each kind of store that ours writes, and vice versa."""
    stores = job.directory / "stores"
    stores.write_text(f'#!/bin/sh\nexec {shlex.join(java(job.directory))} golden.Stores "$@"\n')
    stores.chmod(0o755)
    command = ["cargo", "test", "--workspace", "--test", "store", "--", "--ignored", "java::java_reads"]
    libtest.count(job, job.start("cargo", *command, RAPTORMQ_JAVA_STORES=stores))


def run_script(job, brokers, is_java_killed, script, *words, keys=""):
    def judge(reason):
        # A Java broker loses one of a group's first two offsets when both arrive at once: in 5.3.3's
        # ConsumerOffsetManager.commitOffset, each thread finds no table for the group and inserts its own.
        hit_java_bug = brokers[0] == "java" and "FAIL consumer offset of queue" in exchange.output
        return (
            Failure(reason, is_final=False) if hit_java_bug and reason.startswith("consumer offset") else client_failure(reason)
        )

    env = {"X_BROKER": BROKERS[brokers[0]], "Y_BROKER": BROKERS[brokers[1]], "KEEP": 1, "WORK": job.directory}
    env |= {"NS_PORT": NAMESRV_PORT, "PORT": PORT_A, "SLAVE_PORT": PORT_SLAVE, "CLASSES": CACHE / "programs/classes"}
    env |= {"LOADGEN": LOADGEN, "STORECHECK": STORECHECK, "JAVA_KILLED": "1" * is_java_killed}
    env |= dict.fromkeys(["EXTRA_CONF", "X_EXTRA_CONF", "Y_EXTRA_CONF"], f"{RARE_TIMER_FLUSH}\n{keys}")
    exchange = job.start("exchange", KIT / script, *words, **JAVA, **env)
    job.count(exchange, judge)


def check_same_messages(job):
    """Each broker serves every message that the previous one served, and possibly more, such as a due timer."""
    conf, lock = job.directory / "broker.conf", job.directory / "store/lock"
    commands = {
        "ours": [*OURS, job.directory / "ours", "broker", "-c", conf],
        "java": [KIT / "java.sh", "broker", conf, job.directory / "java"],
    }
    before = set()
    for number, who in enumerate(["ours", "java", "ours"]):
        changed, dump = lock.stat().st_ctime_ns, job.directory / f"served-{number}.txt"
        broker = booted(job.start(who, *commands[who], **JAVA))
        job.succeeds(job.start("dump", INTEROP / "programs/python/dump-messages", BROKER_A, dump))
        broker.stop()
        # This is how our broker detects that a Java broker has used the store.
        is_written = lock.stat().st_ctime_ns != changed
        job.check(is_written == (who == "java"), Failure(f"only Java writes `lock` at startup; {who} did: {is_written}"))
        served = set(dump.read_text().splitlines())
        lost = sorted(before - served)
        job.check(len(served) > 300 and not lost, Failure(f"{who} serves {len(served)} messages; lost or changed: {lost[:3]}"))
        before = served
