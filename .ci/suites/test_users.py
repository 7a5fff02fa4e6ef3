"""Access control 2.0: Java 5.3.3's clients and both mqadmins get from our broker what golden/access has from Java's."""

import re
import shutil

import pytest
from runner import RAPTORMQ, ROOT
from runner.cluster import ACL_2, BROKER, BROKER_A, BROKER_B, NAMESRV, OURS, PORT_B, Cluster, booted, properties
from runner.kits import java
from runner.result import Failure, is_rpc_timeout

pytestmark = [pytest.mark.interop, pytest.mark.job(cores=0.4, minutes=1, needs=["binary", "kits"])]
RECORD = ROOT / "golden/access/5.3.3.txt"
ROOT_USER = "root:root-secret"
CHECKING = {
    **ACL_2,
    "authenticationEnabled": "true",
    "authorizationEnabled": "true",
    "initAuthenticationUser": '{"username":"root","password":"root-secret"}',
}


def steps(record):
    """The command line and the output of each step."""
    return [tuple(step.split("\n", 1)) for step in re.split(r"^\$ ", record.read_text(), flags=re.M)[1:]]


def mqadmin(job, login, *words, namesrv=NAMESRV):
    return call_mqadmin(job, login, *words, namesrv=namesrv)[0].output


def call_mqadmin(job, login, *words, namesrv=NAMESRV):
    home = job.directory / "tools"
    (home / "conf").mkdir(parents=True, exist_ok=True)
    (home / "conf/tools.yml").write_text("accessKey: {}\nsecretKey: {}\n".format(*login.split(":")))
    return job.call("mqadmin", RAPTORMQ, "mqadmin", *words, "-n", namesrv, ROCKETMQ_HOME=home)


def tables(job, address):
    return [mqadmin(job, ROOT_USER, command, "-b", address) for command in ["listUser", "listAcl"]]


def broker(job, cluster, **settings):
    """Starts a broker outside `Cluster`, so that it need not shut down cleanly."""
    home = cluster.home("a")
    (home / "broker.conf").write_text(properties({**BROKER, **CHECKING, "storePathRootDir": home / "store", **settings}))
    return job.start("ours-a", *OURS, home, "broker", "-n", NAMESRV, "-c", home / "broker.conf")


def play_java(job):
    played = job.directory / "played.txt"
    jvm = job.run("Users", *java(job.directory / "clients"), "Users", NAMESRV, BROKER_A, RECORD, played)
    assert jvm.status == 0, jvm.ending()
    return played, jvm.output


def differs(line, recorded, actual, is_final):
    return Failure(f"{line}\n  recorded {recorded!r}\n  actual   {actual!r}", is_final)


def compare_java(job):
    played, errors = play_java(job)
    for (line, recorded), (_, actual) in zip(steps(RECORD), steps(played), strict=True):
        # Our error messages may append what was expected.
        is_same = actual.startswith(recorded.strip()) if recorded.startswith("! ") else actual == recorded
        job.check(is_same, differs(line, recorded, actual, not is_rpc_timeout(errors)))


def compare_ours(job):
    # Steps depend on earlier ones, so after a timeout every later difference may be its consequence.
    any_timed_out = False
    for line, recorded in steps(RECORD):
        login, kind, *words = line.split()
        if kind == "mqadmin":
            call, may_have_timed_out = call_mqadmin(job, login, *words)
            any_timed_out |= may_have_timed_out
            # When a deletion finds nothing, ours says so on both streams, where RocketMQ reports success.
            actual = re.sub(r"(?m)^.*: nothing to delete: .*\n", "", call.output).replace(" changed nothing.", " success.")
            is_same = recorded.split(" ", 2)[2].rstrip(".\n") in actual if recorded.startswith("! ") else actual == recorded
            job.check(is_same, differs(line, recorded, actual, not any_timed_out))


@pytest.mark.parametrize("compare", [compare_java, compare_ours], ids=["java", "ours"])
def test_users(job, compare):
    """Under access control 2.0, Java's clients and both mqadmins get the responses of a Java broker. Users survive a kill."""
    with Cluster(job) as cluster:
        cluster.namesrv()
        doomed = booted(broker(job, cluster))
        cluster.registered(BROKER_A)
        compare(job)
        doomed.kill()
        cluster.broker("a", **CHECKING)
        persisted, recorded = tables(job, BROKER_A), [output for _, output in steps(RECORD)[-2:]]
        job.check(persisted == recorded, differs("after kill -9", recorded, persisted, True))
    logs = "".join(path.read_text() for path in [*cluster.home("a").rglob("*.log"), cluster.home("a") / "stderr"])
    assert "users or policies were changed" in logs and "-secret" not in logs


def check_proxy(job, cluster):
    """The proxy enforces access control without any key that enables it."""
    inner = '{"accessKey":"root","secretKey":"root-secret"}'
    cluster.proxy("p", remotingAccessAddr="127.0.0.1", innerClientAuthenticationCredentials=inner)
    for login, topic, expected in [
        ("app:app-secret", "near", "brokerDatas"),
        ("app:app-secret", "orders", "no matched policies"),
        ("app:wrong", "near", "check signature failed"),
    ]:
        actual = mqadmin(job, login, "topicRoute", "-t", topic, namesrv="127.0.0.1:8080")
        job.check(expected in actual, differs(f"{login} queries the proxy for {topic}", expected, actual, True))


@pytest.mark.job(level="manual")
def test_record_users(job):
    """Records at a Java broker, puts our proxy in front of it, and migrates its store by the steps in our broker's error."""
    job.expected_errors.append("RocksDB")
    with Cluster(job) as cluster:
        cluster.namesrv()
        cluster.java("broker", **CHECKING)
        jvm, store = job.processes[-1], job.directory / "java-broker/store"
        cluster.registered(BROKER_A)
        shutil.copy(play_java(job)[0], RECORD)
        check_proxy(job, cluster)
        java_tables = tables(job, BROKER_A)
        cluster.broker("b", brokerName="broker-b", listenPort=PORT_B, **CHECKING)
        for command in ["copyUser", "copyAcl"]:
            mqadmin(job, ROOT_USER, command, "-f", BROKER_A, "-t", BROKER_B)
        jvm.stop()
        assert broker(job, cluster, storePathRootDir=store).wait().status != 0
        assert "mqadmin copyUser" in (cluster.home("a") / "stderr").read_text()
        shutil.copy(cluster.home("b") / "store/config/auth.json", store / "config")
        cluster.broker("a", storePathRootDir=store, **CHECKING)
        job.check(tables(job, BROKER_A) == java_tables, Failure("users and policies are not those of the Java broker"))
