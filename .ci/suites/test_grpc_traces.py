"""The message traces that our proxy writes for gRPC clients."""

import http.client
import json
import re
from contextlib import closing

import pytest
from runner import CACHE, grpc
from runner.cluster import BROKER_A, NAMESRV, OURS, Cluster, booted
from runner.job import Job, client_failure
from runner.kits import java
from runner.machine import until, until_delivered

pytestmark = pytest.mark.interop
CONSOLE_PORT = 8082
TIMEOUT_S = 60
TRACING = {"grpcMsgTraceEnable": True}
STEPS = {("send", "Orders", "success"), ("transaction", "Orders", "COMMIT_MESSAGE"), ("consume", "billing", "success")}
CLIENT = """
import sys
from rocketmq import ClientConfiguration, Credentials, FilterExpression, Message, Producer, SimpleConsumer
from rocketmq import TransactionChecker, TransactionResolution

class Checker(TransactionChecker):
    def check(self, message: Message) -> int:
        return TransactionResolution.COMMIT

config = ClientConfiguration(sys.argv[1], Credentials(), request_timeout=30)
producer = Producer(config, ("Orders",), checker=Checker())
consumer = SimpleConsumer(config, "billing", {"Orders": FilterExpression()}, await_duration=5)
producer.startup()
consumer.startup()
try:
    consumer.receive(1, 600)  # A new group may miss what is sent before its first receive.
    message = Message()
    message.topic = "Orders"
    message.body = b"paid"
    transaction = producer.begin_transaction()
    producer.send(message, transaction)
    transaction.commit()
    received = next(one for _ in range(20) for one in consumer.receive(1, 600) or [])
    consumer.change_invisible_duration(received, 600)
    consumer.ack(received)
    print("acknowledged", received.message_id)
finally:
    consumer.shutdown()
    producer.shutdown()
"""


@pytest.mark.job(cores=0.4, minutes=1, needs=["binary", "kits"])
@pytest.mark.parametrize("servers", ["standalone", "java_broker"])
def test_grpc_traces(job: Job, servers: str) -> None:
    """With one key at the proxy, Java's `queryMsgTraceById` and the console show what Python's gRPC client has done."""
    with Cluster(job) as cluster:
        start(cluster, servers)
        cluster.change("updateTopic", "-t", "Orders", "-a", "+message.type=TRANSACTION")
        until("the topic has a route", lambda: BROKER_A in cluster.mqadmin("topicRoute", "-t", "Orders"))
        client = job.run("client", CACHE / "python-grpc/bin/python", "-c", CLIENT, grpc.PROXY)
        ids = re.findall(r"^acknowledged (\w+)", client.output, re.MULTILINE)
        job.check(ids, client_failure(client.ending()))
        for message_id in ids:
            check_trace(job, message_id)


def start(cluster: Cluster, servers: str) -> None:
    """Starts a broker without a trace topic, a tracing proxy and a console."""
    if servers == "standalone":
        cluster.standalone(TRACING, traceTopicEnable="false", **grpc.BROKER)
        return
    cluster.namesrv()
    cluster.java("broker", traceTopicEnable="false", **grpc.BROKER)
    cluster.registered(BROKER_A)
    cluster.proxy("proxy", **TRACING)
    home = cluster.home("console")
    booted(cluster.job.start("console", *OURS, home, "console", "-n", NAMESRV, "--port", CONSOLE_PORT, "-d", home / "data"))


def check_trace(job: Job, message_id: str) -> None:
    until_delivered("the console shows exactly the three steps", lambda: console_steps(job, message_id) == STEPS)
    tool = ["-Drmq.logback.configurationFile=rmq.tools.logback.xml", "org.apache.rocketmq.tools.command.MQAdminStartup"]
    output = job.run("java-mqadmin", *java(job.directory), *tool, "queryMsgTraceById", "-i", message_id, "-n", NAMESRV).output
    rows = re.findall(r"^(Pub|Sub) +(\w+) .* \d+ms +success", output, re.MULTILINE)
    job.check(rows == [("Pub", "Orders"), ("Sub", "billing")], client_failure(f"queryMsgTraceById printed: {output}"))


def console_steps(job: Job, message_id: str) -> set[tuple[str, str, str]]:
    with closing(http.client.HTTPConnection("127.0.0.1", CONSOLE_PORT)) as connection:
        connection.sock = job.connect(CONSOLE_PORT, TIMEOUT_S)
        connection.request("GET", f"/api/v1/trace?id={message_id}")
        text = connection.getresponse().read().decode()
    (job.directory / "trace.json").write_text(text)
    return {(span["kind"], span["group"], span["status"]) for span in json.loads(text).get("spans", [])}
