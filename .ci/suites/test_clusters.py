"""Clusters of Java's processes and ours."""

import json
import re
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from launcher import ExitedError
from runner import INTEROP, clients, definitions, grpc
from runner.cluster import BROKER_A, BROKER_B, NAMESRV, PORT_B, Cluster, booted
from runner.kits import GO, PYTHON, java
from runner.plan import variants
from runner.remoting import UPDATE_OFFSET, call
from runner.result import Failure, is_rpc_timeout

pytestmark = [pytest.mark.interop, pytest.mark.job(needs=["binary", "kits"])]
ON_ALL_MASTERS = ["updateTopic", "-c", "DefaultCluster", "-r", 4, "-w", 4, "-t"]


@pytest.mark.job(cores=0.4, minutes=1)
@pytest.mark.parametrize("role", variants(full=["namesrv"], campaign=["broker"]))
def test_with_java(job, role):
    """One of our processes can replace one of Java's.

    `two_masters` also has Java's broker at our name server.
    """
    with Cluster(job).up(**{role: "java"}) as cluster:
        for kit in ["go", "java-5.3.3"]:
            clients.run(cluster, kit, "normal tag")


@pytest.mark.job(cores=0.3, minutes=5)
def test_two_masters(job):
    """One master of ours and one of Java's."""
    with Cluster(job).up() as cluster:
        cluster.java("broker", "broker-b", PORT_B)
        cluster.registered(BROKER_B)
        definitions.check(job, definitions.COMMON, definitions.UPDATED)
        check_java_mqadmin(job, [f"broker-a +0 +{BROKER_A} ", f"broker-b +0 +{BROKER_B} "], "clusterList")
        job.count(job.start("Masters", *java(job.directory), "Masters", NAMESRV, BROKER_A, BROKER_B))
        for topic in ["Ordered_go", "Ordered_cpp"]:
            check_java_mqadmin(job, [f"create topic to {one} success" for one in [BROKER_A, BROKER_B]], *ON_ALL_MASTERS, topic)
        job.count(job.start("Ordered", GO / "Ordered", NAMESRV, "Ordered_go"))
        # The C++ client starts at the end of a queue for which the broker has no offset. Java's has none for an empty queue.
        cluster.change("updateSubGroup", "-g", "g_Ordered_cpp")
        for queue_id in range(4):
            call(job, PORT_B, UPDATE_OFFSET, consumerGroup="g_Ordered_cpp", topic="Ordered_cpp", queueId=queue_id, commitOffset=0)
        job.count(job.start("ordered", PYTHON, INTEROP / "programs/python/ordered.py", NAMESRV, "Ordered_cpp", 8))
        # Some cases are left out. A client that is faster than `spread_topics` learns the second broker's queues late, with
        # any broker: its delayed messages are late, an ordered shard moves to another queue, and the C++ client broadcasts
        # from the end of a queue. The Python PullConsumer stores offsets by queue ID alone, ignoring the broker.
        cases = {
            "java-5.3.3": "normal batch tag txn litepull broadcast retry",
            "go": "normal batch tag txn pull broadcast retry",
            "python": "normal tag retry",
        }
        threads = ThreadPoolExecutor()
        spread_topics(cluster, [threads.submit(clients.run, cluster, kit, cases[kit]) for kit in cases])


@pytest.mark.job(cores=0.4, minutes=2.5, has_long_form=True)
def test_proxied(job):
    """Java's proxy works in front of our broker, for remoting and gRPC clients. Long form: all cases of Java's gRPC client."""
    home, port, remoting = job.directory / "java-proxy", 8081, 8080
    (home / "conf").mkdir(parents=True)
    settings = {"rocketMQClusterName": "DefaultCluster", "grpcServerPort": port, "remotingListenPort": remoting}
    # The kits' topics are created by their first messages, so the proxy cannot know their type.
    settings |= {"namesrvAddr": NAMESRV, "localServeAddr": "127.0.0.1", "enableTopicMessageTypeCheck": False}
    (home / "conf/rmq-proxy.json").write_text(json.dumps(settings))
    with Cluster(job) as cluster:
        cluster.namesrv()
        cluster.broker("a", **grpc.BROKER)
        cluster.registered(BROKER_A)
        # The proxy always generates TLS keys, which is slow without the optimizing compiler.
        proxy = [
            "-XX:TieredStopAtLevel=4",
            "-Drmq.logback.configurationFile=rmq.proxy.logback.xml",
            "org.apache.rocketmq.proxy.ProxyStartup",
        ]
        cases = [case for case in grpc.choose_java(job) if case != ("java", "reconnect")]
        grpc.prepare(cluster, cases)
        try:
            booted(job.start("proxy", *java(home), *proxy, "-n", NAMESRV, "-pc", home / "conf/rmq-proxy.json", "-pm", "cluster"))
        except ExitedError as error:
            # Its first connection times out after 3 s, which include loading Netty's classes.
            if "but timeout, 3000ms" in (home / "logs/rocketmqlogs/remoting.log").read_text():
                raise TimeoutError(f"the proxy did not connect in time: {error}") from error
            raise
        job.count(job.start("Proxied", *java(job.directory), "Proxied", NAMESRV, BROKER_A, "127.0.0.1", port, remoting))
        # The Go client omits a field that Java's proxy needs (bname). Cases that query a topic's queues right after its
        # first message (orderly, broadcast) get a stale route from the proxy, and `retry` may learn two topics too late.
        threads, shares = ThreadPoolExecutor(), ["normal batch", "tag litepull", "delay"]
        kits = [threads.submit(clients.run, cluster, "java-5.3.3", share, f"127.0.0.1:{remoting}") for share in shares]
        grpc.run(job, cases)
        for kit in kits:
            kit.result()


def check_java_mqadmin(job, patterns, *words):
    tool = ["-Drmq.logback.configurationFile=rmq.tools.logback.xml", "org.apache.rocketmq.tools.command.MQAdminStartup"]
    # Retry a timeout: its 5 s limit includes its own startup, and later cases need the topics that it creates.
    for _ in range(5):
        output = job.run("java-mqadmin", *java(job.directory), *tool, *words, "-n", NAMESRV).output
        if not is_rpc_timeout(output):
            break
    for pattern in patterns:
        reason = f"Java's mqadmin {words[0]} does not print {pattern}:\n{output}"
        job.check(re.search(pattern, output), Failure(reason, is_final=not is_rpc_timeout(output)))


def spread_topics(cluster, kits):
    """Creates the kits' topics on all masters as soon as one has them, because clients refresh routes only every 30 s."""
    known = set()
    while wait(kits, timeout=0.2).not_done:
        for topic in set(re.findall(r"^Kit\S+", cluster.mqadmin("topicList"), re.M)) - known:
            if cluster.mqadmin(*ON_ALL_MASTERS, topic).count("success") == 2:
                known.add(topic)
    for kit in kits:
        kit.result()
