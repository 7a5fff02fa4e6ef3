"""The valid requests that the scenarios share, with the other values that their fields might have."""

import struct
import time
from typing import Any

from runner.differential.variations import Request
from runner.remoting import PULL, SEND, UPDATE_OFFSET

QUERY_MESSAGE, QUERY_OFFSET, UPDATE_TOPIC, SEARCH_OFFSET, VIEW_MESSAGE = 12, 14, 17, 29, 33
HEARTBEAT, UNREGISTER, SEND_BACK, END_TRANSACTION, MEMBERS, LOCK, UNLOCK, CHECK_CONFIG = 34, 35, 36, 37, 38, 41, 42, 46
UPDATE_GROUP, CONSUMERS, PRODUCERS, DELETE_GROUP, DELETE_TOPIC, SEND_V2, SEND_BATCH = 200, 203, 204, 207, 215, 310, 320
POP, ACK = 200050, 200051
BROKER_NAME, GROUP = "broker-a", "diff_group"
# Not 0, which a broker might take for an id that it cannot read.
QUEUE = 1
# In the future, so that no broker checks a transaction.
BORN_MS = 4_000_000_000_000


def property_text(properties: dict[str, str]) -> str:
    return "".join(f"{name}\x01{value}\x02" for name, value in properties.items())


def send(topic: str, body: bytes, properties: dict[str, str], **changes: Any) -> Request:
    text = property_text(properties)
    fields = {"producerGroup": GROUP, "topic": topic, "defaultTopic": "TBW102", "defaultTopicQueueNums": 4, "queueId": QUEUE}
    fields |= {"sysFlag": 0, "bornTimestamp": BORN_MS, "flag": 7, "properties": text, "reconsumeTimes": 2}
    fields |= {"unitMode": False, "maxReconsumeTimes": 16, "batch": False}
    request = Request(SEND, fields | changes, body)
    request.values = {"queueId": [-1, 2], "sysFlag": [2, 768], "bornTimestamp": [0, -1, "1.5"], "flag": [-1, 1 << 31]}
    request.values |= {"producerGroup": ["a.b"], "defaultTopicQueueNums": [0], "reconsumeTimes": [-1], "maxReconsumeTimes": [-1]}
    request.values["properties"] = {
        "no final separator": text[:-1],
        "two separators": text.replace("\x02", "\x02\x02"),
        "empty value": "empty\x01\x02" + text,
        "no value": "alone\x02" + text,
        "repeated": "TAGS\x01other\x02" + text,
        "level 0": text + "DELAY\x010\x02",
        "empty level": text + "DELAY\x01\x02",
        "capitalized WAIT": text + "WAIT\x01True\x02",
        "no transaction": text + "TRAN_MSG\x01false\x02",
    }
    return request


def with_short_names(code: int, request: Request) -> Request:
    letters = dict(zip(request.fields, "abcdefghijklm", strict=True))
    fields = {letters[name]: value for name, value in request.fields.items()}
    return Request(code, fields, request.body, {letters[name]: values for name, values in request.values.items()})


def batch_entry(body: bytes, properties: str, size_error: int = 0, filler: int = 0) -> bytes:
    """`filler` is written as the magic number and as the checksum."""
    text = properties.encode()
    rest = struct.pack(">iiii", filler, filler, 3, len(body)) + body + len(text).to_bytes(2) + text
    return struct.pack(">i", 4 + len(rest) + size_error) + rest


def pull(topic: str, offset: int, **changes: Any) -> Request:
    fields = {"consumerGroup": GROUP, "topic": topic, "queueId": QUEUE, "queueOffset": offset, "maxMsgNums": 32, "sysFlag": 4}
    fields |= {"commitOffset": 0, "suspendTimeoutMillis": 0, "subscription": "*", "subVersion": 0, "expressionType": "TAG"}
    request = Request(PULL, fields | changes)
    request.values = {"queueId": [-1, 2], "queueOffset": [-1, 6, 99], "maxMsgNums": [-1, 0, 1, 100_000], "commitOffset": [-1, 99]}
    request.values |= {"subscription": ["*", " * ", "A||", "||", " A  ||B", "A|B", "A||*", " "], "subVersion": [-1, 1 << 62]}
    request.values |= {"expressionType": ["tag"], "suspendTimeoutMillis": [-1], "consumerGroup": ["a.b"]}
    # RocketMQ 5.3 does not respond to a pull that commits without it.
    request.required += ("commitOffset",)
    return request


