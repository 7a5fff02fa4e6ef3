"""RaptorMQ's standbys beside a running RocketMQ: following it, a detached copy, and the switch."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from runner import RAPTORMQ, ROOT
from runner.cluster import Cluster
from runner.job import Job
from runner.machine import Process, until, until_delivered
from runner.page import Shell
from runner.remoting import ALL_GROUPS, ALL_OFFSETS, ALL_TOPICS, ROUTE, UPDATE_OFFSET
from runner.result import Failure
from runner.trial import (
    APPLICATION,
    GROUP,
    LOG_FILE_BYTES,
    MASTER,
    NAMESRV,
    OUR_MASTER,
    OUR_NAMESRV,
    PASSWORD,
    RELEASES,
    SLAVE,
    STANDBYS,
    TOPIC,
    UPDATE_CONFIG,
    Applications,
    Sides,
    address,
    start_rocketmq,
)

# A topic and a consumer group that no application uses, so that only the job changes the group's offset.
ARCHIVE = "archive"
SEND_OK = 0
# RocketMQ 4 responds with SLAVE_NOT_AVAILABLE, and RocketMQ 5 with FLUSH_SLAVE_TIMEOUT.
NOT_REPLICATED = (11, 12)
WRITE_PERMISSION = 2
RECONNECTIONS = 2
STOP_REQUEST = "now stop RocketMQ's master"
# The applications refresh their routes each second.
SWITCH = ["standby", "switch", "--quiet-seconds", "2"]
DRAIN_NOTICE = "producers get no queues"


@pytest.mark.interop
@pytest.mark.job(cores=0.6, minutes=5, needs=["binary", "kits", "older_kits"])
@pytest.mark.parametrize("release", RELEASES)
def test_standby_rocketmq(job: Job, release: str) -> None:
    """Standbys copy a RocketMQ group without affecting it, serve as a detached copy, and take over its running clients."""
    with Cluster(job) as ours:
        sides = Sides(ours, RELEASES[release])
        fill(sides)
        if release == "5.5.0":
            sides.expire_first_file()
            wait_for_slave(sides)
        sides.start_standbys()
        check_copy(sides)
        check_isolation(sides)
        check_never_a_replica(sides)
        check_detachment(sides)
        check_restart_during_switch(sides)

        applications = Applications(job, sides.release)
        applications.wait_for_traffic("dead", "abandoned", *applications.waiting)
        check_cancel(sides, applications)
        switch(sides, applications)
        check_carried_over(sides, applications)
        if release == "4.7.1":
            go_back(sides, applications)
        applications.stop()


@pytest.mark.interop
@pytest.mark.job(cores=0.4, minutes=4, needs=["binary", "kits"])
def test_standby_rocketmq_mishaps(job: Job) -> None:
    """A switch or a failover from RocketMQ 5.3.3 meets a second failure, and promotes nothing."""
    with Cluster(job) as ours:
        sides = Sides(ours, RELEASES["5.3.3"])
        fill(sides)
        sides.start_standbys()
        wait_until_copied(sides)

        check_interrupted_drain(sides)
        check_slave_lost_during_drain(sides)
        check_return_during_failover(sides)


@pytest.mark.interop
@pytest.mark.job(cores=0.3, minutes=2, needs=["binary", "kits"])
def test_trial_guide(job: Job) -> None:
    """The commands of "Try RaptorMQ beside your RocketMQ" print what the page shows, beside a single master of 5.3.3."""
    start_rocketmq(job, RELEASES["5.3.3"], "namesrv", {})
    master = start_rocketmq(job, RELEASES["5.3.3"], "broker", {})
    shell = Shell(job)
    shutil.copy(job.directory / "java-broker/conf/broker.conf", shell.directory / "rocketmq.conf")
    production = f"-n {address(NAMESRV)}"
    until("RocketMQ has a topic", lambda: shell.type(f"raptormq topic create {TOPIC} {production}")[0] == 0, interval_s=1)
    until("RocketMQ has a message", lambda: shell.type(f"raptormq send {TOPIC} before {production}")[0] == 0, interval_s=1)

    trying, moving = (ROOT / "docs/operating/trial.md").read_text().split("\n## 4. ")
    shell.follow(trying)
    assert "Trial" not in shell.output(f"raptormq admin topicList {production}"), "the copy's topic has reached RocketMQ"

    def is_stop_requested() -> bool:
        return any(STOP_REQUEST in step.read_text() for step in job.directory.glob("step-*.out"))

    with ThreadPoolExecutor(1) as terminal:
        reader = terminal.submit(shell.follow, moving)
        until("the switch waits for the stop", lambda: reader.done() or is_stop_requested())
        master.stop()
        reader.result()

    shell.output(f"raptormq send {TOPIC} after -n $TRIAL")
    bodies = shell.output(f"raptormq recv {TOPIC} --from first --until last -n $TRIAL").split()
    job.check({"before", "after"} <= set(bodies), Failure(f"the new master has {bodies}"))


def fill(sides: Sides) -> None:
    """Gives RocketMQ several files of commit log, and something in each table."""
    for topic, group in [(TOPIC, GROUP), (ARCHIVE, ARCHIVE)]:
        sides.tool(NAMESRV, "admin", "updateTopic", "-b", address(MASTER), "-t", topic, "-r", 2, "-w", 2)
        sides.tool(NAMESRV, "admin", "updateSubGroup", "-b", address(MASTER), "-g", group)
    if "authenticationEnabled" in sides.release.access:
        sides.tool(NAMESRV, "admin", "createUser", "-b", address(MASTER), "-u", APPLICATION, "-p", PASSWORD)
        policy = ["-s", f"User:{APPLICATION}", "-r", "Topic:*,Group:*", "-a", "Pub,Sub,Get", "-d", "Allow"]
        sides.tool(NAMESRV, "admin", "createAcl", "-b", address(MASTER), *policy)

    wait_for_slave(sides)
    for number in range(35):
        sides.send(MASTER, ARCHIVE, bytes([number]) * (LOG_FILE_BYTES // 10))
    assert sides.log_end(MASTER) > 3 * LOG_FILE_BYTES
    commit(sides, MASTER, 7)


def check_copy(sides: Sides) -> None:
    job = sides.job
    wait_until_copied(sides)
    job.check(sides.followers(MASTER) == 1, Failure("a standby is connected to the SYNC_MASTER's replication port"))
    job.check(sides.followers(SLAVE) == len(STANDBYS), Failure("the standbys do not read from RocketMQ's slave"))

    for port in STANDBYS.values():
        wait_for_offset(sides, port, 7)
        job.check(ARCHIVE in sides.call(port, ALL_TOPICS).json()["topicConfigTable"], Failure(f"{port} lacks a topic"))
        job.check(ARCHIVE in sides.call(port, ALL_GROUPS).json()["subscriptionGroupTable"], Failure(f"{port} lacks a group"))
    if "authenticationEnabled" in sides.release.access:
        list_users = ["admin", "listUser", "-b", address(OUR_MASTER)]
        until("the user is copied", lambda: APPLICATION in sides.tool(OUR_NAMESRV, *list_users), interval_s=1)

    table = sides.tool(OUR_NAMESRV, "standby", "status")
    rows = [line.split()[1:5] for line in table.splitlines()]
    job.check(["other", address(MASTER), "active", "master"] in rows, Failure(f"the status lacks the source:\n{table}"))
    job.check(["this", address(OUR_MASTER), "standby", "0.0"] in rows, Failure(f"the status lacks the standby:\n{table}"))
    job.check(not any(status["differences"] for status in sides.status()), Failure(f"settings differ:\n{table}"))
    check_unlisted(sides)


def check_isolation(sides: Sides) -> None:
    """Neither a send nor a commit at a standby reaches RocketMQ."""
    log_end = sides.log_end(MASTER)
    for port in STANDBYS.values():
        sides.job.check(sides.send(port, ARCHIVE, b"stray") != SEND_OK, Failure(f"{port} has accepted a send"))
        sides.try_call(port, UPDATE_OFFSET, consumerGroup=ARCHIVE, topic=ARCHIVE, queueId=0, commitOffset=20)

    # A forwarded commit would have arrived by the time that the standbys have copied two later changes.
    for marker in ["first-marker", "second-marker"]:
        sides.tool(NAMESRV, "admin", "updateSubGroup", "-b", address(MASTER), "-g", marker)
        for port in STANDBYS.values():
            wait_for_group(sides, port, marker)

    sides.job.check(offset(sides, MASTER) == 7, Failure("a commit at a standby has moved RocketMQ's offset"))
    sides.job.check(sides.log_end(MASTER) == log_end, Failure("RocketMQ's log has grown"))


def check_never_a_replica(sides: Sides) -> None:
    job = sides.job
    sides.stop_java("slave")
    until("the master has no follower", lambda: sides.followers(MASTER) == 0)
    for _ in range(RECONNECTIONS):
        check_unreplicated_until_reported(sides)
        for name in STANDBYS:
            sides.ours.restart(name)
    check_unreplicated_until_reported(sides)

    sides.set_master_role("ASYNC_MASTER")
    job.check(sides.send(MASTER, ARCHIVE, b"asynchronous") == SEND_OK, Failure("the ASYNC_MASTER has rejected a send"))
    wait_until_copied(sides)
    job.check(sides.followers(MASTER) == len(STANDBYS), Failure("the standbys do not read from the ASYNC_MASTER"))

    # The standbys are still connected when this send arrives.
    sides.set_master_role("SYNC_MASTER")
    job.check(sides.send(MASTER, ARCHIVE, b"unreplicated") != SEND_OK, Failure("a standby has acknowledged a message"))
    until("the standbys have left the SYNC_MASTER", lambda: sides.followers(MASTER) == 0, interval_s=1)

    sides.start_java("slave")
    wait_for_slave(sides)
    wait_until_copied(sides)


def check_unreplicated_until_reported(sides: Sides) -> None:
    """Each send fails as it does without standbys, before and after those have found that no slave can send them the log."""

    def is_reported() -> bool:
        code = sides.send(MASTER, ARCHIVE, b"unreplicated")
        assert code in NOT_REPLICATED, f"a SYNC_MASTER without its slave has responded with code {code}"
        assert sides.followers(MASTER) == 0, "a standby has connected to the SYNC_MASTER's replication port"
        problems = [status.get("problem") or "" for status in sides.status()]
        return sum("start its slave" in problem for problem in problems) == len(STANDBYS)

    until("the standbys report the missing slave", is_reported, interval_s=0.5)
    sides.job.check(sides.start_tool(OUR_NAMESRV, "standby", "status").wait().status == 1, Failure("the status is healthy"))


def check_detachment(sides: Sides) -> None:
    job = sides.job
    log_end = sides.log_end(MASTER)
    sides.tool(OUR_NAMESRV, "standby", "detach")
    until("the copy replicates a send", lambda: sides.send(OUR_MASTER, ARCHIVE, b"only in the copy") == SEND_OK)
    commit(sides, OUR_MASTER, 30)
    sides.tool(OUR_NAMESRV, "admin", "updateTopic", "-b", address(OUR_MASTER), "-t", "OnlyInTheCopy")
    job.check("only in the copy" in read(sides, OUR_NAMESRV, ARCHIVE), Failure("the copy does not serve its own message"))

    check_unlisted(sides)
    job.check(sides.log_end(MASTER) == log_end, Failure("a send to the copy has reached RocketMQ"))
    job.check(offset(sides, MASTER) == 7, Failure("a commit at the copy has reached RocketMQ"))
    job.check(sides.send(MASTER, ARCHIVE, b"only in production") == SEND_OK, Failure("RocketMQ has rejected a send"))

    sides.tool(OUR_NAMESRV, "standby", "rejoin")
    wait_until_copied(sides)
    for port in STANDBYS.values():
        wait_for_offset(sides, port, 7)
        job.check("OnlyInTheCopy" not in sides.call(port, ALL_TOPICS).json()["topicConfigTable"], Failure("a topic has stayed"))
    check_unlisted(sides)


def check_restart_during_switch(sides: Sides) -> None:
    """A restarted standby cannot know what RocketMQ has accepted meanwhile, so the switch must start again."""
    tool = start_switch(sides)
    waiting = [status for status in sides.status() if "waits for RocketMQ" in (status["pairingProblem"] or "")]
    sides.job.check(len(waiting) == 1, Failure("the status does not show the unfinished switch"))

    sides.ours.restart("master")
    sides.job.check(tool.wait().status == 1 and "write permission again" in tool.output, Failure(tool.ending()))
    sides.job.check(is_writable(sides), Failure("the failed switch has not restored the write permission"))

    wait_until_copied(sides)
    sides.job.check(not any(status["pairingProblem"] for status in sides.status()), Failure("a standby still waits"))


def check_interrupted_drain(sides: Sides) -> None:
    start_drain(sides).kill()
    status = sides.start_tool(OUR_NAMESRV, "standby", "status").wait()
    sides.job.check(status.status == 1 and "Unless you have removed" in status.output, Failure(status.ending()))

    sides.tool(OUR_NAMESRV, "standby", "switch", "--cancel")
    sides.tool(OUR_NAMESRV, "standby", "status")

    # No switch makes the master itself read-only.
    sides.call(MASTER, UPDATE_CONFIG, b"brokerPermission=4\n")
    until("the group is read-only", lambda: not is_writable(sides))
    sides.tool(OUR_NAMESRV, "standby", "status")
    sides.call(MASTER, UPDATE_CONFIG, b"brokerPermission=6\n")
    until("the group is writable", lambda: is_writable(sides))


def check_slave_lost_during_drain(sides: Sides) -> None:
    job = sides.job
    tool = start_drain(sides)
    sides.stop_java("slave")
    check_unreplicated_until_reported(sides)
    # The master stores a message that it cannot replicate.
    until("the standbys report their lag", lambda: all(status["lagBytes"] for status in sides.status()), interval_s=1)

    until("the switch has ended", lambda: tool.status is not None or STOP_REQUEST in tool.output)
    job.check(tool.status == 1 and "start its slave" in tool.output, Failure(tool.ending()))
    job.check(is_writable(sides), Failure("the failed switch has not restored the write permission"))

    sides.start_java("slave")
    wait_for_slave(sides)
    wait_until_copied(sides)


def check_return_during_failover(sides: Sides) -> None:
    """The standbys need longer for each message than the command pauses between its queries."""
    message_bytes = LOG_FILE_BYTES // 10
    throttle(sides, message_bytes // 8)
    for _ in range(50):
        assert sides.send(MASTER, ARCHIVE, bytes(message_bytes)) == SEND_OK
    sides.stop_java("broker")

    tool = sides.start_tool(OUR_NAMESRV, "standby", "failover", "--allow-data-loss")
    until("the failover keeps waiting", lambda: tool.status is not None or tool.output.count("still gets") > 3)
    assert tool.status is None, tool.ending()

    sides.start_java("broker", brokerRole="SYNC_MASTER")
    throttle(sides, 0)
    sides.job.check(tool.wait().status == 1 and "responds; use" in tool.output, Failure(tool.ending()))
    wait_until_copied(sides)


def check_cancel(sides: Sides, applications: Applications) -> None:
    tool = start_switch(sides)
    sides.job.check(not is_writable(sides), Failure("the switch has left the write permission"))

    cancel = sides.start_tool(OUR_NAMESRV, "standby", "switch", "--cancel").wait()
    assert cancel.status == 0, cancel.ending()
    sides.job.check(tool.wait().status == 1 and "canceled" in tool.output, Failure(tool.ending()))
    sides.job.check(is_writable(sides), Failure("--cancel has not restored the write permission"))
    applications.wait_for_traffic("dead", "abandoned", *applications.waiting)
    check_unlisted(sides)


def switch(sides: Sides, applications: Applications) -> None:
    start_switch(sides).kill()
    tool = start_switch(sides)
    applications.set_flag("plain")

    states = [status.get("state") for status in sides.status()]
    assert tool.status is None and states == ["standby", "standby"], f"{states} while RocketMQ's master runs: {tool.ending()}"
    sides.job.check(sides.send(OUR_MASTER, ARCHIVE, b"early") != SEND_OK, Failure("both sides accept sends"))
    check_unlisted(sides)
    # A producer that ignores the routes.
    assert sides.send(MASTER, ARCHIVE, b"the last at RocketMQ") == SEND_OK

    sides.stop_java("broker")
    got = applications.reported("got")
    if lacking := [kind for kind in applications.waiting if applications.reported("sent", kind) <= got]:
        raise TimeoutError(f"RocketMQ had delivered all messages of the kinds {lacking} before it stopped")

    until("the switch has ended", lambda: tool.status is not None)
    assert tool.status == 0, tool.ending()
    sides.job.check("already" in sides.tool(OUR_NAMESRV, *SWITCH), Failure("a repeated switch has done something"))
    sides.tool(OUR_NAMESRV, "standby", "status")


def check_carried_over(sides: Sides, applications: Applications) -> None:
    job = sides.job
    applications.wait_for_traffic()
    job.check(sides.listed(NAMESRV).get(0) == address(OUR_MASTER), Failure("RocketMQ's name server lacks the new master"))
    job.check(offset(sides, OUR_MASTER) == 7, Failure("an offset has changed"))
    job.check("the last at RocketMQ" in read(sides, OUR_NAMESRV, ARCHIVE), Failure("RocketMQ's last message is lost"))

    applications.set_flag("decided")
    applications.check_reported("got", applications.reported("sent", "plain", *applications.waiting))

    # RocketMQ 4 creates this topic without the permission to read.
    dead_letters = f"%DLQ%{GROUP}"
    sides.tool(OUR_NAMESRV, "admin", "updateTopic", "-b", address(OUR_MASTER), "-t", dead_letters, "-r", 1, "-w", 1, "-p", 6)
    dead = applications.reported("sent", "dead")
    until_delivered("all dead letters are stored", lambda: dead <= read(sides, OUR_NAMESRV, dead_letters))

    if sides.release.access:
        unsigned = job.run("unsigned", RAPTORMQ, "send", TOPIC, "unsigned", "-n", address(OUR_NAMESRV))
        job.check(unsigned.status != 0, Failure("the new master has accepted a send without a signature"))


def go_back(sides: Sides, applications: Applications) -> None:
    """RocketMQ opens the promoted store, and its slave, which has followed our master, follows it again."""
    for name in STANDBYS:
        sides.ours.stop(name)
    store = sides.ours.home("master") / "store"
    sides.start_java("broker", brokerRole="SYNC_MASTER", storePathRootDir=store, storePathCommitLog=store / "commitlog")

    applications.wait_for_traffic()
    sent = applications.reported("sent", "plain", "delayed", "open")
    sides.job.check(sent <= read(sides, NAMESRV, TOPIC), Failure("RocketMQ does not serve every message"))
    sides.job.check(offset(sides, MASTER) == 7, Failure("RocketMQ has lost an offset"))
    sides.stop_java("broker")


def start_switch(sides: Sides) -> Process:
    """Returns once the command waits for RocketMQ's master to stop."""
    tool = sides.start_tool(OUR_NAMESRV, *SWITCH)
    until("the switch waits for the stop", lambda: tool.status is not None or STOP_REQUEST in tool.output)
    assert tool.status is None, tool.ending()
    return tool


