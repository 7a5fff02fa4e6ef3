"""Java and Go remoting clients whose users have only a role from `mqadmin grantRole`. test_grpc.py has the gRPC clients."""

import json
import re

import pytest
from runner import RAPTORMQ, users
from runner.cluster import BROKER_A, NAMESRV, Cluster
from runner.kits import GO, java
from runner.machine import until, until_delivered

pytestmark = [pytest.mark.interop, pytest.mark.job(cores=0.55, minutes=1, needs=["binary", "kits"])]
PROXY = "127.0.0.1:8080"
COMMON_CASES = ["retry", "orderly", "txn", "reply"]
# These groups begin with POP and are switched to PULL. The second is always behind the proxy.
SWITCHED = ("switched", "proxied")
CASES = {"java-5.3.3": [*COMMON_CASES, "pull", "pop", *SWITCHED], "java-4.9.8": [*COMMON_CASES, "pull"], "go": COMMON_CASES}
QUICK = {"messageDelayLevel": " ".join(["1s"] * 18), "transactionCheckInterval": 1000, "transactionTimeOut": 1000}


def test_roles(job):
    """Java and Go clients retry, dead-letter, transact, reply and trace with nothing but a granted role."""
    run_cases(job, {"java-5.3.3": NAMESRV, "java-4.9.8": PROXY, "go": NAMESRV})


@pytest.mark.job(level="manual")
def test_roles_swapped(job):
    """The job `roles`, with proxy and broker swapped for each client."""
    run_cases(job, {"java-5.3.3": PROXY, "java-4.9.8": NAMESRV, "go": PROXY})


@pytest.mark.job(level="manual")
def test_roles_java_broker(job):
    """The job `roles` at a Java broker.

    With the entries that docs/reference/permissions.md lists for RocketMQ 5.3.3.
    """
    run_cases(job, dict.fromkeys(CASES, NAMESRV), is_java=True)


def run_cases(job, servers, is_java=False):
    users.sign_as_root(job)
    with Cluster(job) as cluster:
        cluster.namesrv()
        if is_java:
            cluster.java("broker", **users.CHECKING, **QUICK)
        else:
            file = cluster.proxy_file("a", enableTopicMessageTypeCheck=False, traceOn=True, regionId="DefaultRegion")
            cluster.broker("a", "--enable-proxy", "-pc", file, **users.CHECKING, **QUICK)
        cluster.registered(BROKER_A)
        prefixes = {client: client.replace(".", "") for client in servers}
        cases = {client: [case for case in CASES[client] if not (is_java and case in SWITCHED)] for client in servers}
        names = [name for client, prefix in prefixes.items() for name in prepare(cluster, prefix, cases[client], is_java)]
        programs = []
        for client, server in servers.items():
            program = [GO / "Roles"] if client == "go" else [*java(job.directory / "clients", client), "Roles"]
            programs.append(job.start(client, *program, server, prefixes[client], *cases[client], ROLES_PROXY=PROXY))
        try:
            for name in (name for name in names if name.endswith(SWITCHED)):
                until_delivered(f"{name} has popped", lambda name=name: f"POPPED {name}" in outputs(programs))
                cluster.change("setConsumeMode", "-t", name, "-g", name, "-m", "PULL")
            until_delivered(
                "each case has finished", lambda: len(re.findall("(?m)^(PASS|FAIL)", outputs(programs))) == len(names)
            )
            for name in names:
                wait_for_records(job, name)
        finally:
            (job.directory / "checked").touch()
            for program in programs:
                job.count(program)
            users.check_none_rejected(job)
        if not is_java:
            check_template_route(job)


def outputs(programs):
    return "\n".join(program.output for program in programs)


def check_template_route(job):
    """A producer queries it before it sends to a topic that does not exist yet."""
    (job.directory / "conf/tools.yml").write_text("accessKey: go\nsecretKey: secret\n")
    job.succeeds(job.start("route", RAPTORMQ, "admin", "topicRoute", "-t", "TBW102", "-n", PROXY, ROCKETMQ_HOME=job.directory))


def prepare(cluster, prefix, cases, is_java):
    names = [f"{prefix}-{case}" for case in cases]
    # With their retry topics, which clients would find only after half a minute.
    topics = [*names, *(f"%RETRY%{name}" for name in names)]
    file = cluster.job.directory / "topics.json"
    file.write_text(json.dumps([{"topicName": topic, "readQueueNums": 1, "writeQueueNums": 1} for topic in topics]))
    cluster.change("updateTopicList", "-f", file)
    users.create(cluster, prefix, "secret", f"producer -t {','.join(names)}")
    for name in names:
        users.create(cluster, name, "secret", f"consumer -t {name} -g {name} {'--reply' * name.endswith('reply')}")
        if name.endswith(("pop", *SWITCHED)):
            cluster.change("setConsumeMode", "-t", name, "-g", name, "-m", "POP")
    if is_java:
        for user, resource, action in [
            (prefix, "Topic:RMQ_SYS_TRANS_HALF_TOPIC", "Pub"),
            (f"{prefix}-orderly", "Group:CLIENT_INNER_PRODUCER", "Sub"),
            *[(f"{prefix}-pop", f"Group:{prefix}-pop_{prefix}-pop", "Sub")] * ("pop" in cases),
        ]:
            cluster.change("createAcl", "-s", f"User:{user}", "-r", resource, "-a", action, "-d", "Allow")
    until("the name server has the topics", lambda: set(topics) <= set(cluster.mqadmin("topicList").split()))
    return names


def wait_for_records(job, name):
    def has(topic, pattern):
        return re.search(pattern, users.mqadmin(job, "printMsg", "-t", topic))

    if name.endswith(("retry", "orderly")):
        until_delivered(f"{name} has a dead letter", lambda: has(f"%DLQ%{name}", f"BODY: {name}"))
    if name.endswith("retry"):
        for kind in ["Pub", "SubBefore"]:
            until(f"{name} has a trace {kind}", lambda kind=kind: has("RMQ_SYS_TRACE_TOPIC", f"{kind}\x01[^\x02]*\x01{name}\x01"))
