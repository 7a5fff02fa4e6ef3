"""Checks that a client without credentials can do only what docs/reference/security.md lists. Prints PASS and FAIL lines.

Usage: unauthenticated.py CA_FILE SECRET,... KIND:PORT ...
"""

import json
import re
import socket
import ssl
import struct
import sys
from collections.abc import Callable, Iterator
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

import grpc
from rocketmq.grpc_protocol import service_pb2

sys.path.append(str(Path(__file__).resolve().parents[2]))
import frames  # noqa: E402

HOST, TIMEOUT_S = "127.0.0.1", 120
CRATES = Path(__file__).resolve().parents[3] / "crates"
CA_FILE, SECRETS = sys.argv[1], sys.argv[2].encode().split(b",")
TLS = ssl.create_default_context(cafile=CA_FILE)
NOT_SUPPORTED, NO_PERMISSION, GRPC_UNAUTHORIZED = 3, 16, 40100
NAME_SERVER_READS = {
    "GET_ROUTEINFO_BY_TOPIC",
    "GET_BROKER_CLUSTER_INFO",
    "GET_BROKER_MEMBER_GROUP",
    "GET_ALL_TOPIC_LIST_FROM_NAMESERVER",
    "GET_TOPICS_BY_CLUSTER",
    "GET_SYSTEM_TOPIC_LIST_FROM_NS",
    "GET_UNIT_TOPIC_LIST",
    "GET_HAS_UNIT_SUB_TOPIC_LIST",
    "GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST",
    "GET_KV_CONFIG",
    "GET_KVLIST_BY_NAMESPACE",
    "GET_NAMESRV_CONFIG",
}
CONTROLLER_READS = {
    "CONTROLLER_GET_REPLICA_INFO",
    "CONTROLLER_GET_METADATA_INFO",
    "CONTROLLER_GET_SYNC_STATE_DATA",
    "CONTROLLER_GET_NEXT_BROKER_ID",
    "GET_CONTROLLER_CONFIG",
    "GET_CONTROLLER_STATUS",
}
CONSOLE_LOGIN_PATHS = {
    "api/v1/session",
    "api/v1/login",
    "api/v1/sso/start",
    "api/v1/sso/finish",
    "api/v1/logout",
    "api/v1/openapi.json",
    "rocketmq-dashboard/csrf-token",
    "login/check.query",
    "login/login.do",
    "login/logout.do",
}

# What was checked, what was seen, and what the table allows.
Check = tuple[str, object, object]
received: list[bytes] = []


def plain(port: int) -> socket.socket:
    return socket.create_connection((HOST, port), TIMEOUT_S)


def encrypted(port: int) -> socket.socket:
    return TLS.wrap_socket(plain(port), server_hostname=HOST)


def negotiated(port: int) -> socket.socket:
    """TLS as brokers begin it among each other."""
    peer = plain(port)
    peer.sendall(b"\xf7RMQTLS")
    assert peer.recv(1)
    peer = TLS.wrap_socket(peer, server_hostname=HOST)
    assert peer.recv(1)
    return peer


def frame(content: bytes) -> bytes:
    """A message among the members of a DLedger group."""
    return struct.pack(">i", len(content)) + content


def request(code: int) -> bytes:
    fields = {"topic": "Orders", "consumerGroup": "billing", "queueId": "0", "brokerName": "broker-a", "bname": "broker-a"}
    return frames.request(code, fields, opaque=code)


def exchange(peer: socket.socket, sent: bytes) -> bytes:
    """Everything that the server sends until it closes the connection."""
    data = b""
    with peer:
        try:
            peer.sendall(sent)
            while more := peer.recv(65536):
                data += more
        except (ConnectionError, ssl.SSLError):
            pass
    received.append(data)
    return data


def served_requests(port: int) -> set[str]:
    """Sends every request code, and returns the names of those that are not rejected."""
    source = (CRATES / "protocol/src/code.rs").read_text()
    codes = re.findall(r"(\w+) = (\d+),", source.split("RequestCode {")[1].split("}")[0])
    codes += re.findall(r"const (\w+): RequestCode = RequestCode\((\d+)\)", source)
    assert len(codes) > 150
    served = set()
    with encrypted(port) as peer, peer.makefile("rb") as stream:
        for name, code in codes:
            peer.sendall(request(int(code)))
            header, body = frames.read(stream.read)
            received.append(json.dumps(header, ensure_ascii=False).encode() + body)
            if header["code"] not in (NOT_SUPPORTED, NO_PERMISSION):
                served.add(name)
    return served


def remoting(port: int, allowed: set[str]) -> Iterator[Check]:
    yield "remoting", served_requests(port), allowed
    yield "plain text", b"code" in exchange(plain(port), request(105)), False


def name_server(port: int) -> Iterator[Check]:
    return remoting(port, NAME_SERVER_READS)


def broker(port: int) -> Iterator[Check]:
    return remoting(port, set())


def controlled_broker(port: int) -> Iterator[Check]:
    """RocketMQ's controllers and slaves do not sign these requests."""
    return remoting(port, {"EXCHANGE_BROKER_HA_INFO", "NOTIFY_BROKER_ROLE_CHANGED"})


