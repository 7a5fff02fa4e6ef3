"""The programs of examples/ against a new `standalone`, with no topic or group created beforehand."""

import re

import pytest
from runner import CACHE, INTEROP, ROOT
from runner.cluster import OURS
from runner.kits import java
from runner.machine import until
from runner.result import Failure, is_rpc_timeout

EXAMPLES = ROOT / "examples"
# Spring Boot's first send loads much of the client, which counts towards the send's timeout.
PATIENT_SEND = "--rocketmq.producer.send-message-timeout=60000"
# For each example that runs with a kit's libraries: the file with its dependencies, a pattern for them, and the kit's file.
DEPENDENCIES = [
    ("java/pom.xml", r"(?s)<dependency>.*?</dependency>", "java-grpc/pom.xml"),
    ("go/go.mod", r"(?m)^require .*", "go-grpc/go.mod"),
    ("python/requirements.txt", r".+", "python-grpc/requirements.txt"),
    ("rust/Cargo.toml", r'(?m)^\w+ = (?:"=|\{).*', "rust-grpc/Cargo.toml"),
]


@pytest.mark.interop
@pytest.mark.job(cores=0.3, minutes=0.5, needs=["binary", "kits"])
def test_examples(job):
    """The programs of examples/ send and receive at a new `standalone`."""
    for example, pattern, kit in DEPENDENCIES:
        declared, tested = re.findall(pattern, (EXAMPLES / example).read_text()), (INTEROP / "clients" / kit).read_text()
        job.check(declared and all(one in tested for one in declared), Failure(f"examples/{example} differs from {kit}"))

    home = job.directory / "ours-standalone"
    server = job.start(home.name, *OURS, home, "standalone", "--data", home / "data")
    until("standalone is ready", lambda: server.status is not None or "gRPC clients" in server.output)
    assert server.status is None, server.ending()
    clients = job.directory / "clients"
    programs = {
        "Java": ["java", f"-Duser.home={clients}", "-cp", f"{CACHE}/examples/classes:{CACHE}/java-grpc/lib/*", "Hello"],
        "Spring Boot": [*java(clients, "spring-boot"), "example.HelloApplication", PATIENT_SEND],
        "Go": [CACHE / "examples/hello-go"],
        "Python": [CACHE / "python-grpc/bin/python", EXAMPLES / "python/hello.py"],
        "Rust": [CACHE / "rust-grpc/hello"],
    }
    # One at a time, because the other calls keep their clients' timeouts of 3 s.
    for name, command in programs.items():
        program = job.run(name.lower().replace(" ", "-"), *command)
        has_received = program.status == 0 and f"received: hello from {name}\n" in program.output
        job.check(has_received, Failure(program.ending(), is_final=not is_rpc_timeout(program.output)))
    server.stop()
    job.check(server.status == 0, Failure(server.ending()))
