"""Writes, signs and reads the frames of RocketMQ's remoting protocol, for the CI suites, the benchmarks and the recorders.

A frame is its length, a word with the header's encoding and length, the header, and the body. Requests have the bytes that
Java's client writes. The instruction counts in bench/instructions.json depend on them.
"""

import base64
import hmac
import io
import json
import re
import struct
from collections.abc import Callable, Mapping
from typing import Any

# RocketMQ 5.3.3.
VERSION = 479
# The bits of a header's flag.
RESPONSE, ONE_WAY = 1, 2
PREFIX = struct.Struct(">II")
HEADER_LENGTH_MASK = 0xFFFFFF
# The start of a binary header: code, language, version, opaque, flag, and the remark's length.
BINARY_START = struct.Struct(">hBhiii")
COMPACT = json.JSONEncoder(separators=(",", ":"))

Header = dict[str, Any]
# A socket's `recv` or a binary file's `read`.
Source = Callable[[int], bytes]


def request(
    code: int,
    fields: Mapping[str, object],
    body: bytes = b"",
    *,
    opaque: int = 1,
    flag: int = 0,
    language: str = "JAVA",
    version: int = VERSION,
) -> bytes:
    """A request with a JSON header."""
    header = {"code": code, "extFields": texts(fields), "flag": flag, "language": language, "opaque": opaque}
    return encode(header | {"serializeTypeCurrentRPC": "JSON", "version": version}, body)


def binary_request(code: int, fields: Mapping[str, object], body: bytes = b"", *, opaque: int = 1) -> bytes:
    """A request with the header encoding ROCKETMQ."""
    encoded = ((key.encode(), str(value).encode()) for key, value in fields.items())
    pairs = b"".join(len(key).to_bytes(2) + key + len(value).to_bytes(4) + value for key, value in encoded)
    return pack(BINARY_START.pack(code, 0, VERSION, opaque, 0, 0) + len(pairs).to_bytes(4) + pairs, body, is_binary=True)


def signed(fields: Mapping[str, object], body: bytes, user: str, password: str) -> dict[str, str]:
    """The fields of a request, with the user's name and signature."""
    named = texts(fields) | {"AccessKey": user}
    content = "".join(named[key] for key in sorted(named)).encode() + body
    return named | {"Signature": base64.b64encode(hmac.digest(password.encode(), content, "sha1")).decode()}


def texts(fields: Mapping[str, object]) -> dict[str, str]:
    return {key: str(value) for key, value in fields.items()}


def encode(header: Header, body: bytes = b"") -> bytes:
    return pack(COMPACT.encode(header).encode(), body)


def pack(header: bytes, body: bytes = b"", is_binary: bool = False) -> bytes:
    return PREFIX.pack(4 + len(header) + len(body), is_binary << 24 | len(header)) + header + body


def split(data: bytes | bytearray, at: int = 0) -> tuple[slice, slice] | None:
    """Where the header and the body of the frame at `at` are, or None if it is incomplete. It ends where its body does."""
    if len(data) < at + 8:
        return None
    length, word = PREFIX.unpack_from(data, at)
    body, end = at + 8 + (word & HEADER_LENGTH_MASK), at + 4 + length
    return (slice(at + 8, body), slice(body, end)) if end <= len(data) else None


def missing_bytes(start: bytes) -> int:
    """How much of the frame that begins with these bytes is yet to arrive. A lower bound while its length is incomplete."""
    return 4 + int.from_bytes(start[:4]) - len(start)


def decode(frame: bytes) -> tuple[Header, bytes]:
    """The JSON header and the body of a complete frame."""
    body = 8 + (PREFIX.unpack_from(frame)[1] & HEADER_LENGTH_MASK)
    return json.loads(frame[8:body]), frame[body:]


def read(source: Source) -> tuple[Header, bytes]:
    """The header and the body of the next frame."""
    length, word = PREFIX.unpack(exactly(source, 8))
    data, body = exactly(source, length - 4), word & HEADER_LENGTH_MASK
    parse = binary_header if word >> 24 else json.loads
    return parse(data[:body]), data[body:]


def binary_header(data: bytes) -> Header:
    """Decodes the header encoding ROCKETMQ."""
    take = io.BytesIO(data).read
    code, _, version, opaque, flag, remark_bytes = BINARY_START.unpack(take(BINARY_START.size))
    remark = take(remark_bytes).decode()
    take(4)
    fields = {}
    while length := take(2):
        key = take(int.from_bytes(length)).decode()
        fields[key] = take(int.from_bytes(take(4))).decode()
    return {"code": code, "extFields": fields, "flag": flag, "opaque": opaque, "remark": remark, "version": version}


def exactly(source: Source, count: int) -> bytes:
    parts = []
    while count > 0:
        if not (part := source(count)):
            raise ConnectionResetError("the server closed the connection")
        parts.append(part)
        count -= len(part)
    return b"".join(parts)


def parse_body(body: bytes) -> Any:
    """A JSON body, in which RocketMQ does not quote numeric keys."""
    return json.loads(re.sub(rb"([{,])(-?\d+):", rb'\1"\2":', body))
