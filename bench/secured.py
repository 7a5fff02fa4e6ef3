"""TLS and credentials for the loads in lockstep. The clients are a Normal user, whose policies are checked for each request."""

import hmac
import json
import re
import socket
import ssl
from pathlib import Path

from common import Bench
from frames import decode, encode
from frames import signed as signed_fields
from lockstep import BATCH, MAX_OFFSET, TIMEOUT_S, Clients, Response, read_response, request

USER, ADMIN, PASSWORD = "orders", "admin", "a long random text"
# Java and Go prefer this suite, and Python another one.
SECURE_SETTINGS = "authenticationEnabled=true\nauthorizationEnabled=true\ntls.ciphers=TLS_AES_128_GCM_SHA256\n"
# The functions of the libraries that compute AES-GCM and HMAC-SHA1.
PRIMITIVES = {
    "cipher": re.compile(r"aesni|aes_hw|ghash|ring::aead"),
    "signature": re.compile(r"^<?(sha1|hmac|digest)::"),
}

# The server generates its certificate.
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE


def create_users(bench: Bench, store: str) -> None:
    """Writes the users of a broker that has not started yet, and the login of mqadmin."""
    resources = ["Topic:TBW102", "Topic:LoadTest", "Group:bench", "Group:readers-*"]
    entry = {"policyType": "Custom", "actions": ["Pub", "Sub", "Get"], "sourceIps": [], "decision": "Allow"}
    user = {"password": PASSWORD, "userStatus": "enable"}
    users = [
        user | {"username": USER, "userType": "Normal", "policies": [entry | {"resource": name} for name in resources]},
        user | {"username": ADMIN, "userType": "Super", "policies": []},
    ]
    files = {
        Path(bench.work, store, "config/auth.json"): json.dumps({"users": users}),
        Path(bench.work, "conf/tools.yml"): f"accessKey: {ADMIN}\nsecretKey: {PASSWORD}\n",
    }
    for path, text in files.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


def authorization(date_time: str) -> str:
    """The signature of a gRPC call, as the Go client writes it."""
    signature = hmac.digest(PASSWORD.encode(), date_time.encode(), "sha1").hex()
    return f"MQv2-HMAC-SHA1 Credential={USER}//Rocketmq, SignedHeaders=x-mq-date-time, Signature={signature}"


def signed(frame: bytes) -> bytes:
    """A frame with a JSON header, signed as Java's client signs it."""
    header, body = decode(frame)
    return encode(header | {"extFields": signed_fields(header["extFields"], body, USER, PASSWORD)}, body)


class SecureClients(Clients):
    def connect(self) -> None:
        """The connections that delimit the samples are plain, so that no handshake is counted."""
        stream = socket.create_connection(("127.0.0.1", self.broker.port), TIMEOUT_S)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if len(self.streams) < BATCH:
            stream = TLS.wrap_socket(stream)
        stream.sendall(signed(request(MAX_OFFSET, {"topic": "TBW102", "queueId": 0})))
        read_response(stream)
        self.streams.append(stream)

    def round(self, frames: list[list[bytes]]) -> list[Response]:
        return super().round([[*map(signed, share)] for share in frames])