def start_drain(sides: Sides) -> Process:
    """Returns while the command waits for producers to leave, which it does for longer than the job runs."""
    tool = sides.start_tool(OUR_NAMESRV, "standby", "switch", "--quiet-seconds", 3600)
    until("the switch waits for the producers", lambda: tool.status is not None or DRAIN_NOTICE in tool.output)
    assert tool.status is None, tool.ending()
    return tool


def throttle(sides: Sides, bytes_per_second: int) -> None:
    for port in STANDBYS.values():
        sides.call(port, UPDATE_CONFIG, f"standbyBytesPerSecond={bytes_per_second}\n".encode())


def wait_for_slave(sides: Sides) -> None:
    until("RocketMQ's slave replicates", lambda: sides.send(MASTER, ARCHIVE, b"replicated") == SEND_OK, interval_s=0.5)


def wait_until_copied(sides: Sides) -> None:
    """Waits until the standbys are healthy, and compares their commit logs with RocketMQ's from the first byte."""
    end = sides.log_end(MASTER)

    def is_copied() -> bool:
        healthy = [status for status in sides.status() if status.get("lagBytes") == 0 and not status.get("problem")]
        return len(healthy) == len(STANDBYS) and all(sides.log_end(port) >= end for port in STANDBYS.values())

    until("the standbys have the log", is_copied, interval_s=1)
    original = sides.log("java-broker", end)
    for name in STANDBYS:
        sides.job.check(sides.log(f"ours-{name}", end) == original, Failure(f"the log of ours-{name} differs from RocketMQ's"))


