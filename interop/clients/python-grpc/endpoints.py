"""The Python client's part of the job `grpc_endpoints`, which describes the arguments and the steps."""

import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from rocketmq import ClientConfiguration, Credentials, FilterExpression, Message, Producer, SimpleConsumer

ROUND = 4
LIMIT_S = 60
INVISIBLE_S = 10
PAUSE_S = 0.2
IDLE_S = 0.8


def say(line):
    os.write(1, f"{line}\n".encode())


class Form:
    def __init__(self, name, endpoints):
        self.name, self.endpoints = name, endpoints
        self.sent, self.acknowledged, self.error = 0, set(), None

    def run(self):
        credentials = Credentials(os.environ.get("ACCESS_KEY", ""), os.environ.get("SECRET_KEY", ""))
        config, tls = ClientConfiguration(self.endpoints, credentials, request_timeout=20), self.name.endswith("-tls")
        producer = Producer(config, (self.name,), tls_enable=tls)
        consumer = SimpleConsumer(config, self.name, {self.name: FilterExpression()}, await_duration=5, tls_enable=tls)
        producer.startup()
        consumer.startup()
        threading.Thread(target=self.receive, args=[consumer], daemon=True).start()
        self.exchange(producer)
        say(f"READY {self.name}")
        while not (Path.home() / "stopped").exists():
            self.send(producer)
            time.sleep(IDLE_S)
        self.exchange(producer)

    def exchange(self, producer):
        goal, end = self.sent + ROUND, time.monotonic() + LIMIT_S
        while self.sent < goal or not self.acknowledged >= set(range(self.sent)):
            assert time.monotonic() < end, f"sent {self.sent} of {goal}, received {len(self.acknowledged)}: {self.error}"
            self.send(producer) if self.sent < goal else time.sleep(PAUSE_S)

    def send(self, producer):
        message = Message()
        message.topic, message.body = self.name, b"%d" % self.sent
        try:
            producer.send(message)
            self.sent += 1
        except Exception as error:
            self.error = error
        time.sleep(PAUSE_S)

    def receive(self, consumer):
        while True:
            try:
                for message in consumer.receive(32, INVISIBLE_S) or []:
                    consumer.ack(message)
                    self.acknowledged.add(int(message.body))
            except Exception as error:
                self.error = error
                time.sleep(PAUSE_S)

    def passes(self):
        try:
            self.run()
        except Exception as error:
            say(f"FAIL {self.name} {' '.join(repr(error).split())}")
            return False
        say(f"PASS {self.name} {self.sent} messages")
        return True


forms = [Form(*word.split("=")) for word in sys.argv[1:]]
results = list(ThreadPoolExecutor(len(forms)).map(Form.passes, forms))
os._exit(0 if all(results) else 1)
