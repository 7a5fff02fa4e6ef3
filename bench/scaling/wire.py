"""Requests in bulk, and messages whose body is their number."""

import itertools
import json
import re
import socket
import struct
import time
import zlib
from collections.abc import Iterable, Iterator
from typing import Self

from frames import Header, read, request

SEND, SEND_BATCH = 310, 320
SUCCESS = 0
TIMEOUT_S = 600
# Few enough that neither side's socket buffer fills while the other side is still writing.
IN_FLIGHT = 200
PRODUCERS = "producers"
BODY = b"<%08d>"
NUMBER = re.compile(rb"<(\d{8})>")

Response = tuple[Header, bytes]


class WrongResult(Exception):
    """A server rejected a request, or a message is missing."""


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._input.close()
        self.socket.close()

    def read(self) -> Response:
        return read(self._input.read)

    def attempt(self, frame: bytes) -> Response:
        self.socket.sendall(frame)
        return self.read()

    def call(self, frame: bytes) -> Response:
        return accepted(self.attempt(frame))

    def call_all(self, frames: Iterable[bytes], in_flight: int = IN_FLIGHT) -> None:
        rest = iter(frames)
        while part := list(itertools.islice(rest, in_flight)):
            self.socket.sendall(b"".join(part))
            for _ in part:
                accepted(self.read())


def accepted(response: Response) -> Response:
    header = response[0]
    if header["code"] != SUCCESS:
        raise WrongResult(f"rejected with code {header['code']}: {header.get('remark')}")
    return response


def with_body(code: int, body: object) -> bytes:
    return request(code, {}, json.dumps(body).encode())


def key_pattern(topic: str) -> str:
    """The unique key of a topic's messages, with a placeholder for the number."""
    return f"{zlib.crc32(topic.encode()):08X}%08d"


def send_fields(topic: str, queue: int) -> dict[str, object]:
    return {"a": PRODUCERS, "b": topic, "c": "TBW102", "d": 4, "e": queue, "f": 0, "g": int(time.time() * 1000), "h": 0}


def sends(topic: str, numbers: Iterable[int], sys_flag: int = 0, **properties: str) -> Iterator[bytes]:
    """One request for each message, to queue 0. The frame is encoded only once."""
    key = key_pattern(topic)
    text = "".join(f"{name}\x01{value}\x02" for name, value in (properties | {"UNIQ_KEY": key % 0}).items())
    frame = request(SEND, send_fields(topic, 0) | {"f": sys_flag, "i": text}, BODY % 0)
    pattern = frame.replace(b"%", b"%%").replace((key % 0).encode(), key.encode()).replace(BODY % 0, BODY)
    return (pattern % (number, number) for number in numbers)


def batch(topic: str, queue: int, numbers: range, padding: bytes = b"") -> bytes:
    body = BODY + padding
    properties = f"UNIQ_KEY\x01{key_pattern(topic)}\x02".encode()
    body_bytes = len(body % 0)
    property_bytes = len(properties % 0)
    head = struct.pack(">I12xI", 22 + body_bytes + property_bytes, body_bytes)
    pattern = head.replace(b"%", b"%%") + body + property_bytes.to_bytes(2) + properties
    messages = b"".join([pattern % (number, number) for number in numbers])
    return request(SEND_BATCH, send_fields(topic, queue) | {"m": "true"}, messages)


def numbers_in(records: bytes) -> list[int]:
    return list(map(int, NUMBER.findall(records)))
