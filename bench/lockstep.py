"""Loads whose batching does not depend on the machine: a broker finds all requests of a round waiting at once."""

import itertools
import os
import signal
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from common import Server
from frames import binary_request, exactly, read
from frames import request as json_request

PULL, CREATE_TOPIC, MAX_OFFSET, SEND, SEND_BATCH, POP, ACK = 11, 17, 30, 310, 320, 200050, 200051
QUEUES, BATCH, BODY = 4, 32, b"x" * 1024
TIMEOUT_S = 120
# Sends to this topic go to its lite topics in turn.
LITE_PARENT, LITE_TOPICS = "LiteTest", 1024
# A topic with a deduplication window.
DEDUP_TOPIC = "OnceTest"
# Messages in a batch request, and in a large pull.
SEND_BATCH_MESSAGES, LARGE_PULL_MESSAGES = 128, 1024
# By default, a broker limits a pull to 32 messages.
LARGE_PULL_SETTINGS = f"maxTransferCountOnMessageInMemory={LARGE_PULL_MESSAGES}\nmaxTransferBytesOnMessageInMemory=1048576\n"
# The default of haTransferBatchSize.
COPIED_BYTES = 32768

Response = tuple[dict[str, Any], bytes]
numbers = itertools.count(100_000)
lite_topics = itertools.cycle(range(LITE_TOPICS))


def request(code: int, fields: dict[str, object], body: bytes = b"", is_binary: bool = False) -> bytes:
    """A frame as Java's client writes it."""
    return (binary_request if is_binary else json_request)(code, fields, body, opaque=next(numbers))


def send(topic: str, queue: int, is_binary: bool = False) -> bytes:
    """With the fields of bench/loadgen. Queue, time and key differ from one to the next."""
    number = next(numbers)
    properties = f"UNIQ_KEY\x01{number:032X}\x02WAIT\x01true\x02"
    if topic == LITE_PARENT:
        properties += f"__LITE_TOPIC\x01session-{next(lite_topics):08}\x02"
    values = ["bench", topic, "TBW102", QUEUES, queue % QUEUES, 0, 1_700_000_000_000 + number, 0, properties, 0, "false", "false"]
    return request(SEND, dict(zip("abcdefghijkm", values, strict=True)), BODY, is_binary)


def send_batch(topic: str, queue: int, body_bytes: int) -> bytes:
    """As Java's client encodes a list of messages: each has its own id, and so has the batch."""

    def properties() -> str:
        return f"UNIQ_KEY\x01{next(numbers):032X}\x02WAIT\x01true\x02"

    def message() -> bytes:
        own = properties().encode()
        head = struct.pack(">5i", 22 + body_bytes + len(own), 0, 0, 0, body_bytes)
        return head + BODY[:body_bytes] + len(own).to_bytes(2) + own

    values = ["bench", topic, "TBW102", QUEUES, queue % QUEUES, 0, 1_700_000_000_000, 0, properties(), 0, "false", "true"]
    body = b"".join(message() for _ in range(SEND_BATCH_MESSAGES))
    return request(SEND_BATCH, dict(zip("abcdefghijkm", values, strict=True)), body)


def create_lite_parent() -> bytes:
    return create_topic(LITE_PARENT, "+message.type=LITE")


def create_topic(topic: str, attributes: str) -> bytes:
    fields = {"topic": topic, "defaultTopic": "TBW102", "readQueueNums": QUEUES, "writeQueueNums": QUEUES, "perm": 6}
    return request(CREATE_TOPIC, fields | {"topicFilterType": "SINGLE_TAG", "order": "false", "attributes": attributes})


def pull(topic: str, queue: int, offset: int, hold_ms: int = 0, count: int = BATCH) -> bytes:
    fields = {"consumerGroup": "bench", "topic": topic, "queueId": queue, "queueOffset": offset, "maxMsgNums": count}
    fields |= {"sysFlag": 6 if hold_ms else 4, "commitOffset": 0, "suspendTimeoutMillis": hold_ms}
    return request(PULL, fields | {"subscription": "*", "subVersion": 0, "expressionType": "TAG"})


def read_response(stream: socket.socket) -> Response:
    """The fields and the body of the next response, which must be successful."""
    header, body = read(stream.recv)
    if header["code"] != 0:
        raise SystemExit(f"the broker rejected a request: {header}")
    return header.get("extFields", {}), body


