"""A minimal remoting client, with which a job polls and loads its servers without starting a process for each request."""

from dataclasses import dataclass
from typing import Any, Self

import frames

from runner import Word
from runner.machine import Machine

SEND, PULL, UPDATE_OFFSET, ALL_TOPICS, MAX_OFFSET, ALL_OFFSETS, ROUTE, ALL_GROUPS = 10, 11, 15, 21, 30, 43, 105, 201
CONTROLLER_METADATA, SYNC_STATE, EPOCHS = 1005, 1006, 1007
TIMEOUT_S = 60


class RejectedError(OSError):
    """The response code is not SUCCESS."""


@dataclass
class Response:
    fields: dict[str, str]
    body: bytes

    def json(self) -> Any:
        return frames.parse_body(self.body)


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
        header, received = self.exchange(frames.request(code, fields, body))
        if header["code"] != 0:
            raise RejectedError(f"port {self.port}, request {code}: code {header['code']}, {header.get('remark')}")
        return Response(header.get("extFields") or {}, received)

    def exchange(self, frame: bytes) -> tuple[frames.Header, bytes]:
        """Returns the response, whatever its code is. The server's own requests are skipped."""
        self._socket.sendall(frame)
        while True:
            header, body = frames.read(self._reader.read)
            if header["flag"] & frames.RESPONSE:
                return header, body

    def one_way(self, code: int, body: bytes = b"", **fields: Word) -> None:
        self._socket.sendall(frames.request(code, fields, body, flag=frames.ONE_WAY))


def call(machine: Machine, port: int, code: int, body: bytes = b"", **fields: Word) -> Response:
    """One request on a connection of its own. Raises an `OSError` unless it succeeds."""
    with Connection(machine, port) as connection:
        return connection.call(code, body, **fields)