def check_unlisted(sides: Sides) -> None:
    listed = sides.listed(NAMESRV)
    sides.job.check(listed == {0: address(MASTER), 1: address(SLAVE)}, Failure(f"RocketMQ's name server lists {listed}"))


def is_writable(sides: Sides) -> bool:
    (queues,) = sides.call(NAMESRV, ROUTE, topic=TOPIC).json()["queueDatas"]
    return bool(queues["perm"] & WRITE_PERMISSION)


def commit(sides: Sides, port: int, value: int) -> None:
    sides.call(port, UPDATE_OFFSET, consumerGroup=ARCHIVE, topic=ARCHIVE, queueId=0, commitOffset=value)


def offset(sides: Sides, port: int) -> int | None:
    return sides.call(port, ALL_OFFSETS).json()["offsetTable"].get(f"{ARCHIVE}@{ARCHIVE}", {}).get("0")


def wait_for_offset(sides: Sides, port: int, value: int) -> None:
    until(f"{port} has the offset {value}", lambda: offset(sides, port) == value)


def wait_for_group(sides: Sides, port: int, group: str) -> None:
    until(f"{port} has the group {group}", lambda: group in sides.call(port, ALL_GROUPS).json()["subscriptionGroupTable"])


def read(sides: Sides, namesrv: int, topic: str) -> set[str]:
    """The bodies in a topic."""
    output = sides.tool(namesrv, "recv", topic, "--from", "first", "--until", "last", "--format", "json")
    return {json.loads(line).get("body") for line in output.split("\n") if line.startswith("{")}