@contextmanager
def stopped(broker: Server) -> Iterator[None]:
    os.kill(broker.process.pid, signal.SIGSTOP)
    # WNOWAIT leaves the exit status of a broker that has died for the error message.
    event = os.waitid(os.P_PID, broker.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
    if event is None or event.si_code != os.CLD_STOPPED:
        raise ConnectionError("the broker has exited")
    try:
        yield
    finally:
        os.kill(broker.process.pid, signal.SIGCONT)


class Clients:
    """Producers and consumers. Each load returns the number of its messages."""

    def __init__(self, broker: Server) -> None:
        self.broker = broker
        self.streams: list[socket.socket] = []
        self.receipts: list[list[bytes]] = []
        for _ in range(BATCH):
            self.connect()

    def connect(self) -> None:
        """Opens one more connection, and waits until the broker serves it."""
        stream = socket.create_connection(("127.0.0.1", self.broker.port), TIMEOUT_S)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        stream.sendall(request(MAX_OFFSET, {"topic": "TBW102", "queueId": 0}))
        read_response(stream)
        self.streams.append(stream)

    def call(self, frame: bytes) -> Response:
        self.streams[0].sendall(frame)
        return read_response(self.streams[0])

    def round(self, frames: list[list[bytes]]) -> list[Response]:
        """Sends each list on its own connection."""
        if sum(map(len, frames)) == 1:
            return [self.call(frames[0][0])]
        shares = list(zip(self.streams, frames, strict=False))
        with stopped(self.broker):
            for stream, share in shares:
                stream.sendall(b"".join(share))
        return [read_response(stream) for stream, share in shares for _ in share]

    def sends(self, topic: str, connections: int, depth: int, is_binary: bool = False) -> int:
        rounds = min(256, 1024 // (connections * depth))
        for number in range(rounds):
            self.round([[send(topic, number + one + at, is_binary) for at in range(depth)] for one in range(connections)])
        return rounds * connections * depth

    def pulls(self, topic: str) -> int:
        """8 × 1 over the topic's first 1,024 messages, eight times."""
        count = 0
        offsets = range(0, 1024 // QUEUES, BATCH)
        for queue in [*range(QUEUES)] * 8:
            responses = self.round([[pull(topic, queue, offset)] for offset in offsets])
            count += sum(int(fields["nextBeginOffset"]) for fields, _ in responses) - sum(offsets)
        return count

    def batches(self, topic: str, body_bytes: int) -> int:
        """One at a time, to each queue in turn."""
        count = 8 * QUEUES
        for queue in range(count):
            self.call(send_batch(topic, queue, body_bytes))
        return count * SEND_BATCH_MESSAGES

    def large_pulls(self, topic: str) -> int:
        """One at a time, from the start of each queue that `batches` has filled."""
        responses = [self.call(pull(topic, queue, 0, count=LARGE_PULL_MESSAGES)) for queue in [*range(QUEUES)] * 4]
        return sum(int(fields["nextBeginOffset"]) for fields, _ in responses)

    def held_pulls(self, topic: str) -> int:
        """Long polls, each with the send that completes it."""
        first, count = int(self.call(send(topic, 0))[0]["queueOffset"]) + 1, 256
        for offset in range(first, first + count):
            self.streams[0].sendall(pull(topic, 0, offset, TIMEOUT_S * 1000) + send(topic, 0))
            read_response(self.streams[0])
            read_response(self.streams[0])
        return count

    def pop(self, topic: str) -> None:
        """Pops the messages for `acks`."""
        fields = {"consumerGroup": "popping", "topic": topic, "queueId": 0}
        frame = request(POP, fields | {"maxMsgNums": BATCH, "pollTime": 0, "initMode": 0, "invisibleTime": 3_600_000})
        self.receipts = []
        for popped, _ in self.round([[frame]] * 8):
            offsets = popped["msgOffsetInfo"].split()[2].split(",")
            handle = f"{offsets[0]} {popped['popTime']} {popped['invisibleTime']} {popped['reviveQid']} 0 broker-a 0"
            self.receipts.append([request(ACK, fields | {"offset": at, "extraInfo": f"{handle} {at}"}) for at in offsets])

    def acks(self) -> int:
        return len(self.round(self.receipts))


def slave_settings(listener: socket.socket) -> str:
    """The settings that make a broker the slave of the `Master` on this listener."""
    return f"brokerId=1\nbrokerRole=SLAVE\nhaMasterAddress=127.0.0.1:{listener.getsockname()[1]}\n"


class Master:
    """Sends a slave the first records of a store's commit log, in frames of the size that a master uses under load."""

    def __init__(self, listener: socket.socket, slave: Server, store: str) -> None:
        self.listener, self.slave = listener, slave
        with open(f"{store}/commitlog/{0:020}", "rb") as log:
            self.log = log.read(32 << 20)
        self.stream = socket.socket()
        self.end = 0

    def connect(self) -> None:
        """Closes the connection, and waits until the slave has reconnected."""
        self.stream.close()
        self.listener.settimeout(TIMEOUT_S)
        self.stream = self.listener.accept()[0]
        self.stream.settimeout(TIMEOUT_S)
        self.stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.end = int.from_bytes(exactly(self.stream.recv, 8))

    def copies(self) -> int:
        count = 0
        for _ in range(128):
            start = self.end
            while 0 < (size := int.from_bytes(self.log[self.end : self.end + 4])) <= start + COPIED_BYTES - self.end:
                self.end += size
                count += 1
            with stopped(self.slave):
                self.stream.sendall(struct.pack(">qi", start, self.end - start) + self.log[start : self.end])
            while int.from_bytes(exactly(self.stream.recv, 8)) < self.end:
                pass
        return count
