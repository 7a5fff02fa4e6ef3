"""Whom the servers serve. All addresses exist only in the job's namespaces, which have no route to any other network."""

import ctypes
import json
import re
import socket
from concurrent.futures import ThreadPoolExecutor

import frames
import pytest
from runner import RAPTORMQ
from runner.cluster import BROKER_A, NAMESRV_PORT, PORT_A, PORT_B, Cluster, booted
from runner.machine import CLONE_NEWNET, until

pytestmark = pytest.mark.job(cores=0.3, minutes=0.5, needs=["binary"])

SERVER, SERVER_6 = "198.51.100.1", "2001:db8::1"
# The addresses of one other machine. The first is in the server's own subnet.
PUBLIC, PUBLIC_6, LISTED, LISTED_6 = "198.51.100.2", "2001:db8::2", "203.0.113.8", "2001:db8:8::8"
PRIVATE, PRIVATE_6, NAMED, OTHER_POD, FAR = "10.9.9.9", "fd00::9", "203.0.113.9", "198.52.3.4", "203.0.113.7"
LIST = {"allowedNetworks": f"{LISTED}, 2001:db8:8::/48"}
CONNECT_MACHINE = f"""
ip netns add other
ip link add wan up type veth peer name eth0 netns other
ip -n other link set eth0 up
ip address add {SERVER}/24 dev wan
ip address add {SERVER_6}/64 dev wan nodad
ip -n other address add {PUBLIC}/24 dev eth0
ip -n other address add {PUBLIC_6}/64 dev eth0 nodad
for address in {LISTED} {PRIVATE} {NAMED} {OTHER_POD} {FAR}; do
  ip -n other address add $address dev eth0; ip route add $address dev wan
done
for address in {LISTED_6} {PRIVATE_6}; do
  ip -n other address add $address dev eth0 nodad; ip route add $address via {PUBLIC_6}
done
printf '127.0.0.1 localhost\n{NAMED} member.test\n' > "$0"; mount --bind "$0" /etc/hosts
"""
ON_OTHER = ["nsenter", "--net=/run/netns/other"]

CONTROLLER, RAFT, PEERS, REMOTING, GRPC, CONSOLE = 29770, 29880, 40911, 8080, 8081, 8082
METRICS = {"broker": 5557, "controller": 5558, "proxy": 5559}
REMOTING_PORTS = [NAMESRV_PORT, PORT_A, PORT_A - 2, CONTROLLER, RAFT, REMOTING]
PUT_KV, ROUTE, NO_PERMISSION = 100, 105, 16
ACCOUNT = json.dumps({"accessKey": "servers", "secretKey": "a-long-password"})
WAIT_S = 30


class OtherMachine:
    def __init__(self, job):
        self.job = job
        job.succeeds(job.start("network", "sh", "-ec", CONNECT_MACHINE, job.directory / "hosts"))
        self.namespace = f"/proc/{job._init.pid}/root/run/netns/other"

    def connect(self, source, port):
        def enter_and_connect():
            with open(self.namespace) as namespace:
                assert ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) == 0
            return socket.create_connection((SERVER_6 if ":" in source else SERVER, port), WAIT_S, (source, 0))

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(enter_and_connect).result()

    def call(self, source, port, code=ROUTE, client=None):
        """The header of the response. `client` is the address in a PROXY header."""
        header = f"PROXY TCP4 {client} {SERVER} 1 2\r\n".encode() if client else b""
        fields = {"topic": "TBW102", "namespace": "n", "key": "k", "value": "v"}
        with self.connect(source, port) as connection:
            connection.sendall(header + frames.request(code, fields))
            return frames.read(connection.recv)[0]

    def remark(self, *arguments, **options):
        return self.call(*arguments, **options).get("remark") or ""

    def curl(self, source, port, path, *options):
        """The response with its head."""
        host = f"[{SERVER_6}]" if ":" in source else SERVER
        curl = ["curl", "-sik", "--noproxy", "*", "--interface", source, *options]
        scheme = "https" if "--http2" in options else "http"
        return self.job.run("curl", *ON_OTHER, *curl, f"{scheme}://{host}:{port}{path}").output

    def grpc(self, source, transport="--http2-prior-knowledge"):
        path = "/apache.rocketmq.v2.MessagingService/QueryRoute"
        return self.curl(source, GRPC, path, transport, "-H", "content-type:application/grpc", "-d", "")

    def gets_data(self, source, port, greeting):
        with self.connect(source, port) as connection:
            try:
                connection.sendall(greeting)
                return connection.recv(1) != b""
            except ConnectionError:
                return False


