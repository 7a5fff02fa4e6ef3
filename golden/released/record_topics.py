#!/usr/bin/env python3
"""Records stores with every kind of topic and their buckets, of one broker and of a group with its controller.

Usage: record_topics.py BINARY DIRECTORY
"""

import contextlib
import json
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from record import (
    ADMIN,
    COMMIT,
    CREATE_GROUP,
    CREATE_TOPIC,
    MAX,
    MIN,
    OFFSET,
    PATIENCE_S,
    RESET_OFFSET,
    UPDATE_BROKER,
    Server,
    free_port,
    pull,
    send,
    signed,
    until,
)
from record_features import ACK, fill_batches, fill_users, noted_json, status, take_sparse_files

CREATE_TOPICS, DELETE_TOPIC, CREATE_GROUPS, EXPIRE, TOPIC, GROUP = 18, 215, 225, 329, 351, 352
CREATE_STATIC_TOPIC, CONTROLLER_STATUS, POP_LITE, SUBSCRIBE_LITE = 513, 29005, 200070, 200071
CLEAN_QUEUES, SET_COLD_THRESHOLD, COLD_READS, DELETE_OFFSETS = 306, 2001, 2003, 29010
TOPIC_NOT_EXIST, QUERY_NOT_FOUND = 17, 22
LOG_FILE_BYTES = 32768
CENTURY_HOURS = 876000
COMPACTED = "+cleanup.policy=COMPACTION"
EXPIRED_LMQ, LMQ, SESSION = "%LMQ%expired", "%LMQ%sensor", "%LMQ%device"
# The topics with their attributes. The log has no message of the first four, except for the last one of Prices.
TOPICS = {
    "Archive": "",
    "Prices": COMPACTED,
    "RecreatedArchive": "",
    "RecreatedPrices": COMPACTED,
    "Recreated": "",
    "Chats": "+message.type=LITE",
    "Payments": "+dedup.window.seconds=86400",
    "Static": "",
}
BROKER = f"""\
brokerName=broker-a
brokerIP1=127.0.0.1
brokerIP2=127.0.0.1
autoCreateTopicEnable=false
autoCreateSubscriptionGroup=false
enableLmq=true
enableMultiDispatch=true
forwardSendsOnStopMillis=0
compactionScheduleInternal=500
compactionMinDirtyPercent=0
cleanResourceInterval=500
tieredStoreUploadInterval=1000
# Small files.
mappedFileSizeCommitLog={LOG_FILE_BYTES}
mappedFileSizeConsumeQueue=240
mappedFileSizeTimerLog=1040
maxHashSlotNum=16
maxIndexNum=100
# Nothing expires.
fileReservedTime={CENTURY_HOURS}
tieredStoreFileReservedTime={CENTURY_HOURS}
cleanFileForciblyEnable=false
"""
# With these settings, a master in controller mode seals the users in its log.
AUTHENTICATION = f"""\
authenticationEnabled=true
initAuthenticationUser={{"username":"{ADMIN[0]}","password":"{ADMIN[1]}"}}
innerClientAuthenticationCredentials={{"accessKey":"{ADMIN[0]}","secretKey":"{ADMIN[1]}"}}
"""


def create(broker: Server, topic: str, code: int = CREATE_TOPIC, body: bytes = b"") -> None:
    broker.do(code, body, topic=topic, defaultTopic="TBW102", readQueueNums=2, writeQueueNums=2, perm=6,
              topicFilterType="SINGLE_TAG", order="false", attributes=TOPICS.get(topic, ""))  # fmt: skip


def create_with_messages(broker: Server, topic: str, age: str, count: int) -> None:
    """The group billing has consumed all but the last message."""
    create(broker, topic)
    for number in range(count):
        send(broker, topic, 0, f"{age} {number}".encode(), KEYS=f"{age}-{number}")
    broker.do(COMMIT, consumerGroup="billing", topic=topic, queueId=0, commitOffset=count - 1)


def recreate(broker: Server, topic: str) -> None:
    broker.do(DELETE_TOPIC, topic=topic)
    create_with_messages(broker, topic, "new", 2)


