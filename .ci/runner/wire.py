"""Asynchronous HTTP/2 and remoting clients that can stop sending or reading at any point, and cost little CPU."""

import asyncio
import hmac
import itertools
import json
import socket
import ssl
import struct
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import frames

from runner import Word

# A name and a password.
User = tuple[str, str]

CHUNK_BYTES = 256 << 10
DATA, HEADERS, RESET, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
INITIAL_WINDOW_SIZE, DEFAULT_WINDOW_BYTES, WINDOW_BYTES_MAX, FRAME_BYTES_MAX = 4, 65_535, (1 << 31) - 1, 16_384
DATE = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())


class Peer:
    """A TCP connection to the loopback interface. It discards what it receives, or does not read at all."""

    def __init__(self, port: int, reads: bool = True, tls: ssl.SSLContext | None = None) -> None:
        self.transferred_bytes = 0
        self.is_closed = False
        # How often each response code has arrived.
        self.outcomes: Counter[int | str] = Counter()
        self._socket = socket.socket()
        self._socket.setblocking(False)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # Small buffers leave the data with the server and this program, and not with the kernel.
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, CHUNK_BYTES)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, CHUNK_BYTES)
        self._output: asyncio.Queue[bytes] = asyncio.Queue()
        self._changed = asyncio.Event()
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._session = tls.wrap_bio(self._incoming, self._outgoing, server_hostname="127.0.0.1") if tls else None
        self._task = asyncio.create_task(self._run(port, reads))

    def write(self, *parts: bytes) -> None:
        for part in parts:
            self._output.put_nowait(part)

    def is_answered(self) -> bool:
        return False

    async def answered(self) -> None:
        """Waits until every request has its response, or the server has closed the connection."""
        while not (self.is_closed or self.is_answered()):
            self._changed.clear()
            await self._changed.wait()

    async def close(self) -> None:
        self._task.cancel()
        with suppress(asyncio.CancelledError):
            await self._task
        # A reset, so that the server does not go on to read what the kernel still has.
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._socket.close()

    def _parse(self, data: bytearray) -> int:
        """Handles the complete frames, and returns their length."""
        return len(data)

    async def _run(self, port: int, reads: bool) -> None:
        try:
            await asyncio.get_running_loop().sock_connect(self._socket, ("127.0.0.1", port))
            if self._session:
                await self._handshake(self._session)
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._send())
                if reads:
                    tasks.create_task(self._receive())
        except* OSError:
            self.outcomes["closed"] += 1
        finally:
            self.is_closed = True
            self._changed.set()

    async def _handshake(self, session: ssl.SSLObject) -> None:
        loop = asyncio.get_running_loop()
        while True:
            with suppress(ssl.SSLWantReadError):
                session.do_handshake()
                return await loop.sock_sendall(self._socket, self._outgoing.read())
            await loop.sock_sendall(self._socket, self._outgoing.read())
            if not (data := await loop.sock_recv(self._socket, CHUNK_BYTES)):
                raise ConnectionResetError
            self._incoming.write(data)

    def _encrypt(self, data: memoryview) -> bytes | memoryview:
        if not self._session:
            return data
        self._session.write(data)
        return self._outgoing.read()

    def _decrypt(self, data: bytes) -> bytes:
        if not self._session:
            return data
        self._incoming.write(data)
        parts = []
        with suppress(ssl.SSLWantReadError):
            while part := self._session.read(FRAME_BYTES_MAX):
                parts.append(part)
        return b"".join(parts)

    async def _send(self) -> None:
        while True:
            data = memoryview(await self._output.get())
            for start in range(0, len(data), CHUNK_BYTES):
                chunk = data[start : start + CHUNK_BYTES]
                await asyncio.get_running_loop().sock_sendall(self._socket, self._encrypt(chunk))
                self.transferred_bytes += len(chunk)
                await asyncio.sleep(0)

    async def _receive(self) -> None:
        buffer = bytearray()
        while data := await asyncio.get_running_loop().sock_recv(self._socket, CHUNK_BYTES):
            self.transferred_bytes += len(data)
            buffer += self._decrypt(data)
            del buffer[: self._parse(buffer)]
            self._changed.set()
            await asyncio.sleep(0)
        raise ConnectionResetError


