"""The console's page: its source, the committed build, and what a browser makes of it."""

import json
import shutil

import pytest
from runner import CACHE, INTEROP, ROOT
from runner.cluster import BROKER, NAMESRV, OURS, PORT_B, PORT_SLAVE, Cluster, properties
from runner.kits import java
from runner.machine import until

CRATE = ROOT / "crates/console"
SMOKE_CASES = ["topic-create-edit-delete", "search-by-key-id-offset", "text-stays-text", "look-dashboard"]


def npm(job):
    """`npm run` in a copy of the source, so that the build goes to the job's directory."""
    web = shutil.copytree(CRATE / "web", job.directory / "web", ignore=shutil.ignore_patterns("node_modules"))
    # `npm run check` fails if the TypeScript types are not the ones that this document generates.
    shutil.copy(CRATE / "openapi.json", job.directory)
    (web / "node_modules").symlink_to(CACHE / "pages/node_modules")
    return ["env", f"RAPTORMQ_EXAMPLES={ROOT}/examples", "npm", "--prefix", web, "--silent", "--no-update-notifier", "run"]


@pytest.mark.job(cores=1, minutes=1, needs=["gate_kits"], level="gate", stage="lint")
def test_pages(job):
    """The console's TypeScript passes tsc, eslint and prettier, and builds exactly the committed assets."""
    run = npm(job)
    job.succeeds(job.start("check", *run, "check"))
    job.succeeds(job.start("build", *run, "build"))
    job.succeeds(job.start("assets-are-the-build", "diff", "-rq", CRATE / "assets", job.directory / "assets"))


def serve(job, home, *words):
    server = job.start(home.name, *OURS, home, *words, "-Drocketmq.config.timeoutMillis=60000")
    until(f"{home.name} prints its address", lambda: server.status is not None or "http://" in server.output)
    assert server.status is None, server.ending()


def shop(job, cluster):
    """A standalone with Java clients at work; its console is at port 8082."""
    home = cluster.home("standalone")
    (home / "broker.conf").write_text(properties({**BROKER, "listenPort": 10911}))
    serve(job, home, "standalone", "--data", home / "data", "-c", home / "broker.conf")
    job.start("shop", *java(job.directory / "clients"), "Shop", "127.0.0.1:9876", "127.0.0.1:10911", 2)


def consumers(job):
    """The command lines with which web/tests/consumers.ts starts consumers at the standalone."""
    programs = {
        "JAVA_CONSUMERS": [*java(job.directory / "clients"), "Consumers", "127.0.0.1:9876"],
        "GRPC_CONSUMER": [CACHE / "python-grpc/bin/python", INTEROP / "programs/python/consumer.py", "127.0.0.1:8081"],
    }
    return {name: json.dumps(words, default=str) for name, words in programs.items()}


def guarded(job, cluster):
    """A console with login at port 8080, for a broker with ACL 1.0, one that cannot be reached, and one with ACL 2.0."""
    cluster.namesrv()
    shutil.copy(ROOT / "crates/broker/tests/golden/plain_acl.yml", cluster.home("a") / "conf")
    cluster.broker("a", aclEnable="true")
    elsewhere = {"brokerIP1": "127.0.0.2", "bindAddress": "127.0.0.1", "listenPort": PORT_B}
    cluster.broker("b", brokerName="broker-gone", brokerClusterName="Gone", **elsewhere)
    users = {"authenticationEnabled": "true", "initAuthenticationUser": '{"username":"rocketmq2","password":"12345678"}'}
    users["authorizationEnabled"] = "true"
    cluster.broker("u", brokerName="broker-users", brokerClusterName="Users", listenPort=PORT_SLAVE, **users)
    home = cluster.home("console")
    logins = {role: f"secret,{role}" for role in ["admin", "operator", "viewer"]}
    (home / "users.properties").write_text(properties({**logins, "shop": "secret,admin,shop*"}))
    account = ["--rocketmq.config.accessKey=rocketmq2", "--rocketmq.config.secretKey=12345678"]
    serve(job, home, "console", "-n", NAMESRV, "--login", "--bind", "127.0.0.1", "--data-dir", home, *account)


def browse(job, cases):
    # Chromium's socket needs a short path.
    env = {"PICTURES": job.directory, "TMPDIR": "/tmp", **consumers(job)}
    job.count(job.start("browser", *npm(job), "test", "--", *cases, **env))


@pytest.mark.job(cores=1.2, minutes=0.4, needs=["binary", "gate_kits"], level="gate")
def test_browser_smoke(job):
    """In Chromium, the console shows its dashboard, manages a topic and finds messages."""
    with Cluster(job) as cluster:
        shop(job, cluster)
        browse(job, job.cases or SMOKE_CASES)


@pytest.mark.job(cores=0.5, minutes=15, needs=["binary", "gate_kits"], has_long_form=True)
def test_browser(job):
    """In Chromium, each page fits and is accessible, each action changes the cluster, and the answers about real consumers are
    true. Long form: all eight combinations of language, theme and width."""
    with Cluster(job) as cluster:
        # In this order: the standalone's proxy takes port 8080 if it is free.
        guarded(job, cluster)
        shop(job, cluster)
        browse(job, job.cases)
