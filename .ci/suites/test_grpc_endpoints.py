"""Every form of `endpoints` that each official gRPC client accepts, with and without TLS, while a proxy stops.

Each kit has a program `endpoints`, which takes arguments `NAME=ENDPOINTS`. NAME is the topic and the group, and asks for TLS
if it ends with `-tls`. For all arguments at once, with a producer and a simple consumer for each, the program

1. sends four messages, receives and acknowledges them, and prints `READY NAME`;
2. sends one each second until the file `$HOME/stopped` exists;
3. sends four more, and prints `PASS NAME` when it has received and acknowledged every message whose send succeeded.

It repeats a failed call, as an application would. `--only grpc_endpoints:go,java-list-tls` selects clients and forms.
"""

import json
import re
import socket

import pytest
from runner import CACHE, INTEROP, grpc
from runner.cluster import BROKER_A, Cluster
from runner.kits import java
from runner.machine import until
from runner.result import Failure

pytestmark = [pytest.mark.interop, pytest.mark.job(needs=["binary", "kits"])]
# A name's addresses share one port, so each proxy binds one address. All of them are on the job's loopback interface.
FIRST = {"first": "127.0.0.2", "first6": "fd00::2"}
SECOND = {"second": "127.0.0.3", "second6": "fd00::3"}
HOSTS = {
    "127.0.0.1": f"localhost local.test {socket.gethostname()}",
    "127.0.0.2": "proxies.test first.test",
    "127.0.0.3": "proxies.test second.test",
    "fd00::2": "proxies6.test",
    "fd00::3": "proxies6.test",
}
# For forms that cannot fail over: this proxy keeps running, and has the default `bindAddress`.
STEADY = {"grpcServerPort": 9081, "remotingListenPort": 9080}
# Each form's endpoints, and the clients that can use it. `:plain` marks one whose own check of the server's name fails with TLS.
FORMS = {
    "list": ("127.0.0.2:8081;127.0.0.3:8081", "java go python:plain"),
    "commas": ("127.0.0.2:8081,127.0.0.3:8081", "rust"),
    "list6": ("[fd00::2]:8081;[fd00::3]:8081", "java go"),
    "bare-list6": ("fd00::2:8081;fd00::3:8081", "java"),
    "families": ("127.0.0.2:8081;[fd00::3]:8081", "java go"),
    "mixed": ("127.0.0.2:8081;second.test:8081", "java go"),
    "names": ("first.test:8081;second.test:8081", "java"),
    "name": ("proxies.test:8081", "java go python node rust"),
    "name6": ("proxies6.test:8081", "java go python node rust"),
    "url": ("http://proxies.test:8081", "java go python"),
    "urls": ("http://127.0.0.2:8081;http://127.0.0.3:8081", "go"),
    "single6": ("[::1]:9081", "java go rust:plain"),
    "bare-single6": ("::1:9081", "java"),
    # Go picks one of the names for each call, and blocks all calls while it dials a stopped proxy.
    "steady-names": ("localhost:9081;local.test:9081", "go"),
}
# These spread their calls over all addresses, so they can start only when both proxies run.
BALANCED = ["rust-commas", "rust-commas-tls"]
PROGRAMS = {
    "go": [CACHE / "go-grpc/endpoints"],
    # Its log would be interleaved with the verdict lines.
    "rust": ["sh", "-c", 'exec "$0" "$@" 2> "$HOME/rust-client-$$.log"', CACHE / "rust-grpc/endpoints"],
    "python": [CACHE / "python-grpc/bin/python", INTEROP / "clients/python-grpc/endpoints.py"],
    "node": ["env", f"NODE_PATH={CACHE}/node-grpc/node_modules", "node", INTEROP / "clients/node-grpc/endpoints.js"],
}