class Remoting(Peer):
    def __init__(self, port: int, reads: bool = True, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(port, reads, tls)
        self._open_count = 0
        self._last: tuple[dict[str, Any], bytes] = {}, b""

    def start(self, request: bytes, count: int = 1) -> None:
        self._open_count += count
        batch = max(1, CHUNK_BYTES // len(request))
        self.write(*[request * batch] * (count // batch), request * (count % batch))

    async def call(self, request: bytes, codes: tuple[int, ...] = (0,)) -> tuple[dict[str, str], bytes]:
        """Returns the fields and the body of a response, which must have one of these codes."""
        self.start(request)
        await self.answered()
        assert self.is_answered(), "the server closed the connection"
        header, body = self._last
        assert header["code"] in codes, f"code {header['code']}, {header.get('remark')}"
        return header.get("extFields") or {}, body

    def is_answered(self) -> bool:
        return self._open_count == 0

    def _parse(self, data: bytearray) -> int:
        at = 0
        while parts := frames.split(data, at):
            header, body = json.loads(data[parts[0]]), parts[1]
            # The broker sends requests too.
            if header["flag"] & frames.RESPONSE:
                self._open_count -= 1
                self._last = header, bytes(data[body])
                self.outcomes[header["code"]] += 1
            at = body.stop
        return at


def command(code: int, user: User | None, body: bytes = b"", /, **fields: Word) -> bytes:
    """A remoting request, signed if it has a user."""
    return frames.request(code, frames.signed(fields, body, *user) if user else fields, body)


@dataclass(slots=True)
class Upload:
    rest: memoryview
    is_complete: bool
    # In addition to the initial window.
    credit_bytes: int = 0


class Grpc(Peer):
    """Obeys flow control. With `window_bytes=0` it reads the socket, but accepts no response. Headers are not decoded."""

    def __init__(
        self, port: int, reads: bool = True, window_bytes: int = WINDOW_BYTES_MAX, tls: ssl.SSLContext | None = None
    ) -> None:
        super().__init__(port, reads, tls)
        self._next_stream = 1
        self._uploads: dict[int, Upload] = {}
        self._responses: dict[int, bytearray] = {}
        self._last = b""
        self._initial_window_bytes = self._credit_bytes = DEFAULT_WINDOW_BYTES
        self.write(
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
            + frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, window_bytes))
            + frame(WINDOW_UPDATE, 0, 0, (WINDOW_BYTES_MAX - DEFAULT_WINDOW_BYTES).to_bytes(4))
        )

    def start(self, headers: bytes, body: bytes, count: int = 1, is_complete: bool = True) -> None:
        """Starts calls. Unless they are complete, their streams stay open after `body`."""
        streams = range(self._next_stream, self._next_stream + 2 * count, 2)
        self._next_stream = streams.stop
        self._responses |= {stream: bytearray() for stream in streams}
        if body:
            self._uploads |= {stream: Upload(memoryview(body), is_complete) for stream in streams}
        self.write(header_frames(headers, streams))
        self._upload()

    async def call(self, headers: bytes, request: bytes, codes: tuple[int, ...] = (20_000,)) -> list[bytes]:
        """Returns the messages of a response, whose status must have one of these codes."""
        self.start(headers, prefixed(request))
        await self.answered()
        assert self.is_answered(), "the server closed the connection"
        messages = list(split(self._last))
        statuses = [status for message in messages for status in values(message, 1)]
        assert [values(status, 1) for status in statuses] in [[[code]] for code in codes], f"the statuses are {statuses}"
        return messages

    def is_answered(self) -> bool:
        return not self._responses

    def _upload(self) -> None:
        if self._uploads and self._credit_bytes > 0:
            uploads = itertools.takewhile(lambda _: self._credit_bytes > 0, list(self._uploads.items()))
            self.write(b"".join(part for stream, upload in uploads for part in self._data_frames(stream, upload)))

    def _data_frames(self, stream: int, upload: Upload) -> Iterator[bytes]:
        while (size := min(len(upload.rest), self._credit_bytes, self._initial_window_bytes + upload.credit_bytes)) > 0:
            size = min(size, FRAME_BYTES_MAX)
            data, upload.rest = upload.rest[:size], upload.rest[size:]
            self._credit_bytes -= size
            upload.credit_bytes -= size
            yield frame(DATA, END_STREAM if upload.is_complete and not upload.rest else 0, stream, data)
        if not upload.rest:
            del self._uploads[stream]

    def _parse(self, data: bytearray) -> int:
        at = 0
        while at + 9 <= len(data) and (end := at + 9 + int.from_bytes(data[at : at + 3])) <= len(data):
            kind, flags, stream = struct.unpack_from(">BBI", data, at + 3)
            self._handle(kind, flags, stream, data[at + 9 : end])
            at = end
        self._upload()
        return at

    def _handle(self, kind: int, flags: int, stream: int, payload: bytearray) -> None:
        if kind == SETTINGS and not flags & ACK:
            self._initial_window_bytes = dict(struct.iter_unpack(">HI", payload)).get(
                INITIAL_WINDOW_SIZE, self._initial_window_bytes
            )
            self.write(frame(SETTINGS, ACK, 0, b""))
        elif kind == PING and not flags & ACK:
            self.write(frame(PING, ACK, 0, payload))
        elif kind == WINDOW_UPDATE and stream == 0:
            self._credit_bytes += int.from_bytes(payload)
        elif kind == WINDOW_UPDATE and stream in self._uploads:
            self._uploads[stream].credit_bytes += int.from_bytes(payload)
        elif kind in (DATA, HEADERS, RESET) and stream in self._responses:
            if kind == DATA:
                self._responses[stream] += payload
            if kind == RESET or flags & END_STREAM:
                self._uploads.pop(stream, None)
                self._last = bytes(self._responses.pop(stream))
                self.outcomes[status_code(self._last)] += 1


def frame(kind: int, flags: int, stream: int, payload: bytes | bytearray | memoryview) -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


@lru_cache(maxsize=1)
def header_frames(block: bytes, streams: range) -> bytes:
    """Connections that start the same calls share these bytes."""
    return b"".join(frame(HEADERS, END_HEADERS, stream, block) for stream in streams)


def headers(method: str, user: User | None, client: str = "client", **more: str) -> bytes:
    """The header block of a gRPC call, without compression. An underscore in a name stands for a hyphen."""
    path = method if method.startswith("/") else f"/apache.rocketmq.v2.MessagingService/{method}"
    pairs = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "127.0.0.1", "content-type": "application/grpc"}
    if path != method:
        pairs |= {"x-mq-client-id": client, "x-mq-language": "JAVA", "x-mq-date-time": DATE}
    if user:
        signature = hmac.digest(user[1].encode(), DATE.encode(), "sha1").hex()
        pairs["authorization"] = f"MQv2-HMAC-SHA1 Credential={user[0]}, SignedHeaders=x-mq-date-time, Signature={signature}"
    pairs |= {name.replace("_", "-"): value for name, value in more.items()}

    def literal(text: str) -> bytes:
        return (bytes([len(text)]) if len(text) < 127 else b"\x7f" + varint(len(text) - 127)) + text.encode()

    return b"".join(b"\0" + literal(name) + literal(value) for name, value in pairs.items())


def prefixed(message: bytes, is_compressed: bool = False) -> bytes:
    return struct.pack(">BI", is_compressed, len(message)) + message


def split(data: bytes) -> Iterator[bytes]:
    at = 0
    while at < len(data):
        start, at = at + 5, at + 5 + int.from_bytes(data[at + 1 : at + 5])
        yield data[start:at]


def status_code(response: bytes) -> int | str:
    """The code of the first `status` in a response of the messaging service."""
    for message in split(response):
        if message[:1] == b"\x0a":
            _, status = next(fields(message))
            return next(iter(values(status, 1)), 0)
    return "no status"


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def proto(**numbered: int | str | bytes | Iterable[str | bytes]) -> bytes:
    """Encodes a protobuf message. Each name ends with the number of its field, as in `proto(name_2="Orders")`."""
    parts = []
    for name, value in numbered.items():
        key = int(name.rpartition("_")[2]) << 3
        if isinstance(value, int):
            parts += [varint(key), varint(value % (1 << 64))]
            continue
        for entry in [value] if isinstance(value, str | bytes) else value:
            data = entry.encode() if isinstance(entry, str) else entry
            parts += [varint(key | 2), varint(len(data)), data]
    return b"".join(parts)


def values(message: bytes, number: int) -> list[Any]:
    return [value for found, value in fields(message) if found == number]


def fields(message: bytes) -> Iterator[tuple[int, Any]]:
    """Decodes a protobuf message that has only varints and fields with a length."""
    at = 0

    def take_varint() -> int:
        nonlocal at
        at += 1
        byte = message[at - 1]
        return byte if byte < 128 else byte & 127 | take_varint() << 7

    while at < len(message):
        key, value = take_varint(), take_varint()
        if key & 7 == 2:
            at += value
        yield key >> 3, message[at - value : at] if key & 7 == 2 else value
