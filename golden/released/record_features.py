#!/usr/bin/env python3
"""Records stores with users, waiting timer messages and popped messages, of one broker and of a DLedger group.

Usage: record_features.py BINARY DIRECTORY
"""

import contextlib
import json
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from record import ADMIN, CREATE_GROUP, CREATE_TOPIC, MAX, PATIENCE_S, READER, Server, send, signed, until

RUNTIME_INFO, CREATE_USER, CREATE_ACL, POP, ACK = 28, 3001, 3006, 200050, 200051
DELETE_USER, LIST_USERS = 3003, 3005
HOUR_S = 3600
BROKER = f"""\
brokerName=broker-a
brokerIP1=127.0.0.1
brokerIP2=127.0.0.1
authenticationEnabled=true
authorizationEnabled=true
initAuthenticationUser={{"username":"{ADMIN[0]}","password":"{ADMIN[1]}"}}
autoCreateTopicEnable=false
# Small files.
mappedFileSizeCommitLog=32768
mappedFileSizeConsumeQueue=240
mappedFileSizeTimerLog=1040
maxHashSlotNum=16
maxIndexNum=100
# Nothing expires.
fileReservedTime=876000
cleanFileForciblyEnable=false
"""
GROUP = """\
enableDLegerCommitLog=true
dLegerGroup=broker-a
dLegerPeers=n0-127.0.0.1:17100;n1-127.0.0.1:17101;n2-127.0.0.1:17102
forwardSendsOnStopMillis=0
"""


def status(broker: Server) -> Any:
    return json.loads(broker.ask(signed(RUNTIME_INFO))[1])["table"]


def noted_json(broker: Server, request: Any) -> dict[str, Any]:
    return {"request": request, "code": 0, "json": json.loads(broker.ask(request)[1])}


def fill_users(broker: Server) -> dict[str, Any]:
    """Adds the reader and a deleted user. Returns the request for the users and their revisions, with its response."""
    for name, password in (READER, ("former", "former-secret")):
        broker.do(CREATE_USER, json.dumps({"password": password, "userType": "Normal"}).encode(), username=name)
    broker.do(DELETE_USER, username="former")
    entries = [{"resource": name, "actions": ["Sub"], "decision": "Allow"} for name in ("Topic:Orders", "Group:shipping")]
    subject = f"User:{READER[0]}"
    broker.do(CREATE_ACL, json.dumps({"subject": subject, "policies": [{"entries": entries}]}).encode(), subject=subject)
    noted = noted_json(broker, signed(LIST_USERS, withRevisions="true"))
    assert "deleted" in noted["json"]["revisions"]["former"]
    return noted


def pop(broker: Server, group: str, count: int, order: bool) -> list[Any]:
    """Pops the first messages of Orders for an hour, and returns the requests that acknowledge them."""
    popped = broker.do(POP, consumerGroup=group, topic="Orders", queueId=-1, maxMsgNums=count, invisibleTime=HOUR_S * 1000,
                       pollTime=0, bornTime=0, initMode=0, order=str(order).lower())  # fmt: skip
    handle = f"0 {popped['popTime']} {popped['invisibleTime']} {popped['reviveQid']} 0 broker-a 0"
    queue = {"consumerGroup": group, "topic": "Orders", "queueId": 0}
    return [signed(ACK, **queue, extraInfo=f"{handle} {n}", offset=n) for n in range(count)]


def fill(broker: Server, store: Path) -> dict[str, Any]:
    """Returns the acks that are left for a later release to send, and the users that it must list."""

    def has(name: str, text: str) -> bool:
        return (store / name).exists() and text in "".join((store / name).read_text().split())

    def end(topic: str) -> int:
        return int(broker.do(MAX, topic=topic, queueId=0)["offset"])

    users = fill_users(broker)
    for topic in ("Orders", "Timers"):
        broker.do(CREATE_TOPIC, topic=topic, defaultTopic="TBW102", readQueueNums=1, writeQueueNums=1, perm=6,
                  topicFilterType="SINGLE_TAG", order="false")  # fmt: skip
    for group in ("shipping", "ledger"):
        broker.do(CREATE_GROUP, json.dumps({"groupName": group}).encode())
    for number in range(6):
        send(broker, "Orders", 0, f"order {number}".encode(), UNIQ_KEY=f"U{number}")
    # The last one is beyond the roll window.
    for name, seconds in (("delivered", 1), ("in an hour", HOUR_S), ("in 70 hours", 70 * HOUR_S)):
        send(broker, "Timers", 0, name.encode(), UNIQ_KEY=name, TIMER_DELAY_SEC=seconds)
    until("the first timer message", lambda: end("Timers") == 1)
    acks, fifo_acks = pop(broker, "shipping", 4, False), pop(broker, "ledger", 2, True)
    broker.ask(acks[0])
    broker.ask(fifo_acks[0])
    until("the checkpoint in the log", lambda: has("config/consumerOffset.json", '"Orders@shipping":{0:4}'))
    timers = end("rmq_sys_wheel_timer")
    broker.ask(acks[1])
    until("the ack in the log", lambda: end("rmq_sys_wheel_timer") > timers)
    until("the FIFO table on disk", lambda: has("config/consumerOrderInfo.json", '"cm":1'))
    return {"ack": acks[2], "fifoAck": fifo_acks[1], "users": users}


def take_sparse_files(home: Path) -> dict[str, Any]:
    """Replaces each large file that is mostly zeros, such as a timer wheel of 37 MiB, by its length and its other parts."""
    files = {}
    for path in sorted(filter(Path.is_file, home.rglob("*"))):
        content = path.read_bytes()
        if len(content) < 65536 or content.count(0) < 0.9 * len(content):
            continue
        slots = {at: content[at : at + 32].hex() for at in range(0, len(content), 32) if any(content[at : at + 32])}
        files[str(path.relative_to(home))] = {"length": len(content), "hex": slots}
        path.unlink()
    return files


def record(binary: Path, directory: Path, count: int, signum: signal.Signals) -> None:
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        brokers = []
        for n in range(count):
            (home / f"n{n}/conf").mkdir(parents=True)
            settings = BROKER + (f"{GROUP}dLegerSelfId=n{n}\n" if count > 1 else "")
            brokers.append(Server(stack, binary, home / f"n{n}", "broker", settings))
        until("a master", lambda: any(status(broker)["brokerActive"] == "true" for broker in brokers))
        master = [status(broker)["brokerActive"] for broker in brokers].index("true")
        answers = fill(brokers[master], home / f"n{master}/store")
        until("equal logs", lambda: len({status(broker)["commitLogMaxOffset"] for broker in brokers}) == 1)
        for broker in brokers:
            broker.process.send_signal(signum)
        for n, broker in enumerate(brokers):
            assert broker.process.popen.wait(PATIENCE_S) == (0 if signum == signal.SIGTERM else -signum)
            shutil.rmtree(home / f"n{n}/logs")
        answers["recordedMs"] = int(time.time() * 1000)
        answers["members"] = count
        answers["folders"] = sorted(str(path.relative_to(home)) for path in home.rglob("*") if path.is_dir())
        answers["sparseFiles"] = take_sparse_files(home)
        shutil.copytree(home, directory / "home")
        (directory / "answers.json").write_text(json.dumps(answers, indent=1) + "\n")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    for name, count in (("single", 1), ("group", 3)):
        for case, signum in (("stopped", signal.SIGTERM), ("killed", signal.SIGKILL)):
            record(Path(sys.argv[1]).resolve(), Path(sys.argv[2], f"{name}-{case}"), count, signum)
