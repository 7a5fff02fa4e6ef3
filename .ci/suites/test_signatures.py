"""A Java broker accepts the bound signatures of our mqadmin, slave and proxy, and they accept its table of users."""

import pytest
from runner import RAPTORMQ, definitions
from runner.cluster import ACL_2, BROKER_A, NAMESRV, PORT_SLAVE, Cluster
from runner.machine import until

pytestmark = [pytest.mark.interop, pytest.mark.job(cores=0.75, minutes=1, needs=["binary", "kits"])]
INNER = '{"accessKey":"inner","secretKey":"inner-secret"}'
CHECKING = {
    **ACL_2,
    "authenticationEnabled": "true",
    "authorizationEnabled": "true",
    "innerClientAuthenticationCredentials": INNER,
}


def mqadmin(job, user, *words, namesrv=NAMESRV):
    home = job.directory / user
    (home / "conf").mkdir(parents=True, exist_ok=True)
    (home / "conf/tools.yml").write_text(f"accessKey: {user}\nsecretKey: {user}-secret\n")
    return job.run("mqadmin", RAPTORMQ, "mqadmin", *words, "-n", namesrv, ROCKETMQ_HOME=home).output


def test_bound_signatures(job):
    """A Java broker accepts the bound signatures of our mqadmin, slave and proxy."""
    with Cluster(job) as cluster:
        cluster.namesrv()
        cluster.java("broker", **CHECKING)
        cluster.registered(BROKER_A)

        def shows(text, user, *words, **where):
            until(f"{words[0]} shows {text}", lambda: text in mqadmin(job, user, *words, **where))
            job.result.passed += 1

        shows("success", "inner", "updateTopic", "-b", BROKER_A, "-t", "T")
        mqadmin(job, "inner", "createUser", "-b", BROKER_A, "-u", "app", "-p", "app-secret", "-t", "Super")
        shows("app-secret", "inner", "listUser", "-b", BROKER_A)
        definitions.check(job, definitions.COMMON, definitions.POLICIES, ROCKETMQ_HOME=job.directory / "inner")
        cluster.broker("slave", brokerRole="SLAVE", brokerId=1, listenPort=PORT_SLAVE, **CHECKING)
        cluster.proxy("p", remotingAccessAddr="127.0.0.1", innerClientAuthenticationCredentials=INNER)
        shows("SEND_OK", "app", "sendMessage", "-t", "T", "-p", "text", namesrv="127.0.0.1:8080")
        shows("app-secret", "app", "listUser", "-b", f"127.0.0.1:{PORT_SLAVE}")
