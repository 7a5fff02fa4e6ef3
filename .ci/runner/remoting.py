"""A minimal remoting client, with which a job polls and loads its servers without starting a process for each request."""

import json
import re
import struct
from dataclasses import dataclass
from typing import Any, Self

from runner import Word
from runner.machine import Machine

SEND, PULL, UPDATE_OFFSET, ALL_TOPICS, MAX_OFFSET, ALL_OFFSETS, ROUTE, ALL_GROUPS = 10, 11, 15, 21, 30, 43, 105, 201
CONTROLLER_METADATA, SYNC_STATE, EPOCHS = 1005, 1006, 1007
TIMEOUT_S = 60
ONE_WAY = 2


class RejectedError(OSError):
    """The response code is not SUCCESS."""


@dataclass
class Response:
    fields: dict[str, str]
    body: bytes

    def json(self) -> Any:
        """RocketMQ does not quote numeric keys."""
        return json.loads(re.sub(rb"([{,])(-?\d+):", rb'\1"\2":', self.body))


class Connection:
    def __init__(self, machine: Machine, port: int) -> None:
        self.port = port
        self._socket = machine.connect(port, TIMEOUT_S)
        self._reader = self._socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._reader.close()
        self._socket.close()

    def call(self, code: int, body: bytes = b"", **fields: Word) -> Response:
        self._write(code, 0, body, fields)
        frame = self._read(int.from_bytes(self._read(4)))
        end = 4 + int.from_bytes(frame[1:4])
        header = json.loads(frame[4:end])
        if header["code"] != 0:
            raise RejectedError(f"port {self.port}, request {code}: code {header['code']}, {header.get('remark')}")
        return Response(header.get("extFields") or {}, frame[end:])

    def one_way(self, code: int, body: bytes = b"", **fields: Word) -> None:
        self._write(code, ONE_WAY, body, fields)

    def _write(self, code: int, flag: int, body: bytes, fields: dict[str, Word]) -> None:
        texts = {key: str(value) for key, value in fields.items()}
        header = json.dumps({"code": code, "language": "JAVA", "version": 479, "opaque": 1, "flag": flag, "extFields": texts})
        self._socket.sendall(struct.pack(">ii", 4 + len(header) + len(body), len(header)) + header.encode() + body)

    def _read(self, count: int) -> bytes:
        data = self._reader.read(count)
        if len(data) < count:
            raise ConnectionResetError(f"port {self.port} closed the connection")
        return data


def call(machine: Machine, port: int, code: int, body: bytes = b"", **fields: Word) -> Response:
    """One request on a connection of its own. Raises an `OSError` unless it succeeds."""
    with Connection(machine, port) as connection:
        return connection.call(code, body, **fields)
