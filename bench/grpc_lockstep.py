"""The load of bench/proxy in lockstep: a proxy finds one call of each of 32 clients waiting at once.

With official metadata, the calls have the metadata and the fields of the official Go client. Minimal metadata is four constant
fields, with one deadline for a receive and its acks. Secure clients have official metadata with a signature, and use TLS.
The field numbers are those of crates/grpc/proto/messaging.proto.
"""

import io
import itertools
import random
import time
import uuid
from functools import partial
from typing import Self

from common import Server
from grpc_connection import Call, Connection
from hpack import read_varint, varint
from lockstep import BATCH, BODY, stopped
from secured import authorization

CLIENTS = 32
METADATA = ["minimal", "official"]
SERVICE = "/apache.rocketmq.v2.MessagingService/"
OK, PRODUCER, SIMPLE_CONSUMER = 20000, 1, 3
# Longer than the official client's 3 s, which a busy machine exceeds under callgrind.
TIMEOUT_US = 60_000_000
# The most that has passed of that timeout when a call is written: of its own, and of that of the receive before an ack.
OWN_DELAY_US, SHARED_DELAY_US = 100, 200_000
# The date is simulated, so that it changes equally often on every machine. It changes less often for a real client.
CALLS_PER_SECOND = 32
# A signature expires after a day.
START_S = int(time.time()) // 3600 * 3600

numbers = itertools.count()
randomness = random.Random(0)


def encode(fields: dict[int, int | bytes]) -> bytes:
    """A protobuf message."""
    return b"".join(
        varint(number << 3) + varint(value) if isinstance(value, int) else varint(number << 3 | 2) + varint(len(value)) + value
        for number, value in fields.items()
    )


class Decoded:
    """A protobuf message whose fields are not repeated."""

    def __init__(self, data: bytes) -> None:
        self.numbers: dict[int, int] = {}
        self.texts: dict[int, bytes] = {}
        stream = io.BytesIO(data)
        while stream.tell() < len(data):
            key, value = read_varint(stream), read_varint(stream)
            if key & 7 == 2:
                self.texts[key >> 3] = stream.read(value)
            else:
                self.numbers[key >> 3] = value

    def message(self, number: int) -> "Decoded":
        return Decoded(self.texts.get(number, b""))

    def successful(self, status_number: int = 1) -> Self:
        status = self.message(status_number)
        require(status.numbers.get(1) == OK, f"code {status.numbers.get(1)}, {status.texts.get(2, b'').decode()!r}")
        return self


def require(condition: bool, problem: str) -> None:
    if not condition:
        raise SystemExit(f"wrong response from the proxy: {problem}")


