"""The ports of our proxy: remoting clients at 8080, and TLS, health and reflection at both."""

import shutil

import pytest
from runner import CACHE, INTEROP, ROOT, clients
from runner.cluster import BROKER_A, NAMESRV, Cluster
from runner.kits import java

pytestmark = [pytest.mark.interop, pytest.mark.job(needs=["binary", "kits"])]
GRPC, REMOTING = 8081, 8080
PROXY = f"127.0.0.1:{REMOTING}"
# The kits' topics are created by their first messages, so they all have the type NORMAL.
ANY_TYPE = {"enableTopicMessageTypeCheck": False}
# These cases send admin requests to the given address, and a proxy rejects those.
ADMIN_CASES = {"pop", "priority", "offsets", "query", "admin"}


@pytest.mark.job(cores=0.2, minutes=3)
def test_remoting_port(job):
    """Java's and Go's remoting clients work through our proxy."""
    with Cluster(job).up() as cluster:
        cluster.proxy("proxy", **ANY_TYPE)
        job.count(job.start("Proxied", *java(job.directory), "Proxied", NAMESRV, BROKER_A, "127.0.0.1", REMOTING, REMOTING))
        clients.run(cluster, "java-5.3.3", "batch share orderly txn reqreply", PROXY)
        clients.run(cluster, "go", "normal orderly", PROXY)


@pytest.mark.job(cores=0.2, minutes=6, level="manual")
@pytest.mark.parametrize(
    ("kit", "broker"), [("java-4.9.8", "ours"), ("java-5.5.0", "ours"), ("go", "ours"), ("java-5.3.3", "java")]
)
def test_remoting_kit(job, kit, broker):
    """All cases of the remoting clients pass through our proxy, also in front of a Java broker."""
    with Cluster(job).up(broker=broker) as cluster:
        cluster.proxy("proxy", traceOn=True, regionId="DefaultRegion", **ANY_TYPE)
        clients.run(cluster, kit, " ".join(case for case in clients.CASES[kit].split() if case not in ADMIN_CASES), PROXY)


@pytest.mark.job(cores=0.35, minutes=1)
def test_remoting_secured(job):
    """Java 4.9.8 at a proxy in local mode, where only the broker is configured with accounts."""
    with Cluster(job) as cluster:
        shutil.copy(ROOT / "crates/broker/tests/golden/plain_acl.yml", cluster.home("a") / "conf")
        cluster.namesrv()
        cluster.broker("a", "--enable-proxy", aclEnable="true")
        cluster.registered(BROKER_A)
        for tls, topic, expected in [("true", "topicB", "serve"), ("false", "topicA", "refuse")]:
            jvm = [*java(job.directory, "java-4.9.8"), f"-Dtls.enable={tls}"]
            job.count(job.start("java", *jvm, "Secured", PROXY, "RocketMQ", "12345678", topic, "groupB", expected))


@pytest.mark.job(cores=0.5, minutes=0.5)
def test_proxy_tls(job):
    """TLS modes, health and reflection work at both ports of the proxy."""
    certificate, key = job.directory / "proxy.crt", job.directory / "proxy.key"
    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=proxy -addext subjectAltName=IP:127.0.0.1"
    job.succeeds(job.start("openssl", "openssl", *request.split(), "-keyout", key, "-out", certificate))
    program = [CACHE / "python-grpc/bin/python", INTEROP / "programs/python/proxy_ports.py"]
    for mode in ["disabled", "permissive", "enforcing"]:
        with Cluster(job) as cluster:
            tls = {"tls.server.mode": mode, "tls.client.authServer": "false"}
            cluster.proxy(mode, tlsCertPath=str(certificate), tlsKeyPath=str(key), **tls)
            job.count(job.start(mode, *program, mode, certificate, GRPC, REMOTING))
