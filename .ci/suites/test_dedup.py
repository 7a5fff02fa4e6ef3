"""Idempotent sends: what each official client does when the response to a send is lost, and what the broker stores."""

import shutil
import sys

import pytest
from runner import CACHE, INTEROP
from runner.cluster import BROKER_A, BROKER_B, NAMESRV_PORT, PORT_A, PORT_B, Cluster
from runner.kits import GO, PYTHON, java
from runner.machine import until
from runner.remoting import MAX_OFFSET, call
from runner.result import Failure

pytestmark = [pytest.mark.interop, pytest.mark.job(needs=["binary", "kits"])]
GET_TOPIC_CONFIG = 351
WINDOW = "+dedup.window.seconds=600"
QUEUES = 2
# The relay's ports have as many digits as those of the servers. The examples connect to port 8081.
RELAYED_NAMESRV, PROXY_PORT = "127.0.0.1:29877", 8091
PORTS = [f"29877:{NAMESRV_PORT}", f"20921:{PORT_A}", f"21921:{PORT_B}", f"8081:{PROXY_PORT}"]
CPP_PRODUCER = """
import os, sys
from rocketmq.client import Message, Producer
producer = Producer("dedup_cpp", timeout=3000)
producer.set_namesrv_addr(sys.argv[2])
producer.start()
message = Message(sys.argv[3])
message.set_body(sys.stdin.read().strip())
producer.send_sync(message)
os._exit(0)
"""
NODE_PRODUCER = """
const { Producer } = require('rocketmq-client-nodejs');
const producer = new Producer({ endpoints: '127.0.0.1:8081', namespace: '', topic: 'HelloNode', requestTimeout: 20000 });
producer.startup().then(() => producer.send({ topic: 'HelloNode', body: Buffer.from('hello from Node') }))
  .then(() => process.exit(0));
"""


def start_relay(job):
    certificate, key = job.directory / "relay.crt", job.directory / "relay.key"
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=relay".split()
    job.succeeds(job.start("openssl", *request, "-out", certificate, "-keyout", key))
    relay = job.start("relay", sys.executable, INTEROP / "programs/python/lossy_relay.py", certificate, key, *PORTS)
    until("the relay listens", lambda: "listening" in relay.output)
    return relay


def create(cluster, topic, attributes=WINDOW):
    cluster.change("updateTopic", "-t", topic, "-r", QUEUES, "-w", QUEUES, "-a", attributes)


def stored(job, ports, topic):
    queues = [(port, queue) for port in ports for queue in range(QUEUES)]
    return sum(int(call(job, port, MAX_OFFSET, topic=topic, queueId=queue).fields["offset"]) for port, queue in queues)


def observe(job, relay, name, client):
    """Waits until the client has retried or given up. Returns whether it has retried."""

    def has_ended():
        # A Java client's threads outlive its main thread.
        return client.status is not None or 'Exception in thread "main"' in client.output

    until(f"{name} has sent", lambda: has_ended() or f"passed {name}\n" in relay.output)
    # A client with a timeout of 3 s may give up before its first send on a busy machine.
    job.check(f"lost {name}\n" in relay.output, Failure(f"{name} sent nothing: {client.ending()}", is_final=False))
    return f"passed {name}\n" in relay.output


def expect(job, name, seen, expected):
    job.check(seen == expected, Failure(f"{name}: (has retried, messages stored) is {seen}, not {expected}", is_final=False))


@pytest.mark.job(cores=0.3, minutes=0.5)
def test_dedup_remoting(job):
    """A retry at the same broker is stored once. It is stored twice without a window, or with a new id as from C++."""
    programs = {
        "Java": [*java(job.directory, "java-5.3.3"), "Crossing"],
        "JavaOld": [*java(job.directory, "java-4.9.8"), "Crossing"],
        "Go": [GO / "Crossing"],
        "Cpp": [PYTHON, "-c", CPP_PRODUCER],
        "GoWithoutWindow": [GO / "Crossing"],
    }
    with Cluster(job).up() as cluster:
        relay = start_relay(job)
        for name, program in programs.items():
            has_window = name != "GoWithoutWindow"
            create(cluster, name, WINDOW if has_window else "+dedup.window.seconds=0")
            body = job.directory / f"{name}.txt"
            body.write_text(f"hello from {name}\n")
            client = job.start(name, *program, "send", RELAYED_NAMESRV, name, stdin=body)
            has_retried = observe(job, relay, name, client)
            if has_retried:
                job.succeeds(client)
            expect(job, name, (has_retried, stored(job, [PORT_A], name)), (True, 1 if has_window and name != "Cpp" else 2))


@pytest.mark.job(cores=0.6, minutes=0.5)
def test_dedup_grpc(job):
    """With two brokers, the proxy sends a retry to the first one, whichever queue the client has chosen."""
    programs = {
        "Java": ["java", f"-Duser.home={job.directory}", "-cp", f"{CACHE}/examples/classes:{CACHE}/java-grpc/lib/*", "Hello"],
        "Go": [CACHE / "examples/hello-go"],
        "Python": [CACHE / "python-grpc/bin/python", INTEROP.parent / "examples/python/hello.py"],
        "Rust": [CACHE / "rust-grpc/hello"],
        "Node": ["env", f"NODE_PATH={CACHE}/node-grpc/node_modules", "node", "-e", NODE_PRODUCER],
    }
    retrying = {"Java", "Go", "Python", "Node"}
    with Cluster(job).up() as cluster:
        cluster.broker("b", brokerName="broker-b", listenPort=PORT_B)
        cluster.registered(BROKER_B)
        cluster.proxy("proxy", grpcServerPort=PROXY_PORT, grpcClientProducerMaxAttempts=3)
        relay = start_relay(job)
        for name, program in programs.items():
            create(cluster, f"Hello{name}")
            client = job.start(name, *program)
            has_retried = observe(job, relay, name, client)
            client.kill()
            expect(job, name, (has_retried, stored(job, [PORT_A, PORT_B], f"Hello{name}")), (name in retrying, 1))


@pytest.mark.job(cores=0.5, minutes=1, level="manual")
def test_dedup_back_to_java(job):
    """RocketMQ starts on a store with the attribute, takes messages for that topic and updates it."""
    with Cluster(job).up() as cluster:
        create(cluster, "Orders")
        cluster.stop("a")
        shutil.copytree(cluster.home("a") / "store", job.directory / "java-broker/store")
        cluster.java("broker", mappedFileSizeConsumeQueue=6_000_000)
        cluster.registered(BROKER_A)
        cluster.change("updateTopic", "-t", "Orders", "-r", 5, "-w", 5, "-a", "+message.type=NORMAL")
        config = call(job, PORT_A, GET_TOPIC_CONFIG, topic="Orders").json()
        expected = {"dedup.window.seconds": "600", "message.type": "NORMAL"}
        job.check((config["writeQueueNums"], config["attributes"]) == (5, expected), Failure(f"the topic is {config}"))
        output = cluster.mqadmin("sendMessage", "-t", "Orders", "-p", "hello")
        job.check("SEND_OK" in output, Failure(output))