def metrics(role):
    return {"metricsExporterType": "PROM", "metricsPromExporterHost": "::", "metricsPromExporterPort": METRICS[role]}


def start_controller(cluster, **settings):
    raft = f"127.0.0.1:{RAFT}"
    group = {"jRaftServerId": raft, "jRaftInitConf": raft, "jRaftControllerRPCAddr": f"127.0.0.1:{CONTROLLER}"}
    cluster.controller("n0", controllerType="jRaft", **group, **metrics("controller"), **settings)


def start_console(job, *options):
    return booted(job.start("console", RAPTORMQ, "console", "-d", job.directory / "console", "--port", CONSOLE, *options))


def test_networks_without_passwords(job):
    """Without passwords, every port serves private and listed networks, and tells all other peers the two ways out."""
    other = OtherMachine(job)
    with Cluster(job) as cluster:
        cluster.namesrv(f"-DallowedNetworks={LIST['allowedNetworks']}")
        cluster.broker("a", haBindAddress="::", haSendHeartbeatInterval=100, **metrics("broker"), **LIST)
        cluster.registered(BROKER_A)
        start_controller(cluster, **LIST)
        cluster.proxy("proxy", **metrics("proxy"), **LIST)
        start_console(job, "--insecure", "--bind", "::", f"-DallowedNetworks={LIST['allowedNetworks']}")

        for source in [PUBLIC, PUBLIC_6, LISTED, LISTED_6, PRIVATE, PRIVATE_6]:
            is_public = source in (PUBLIC, PUBLIC_6)
            texts = {port: other.remark(source, port) for port in REMOTING_PORTS}
            texts |= {"gRPC": other.grpc(source), "gRPC over TLS": other.grpc(source, "--http2")}
            texts["console"] = other.curl(source, CONSOLE, "/api/v1/session")
            texts |= {role: other.curl(source, port, "/metrics") for role, port in METRICS.items()}
            for port, text in texts.items():
                assert ("allowedNetworks" in text and "passwords" in text) == is_public, (source, port, text)
                assert text or isinstance(port, int), (source, port)

            assert other.gets_data(source, PORT_A + 1, bytes(8)) != is_public, source
            for port in [CONSOLE, *METRICS.values()]:
                assert other.curl(source, port, "/healthz").startswith("HTTP/1.1 200"), (source, port)
            job.result.passed += 1

        for port in REMOTING_PORTS:
            assert f"{FAR} is not in a private network" in other.remark(PRIVATE, port, client=FAR), port
            assert f"{FAR} is not in a private network" in other.remark(FAR, port, client=PRIVATE), port
            assert "allowedNetworks" not in other.remark(LISTED, port, client=PRIVATE), port
        job.result.passed += 1

        # The server's own public address.
        job.succeeds(job.start("own", RAPTORMQ, "admin", "topicList", "-n", f"{SERVER}:{NAMESRV_PORT}"))


def test_networks_flood(job):
    """Rejected peers take no connection from the served ones, and leave few lines in the log."""
    other = OtherMachine(job)
    with Cluster(job) as cluster:
        cluster.namesrv(connectionsMax=2)
        flood = [other.connect(PUBLIC, NAMESRV_PORT) for _ in range(300)]
        for connection in flood:
            connection.sendall(frames.request(ROUTE, {"topic": "T"}))
        assert other.call(PRIVATE, NAMESRV_PORT, PUT_KV)["code"] == 0

        # The server closes all of them.
        for connection in flood:
            with connection, pytest.raises(ConnectionResetError):
                while True:
                    frames.read(connection.recv)

    log = "".join(file.read_text() for file in cluster.home("namesrv").rglob("*.log"))
    assert 1 <= log.count("allowedNetworks") <= 10, log
    job.result.passed += 1


