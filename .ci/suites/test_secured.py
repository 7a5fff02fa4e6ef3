"""Java 4.9.8 and Go clients that sign: with and without TLS, the correct secret, and the required permission."""

import shutil

import pytest
from runner import ROOT, clients
from runner.cluster import NAMESRV, Cluster
from runner.kits import GO, java

pytestmark = pytest.mark.interop


@pytest.mark.job(cores=0.3, minutes=1.5, needs=["binary", "kits"])
@pytest.mark.parametrize("mode", ["disabled", "permissive", "enforcing"])
def test_secured(job, mode):
    """Java's and Go's clients work with accounts in each TLS mode."""
    plain = "refuse" if mode == "enforcing" else "serve"
    encrypted = "refuse" if mode == "disabled" else "serve"
    with Cluster(job) as cluster:
        shutil.copy(ROOT / "crates/broker/tests/golden/plain_acl.yml", cluster.home("a") / "conf")
        cluster.namesrv(f"-Dtls.server.mode={mode}")
        cluster.broker("a", f"-Dtls.server.mode={mode}", "-Dtls.client.authServer=false", aclEnable="true")
        for tls, key, secret, topic, java_group, go_group, expected in [
            ("false", "rocketmq2", "12345678", "topicB", "java-plain", "go-plain", plain),
            ("true", "rocketmq2", "12345678", "topicB", "java-encrypted", "go-encrypted", encrypted),
            ("true", "RocketMQ", "12345678", "topicB", "groupB", "groupC", encrypted),
            ("true", "RocketMQ", "12345678", "topicA", "groupB", "groupC", "refuse"),
            ("false", "RocketMQ", "12345679", "topicB", "groupB", "groupC", "refuse"),
        ]:
            go = job.start("go", GO / "secured", tls, NAMESRV, key, secret, topic, go_group, expected)
            jvm = [*java(job.directory, "java-4.9.8"), f"-Dtls.enable={tls}"]
            job.count(job.start("java", *jvm, "Secured", NAMESRV, key, secret, topic, java_group, expected))
            job.count(go)
        if plain == "serve":
            clients.run(cluster, "go", "normal tag orderly", ACCESS_KEY="rocketmq2", SECRET_KEY="12345678")
