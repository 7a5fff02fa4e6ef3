"""The master's connections: one consumer of each group, and producers."""

import selectors
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from frames import ONE_WAY, RESPONSE, read, request

from scaling.state import Size
from scaling.wire import PRODUCERS, TIMEOUT_S, accepted, with_body

HEARTBEAT = 34
NOT_SUPPORTED = 3


class Clients(ExitStack):
    def __init__(self, port: int, size: Size) -> None:
        super().__init__()
        self._heartbeats = [heartbeat(size, number) for number in range(size.connections)]
        self._streams = [self.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT_S)) for _ in self._heartbeats]

    def send_heartbeats(self) -> None:
        for stream, frame in zip(self._streams, self._heartbeats, strict=True):
            stream.sendall(frame)
            response = read(stream.recv)
            # The broker also notifies consumers of their group's changes.
            while not response[0]["flag"] & RESPONSE:
                response = read(stream.recv)
            accepted(response)

    @contextmanager
    def responding(self) -> Iterator[None]:
        """Rejects the queries that the broker relays, so that a tool does not wait for its timeout."""
        ended = threading.Event()
        thread = threading.Thread(target=self._respond, args=[ended])
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()

    def _respond(self, ended: threading.Event) -> None:
        with selectors.DefaultSelector() as selector:
            for stream in self._streams:
                selector.register(stream, selectors.EVENT_READ, stream)
            while not ended.is_set():
                for key, _ in selector.select(0.1):
                    header = read(key.data.recv)[0]
                    if not header["flag"] & ONE_WAY:
                        key.data.sendall(request(NOT_SUPPORTED, {}, opaque=header["opaque"], flag=RESPONSE))


def producer_heartbeat(client: str) -> bytes:
    return with_body(HEARTBEAT, {"clientID": client, "producerDataSet": [{"groupName": PRODUCERS}]})


def heartbeat(size: Size, number: int) -> bytes:
    client = f"client-{number}"
    if number >= len(size.groups):
        return producer_heartbeat(client)
    consumer = {
        "groupName": size.groups[number],
        "consumeType": "CONSUME_PASSIVELY",
        "messageModel": "CLUSTERING",
        "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET",
        "subscriptionDataSet": [{"topic": topic, "subString": "*", "subVersion": 1} for topic in size.topics_of(number)],
    }
    return with_body(HEARTBEAT, {"clientID": client, "consumerDataSet": [consumer]})