def test_networks_with_passwords(job):
    """A broker with passwords serves public clients, who also get its routes from a name server without credentials."""
    other = OtherMachine(job)
    with Cluster(job) as cluster:
        cluster.namesrv()
        assert "namesrvWriteCredentials" in other.remark(PUBLIC, NAMESRV_PORT)

        secured = {"authenticationEnabled": "true", "innerClientAuthenticationCredentials": ACCOUNT}
        cluster.broker("a", haSharedSecret="a-long-secret", **secured, **metrics("broker"))
        cluster.registered(BROKER_A)
        start_controller(cluster, controllerWriteCredentials=ACCOUNT)
        cluster.proxy("proxy", innerClientAuthenticationCredentials=ACCOUNT)

        for source in [PUBLIC, PUBLIC_6]:
            assert other.call(source, NAMESRV_PORT)["code"] == 0
            assert "namesrvWriteCredentials" in other.remark(source, NAMESRV_PORT, PUT_KV)
            assert "allowedNetworks" in other.curl(source, METRICS["broker"], "/metrics")
            for text in [other.grpc(source), *(other.remark(source, port) for port in REMOTING_PORTS)]:
                assert "allowedNetworks" not in text, (source, text)

        for port in REMOTING_PORTS:
            assert f"{PUBLIC} sent a PROXY header" in other.remark(PUBLIC, port, client=PRIVATE), port
            assert "allowedNetworks" not in other.remark(PRIVATE, port, client=PUBLIC), port

        cluster.stop("a")
        until("the name server is private again", lambda: other.call(PUBLIC, NAMESRV_PORT)["code"] == NO_PERMISSION)
        job.result.passed += 1


def test_networks_named_hosts(job):
    """A DLedger member serves the hosts of its group at public addresses, and nobody else there."""
    other = OtherMachine(job)
    with Cluster(job) as cluster:
        peers = f"n0-{SERVER}:{PEERS};n1-member.test:{PEERS};n2-{LISTED}:{PEERS}"
        group = {"enableDLegerCommitLog": "true", "dLegerGroup": "g", "dLegerPeers": peers, "dLegerSelfId": "n0"}
        cluster.namesrv()
        cluster.broker("b", listenPort=PORT_B, **group)

        for member in [NAMED, LISTED]:
            until(f"{member} is greeted", lambda member=member: other.gets_data(member, PEERS, b""))
            assert "allowedNetworks" not in other.remark(member, PORT_B)
        assert not other.gets_data(FAR, PEERS, b"")
        assert "allowedNetworks" in other.remark(FAR, PORT_B)
        job.result.passed += 1


def test_networks_in_containers(job):
    """A pod serves the pods of other nodes, and a container its neighbors, although their addresses look public."""
    other = OtherMachine(job)
    own_interfaces = ["unshare", "--mount", "sh", "-ec", 'mount -t sysfs none /sys; exec "$@"', "sh"]
    for variables, served in [
        ({"KUBERNETES_SERVICE_HOST": "10.96.0.1"}, {PUBLIC, PUBLIC_6, OTHER_POD}),
        ({"RAPTORMQ_IMAGE_HOME": job.directory}, {PUBLIC, PUBLIC_6}),
        ({}, set()),
    ]:
        server = booted(job.start("namesrv", *own_interfaces, RAPTORMQ, "namesrv", **variables))
        sources = [PUBLIC, PUBLIC_6, OTHER_POD, FAR, LISTED_6]
        assert {source for source in sources if other.call(source, 9876)["code"] != NO_PERMISSION} == served, variables
        server.stop()
        job.result.passed += 1


def test_console_token(job):
    """A console without a login serves another account of its machine only with the token, which survives a restart."""

    def status(url, *options):
        as_nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
        curl = ["curl", "-sL", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}"]
        return job.run("curl", *as_nobody, *curl, *options, url).output

    console = start_console(job)
    until("the link is printed", lambda: "?token=" in console.output)
    link, token = re.search(r"(http\S+\?token=(\S+))", console.output).groups()
    file = job.directory / "console/token"
    assert (file.read_text().strip(), file.stat().st_mode & 0o077) == (token, 0)
    console.stop()
    start_console(job)

    site = f"http://127.0.0.1:{CONSOLE}"
    api = f"{site}/api/v1/session"
    for url, options, expected in [
        (api, [], "403"),
        (f"{site}/topic/list.query", [], "403"),
        (api, ["-H", f"Authorization: Bearer {token[1:]}"], "403"),
        (link[:-1], ["-b", ""], "403"),
        (api, ["-H", f"Authorization: Bearer {token}"], "200"),
        (link, ["-b", ""], "200"),
        (f"{site}/healthz", [], "200"),
    ]:
        assert status(url, *options) == expected, (url, options)
    job.succeeds(job.start("owner", "curl", "-sf", "--noproxy", "*", api))
