"""A producer that never retries, and records which of its messages were acknowledged, at which queue offset."""

import itertools
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Self

from runner import Word
from runner.job import Job
from runner.machine import until
from runner.remoting import MAX_OFFSET, PULL, ROUTE, SEND, Connection, call
from runner.result import Failure

TOPIC = "Ledger"
SEND_INTERVAL_S, SENDS_PER_ROUTE = 0.05, 20
# How long the proxy holds a send for a group without a master, with a margin. A send that fails after that has timed out.
PROXY_HOLD_S = 9.5
# Where a record has its queue offset, and, if its hosts are IPv4, the length of its body.
QUEUE_OFFSET, BODY_LENGTH = slice(20, 28), slice(84, 88)


def send_fields() -> dict[str, Word]:
    fields: dict[str, Word] = {"producerGroup": "ledger", "topic": TOPIC, "bname": "broker-a", "queueId": 0, "properties": ""}
    fields |= {"defaultTopic": "TBW102", "defaultTopicQueueNums": 1, "sysFlag": 0, "flag": 0, "reconsumeTimes": 0}
    return fields | {"bornTimestamp": int(time.time() * 1000)}


class Ledger:
    """Sends to queue 0 of `TOPIC` during the `with` block. `routes` is the port of a name server or a proxy."""

    def __init__(self, job: Job, routes: int) -> None:
        self.job, self._routes = job, routes
        self.acknowledged: list[tuple[int, bytes]] = []
        self._failures: list[Failure] = []
        self._last_master: int | None = None
        self._numbers = itertools.count()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        self.wait_for_more()
        self.allow_failures()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()

    def wait_for_more(self) -> None:
        wanted = len(self.acknowledged) + 10
        try:
            until("more sends are acknowledged", lambda: len(self.acknowledged) >= wanted)
        except TimeoutError as error:
            raise TimeoutError("\n".join([str(error), *(failure.reason for failure in self._failures[-1:])])) from None

    def allow_failures(self) -> None:
        """Forgets the sends that have failed so far."""
        self._failures.clear()

    def check_no_failure(self, step: str) -> None:
        self.wait_for_more()
        first = self._failures[0] if self._failures else Failure("")
        reason = f"{step}: {len(self._failures)} sends failed, the first {first.reason}"
        self.job.check(not self._failures, Failure(reason, first.is_final))
        self.allow_failures()

    def check_stored(self, port: int) -> None:
        """The broker serves each message acknowledged so far at its offset, which therefore no second master has assigned."""
        expected = list(self.acknowledged)
        with Connection(self.job, port) as broker:

            def end() -> int:
                return int(broker.call(MAX_OFFSET, topic=TOPIC, queueId=0).fields["offset"])

            last = max(offset for offset, _ in expected)
            try:
                until(f"port {port} serves offset {last}", lambda: end() > last, timeout_s=60)
            except TimeoutError as error:
                raise AssertionError(f"acknowledged messages are missing: {error}") from None
            stored = set(_messages(broker, last + 1))
        lost = [message for message in expected if message not in stored]
        self.job.check(not lost, Failure(f"port {port} lacks {len(lost)} of {len(expected)} acknowledged messages: {lost[:5]}"))

    def _run(self) -> None:
        while not self._stopped.is_set():
            if port := self._master():
                self._send_to(port)
            self._stopped.wait(0.2)

    def _master(self) -> int | None:
        """Like a client, keeps the last route while there is no better one."""
        with suppress(OSError, KeyError):
            (group,) = call(self.job, self._routes, ROUTE, topic=TOPIC).json()["brokerDatas"]
            self._last_master = int(group["brokerAddrs"]["0"].rpartition(":")[2])
        return self._last_master

    def _send_to(self, port: int) -> None:
        started = time.monotonic()
        try:
            with Connection(self.job, port) as master:
                while not self._stopped.wait(SEND_INTERVAL_S):
                    number, started = next(self._numbers), time.monotonic()
                    body = f"message {number}".encode()
                    self.acknowledged.append((int(master.call(SEND, body, **send_fields()).fields["queueOffset"]), body))
                    if number % SENDS_PER_ROUTE == 0 and self._master() != port:
                        return
        except OSError as error:
            waited_s = time.monotonic() - started
            self._failures.append(Failure(f"after {waited_s:.1f} s: {error}", is_final=waited_s < PROXY_HOLD_S))


def _messages(broker: Connection, end: int) -> Iterator[tuple[int, bytes]]:
    fields: dict[str, Word] = {"consumerGroup": "ledger", "topic": TOPIC, "queueId": 0, "maxMsgNums": 32, "commitOffset": 0}
    fields |= {"sysFlag": 4, "suspendTimeoutMillis": 0, "subscription": "*", "subVersion": 0, "expressionType": "TAG"}
    offset = 0
    while offset < end:
        response = broker.call(PULL, b"", queueOffset=offset, **fields)
        records, offset = response.body, int(response.fields["nextBeginOffset"])
        while records:
            body = records[BODY_LENGTH.stop :][: int.from_bytes(records[BODY_LENGTH])]
            yield int.from_bytes(records[QUEUE_OFFSET]), body
            records = records[int.from_bytes(records[:4]) :]