@pytest.mark.job(cores=1, minutes=0.5)
def test_grpc_endpoints(job):
    """Each gRPC client works with each form of `endpoints`, with and without TLS, and loses nothing when it fails over.

    The second proxies start only after the clients have exchanged messages, so the clients use the ones that stop.
    """
    cases = choose(job)
    add_addresses(job)
    tls = certify(job)
    with Cluster(job) as cluster:
        cluster.namesrv()
        cluster.broker("a", "--enable-proxy", "-pc", cluster.proxy_file("a", **STEADY, **tls), **grpc.BROKER)
        cluster.registered(BROKER_A)
        create_topics(cluster, cases)
        for name, address in FIRST.items():
            cluster.proxy(name, bindAddress=address, **tls)
        clients = start_clients(job, {name: cases[name] for name in cases if name not in BALANCED})
        for name, address in SECOND.items():
            cluster.proxy(name, bindAddress=address, **tls)
        for name in filter(cases.get, BALANCED):
            clients += start_clients(job, {name: cases[name]})
            check_connected(job, name, FIRST["first"])
        for name in FIRST:
            cluster.stop(name)
        (job.directory / "stopped").touch()
        for client in clients:
            job.count(client)


def choose(job):
    """The endpoints of each case."""
    cases = {}
    for form, (endpoints, clients) in FORMS.items():
        for client, _, is_plain in (word.partition(":") for word in clients.split()):
            for name in [f"{client}-{form}", f"{client}-{form}-tls"][: 1 if is_plain else 2]:
                if not job.cases or {client, name} & set(job.cases):
                    cases[name] = endpoints
    return cases


def add_addresses(job):
    hosts = job.directory / "hosts"
    hosts.write_text("".join(f"{address} {names}\n" for address, names in HOSTS.items()))
    script = 'for address; do ip address add "$address" dev lo nodad; done; mount --bind "$0" /etc/hosts'
    job.succeeds(job.start("addresses", "sh", "-ec", script, hosts, FIRST["first6"], SECOND["second6"]))


def certify(job):
    """Returns the proxies' settings for a certificate that the clients trust. Python, Node and Rust check it."""
    ca, ca_key, cert, key = (str(job.directory / name) for name in ["ca.pem", "ca.key", "proxy.pem", "proxy.key"])
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj".split()
    names = "subjectAltName=IP:127.0.0.2,IP:127.0.0.3,DNS:proxies.test,DNS:proxies6.test"
    leaf = ["-addext", names, "-addext", "basicConstraints=CA:false"]
    job.succeeds(job.start("openssl", *new, "/CN=ca", "-out", ca, "-keyout", ca_key))
    job.succeeds(job.start("openssl", *new, "/CN=proxy", "-out", cert, "-keyout", key, "-CA", ca, "-CAkey", ca_key, *leaf))
    job.env |= {"GRPC_DEFAULT_SSL_ROOTS_FILE_PATH": ca, "SSL_CERT_FILE": ca}
    return {"tlsTestModeEnable": False, "tlsCertPath": cert, "tlsKeyPath": key}


def create_topics(cluster, names):
    file = cluster.job.directory / "topics.json"
    settings = {"readQueueNums": 1, "writeQueueNums": 1, "attributes": {"+message.type": "NORMAL"}}
    file.write_text(json.dumps([{"topicName": name, **settings} for name in names]))
    cluster.change("updateTopicList", "-f", file)
    until("the name server has the topics", lambda: set(names) <= set(cluster.mqadmin("topicList").split()))


def start_clients(job, cases):
    """Starts one process for each client, and waits until each case is ready or has failed."""
    processes = {}
    for name, endpoints in cases.items():
        client = name.partition("-")[0]
        # In Go, TLS is a setting of the whole process.
        processes.setdefault((client, client == "go" and name.endswith("-tls")), []).append(f"{name}={endpoints}")
    programs = PROGRAMS | {"java": [*java(job.directory, "java-grpc"), "kit.Endpoints"]}
    started = [(job.start(client, *programs[client], *forms), len(forms)) for (client, _), forms in processes.items()]

    def is_ready(process, count):
        return process.status is not None or len(re.findall(r"^(?:READY|FAIL) ", process.output, re.MULTILINE)) == count

    until("the clients have exchanged messages", lambda: all(is_ready(*one) for one in started), timeout_s=120)
    return [process for process, _ in started]


def check_connected(job, name, address):
    owner = job.run("pgrep", "pgrep", "-f", f"endpoints {name}=").output.strip()
    sockets = job.run("ss", "ss", "-Htnp", "state", "established", "dst", address).output
    job.check(f"pid={owner}," in sockets, Failure(f"{name} has no connection to {address}, which is about to stop"))