def expire(master: Server, brokers: list[Server]) -> None:
    """Leaves the messages so far only in the bucket and in the compacted logs."""
    end = int(status(master)["commitLogMaxOffset"])
    for _ in range(2):
        send(master, "Filler", 0, bytes(LOG_FILE_BYTES // 2))
    for broker in brokers:
        broker.do(UPDATE_BROKER, b"fileReservedTime=0\n")

    def has_expired(broker: Server) -> bool:
        broker.do(EXPIRE)
        return int(status(broker)["commitLogMinOffset"]) >= end

    until("the log expires", lambda: all(map(has_expired, brokers)))
    for broker in brokers:
        broker.do(UPDATE_BROKER, f"fileReservedTime={CENTURY_HOURS}\n".encode())


def fill_bucket(master: Server, brokers: list[Server], bucket: Path) -> None:
    def has(pattern: str, text: bytes) -> bool:
        return any(text in path.read_bytes() for path in bucket.glob(pattern))

    master.do(CREATE_GROUP, b'{"groupName":"billing"}')
    create(master, "Filler")
    for topic in ("Archive", "Prices", "RecreatedArchive", "RecreatedPrices", "Deleted"):
        create_with_messages(master, topic, "old", 4)
    send(master, "Filler", 0, b"expired", INNER_MULTI_DISPATCH=EXPIRED_LMQ)
    send(master, "Prices", 0, b"changed", KEYS="old-0")
    send(master, "Prices", 0, b"tombstone", KEYS="old-2", TOMBSTONE="true")
    expire(master, brokers)
    master.do(DELETE_TOPIC, topic="Deleted")
    for topic in ("RecreatedArchive", "RecreatedPrices"):
        recreate(master, topic)
    expire(master, brokers)
    until("the compaction", lambda: all(status(broker)["compactionDirtyBytes"] == "0" for broker in brokers))
    until("a compacted copy in the bucket", lambda: has("compacted/*.index", b'"Prices"'))
    for broker in brokers:
        broker.do(UPDATE_BROKER, f"tieredStoreFileReservedTime={CENTURY_HOURS // 2}\n".encode())
    until("the previous retention in the catalog", lambda: has("catalog/entries/" + "[0-9]" * 20, b"#held:"))


def fill_lmqs(master: Server, store: Path) -> None:
    """Removes the expired LMQ. The session has consumed the first of two messages in the other."""
    master.do(CLEAN_QUEUES)
    assert (store / "raptormq.lmqs").exists()
    for number in range(2):
        send(master, "Filler", 0, f"reading {number}".encode(), INNER_MULTI_DISPATCH=LMQ)
    master.do(COMMIT, consumerGroup=SESSION, topic=LMQ, queueId=0, commitOffset=1)


def fill_lite_topics(broker: Server) -> dict[str, Any]:
    """Skips the lite topic carol, and acknowledges the first message of alice. Returns the requests that consume the rest."""
    create(broker, "Chats")
    broker.do(CREATE_GROUP, json.dumps({"groupName": "chat", "attributes": {"+lite.bind.topic": "Chats"}}).encode())
    send(broker, "Chats", 0, b"carol 0", __LITE_TOPIC="carol")
    broker.do(RESET_OFFSET, topic="Chats", group="chat", timestamp=-1, isForce="true")
    change = {"action": "COMPLETE_ADD", "clientId": "phone", "group": "chat", "topic": "Chats"}
    # Only a later release subscribes to carol, so the group has no offset there, just its start.
    subscription = json.dumps({"subscriptionSet": [{**change, "liteTopicSet": ["alice", "bob", "carol"]}]})
    send(broker, "Chats", 0, b"alice 0", __LITE_TOPIC="alice")
    broker.do(SUBSCRIBE_LITE, json.dumps({"subscriptionSet": [{**change, "liteTopicSet": ["alice", "bob"]}]}).encode())
    pop = signed(POP_LITE, clientId="phone", consumerGroup="chat", topic="Chats", maxMsgNum=32, invisibleTime=60000,
                 pollTime=0, bornTime=2**62)  # fmt: skip
    popped = broker.ask(pop)[0]
    handle = f"0 {popped['popTime']} {popped['invisibleTime']} {popped['reviveQid']} 0 broker-a 0 0"
    broker.do(ACK, consumerGroup="chat", topic="Chats", queueId=0, offset=0, extraInfo=handle, liteTopic="alice")
    send(broker, "Chats", 0, b"alice 1", __LITE_TOPIC="alice")
    return {"subscription": subscription, "popLite": pop}


def fill_log(broker: Server, stores: list[Path]) -> None:
    def have(pattern: str, text: bytes) -> bool:
        return all(any(text in b"".join(path.read_bytes().split()) for path in store.glob(pattern)) for store in stores)

    create_with_messages(broker, "Recreated", "old", 4)
    recreate(broker, "Recreated")
    create(broker, "Payments")
    broker.do(SET_COLD_THRESHOLD, b"billing=5000000\n")
    item = {"bname": "broker-a", "queueId": 1, "gen": 1, "logicOffset": 1000}
    mapping = {"topic": "Static", "bname": "broker-a", "epoch": 7, "totalQueues": 1, "hostedQueues": {0: [item]}}
    create(broker, "Static", CREATE_STATIC_TOPIC, json.dumps(mapping).encode())
    until("consumer offsets on disk", lambda: have("config/lmqConsumerOffset.*", b'"Recreated@billing":{0:1}'))
    until("the threshold on disk", lambda: have("config/coldReadThresholds.json", b"billing"))
    until("lite offsets on disk", lambda: have("config/liteOffsets/*", b"alice"))
    until("lite topics on disk", lambda: have("consumequeue/raptormq.lite/heads.*", b"alice"))
    send(broker, "Prices", 0, b"recent", KEYS="recent")
    send(broker, "Chats", 0, b"bob 0", __LITE_TOPIC="bob")
    send(broker, "Payments", 0, b"paid", UNIQ_KEY="paid")
    send(broker, "Static", 0, b"logical")


def delete_offsets(broker: Server) -> Iterator[dict[str, Any]]:
    """The group audit loses its offset in Archive, and keeps the one in Prices."""
    broker.do(CREATE_GROUP, b'{"groupName":"audit"}')
    for topic in ("Archive", "Prices"):
        broker.do(COMMIT, consumerGroup="audit", topic=topic, queueId=0, commitOffset=2)
    assert "lag" in broker.do(DELETE_OFFSETS, group="audit", topic="Archive")
    for topic, code in (("Archive", QUERY_NOT_FOUND), ("Prices", 0)):
        yield broker.noted(signed(OFFSET, consumerGroup="audit", topic=topic, queueId=0, setZeroIfNotFound="false"), code=code)


def responses(broker: Server) -> Iterator[dict[str, Any]]:
    for topic in TOPICS:
        yield noted_json(broker, signed(TOPIC, topic=topic))
        bounds = [broker.noted(signed(code, topic=topic, queueId=0)) for code in (MIN, MAX)]
        yield from bounds
        yield from (broker.noted(pull(topic, 0, offset)) for offset in range(*(int(it["fields"]["offset"]) for it in bounds)))
    for topic in ("Archive", "Prices", "RecreatedArchive", "RecreatedPrices", "Recreated"):
        yield broker.noted(signed(OFFSET, consumerGroup="billing", topic=topic, queueId=0))
    yield broker.noted(pull("Deleted", 0, 0), code=TOPIC_NOT_EXIST)
    yield broker.noted(signed(MAX, topic=LMQ, queueId=0))
    yield broker.noted(signed(OFFSET, consumerGroup=SESSION, topic=LMQ, queueId=0))
    yield broker.noted(pull(LMQ, 0, 1))
    yield noted_json(broker, signed(COLD_READS))


def open_change_logs(broker: Server, config: Path) -> Iterator[dict[str, Any]]:
    """Makes both tables larger than 256 KiB. The changes after that are only in their logs for one second."""
    names = [f"{number:0120}" for number in range(700)]
    broker.do(CREATE_TOPICS, json.dumps({"topicConfigList": [{"topicName": name} for name in names]}).encode())
    broker.do(CREATE_GROUPS, json.dumps({"groupConfigList": [{"groupName": name} for name in names[:450]]}).encode())
    until("both tables are rewritten", lambda: not any(config.glob("*.changes")))
    broker.do(DELETE_TOPIC, topic=names[0])
    create(broker, "Logged")
    broker.do(CREATE_GROUP, b'{"groupName":"logged","retryMaxTimes":3}')
    yield noted_json(broker, signed(TOPIC, topic="Logged"))
    yield noted_json(broker, signed(GROUP, group="logged"))
    yield broker.noted(pull(names[0], 0, 0), code=TOPIC_NOT_EXIST)


def record(binary: Path, directory: Path, count: int, signum: signal.Signals) -> None:
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        servers = {}

        def start(name: str, role: str, settings: str) -> Server:
            (home / name / "conf").mkdir(parents=True)
            servers[name] = Server(stack, binary, home / name, role, settings)
            return servers[name]

        def controller_status() -> Any:
            return json.loads(servers["controller"].ask(signed(CONTROLLER_STATUS))[1])

        (home / "bucket").mkdir()
        settings = f"{BROKER}tieredStoreUrl=file://{home}/bucket\n"
        if count > 1:
            address = f"127.0.0.1:{free_port()}"
            peers = f"controllerDLegerGroup=controllers\ncontrollerDLegerPeers=n0-{address}\ncontrollerDLegerSelfId=n0\n"
            start("controller", "controller", peers)
            settings += f"enableControllerMode=true\ncontrollerAddr={address}\n{AUTHENTICATION}"
        master = start("n0", "broker", settings)
        until("a master", lambda: status(master)["brokerActive"] == "true")
        brokers = [master, *(start(f"n{n}", "broker", settings) for n in range(1, count))]
        if count > 1:
            until("a full set", lambda: sum(it["inSync"] for it in controller_status()["groups"][0]["replicas"]) == count)
        fill_bucket(master, brokers, home / "bucket")
        fill_lmqs(master, home / "n0/store")
        answers = fill_lite_topics(master)
        answers["endOfExpiredLmq"] = signed(MAX, topic=EXPIRED_LMQ, queueId=0)
        answers["broker"] = list(delete_offsets(master))
        answers["broker"] += fill_batches(master)
        if count > 1:
            answers["broker"].append(fill_users(master))
            assert any(b"sealedUsers" in path.read_bytes() for path in home.glob("n0/store/commitlog/*"))
        fill_log(master, [home / f"n{n}/store" for n in range(count)])
        answers["broker"] += responses(master)
        if count > 1:
            answers["election"] = controller_status()["recentElections"][0]
        # A clean stop removes the change logs, and a group's log files are too small for such tables.
        has_change_logs = count == 1 and signum == signal.SIGKILL
        if has_change_logs:
            answers["broker"] += open_change_logs(master, home / "n0/store/config")
        for name, server in servers.items():
            server.process.stop(signum, PATIENCE_S)
            assert server.process.status == (0 if signum == signal.SIGTERM else -signum)
            shutil.rmtree(home / name / "logs")
        assert len(list(home.rglob("*.changes"))) == 2 * has_change_logs, "the kill came too late; record again"
        answers["recordedMs"] = int(time.time() * 1000)
        answers["members"] = count
        answers["folders"] = sorted(str(path.relative_to(home)) for path in home.rglob("*") if path.is_dir())
        answers["sparseFiles"] = take_sparse_files(home)
        shutil.copytree(home, directory / "home")
        (directory / "answers.json").write_text(json.dumps(answers, indent=1) + "\n")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    for name, count in (("topics", 1), ("controlled", 2)):
        for case, signum in (("stopped", signal.SIGTERM), ("killed", signal.SIGKILL)):
            record(Path(sys.argv[1]).resolve(), Path(sys.argv[2], f"{name}-{case}"), count, signum)
