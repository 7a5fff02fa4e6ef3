"""Rate limits and the flow control of cold reads, as the official clients and Java's mqadmin see them."""

import pytest
from runner import CACHE, INTEROP
from runner.cluster import BROKER_A, NAMESRV, PORT_A, Cluster
from runner.kits import GO, PYTHON, java
from runner.machine import until, until_delivered
from runner.remoting import MAX_OFFSET, PULL, SEND, call
from runner.result import Failure, is_rpc_timeout

pytestmark = [pytest.mark.interop, pytest.mark.job(needs=["binary", "kits"])]
UPDATE_CONFIG, COLD_INFO = 25, 2003
QUEUES, COUNT = 2, 20
# At one byte per second, this body keeps a name over its limit for longer than any job runs.
FILLER = b"x" * 3000
CPP_PRODUCER = """
import os, sys
from rocketmq.client import Message, Producer
producer = Producer("limited_cpp", timeout=30000)
producer.set_namesrv_addr(sys.argv[2])
producer.start()
message = Message(sys.argv[3])
message.set_body("hello")
try:
    producer.send_sync(message)
except Exception as error:
    print(error, flush=True)
    os._exit(1)
os._exit(0)
"""
NODE_CLIENT = """
const { Producer, SimpleConsumer } = require('rocketmq-client-nodejs');
const topic = 'HelloNode', options = { endpoints: '127.0.0.1:8081', namespace: '', requestTimeout: 20000 };
(async () => {
  const producer = new Producer({ ...options, topic });
  await producer.startup();
  await producer.send({ topic, body: Buffer.from('hello from Node') });
  const consumer = new SimpleConsumer({ ...options, consumerGroup: 'hello-node', subscriptions: new Map([[topic, '*']]) });
  await consumer.startup();
  for (const message of await consumer.receive(16, 30000)) console.log(`received: ${message.body}`);
  process.exit(0);
})();
"""


def configure(job, **settings):
    call(job, PORT_A, UPDATE_CONFIG, "".join(f"{key}={value}\n" for key, value in settings.items()).encode())


def create(job, cluster, topic, bodies):
    cluster.change("updateTopic", "-t", topic, "-r", QUEUES, "-w", QUEUES)
    fields = {"producerGroup": "P", "defaultTopic": topic, "defaultTopicQueueNums": QUEUES, "sysFlag": 0, "flag": 0}
    for body in bodies:
        call(job, PORT_A, SEND, body, topic=topic, queueId=0, bornTimestamp=0, properties="TAGS\x01T\x02", **fields)


def backlog(count):
    return [b"message %d" % number for number in range(count)]


def stored(job, topic):
    return sum(int(call(job, PORT_A, MAX_OFFSET, topic=topic, queueId=queue).fields["offset"]) for queue in range(QUEUES))


def counted(job, name, operation, outcome):
    """How many requests of a topic or group a limit has `rejected` or `delayed`."""
    entries = call(job, PORT_A, COLD_INFO).json().get("rateLimitTable", [])
    return sum(entry[outcome] for entry in entries if (entry["name"], entry["operation"]) == (name, operation))


def has_ended(client):
    # A Java client's threads outlive its main thread.
    return client.status is not None or 'Exception in thread "main"' in client.output


def expect(job, what, seen, expected):
    job.check(seen == expected, Failure(f"{what}: {seen}, expected {expected}", is_final=False))


def finishes(job, name, consumer):
    until_delivered(f"{name} has received every message", lambda: has_ended(consumer))
    job.check(consumer.status == 0, Failure(consumer.ending(), is_final=not is_rpc_timeout(consumer.output)))


@pytest.mark.job(cores=0.4, minutes=0.5)
def test_limits_remoting(job):
    """A producer reports a rejection, which stores nothing. Consumers are slowed down and receive every message."""
    with Cluster(job).up() as cluster:
        # Each group may read one message every 100 ms.
        configure(job, rateLimitBurstMillis=100, groupRateLimits="*:consumeMessages=10")
        usable = [f"{topic}:sendBytes=unlimited" for topic in ["Go", "Cpp"]]
        usable += [f"{topic}:sendBytes=unlimited,sendMessages=10" for topic in ["Java", "JavaOld"]]
        configure(job, topicRateLimits=";".join(["*:sendBytes=1", *usable]))

        for name, jars in {"Java": "java-5.3.3", "JavaOld": "java-4.9.8"}.items():
            full_topics = [f"{name}Full", f"{name}Retried"]
            create(job, cluster, name, [])
            for topic in full_topics:
                create(job, cluster, topic, [FILLER])
            finishes(job, name, job.start(name, *java(job.directory, jars), "Limited", NAMESRV, name, COUNT))
            expect(job, f"{name}'s attempts", [counted(job, topic, "send", "rejected") for topic in full_topics], [1, 3])
            expect(job, f"{name}'s messages", [stored(job, topic) for topic in [*full_topics, name]], [1, 1, COUNT])
            # Without the delay of each rejection, a producer that repeats at once would cause thousands.
            rejected = counted(job, name, "send", "rejected")
            job.check(0 < rejected <= 5 * COUNT, Failure(f"{rejected} rejections for {name}", is_final=False))
            for group in [f"{name}Push", f"{name}Pull"]:
                expect(job, f"{group} was delayed", counted(job, group, "consume", "delayed") > 0, True)

        body = job.directory / "body.txt"
        body.write_text("hello\n")
        clients = {
            "Go": ([GO / "Crossing"], [GO / "Crossing"], 1),
            "Cpp": ([PYTHON, "-c", CPP_PRODUCER], [PYTHON, INTEROP / "programs/python/crossing.py"], 3),
        }
        for name, (producer, consumer, attempts) in clients.items():
            topic = f"{name}Full"
            create(job, cluster, topic, [FILLER])
            status = job.start(name, *producer, "send", NAMESRV, topic, stdin=body).wait().status
            seen = status, counted(job, topic, "send", "rejected"), stored(job, topic)
            expect(job, f"{name}'s exit status, attempts and messages", seen, (1, attempts, 1))
            create(job, cluster, name, backlog(COUNT))
            finishes(job, name, job.start(name, *consumer, "recv", NAMESRV, name, name, COUNT))
            expect(job, f"{name} was delayed", counted(job, name, "consume", "delayed") > 0, True)