class Client:
    """A connection with its telemetry stream."""

    def __init__(self, port: int, metadata: str, settings: bytes, heartbeat: bytes) -> None:
        self.is_official, self.is_secure = metadata != "minimal", metadata == "secure"
        self.id = f"bench@4711@{next(numbers)}" + ("@hq3kx7m2a9" if self.is_official else "")
        self.call_count = 0
        self.connection = Connection(port, self.is_secure)
        telemetry = self.connection.start(SERVICE + "Telemetry", self.metadata(), encode({2: settings}), ends=False)
        self.connection.write()
        Decoded(self.connection.first_response(telemetry)).successful()
        call = self.start("Heartbeat", heartbeat)
        self.connection.write()
        Decoded(self.connection.responses(call)[0]).successful()

    def start(self, method: str, request: bytes) -> Call:
        delay_us = SHARED_DELAY_US if method == "AckMessage" and not self.is_official else OWN_DELAY_US
        timeout = ("grpc-timeout", f"{TIMEOUT_US - randomness.randint(1, delay_us)}u")
        return self.connection.start(SERVICE + method, [timeout, *self.metadata()], request)

    def metadata(self) -> list[tuple[str, str]]:
        client_id, version = ("x-mq-client-id", self.id), ("x-mq-client-version", "5.1.4")
        language, protocol = ("x-mq-language", "GO"), ("x-mq-protocol", "v2")
        if not self.is_official:
            return [client_id, language, protocol, version]
        self.call_count += 1
        date_time = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(START_S + self.call_count // CALLS_PER_SECOND))
        return [
            language,
            protocol,
            ("x-mq-request-id", str(uuid.UUID(int=randomness.getrandbits(128), version=4))),
            version,
            client_id,
            ("x-mq-namespace", ""),
            ("x-mq-date-time", date_time),
            *([("authorization", authorization(date_time))] if self.is_secure else []),
        ]


class GrpcClients:
    """Producers and simple consumers of one topic. Each load returns the number of its messages."""

    def __init__(self, proxy: Server, topic: str, metadata: str, sent: set[bytes]) -> None:
        """`metadata` is one of `METADATA`, or `secure`. `sent` collects the ids of the topic's messages."""
        self.proxy, self.is_official, self.sent = proxy, metadata != "minimal", sent
        self.received: set[bytes] = set()
        self.topic, self.group = encode({2: topic.encode()}), encode({2: f"readers-{metadata}".encode()})
        self.filter = encode({1: 1, 2: b"*"})
        connect = partial(Client, proxy.port, metadata)
        timeout = encode({1: 3})
        settings = encode({1: PRODUCER, 4: timeout, 5: encode({1: self.topic})})
        self.producers = [connect(settings, encode({2: PRODUCER})) for _ in range(CLIENTS)]
        subscription = encode({1: self.group, 2: encode({1: self.topic, 2: self.filter})})
        settings = encode({1: SIMPLE_CONSUMER, 4: timeout, 6: subscription})
        self.consumers = [connect(settings, encode({1: self.group, 2: SIMPLE_CONSUMER})) for _ in range(CLIENTS)]

    def round(self, method: str, requests: dict[Client, bytes]) -> list[list[Decoded]]:
        calls = [(client.connection, client.start(method, request)) for client, request in requests.items()]
        with stopped(self.proxy):
            for connection, _ in calls:
                connection.write()
        return [[*map(Decoded, connection.responses(call))] for connection, call in calls]

    def sends(self) -> int:
        """As many messages as `receives` takes."""
        for _ in range(BATCH):
            ids = {client: b"0102420AC1000212670B1F3C00%08X" % next(numbers) for client in self.producers}
            results = self.round("SendMessage", {client: self.send_request(id) for client, id in ids.items()})
            for id, (response,) in zip(ids.values(), results, strict=True):
                require(response.successful().message(2).successful().texts.get(2) == id, "a send returned another message id")
            self.sent.update(ids.values())
        return BATCH * CLIENTS

    def send_request(self, id: bytes) -> bytes:
        seconds, nanoseconds = divmod(time.time_ns(), 10**9)
        properties = encode({3: id, 5: 1, 6: 1, 7: encode({1: seconds, 2: nanoseconds}), 8: b"bench"})
        return encode({1: encode({1: self.topic, 3: properties, 4: BODY})})

    def receives(self) -> int:
        """Each consumer receives a batch, and acknowledges its messages one by one."""
        results = self.round("ReceiveMessage", dict.fromkeys(self.consumers, self.receive_request()))
        batches = {client: self.receipts(responses) for client, responses in zip(self.consumers, results, strict=True)}
        for at in range(max(map(len, batches.values()))):
            receipts = {client: batch[at] for client, batch in batches.items() if at < len(batch)}
            acks = {client: encode({1: self.group, 2: self.topic, 3: receipt}) for client, receipt in receipts.items()}
            for (response,) in self.round("AckMessage", acks):
                response.successful().message(2).successful(3)
        return sum(map(len, batches.values()))

    def receive_request(self) -> bytes:
        fields: dict[int, int | bytes] = {1: self.group, 2: b"", 3: self.filter, 4: BATCH, 5: encode({1: 600})}
        if not self.is_official:
            return encode(fields | {2: encode({1: self.topic, 4: encode({1: b"broker-a"})}), 7: encode({1: 5})})
        endpoints = encode({1: 1, 2: encode({1: b"127.0.0.1", 2: self.proxy.port})})
        queue = encode({1: self.topic, 2: 1, 3: 4, 4: encode({1: b"broker-a", 3: endpoints}), 5: b"\x01"})
        return encode(fields | {2: queue})

    def receipts(self, responses: list[Decoded]) -> list[bytes]:
        """Verifies the messages of one receive, and returns the entries that acknowledge them."""
        (status,) = (response for response in responses if 1 in response.texts)
        status.successful()
        receipts = []
        for message in (response.message(2) for response in responses if 2 in response.texts):
            properties = message.message(3).texts
            require(properties[3] in self.sent, "a received message was never sent")
            require(properties[3] not in self.received, "a message was received twice")
            require(message.texts.get(4) == BODY, "a body has changed")
            self.received.add(properties[3])
            receipts.append(encode({1: properties[3], 2: properties[12]}))
        return receipts
