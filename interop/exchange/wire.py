"""The remoting requests with which state.py drives a broker. They are the same for RocketMQ's and for ours."""

import json
import socket
import struct
import sys
import time
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from layouts import BROKER_NAME

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
import frames  # noqa: E402

SEND, PULL, QUERY_MESSAGE, UPDATE_OFFSET, UPDATE_TOPIC, ALL_TOPICS = 10, 11, 12, 15, 17, 21
MAX_OFFSET, HEARTBEAT, END_TRANSACTION, CHECK_TRANSACTION, ALL_OFFSETS = 30, 34, 37, 39, 43
UPDATE_GROUP, ALL_GROUPS, DELETE_GROUP, DELETE_TOPIC, RECALL = 200, 201, 207, 215, 370
CREATE_USER, DELETE_USER, LIST_USERS, CREATE_ACL, GET_ACL, SWITCH_TIMER_ENGINE = 3001, 3003, 3005, 3006, 3009, 5001
POP, ACK, POP_LITE, SUBSCRIBE_LITE = 200050, 200051, 200070, 200071
SYSTEM_BUSY = 2
# Success, and the ways of saying that there is nothing.
NORMAL_CODES = (0, 19, 20, 22, 210)
PREPARED, COMMIT, ROLLBACK = 4, 8, 12
PRODUCERS, READERS = "ExProducers", "ExReaders"
TIMEOUT_S = 120
Fields = dict[str, str]


def now_ms() -> int:
    return int(time.time() * 1000)


@dataclass
class Message:
    queue: int
    offset: int
    body: str
    properties: Fields


@dataclass
class Response:
    fields: Fields
    body: bytes

    def json(self) -> Any:
        return frames.parse_body(self.body)

    def messages(self) -> Iterator[Message]:
        """Decodes records whose hosts have IPv4 addresses."""
        rest = self.body
        while rest:
            size, queue, offset, body_size = struct.unpack_from(">i8xi4xq56xi", rest)
            body, tail, rest = rest[88 : 88 + body_size], rest[88 + body_size : size], rest[size:]
            pairs = tail[1 + tail[0] + 2 :].decode().split("\x02")
            yield Message(queue, offset, body.decode(), dict(pair.split("\x01", 1) for pair in pairs if pair))

    def bodies(self) -> list[str]:
        return [message.body for message in self.messages()]


class Broker:
    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self._reader = self._socket.makefile("rb")
        # The transaction checks that the broker has sent.
        self.checks: list[Response] = []

    def call(self, code: int, body: object = b"", **fields: object) -> Response:
        """A body other than bytes is sent as JSON."""
        encoded = body if isinstance(body, bytes) else json.dumps(body).encode()
        self._socket.sendall(frames.request(code, fields, encoded, language="OTHER"))
        while True:
            head, received = frames.read(self._reader.read)
            response = Response(head.get("extFields") or {}, received)
            if head["flag"] & frames.RESPONSE:
                break
            if head["code"] == CHECK_TRANSACTION:
                self.checks.append(response)
        if head["code"] == SYSTEM_BUSY:
            return self.call(code, body, **fields)
        assert head["code"] in NORMAL_CODES, f"request {code} {fields}: code {head['code']}, {head.get('remark')}"
        return response

    def create_topic(self, topic: str, queues: int = 1, attributes: str = "") -> None:
        shape = {"readQueueNums": queues, "writeQueueNums": queues, "perm": 6, "topicFilterType": "SINGLE_TAG", "order": "false"}
        self.call(UPDATE_TOPIC, topic=topic, defaultTopic="TBW102", topicSysFlag=0, attributes=attributes, **shape)

    def create_group(self, group: str, **settings: object) -> None:
        self.call(UPDATE_GROUP, {"groupName": group, **settings})

    def send(
        self, topic: str, body: str, properties: dict[str, object] | None = None, sys_flag: int = 0, queue: int = 0
    ) -> Fields:
        """Returns the response's fields, and the message's unique key as `key`."""
        key = uuid.uuid4().hex.upper()
        text = "".join(f"{name}\x01{value}\x02" for name, value in {"UNIQ_KEY": key, **(properties or {})}.items())
        fields = {"producerGroup": PRODUCERS, "topic": topic, "defaultTopic": "TBW102", "defaultTopicQueueNums": 1}
        fields |= {"queueId": queue}
        sent = self.call(SEND, body.encode(), sysFlag=sys_flag, bornTimestamp=now_ms(), flag=0, properties=text, **fields)
        return sent.fields | {"key": key}

    def read(self, topic: str, **more: object) -> list[str]:
        """The first 32 bodies in queue 0. A pull would move the position of a group that pops, so it has its own group."""
        fields = {"queueId": 0, "queueOffset": 0, "maxMsgNums": 32, "sysFlag": 4, "commitOffset": 0, "suspendTimeoutMillis": 0}
        subscription = {"subscription": "*", "subVersion": 0, "expressionType": "TAG"}
        return self.call(PULL, consumerGroup=READERS, topic=topic, **fields, **subscription, **more).bodies()

    def pop(self, topic: str, group: str, count: int, invisible_ms: int) -> Response:
        fields = {"queueId": -1, "maxMsgNums": count, "invisibleTime": invisible_ms, "pollTime": 2000, "initMode": 0}
        return self.call(POP, consumerGroup=group, topic=topic, bornTime=now_ms(), **fields)

    def ack(self, topic: str, group: str, popped: Fields, offset: int, **more: object) -> None:
        """Acknowledges a message of a pop that began at offset 0 of queue 0."""
        handle = f"0 {popped['popTime']} {popped['invisibleTime']} {popped['reviveQid']} 0 {BROKER_NAME} 0 {offset}"
        self.call(ACK, consumerGroup=group, topic=topic, queueId=0, offset=offset, extraInfo=handle, **more)

    def pop_lite(self, parent: str, group: str, names: list[str], invisible_ms: int) -> Response:
        subscription = {"action": "COMPLETE_ADD", "clientId": group, "group": group, "topic": parent, "liteTopicSet": names}
        self.call(SUBSCRIBE_LITE, {"subscriptionSet": [subscription]})
        fields = {"maxMsgNum": 32, "invisibleTime": invisible_ms, "pollTime": 2000, "bornTime": now_ms()}
        return self.call(POP_LITE, clientId=group, consumerGroup=group, topic=parent, **fields)

    def recall(self, topic: str, sent: Fields) -> None:
        self.call(RECALL, producerGroup=PRODUCERS, topic=topic, recallHandle=sent["recallHandle"], bname=BROKER_NAME)

    def end_transaction(self, topic: str, key: str, offsets: tuple[object, object], outcome: int) -> None:
        """`offsets` are the half message's, in its queue and in the commit log."""
        fields = {"tranStateTableOffset": offsets[0], "commitLogOffset": offsets[1], "msgId": key, "transactionId": key}
        self.call(END_TRANSACTION, topic=topic, producerGroup=PRODUCERS, commitOrRollback=outcome, **fields)