def exhaust_consume_limit(job, topic):
    fields = {"queueId": 0, "queueOffset": 0, "maxMsgNums": 1, "sysFlag": 4, "commitOffset": 0, "suspendTimeoutMillis": 0}
    call(job, PORT_A, PULL, consumerGroup="Other", topic=topic, subscription="*", subVersion=0, **fields)


def meet_both_limits(job, cluster, name, program):
    """Runs the client twice, and lifts each limit once the client has met it. Returns its attempts at the rejected send."""
    topic = f"Hello{name}"
    configure(job, topicRateLimits=f"{topic}:sendBytes=1,consumeBytes=1")
    create(job, cluster, topic, [FILLER])
    exhaust_consume_limit(job, topic)
    client = job.start(name, *program)
    until(f"{name} reports the rejection", lambda: client.status is not None or "[RATE_LIMIT]" in client.output)
    job.check("[RATE_LIMIT]" in client.output, Failure(client.ending(), is_final=False))
    until(f"{name} gives up", lambda: has_ended(client))
    client.kill()

    configure(job, topicRateLimits=f"{topic}:consumeBytes=1")
    client = job.start(name, *program)
    until(f"{name} waits for messages", lambda: has_ended(client) or counted(job, topic, "consume", "delayed"))
    expect(job, f"{name} has received over the limit", "received:" in client.output, False)
    configure(job, topicRateLimits="none")
    until_delivered(f"{name} has received", lambda: has_ended(client) or f"received: hello from {name}" in client.output)
    job.check(f"received: hello from {name}" in client.output, Failure(client.ending(), is_final=False))
    expect(job, f"{name}'s messages", stored(job, topic), 2)
    client.kill()
    return counted(job, topic, "send", "rejected")


@pytest.mark.job(cores=0.4, minutes=0.5)
def test_limits_grpc(job):
    """A producer reports a rejection, which stores nothing, after its retries. A receive waits for the limit."""
    programs = {
        "Java": ["java", f"-Duser.home={job.directory}", "-cp", f"{CACHE}/examples/classes:{CACHE}/java-grpc/lib/*", "Hello"],
        "Go": [CACHE / "examples/hello-go"],
        "Python": [CACHE / "python-grpc/bin/python", "-u", INTEROP.parent / "examples/python/hello.py"],
        "Rust": [CACHE / "rust-grpc/hello"],
        "Node": ["env", f"NODE_PATH={CACHE}/node-grpc/node_modules", "node", "-e", NODE_CLIENT],
    }
    attempts = {"Java": 3, "Go": 3, "Python": 1, "Rust": 1, "Node": 3}
    with Cluster(job).up() as cluster:
        cluster.proxy("proxy", grpcClientProducerMaxAttempts=3)
        for name, program in programs.items():
            expect(job, f"{name}'s attempts", meet_both_limits(job, cluster, name, program), attempts[name])


def java_mqadmin(job, *words):
    tool = ["-Drmq.logback.configurationFile=rmq.tools.logback.xml", "org.apache.rocketmq.tools.command.MQAdminStartup"]
    output = job.run("java-mqadmin", *java(job.directory), *tool, *words, "-n", NAMESRV).output
    job.check("Exception" not in output, Failure(output, is_final=not is_rpc_timeout(output)))
    return output


@pytest.mark.job(cores=0.5, minutes=0.3)
def test_cold_reads(job):
    """Java's mqadmin stops a Java push consumer with a threshold, shows it, and lets it continue."""
    # One message more than a pull returns.
    count = 33
    with Cluster(job).up() as cluster:
        configure(job, coldDataFlowControlEnable="true", accessMessageInMemoryHotRatio=0)
        create(job, cluster, "Old", backlog(count))
        java_mqadmin(job, "updateColdDataFlowCtrGroupConfig", "-b", BROKER_A, "-g", "Reports", "-v", 1)
        consumer = job.start("Java", *java(job.directory, "java-5.3.3"), "Crossing", "recv", NAMESRV, "Old", "Reports", count)
        until("a cold read is rejected", lambda: has_ended(consumer) or counted(job, "Reports", "cold_read", "rejected"))
        output = java_mqadmin(job, "getColdDataFlowCtrInfo", "-c", "DefaultCluster")
        for text in ['"Reports":1', '"coldAcc":', '"lastColdReadTimeFormat":', '"cgColdReadThreshold":3145728']:
            job.check(text in output, Failure(f"getColdDataFlowCtrInfo lacks {text}:\n{output}", is_final=False))
        expect(job, "the consumer has finished over its threshold", has_ended(consumer), False)
        java_mqadmin(job, "removeColdDataFlowCtrGroupConfig", "-c", "DefaultCluster", "-g", "Reports")
        expect(job, "the thresholds", call(job, PORT_A, COLD_INFO).json()["configTable"], {})
        finishes(job, "Java", consumer)