def controller(port: int) -> Iterator[Check]:
    return remoting(port, CONTROLLER_READS)


def replication(port: int) -> Iterator[Check]:
    for connect in (plain, negotiated):
        yield f"{connect.__name__} request for the log", exchange(connect(port), bytes(8)), b""


def dledger(port: int) -> Iterator[Check]:
    """Poses as n0 with what the member says of itself, and without credentials."""
    with negotiated(port) as peer, peer.makefile("rb") as stream:
        magic = stream.read(8)
        hello = json.loads(stream.read(struct.unpack(">i", stream.read(4))[0]))
    yield "hello", set(hello), {"group", "broker_name", "peers", "id", "wants", "nonce", "log_file_bytes", "challenge"}
    for purpose in ["Heartbeats", "Calls", "Log"]:
        claim = hello | {"id": (hello["id"] + 1) % 3, "wants": [hello["id"], purpose]}
        greeting = magic + frame(json.dumps(claim).encode()) + frame(bytes(32))
        response = exchange(negotiated(port), greeting)
        after_hello = response[12 + int.from_bytes(response[8:12]) :]
        yield f"{purpose} gives nothing", after_hello, b""
        yield f"{purpose} in plain text", b"peers" in exchange(plain(port), greeting), False


def grpc_statuses(channel: grpc.Channel) -> Iterator[object]:
    service = service_pb2.DESCRIPTOR.services_by_name["MessagingService"]
    metadata = [("x-mq-client-id", "nobody"), ("x-mq-language", "PYTHON")]
    for method in service.methods:
        sent = b"\x12\x00" if method.name == "Telemetry" else b""
        call = channel.stream_stream(f"/{service.full_name}/{method.name}")(iter([sent]), TIMEOUT_S, metadata)
        try:
            received.append(response := next(call))
            yield getattr(service_pb2, method.output_type.name).FromString(response).status.code
        except grpc.RpcError as error:
            yield error.code()


def proxy_grpc(port: int) -> Iterator[Check]:
    with grpc.secure_channel(f"{HOST}:{port}", grpc.ssl_channel_credentials(Path(CA_FILE).read_bytes())) as channel:
        rejections = {GRPC_UNAUTHORIZED, grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.UNIMPLEMENTED}
        yield "gRPC calls", set(grpc_statuses(channel)) - rejections, set()
        yield "health", channel.unary_unary("/grpc.health.v1.Health/Check")(b"", TIMEOUT_S), b"\x08\x01"
        reflect = channel.stream_stream("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo")
        yield "reflection", b"MessagingService" in next(reflect(iter([b"\x3a\x00"]), TIMEOUT_S)), True
    yield "plain text", exchange(plain(port), b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")[3:4] == b"\x04", False


def proxy_remoting(port: int) -> Iterator[Check]:
    yield from remoting(port, set())
    yield from proxy_grpc(port)


def http_status(connection: HTTPConnection, method: str, path: str) -> int:
    connection.request(method, f"/{path}")
    response = connection.getresponse()
    received.append(response.read())
    connection.close()
    return response.status


def metrics(port: int) -> Iterator[Check]:
    connection = HTTPConnection(HOST, port, TIMEOUT_S)
    for path in ["healthz", "readyz", "metrics", "metrics/legacy"]:
        yield path, [http_status(connection, method, path) for method in ["GET", "POST"]], [200, 405]
    yield "other paths", http_status(connection, "GET", "config"), 404


def console(port: int) -> Iterator[Check]:
    connection = HTTPSConnection(HOST, port, timeout=TIMEOUT_S, context=TLS)
    paths = json.loads((CRATES / "console/openapi.json").read_text())["paths"]
    routes = [(method.upper(), f"api/v1{path}") for path, operations in paths.items() for method in operations]
    # The dashboard's API has no OpenAPI document.
    routes += re.findall(r'(GET|POST|DELETE) "(\S+)" ', (CRATES / "console/src/legacy/mod.rs").read_text())
    assert len(routes) > 100
    yield "routes", {path for method, path in routes if http_status(connection, method, path) != 401} - CONSOLE_LOGIN_PATHS, set()
    yield "pages", [http_status(connection, "GET", path) for path in ["", "healthz", "api/v1/openapi.json"]], [200] * 3
    yield "plain text", exchange(plain(port), b"GET / HTTP/1.0\r\n\r\n").startswith(b"HTTP/1.0 200"), False


def main() -> None:
    probes: list[Callable[[int], Iterator[Check]]]
    probes = [name_server, controller, broker, controlled_broker, replication, dledger]
    probes += [proxy_grpc, proxy_remoting, metrics, console]
    for kind, port in (word.split(":") for word in sys.argv[3:]):
        checks = list(next(probe for probe in probes if probe.__name__ == kind)(int(port)))
        checks.append(("secrets", any(secret in data for secret in SECRETS for data in received), False))
        received.clear()
        for what, seen, allowed in checks:
            print(f"PASS {kind}:{port} {what}" if seen == allowed else f"FAIL {kind}:{port} {what}: {seen!r}, not {allowed!r}")


main()
