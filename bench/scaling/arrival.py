"""Checks that every acknowledged message arrives."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from frames import ONE_WAY, request

from scaling.state import QUEUES, Size, numbers_of, pop
from scaling.wire import PRODUCERS, Connection, WrongResult, accepted, numbers_in

PULL, END_TRANSACTION, CHECK_TRANSACTION = 11, 37, 39
PULL_NOT_FOUND, PULL_RETRY_IMMEDIATELY, POLLING_TIMEOUT = 19, 20, 210
HAS_SUBSCRIPTION = 4
COMMIT = 8
# A message is missing once no other has arrived for this long.
SILENCE_MAX_S = 180


class Reader:
    """Pulls a queue from its start."""

    def __init__(self, master: Connection, topic: str, queue: int = 0) -> None:
        self._master = master
        self._fields = {"consumerGroup": "checker", "topic": topic, "queueId": queue, "queueOffset": 0, "maxMsgNums": 1000}
        self._fields |= {"sysFlag": HAS_SUBSCRIPTION, "subscription": "*", "subVersion": 1}

    def __call__(self) -> list[int]:
        response = self._master.attempt(request(PULL, self._fields))
        if response[0]["code"] in (PULL_NOT_FOUND, PULL_RETRY_IMMEDIATELY):
            return []
        header, records = accepted(response)
        self._fields["queueOffset"] = header["extFields"]["nextBeginOffset"]
        return numbers_in(records)


def receive_all(source: str, numbers: range, receive: Callable[[], list[int]]) -> None:
    """Messages may arrive twice."""
    missing = set(numbers)
    progressed = time.monotonic()
    while missing:
        received = receive()
        if not missing.isdisjoint(received):
            missing.difference_update(received)
            progressed = time.monotonic()
        elif time.monotonic() - progressed > SILENCE_MAX_S:
            raise WrongResult(f"{source} lacks {len(missing):,} of {len(numbers):,} messages, from number {min(missing)}")
        if not received:
            time.sleep(0.1)


def check_topic(port: int, topic: str, count: int) -> None:
    with Connection(port) as master:
        receive_all(topic, range(count), Reader(master, topic))


def check_ordinary_topics(port: int, size: Size) -> None:
    with Connection(port) as master:
        for topic in size.topics:
            for queue in range(QUEUES):
                receive_all(f"queue {queue} of {topic}", numbers_of(queue), Reader(master, topic, queue))


def check_redeliveries(port: int, group: str, count: int) -> None:
    def receive() -> list[int]:
        response = master.attempt(pop(group, 32))
        return [] if response[0]["code"] in (PULL_NOT_FOUND, POLLING_TIMEOUT) else numbers_in(accepted(response)[1])

    with Connection(port) as master:
        receive_all(group, range(count), receive)


def commit_when_checked(producer: Connection, count: int) -> None:
    def receive() -> list[int]:
        try:
            header, record = producer.read()
        except TimeoutError:
            raise WrongResult("the broker has stopped checking, although transactions are open") from None
        if header["code"] == CHECK_TRANSACTION:
            ending = {"producerGroup": PRODUCERS, "commitOrRollback": COMMIT, "fromTransactionCheck": "true"}
            writer.submit(producer.socket.sendall, request(END_TRANSACTION, header["extFields"] | ending, flag=ONE_WAY))
        return numbers_in(record)

    # A broker stops reading from a client that does not read, so a blocked write must not stop the reads.
    with ThreadPoolExecutor(1) as writer:
        receive_all("the producer", range(count), receive)
