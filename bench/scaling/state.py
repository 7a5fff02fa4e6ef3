"""Builds a broker's state through its port."""

import random
import time
from collections.abc import Iterator

from frames import request

from scaling.cluster import Cluster
from scaling.wire import PRODUCERS, Connection, batch, sends, with_body

COMMIT_OFFSET, CREATE_TOPICS, CREATE_GROUPS, POP = 15, 18, 225, 200050
PREPARED = 4
QUEUES = 4
# A round sends one batch to each queue, so that all kinds of messages are spread over the whole log.
ROUNDS = 10
BATCH = 50
# Of one more round, just before a kill.
LAST_BATCH = 10
HOUR_S = 3600
# No timer message is due and no pop ends before the first of these times, or after the second.
FIRST_DUE_S, LAST_DUE_S = 4 * HOUR_S, 47 * HOUR_S
INVISIBLE_MS = 12 * HOUR_S * 1000
# How many commit log files each measurement of retention deletes.
EXPIRING_FILES = 4

TIMERS, TRANSACTIONS, POPPED, PROBE = "Timers", "Transactions", "Popped", "Probe"
# It fills the files that expire without a bucket, where a waiting message would be lost.
EXPIRING = "Expiring"
# Each of the popping groups has a retry topic for it.
RETIRED = "Retired"
# It has one of the log's first messages, and is deleted just before a crash.
LONG_LIVED = "LongLived"


class Size:
    """The large size, divided by `divisor`."""

    def __init__(self, divisor: int, timer_span_s: int = LAST_DUE_S - FIRST_DUE_S) -> None:
        self.name = "large" if divisor == 1 else f"1/{divisor}"
        self.topics = [f"t{number}" for number in range(10_000 // divisor)]
        self.groups = [f"group-{number}" for number in range(4000 // divisor)]
        self.popping_groups = self.groups[-len(self.groups) // 10 :]
        self.pops_per_group = 300_000 // divisor // len(self.popping_groups)
        self.offsets = 250_000 // divisor
        self.timers = 2_000_000 // divisor
        self.delays_s = range(FIRST_DUE_S, FIRST_DUE_S + timer_span_s)
        self.transactions = 100_000 // divisor
        self.connections = 5000 // divisor

    def topics_of(self, group: int) -> list[str]:
        rows = self.offsets // QUEUES
        own = range(group * rows // len(self.groups), (group + 1) * rows // len(self.groups))
        return [self.topics[row % len(self.topics)] for row in own]


def build(cluster: Cluster, size: Size) -> int:
    """Returns the number of messages in `EXPIRING`."""
    with Connection(cluster.master) as master:
        create_tables(master, size)
        expiring_count = fill_expiring_files(cluster)
        master.call_all([*sends(LONG_LIVED, [0]), *sends(RETIRED, [0])])
        for number in range(ROUNDS):
            master.call_all(mixed_round(size, number))
        master.call_all(commits(size))
        # Last, because retention keeps the log from the oldest message of an open pop.
        master.call_all(sends(POPPED, range(size.pops_per_group)))
        for group in size.popping_groups:
            master.call_all([pop(group, 1)] * size.pops_per_group)
    wait_for_timers(cluster, size)
    return expiring_count


def wait_for_timers(cluster: Cluster, size: Size) -> None:
    # The checkpoint of an open pop is a timer message too.
    count = size.timers + size.pops_per_group * len(size.popping_groups)
    cluster.wait(f"{count:,} timer messages wait", lambda: cluster.status("timerCongestNum") >= count)


def create_tables(master: Connection, size: Size) -> None:
    retry_topics = [retry_topic(group) for group in size.popping_groups]
    master.call(create_topics(size.topics, QUEUES))
    master.call(create_topics([TIMERS, TRANSACTIONS, POPPED, PROBE, EXPIRING, RETIRED, LONG_LIVED, *retry_topics], 1))
    master.call(create_groups(size.groups))


def create_topics(names: list[str], queues: int) -> bytes:
    rows = [{"topicName": name, "readQueueNums": queues, "writeQueueNums": queues, "perm": 6} for name in names]
    return with_body(CREATE_TOPICS, {"topicConfigList": rows})


def create_groups(names: list[str]) -> bytes:
    return with_body(CREATE_GROUPS, {"groupConfigList": [{"groupName": name} for name in names]})


def retry_topic(group: str) -> str:
    return f"%RETRY%{group}_{RETIRED}"


def fill_expiring_files(cluster: Cluster) -> int:
    padding = bytes(cluster.file_bytes // 32)
    count = 0
    while cluster.status("commitLogMaxOffset") < EXPIRING_FILES * cluster.file_bytes:
        cluster.call_master(batch(EXPIRING, 0, range(count, count + 1), padding))
        count += 1
    return count


def numbers_of(queue: int) -> range:
    """The messages that an ordinary queue has in the end."""
    return range(queue, (ROUNDS * BATCH + LAST_BATCH) * QUEUES, QUEUES)


def batches(topic: str, round_number: int) -> list[bytes]:
    return [batch(topic, queue, numbers_of(queue)[round_number * BATCH :][:BATCH]) for queue in range(QUEUES)]


def mixed_round(size: Size, round_number: int) -> Iterator[bytes]:
    timer_numbers = range(round_number, size.timers, ROUNDS)
    timers = timer_messages(size, timer_numbers)
    halves = sends(TRANSACTIONS, range(round_number, size.transactions, ROUNDS), PREPARED, TRAN_MSG="true", PGROUP=PRODUCERS)
    for topic, half in zip(size.topics, halves, strict=True):
        yield from batches(topic, round_number)
        yield half
        for _ in range(len(timer_numbers) // len(size.topics)):
            yield next(timers)


def timer_messages(size: Size, numbers: range) -> Iterator[bytes]:
    now_s = int(time.time())
    delays_s = random.Random(numbers.start).choices(size.delays_s, k=len(numbers))
    for frame, delay_s in zip(sends(TIMERS, numbers, TIMER_DELIVER_MS="~~~~~~~~~~000"), delays_s, strict=True):
        yield frame.replace(b"~~~~~~~~~~", b"%d" % (now_s + delay_s))


def commits(size: Size) -> Iterator[bytes]:
    for number, group in enumerate(size.groups):
        yield from (commit(group, topic, queue, BATCH) for topic in size.topics_of(number) for queue in range(QUEUES))
    for group in size.popping_groups:
        yield from (commit(group, topic, 0, 0) for topic in (RETIRED, retry_topic(group)))


def commit(group: str, topic: str, queue: int, offset: int) -> bytes:
    return request(COMMIT_OFFSET, {"consumerGroup": group, "topic": topic, "queueId": queue, "commitOffset": offset})


def pop(group: str, count: int) -> bytes:
    fields = {"consumerGroup": group, "topic": POPPED, "queueId": -1, "maxMsgNums": count, "initMode": 0}
    return request(POP, fields | {"pollTime": 0, "invisibleTime": INVISIBLE_MS})
