"""A relay on loopback that loses the response to the first attempt of each send, by resetting its connection.

Usage: lossy_relay.py CERTIFICATE KEY PORT:SERVER_PORT...

It recognizes a send by a body of the form `hello from NAME`, and its response by the message id. That works for remoting and for
gRPC. TLS ends here. Ports of relayed servers are replaced in all responses, so that routes lead here too.
"""

import contextlib
import re
import select
import socket
import ssl
import struct
import sys
import threading

CERTIFICATE, KEY, *PAIRS = sys.argv[1:]
SERVERS = dict(pair.split(":") for pair in PAIRS)
TLS_HANDSHAKE = b"\x16"
lock = threading.Lock()
lost: set[bytes] = set()


def report(event: str, name: bytes) -> None:
    with lock:
        print(event, name.decode(), flush=True)


def relay(client: socket.socket, server_port: str) -> None:
    if client.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(CERTIFICATE, KEY)
        context.set_alpn_protocols(["h2"])
        client = context.wrap_socket(client, server_side=True)
    with client, socket.create_connection(("127.0.0.1", int(server_port))) as server:
        requests, name, ids = b"", b"", list[bytes]()
        while True:
            source = select.select([client, server], [], [])[0][0]
            data = source.recv(1 << 20)
            if not data:
                return
            if source is client:
                requests += data
                if found := re.search(rb"hello from ([A-Za-z+]+)", requests):
                    ids = re.findall(rb"[0-9A-Fa-f]{32}(?![0-9A-Fa-f])", requests[-4096:])
                    name, requests = found[1], b""
                server.sendall(data)
                continue
            if any(id in data for id in ids):
                if name not in lost:
                    lost.add(name)
                    # After an orderly close, Java's remoting client may wait for its timeout, and then has no time for a retry.
                    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    return report("lost", name)
                ids = []
                report("passed", name)
            for port, replaced in SERVERS.items():
                data = data.replace(f"127.0.0.1:{replaced}".encode(), f"127.0.0.1:{port}".encode())
            client.sendall(data)


def serve(client: socket.socket, server_port: str) -> None:
    with client, contextlib.suppress(OSError):
        relay(client, server_port)


def main() -> None:
    listeners = {socket.create_server(("127.0.0.1", int(port))): server_port for port, server_port in SERVERS.items()}
    print("listening", flush=True)
    while True:
        for listener in select.select(list(listeners), [], [])[0]:
            threading.Thread(target=serve, args=(listener.accept()[0], listeners[listener]), daemon=True).start()


main()
