"""The Java client sends, pulls and commits while both tools move a static topic's queues among our brokers and Java's."""

import json

import pytest
from runner import RAPTORMQ
from runner.cluster import BROKER_A, BROKER_B, NAMESRV, NAMESRV_PORT, PORT_A, PORT_B, PORT_SLAVE, Cluster
from runner.kits import java
from runner.machine import until, until_delivered
from runner.remoting import ROUTE, call
from runner.result import Failure

GET_TOPIC, PUT_STATIC_TOPIC = 351, 513
TOPIC, GROUP, QUEUES = "Ledger", "Accountants", 4
PROXY_PORT = 28080
PORTS = {"broker-a": PORT_A, "broker-b": PORT_B, "broker-java": PORT_SLAVE}


@pytest.mark.interop
@pytest.mark.job(cores=0.8, minutes=0.7, needs=["binary", "kits"])
def test_static_topics(job):
    """Java's client sends, consumes in order and commits while both tools move queues among our brokers and Java's."""
    def ours(command, *words):
        process = job.run("mqadmin", RAPTORMQ, "admin", command, "-t", TOPIC, *words, "-n", NAMESRV)
        assert process.status == 0, process.ending()
        return process.output

    def theirs(command, *words):
        program, *options = java(job.directory / "client-tool")
        options += [f"-Djava.io.tmpdir={job.directory}/tmp", "org.apache.rocketmq.tools.command.MQAdminStartup"]
        process = job.run("client-tool", program, *options, command, "-t", TOPIC, *words, "-n", NAMESRV)
        assert process.status == 0 and "Exception" not in process.output, process.ending()
        return process.output

    def remap(tool, brokers, *words):
        output = tool("remappingStaticTopic", "-b", brokers, *words)
        until(f"the route shows {brokers}", lambda: leaders(job) == set(brokers.split(",")))
        advance(client)
        job.result.passed += 1
        return output

    with Cluster(job) as cluster:
        cluster.namesrv()
        cluster.broker("a")
        cluster.broker("b", brokerName="broker-b", listenPort=PORT_B)
        cluster.java("broker", "broker-java", PORTS["broker-java"])
        for address in [BROKER_A, BROKER_B, f"127.0.0.1:{PORTS['broker-java']}"]:
            cluster.registered(address)
        cluster.change("updateSubGroup", "-g", GROUP)
        ours("updateStaticTopic", "-b", "broker-a", "-qn", QUEUES)
        until("all brokers are in the route", lambda: len(mappings(job)) == len(PORTS))
        stop = job.directory / "stop"
        program = [*java(job.directory / "client", "java-5.3.3"), "StaticTopic", TOPIC, GROUP, stop]
        client = job.start("client-static", *program, NAMESRV_ADDR=NAMESRV)
        advance(client)

        for brokers in ["broker-b", "broker-java", "broker-a,broker-b", "broker-a"]:
            remap(ours, brokers)
        for brokers in ["broker-b", "broker-java", "broker-a"]:
            output = remap(theirs, brokers)
        # Our tool reads Java's file, whose offsets are open, and finds nothing left to move.
        remap(ours, "broker-a", "-mf", output.split()[-1])
        for steps, old, new in [(1, "broker-a", "broker-java"), (2, "broker-java", "broker-b"), (3, "broker-b", "broker-a")]:
            interrupt_java_tool(job, old, new, steps)
            remap(ours, new)

        stop.touch()
        until_delivered("the client has checked all queues", lambda: client.status is not None)
        job.count(client)
        progress = ours("consumerProgress", "-g", GROUP)
        job.check(progress.count("__syslo__global__") == QUEUES and "Diff Total: 0\n" in progress, Failure(progress))


@pytest.mark.interop
@pytest.mark.job(cores=0.5, minutes=0.4, needs=["binary", "kits"], level="manual")
def test_static_topics_proxy(job):
    """Java's client uses a static topic through the proxy while its queues move."""
    with Cluster(job) as cluster:
        cluster.namesrv()
        cluster.broker("a")
        cluster.broker("b", brokerName="broker-b", listenPort=PORT_B)
        for address in [BROKER_A, BROKER_B]:
            cluster.registered(address)
        cluster.proxy("proxy", grpcServerPort=PROXY_PORT + 1, remotingListenPort=PROXY_PORT)
        cluster.change("updateSubGroup", "-g", GROUP)
        cluster.mqadmin("updateStaticTopic", "-t", TOPIC, "-b", "broker-a", "-qn", QUEUES)
        until("both brokers are in the route", lambda: len(mappings(job)) == 2)
        stop = job.directory / "stop"
        program = [*java(job.directory / "client", "java-5.3.3"), "StaticTopic", TOPIC, GROUP, stop]
        client = job.start("client-static", *program, NAMESRV_ADDR=f"127.0.0.1:{PROXY_PORT}")
        advance(client)
        for brokers in ["broker-b", "broker-a,broker-b"]:
            cluster.mqadmin("remappingStaticTopic", "-t", TOPIC, "-b", brokers)
            advance(client)
        stop.touch()
        until_delivered("the client has checked all queues", lambda: client.status is not None)
        job.count(client)


def advance(client):
    """Waits until every queue has delivered a message that was sent after this call."""
    goal = client.output.count("ROUND") + 2
    until_delivered("all queues advance", lambda: client.status is not None or client.output.count("ROUND") >= goal)
    assert client.status is None, client.ending()


def mappings(job):
    try:
        return call(job, NAMESRV_PORT, ROUTE, topic=TOPIC).json().get("topicQueueMappingByBroker", {})
    except OSError:
        return {}


def leaders(job):
    return {broker for broker, mapping in mappings(job).items() if mapping["currIdMap"]}


def interrupt_java_tool(job, old, new, steps):
    """Sends the first requests with which Java's tool moves all queues: to the new leader, the old one, and the new one again."""
    copies = {broker: call(job, PORTS[broker], GET_TOPIC, topic=TOPIC, lo="true").json() for broker in [old, new]}
    chains = copies[old]["mappingDetail"]["hostedQueues"]
    for chain in chains.values():
        segment = {"gen": chain[-1]["gen"] + 1, "bname": new, "queueId": copies[new]["writeQueueNums"], "logicOffset": -1}
        chain.append(chain[-1] | segment)
        copies[new]["writeQueueNums"] += 1
    for step, broker in enumerate([new, old, new][:steps]):
        if step == 2:
            for chain in chains.values():
                chain[-1]["logicOffset"] = chain[-2]["logicOffset"] + 20_000
        mapping, count = copies[broker]["mappingDetail"], copies[broker]["writeQueueNums"]
        body = json.dumps(mapping | {"epoch": mapping["epoch"] + 1000, "hostedQueues": chains}).encode()
        header = {"topic": TOPIC, "defaultTopic": "TBW102", "perm": 6, "topicFilterType": "SINGLE_TAG", "order": "false"}
        call(job, PORTS[broker], PUT_STATIC_TOPIC, body, readQueueNums=count, writeQueueNums=count, force="false", **header)
