"""Ordered messages of the C++ client (PyPI `rocketmq` is librocketmq) through all masters of a cluster, whose topic is on each
of them before anything is sent: each shard comes whole and in order. What comes again is not counted.

    ordered.py NAMESRV TOPIC QUEUES, where QUEUES is how many all masters have together
"""
import collections
import os
import sys
import threading
import time

from rocketmq.client import Message, Producer, PushConsumer, hashing_queue_selector

SHARDS, NUMBERS, PATIENCE = 16, 25, 180


def send(producer, message, shard, select):
    end = time.monotonic() + PATIENCE
    while True:
        try:
            # What the library itself sends again goes to another queue.
            return producer.send_orderly(message, shard, retry_times=0, queue_selector=select)
        except Exception:  # a busy machine: no route yet, or a broker that takes nothing
            if time.monotonic() > end:
                raise
            time.sleep(1)


def main(namesrv, topic, queues):
    came, lock = collections.defaultdict(list), threading.Lock()

    def take(message):
        with lock:
            numbers = came[message.keys.decode()]
            if int(message.body) not in numbers:
                numbers.append(int(message.body))

    consumer = PushConsumer("g_" + topic, orderly=True)
    consumer.set_namesrv_addr(namesrv)
    consumer.subscribe(topic, take)
    consumer.start()
    producer = Producer("p_" + topic, timeout=30000)
    producer.set_namesrv_addr(namesrv)
    producer.start()
    used = set()

    def select(count, message, shard):
        chosen = hashing_queue_selector(count, message, shard)
        used.add(chosen)
        return chosen

    for number in range(NUMBERS):
        for shard in range(SHARDS):
            message = Message(topic)
            message.set_keys("shard%d" % shard)
            message.set_body(str(number))
            send(producer, message, shard, select)
    end = time.monotonic() + PATIENCE
    while sum(map(len, list(came.values()))) < SHARDS * NUMBERS and time.monotonic() < end:
        time.sleep(0.1)
    consumer.shutdown()
    producer.shutdown()
    whole = {"shard%d" % shard: list(range(NUMBERS)) for shard in range(SHARDS)}
    is_right = came == whole and len(used) == int(queues)
    print("PASS" if is_right else "FAIL", SHARDS, "shards in order through", len(used), "queues", "" if is_right else dict(came))


main(*sys.argv[1:])
sys.stdout.flush()
# The library's threads may outlive it.
os._exit(0)
