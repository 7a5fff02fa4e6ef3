"""Two masters with access control and `grpcAdvertiseLocalProxies`. The gRPC clients know only the endpoint of broker-a."""

import re

import pytest
from runner import CACHE, INTEROP, grpc, users
from runner.cluster import PORT_A, Cluster
from runner.kits import java
from runner.machine import until

pytestmark = [pytest.mark.interop, pytest.mark.job(needs=["binary", "kits"])]
HOSTS = {"a": "127.0.0.1", "b": "127.0.0.2"}
CLIENTS = ["java", "go", "python"]
SIGNED = {"ACCESS_KEY": "application", "SECRET_KEY": "kit-secret"}
# How many messages each client must send and acknowledge while broker-a is down.
MESSAGES_DURING_OUTAGE = 4


@pytest.mark.job(cores=0.5, minutes=3)
@pytest.mark.parametrize("credentials", ["inner", "none"])
def test_local_proxies(job, credentials):
    """Java, Go and Python use each type of message at two local proxies, with and without inner credentials."""
    cases = grpc.choose(job, CLIENTS, "normal push fifo txn dlq")
    if credentials == "inner":
        cases += grpc.choose(job, CLIENTS, "recall")
        cases += grpc.choose_5_5(job, java="lite lite_exclusive lite_simple", go="lite", python="lite")

    with Cluster(job) as cluster:
        cluster.namesrv()
        start_brokers(cluster, credentials)
        grpc.prepare(cluster, cases)
        grpc.run(job, cases, **SIGNED)
        users.check_none_rejected(job)


@pytest.mark.job(cores=0.3, minutes=1.5)
def test_local_proxies_tls(job):
    """Java, Go and Python use two local proxies that require TLS. Python checks the certificate at both addresses."""
    tls = grpc.create_certificate(job, *HOSTS.values())
    cases = grpc.choose(job, CLIENTS, "normal push txn")

    with Cluster(job) as cluster:
        cluster.namesrv()
        enforcing = {"tls.server.mode": "enforcing", "tls.client.authServer": "false"}
        start_brokers(cluster, "inner", **tls.proxy_settings, **enforcing)
        grpc.prepare(cluster, cases)
        grpc.run(job, cases, **SIGNED, **tls.client_env)
        users.check_none_rejected(job)


@pytest.mark.job(cores=0.3, minutes=2)
@pytest.mark.parametrize(("credentials", "namesrv"), [("inner", "ours"), ("none", "java")])
def test_local_proxies_outage(job, credentials, namesrv):
    """Java, Go and Python continue at broker-b while broker-a is killed, and lose nothing. One form has a Java name server."""
    with Cluster(job) as cluster:
        if namesrv == "java":
            cluster.java("namesrv")
        else:
            cluster.namesrv()
        start_brokers(cluster, credentials)
        clients = {f"Kit-{client}": start_client(cluster, client) for client in CLIENTS}

        cluster.kill("a")
        for name, stored in {name: offsets_at_b(job, name)[0] for name in clients}.items():
            wait_for_acks(job, name, stored + MESSAGES_DURING_OUTAGE)

        cluster.restart("a")
        (job.directory / "stopped").touch()
        for client in clients.values():
            job.count(client)


def start_brokers(cluster, credentials, **proxy_settings):
    settings = grpc.BROKER | users.CHECKING
    if credentials == "none":
        del settings["innerClientAuthenticationCredentials"]

    users.sign_as_root(cluster.job)
    for name, host in HOSTS.items():
        file = cluster.proxy_file(name, grpcAdvertiseLocalProxies=True, **proxy_settings)
        identity = {"brokerName": f"broker-{name}", "brokerIP1": host, "bindAddress": host}
        cluster.broker(name, "--enable-proxy", "-pc", file, **identity, **settings)
        cluster.registered(f"{host}:{PORT_A}")
    users.create(cluster, *SIGNED.values(), "producer -t Kit*", "consumer -t Kit*,%DLQ%Kit* -g Kit*")

    logs = [cluster.home(name) / "logs/rocketmqlogs/proxy.log" for name in HOSTS]
    until("both proxies advertise both", lambda: all(count_advertised(log) >= len(HOSTS) for log in logs))


def count_advertised(log):
    return len(re.findall(r"INFO .*advertising a broker's proxy", log.read_text()))


def start_client(cluster, client):
    """Starts the client's program of the job `grpc_endpoints`, which sends and receives until the file `stopped` exists."""
    job = cluster.job
    name = f"Kit-{client}"
    cluster.change("updateTopic", "-t", name, "-r", 1, "-w", 1)
    until("the route is complete", lambda: cluster.mqadmin("topicRoute", "-t", name).count("readQueueNums") == len(HOSTS))

    programs = {
        "java": [*java(job.directory, "java-grpc"), "kit.Endpoints"],
        "go": [CACHE / "go-grpc/endpoints"],
        "python": [CACHE / "python-grpc/bin/python", INTEROP / "clients/python-grpc/endpoints.py"],
    }
    process = job.start(client, *programs[client], f"{name}={grpc.PROXY}", KIT_DEFAULT_DIAL_TIMEOUT=1, **SIGNED)
    until(f"{client} has exchanged messages", lambda: process.status is not None or "READY" in process.output, timeout_s=120)
    assert process.status is None, process.ending()
    return process


def offsets_at_b(job, name):
    """The end of the topic's queue at broker-b, and the offset of the group with the same name."""
    progress = users.mqadmin(job, "consumerProgress", "-g", name, "-t", name)
    row = re.search(rf"^{name}\s+broker-b\s+0\s+(\d+)\s+(\d+)", progress, re.MULTILINE)
    assert row, progress
    return int(row[1]), int(row[2])


def wait_for_acks(job, name, offset):
    until(f"{name} has sent and acknowledged messages at broker-b", lambda: offsets_at_b(job, name)[1] >= offset, timeout_s=180)
