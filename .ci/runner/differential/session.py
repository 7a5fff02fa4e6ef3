"""One run of a scenario at one broker."""

import json
import random
import re
import struct
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any

import frames

from runner.differential.variations import Request, encode
from runner.machine import Machine
from runner.remoting import Connection

# Stands for the response code when the broker closes the connection.
CLOSED = -1
# A record with IPv4 hosts, up to its body.
RECORD = struct.Struct(">i8xii8xqiq24xi8xi")


@dataclass
class Message:
    log_offset: int
    # What does not depend on the broker's history.
    content: dict[str, Any]


@dataclass
class Reply:
    code: int
    remark: str = ""
    fields: dict[str, str] = field(default_factory=dict)
    body: bytes = b""

    def json(self) -> Any:
        """An empty object if there is no body. A key that is an object becomes a string."""
        quoted = re.sub(rb"\{[^{}]*\}(?=:)", lambda key: json.dumps(key[0].decode()).encode(), self.body)
        return frames.parse_body(quoted or b"{}")

    def messages(self) -> list[Message]:
        messages = []
        rest = self.body
        while rest:
            size, queue, flag, log_offset, sys_flag, born_ms, retries, body_bytes = RECORD.unpack_from(rest)
            tail = rest[RECORD.size + body_bytes : size]
            pairs = (pair.partition("\x01") for pair in tail[1 + tail[0] + 2 :].decode().split("\x02"))
            content = {"body": rest[RECORD.size :][:body_bytes], "queue": queue, "flag": flag, "sysFlag": sys_flag}
            content |= {"bornTimestamp": born_ms, "reconsumeTimes": retries}
            # Clients drop a property without a name or a value.
            content |= {name: value for name, _, value in pairs if name and value}
            messages.append(Message(log_offset, content))
            rest = rest[size:]
        return messages

    def bodies(self) -> list[bytes]:
        return [message.content["body"] for message in self.messages()]


class Session(ExitStack):
    """The sessions of a case have the same name and the same random numbers at each broker."""

    def __init__(self, machine: Machine, port: int, name: str, variations: list[str]) -> None:
        super().__init__()
        self.name = name
        self.random = random.Random(name)
        # The request under test, before it was varied, and its response.
        self.request = Request(0)
        self.reply = Reply(CLOSED)
        self._variations = variations
        self._connect: Callable[[], Connection] = lambda: self.enter_context(Connection(machine, port))
        self._connection = self._connect()

    def test(self, request: Request) -> Reply:
        """Sends the request under test."""
        self.request = request
        try:
            self.reply = self._exchange(encode(request, self._variations))
        except ConnectionResetError:
            self._connection = self._connect()
        return self.reply

    def query(self, code: int, body: Any = b"", /, **fields: Any) -> Reply:
        return self._exchange(encode(Request(code, fields, body), []))

    def prepare(self, request: Request) -> Reply:
        """Sends a request that must succeed."""
        reply = self._exchange(encode(request, []))
        assert reply.code == 0, f"port {self._connection.port}, request {request.code}: code {reply.code}, {reply.remark}"
        return reply

    def _exchange(self, frame: bytes) -> Reply:
        header, body = self._connection.exchange(frame)
        return Reply(header["code"], header.get("remark") or "", header.get("extFields") or {}, body)


# Returns what it has observed.
Scenario = Callable[[Session], Any]