def pop(topic: str, group: str) -> Request:
    fields = {"consumerGroup": group, "topic": topic, "queueId": QUEUE, "maxMsgNums": 2, "invisibleTime": 3_600_000}
    # A broker rejects a pop that is older than its polling time, by the client's clock.
    fields |= {"pollTime": 0, "bornTime": int(time.time() + 3600) * 1000, "initMode": 0, "expType": "TAG", "exp": "A || C"}
    return Request(POP, fields | {"order": False}, values={"queueId": [-1, -2, 2], "maxMsgNums": [32, 33], "exp": ["*", "A||"]})


def commit(topic: str, offset: int) -> Request:
    fields = {"consumerGroup": GROUP, "topic": topic, "queueId": QUEUE, "commitOffset": offset}
    return Request(UPDATE_OFFSET, fields, values={"commitOffset": [-1, 0, 99], "queueId": [-1, 99]})


def subscription(topic: str) -> dict[str, Any]:
    tags = {"subString": "A || C", "tagsSet": ["A", "C"], "codeSet": [ord("A"), ord("C")]}
    return {"classFilterMode": False, "topic": topic, **tags, "subVersion": 1_700_000_000_000, "expressionType": "TAG"}


def heartbeat(topic: str, group: str) -> Request:
    consumer: dict[str, Any] = {"groupName": group, "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING"}
    consumer |= {"consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET", "subscriptionDataSet": [subscription(topic)], "unitMode": False}
    body = {"clientID": "10.0.0.1@客户/1", "consumerDataSet": [consumer], "producerDataSet": [{"groupName": group}]}
    request = Request(HEARTBEAT, body=body)
    request.values = {"consumeType": [0, 1, "PUSH"], "messageModel": [0, 1, "Clustering"], "consumeFromWhere": [4, "UNKNOWN"]}
    request.values |= {"clientID": [42], "codeSet": [[], [65, 1 << 31]], "tagsSet": [[]], "subVersion": [0, 1 << 62]}
    return request


def lock(code: int, topic: str, group: str, client: str) -> Request:
    queues = [{"brokerName": BROKER_NAME, "queueId": QUEUE, "topic": topic}]
    return Request(code, body={"clientId": client, "consumerGroup": group, "mqSet": queues}, values={"queueId": [-1, 99]})


def update_topic(topic: str, read: int = 2, write: int = 1) -> Request:
    """With one write queue, a send that leaves the choice to the broker has one outcome."""
    fields = {"topic": topic, "defaultTopic": "TBW102", "readQueueNums": read, "writeQueueNums": write, "perm": 6}
    fields |= {"topicFilterType": "SINGLE_TAG", "topicSysFlag": 0, "order": False, "attributes": ""}
    request = Request(UPDATE_TOPIC, fields)
    request.values = {"readQueueNums": [-1, 0, 1024], "writeQueueNums": [-1, 0, 8], "perm": [0, 2, 7, 14], "order": [True]}
    request.values |= {"topicFilterType": ["MULTI_TAG", "0"], "topicSysFlag": [1]}
    request.values["attributes"] = ["+message.type=NORMAL", "+message.type=NORMAL,", "+unknown=1"]
    request.values["topic"] = {"dot": f"{topic}.a", "bar": f"{topic}|%-", "127 bytes": topic.ljust(127, "x")}
    return request


def update_group(group: str) -> Request:
    body = {"groupName": group, "consumeEnable": False, "consumeFromMinEnable": False, "consumeBroadcastEnable": True}
    body |= {"retryQueueNums": 2, "retryMaxTimes": 5, "brokerId": 0, "whichBrokerWhenConsumeSlowly": 2}
    request = Request(UPDATE_GROUP, body=body, values={"retryQueueNums": [-1, 0], "retryMaxTimes": [-1, 0], "brokerId": [-1]})
    request.values["groupName"] = {"dot": f"{group}.a", "at": f"{group}@a", "blank": "", "255 bytes": group.ljust(255, "x")}
    return request
