"""What an mqadmin prints, against what Java's printed on a Java cluster: interop/mqadmin."""

import re

import pytest
from runner import CACHE, INTEROP, ROOT
from runner.cluster import BROKER_A, NAMESRV_PORT, PORT_A, PORT_B, PORT_SLAVE, Cluster
from runner.kits import JARS
from runner.machine import until
from runner.result import Failure

pytestmark = [pytest.mark.interop, pytest.mark.job(cores=0.1, minutes=5, needs=["release", "kits"])]
ON_REQUEST = pytest.mark.job(on_request=True)
# As the recorded brokers, where that shows.
RECORDED = {
    "brokerIP2": "127.0.0.1",
    "mappedFileSizeConsumeQueue": 600_000,
    "diskMaxUsedSpaceRatio": 95,
}


@pytest.mark.parametrize("whose", ["ours", "java", "java4", pytest.param("abroad", marks=ON_REQUEST)])
def test_mqadmin(job, whose):
    """Ours, Java 5.3.3's and Java 4.9.8's on our cluster; `abroad` is ours on a Java cluster."""
    with Cluster(job) as cluster:
        if whose != "abroad":
            cluster.namesrv()
            cluster.broker("a", **RECORDED)
            cluster.broker("b", brokerName="broker-b", listenPort=PORT_B, **RECORDED)
            cluster.broker("s", brokerId=1, brokerRole="SLAVE", listenPort=PORT_SLAVE, **RECORDED)
            until("the slave follows", lambda: re.search(r"#SlaveNum\s+1", cluster.mqadmin("haStatus", "-b", BROKER_A)))
        judge(job, whose, scenario(job, whose).wait().output)


@ON_REQUEST
def test_record_mqadmin4(job):
    job.succeeds(scenario(job, "record4"))


def scenario(job, whose):
    words = [whose, job.folder, NAMESRV_PORT, PORT_A, PORT_B, PORT_SLAVE]
    return job.start("compared", INTEROP / "mqadmin/run.sh", *words, LIB=JARS, LIB4=CACHE / "java-4.9.8/lib")


def judge(job, whose, output):
    """Lines depend on those before them, so all run even when `job.cases` says which count."""
    assert re.search(r"^\d+ passed", output, re.M), "the comparison did not come to its end"
    rows = [row.split("\t") for row in (ROOT / "golden/mqadmin/differences.tsv").read_text().splitlines() if row[0] != "#"]
    intended = {line for who, lines, _ in rows if whose in who.split(", ") for line in lines.split()}
    troubles = "".join(re.findall(r"\nSCENARIO .*", f"\n{output}"))
    for verdict, command, variant, note, diff in re.findall(r"^(PASS|FAIL|SKIP) (\S+) (\S+)(.*)((?:\n  .*)*)", output, re.M):
        line = f"{command}/{variant}"
        is_right = verdict == "PASS" or line in intended or ("(blanks only)" in note and f"~{line}" in intended)
        recorded, printed = (set(re.findall(rf"^    \{sign}.*CODE: (\d+)", diff, re.M)) for sign in "-+")
        is_another_code = bool(recorded and printed and recorded != printed)
        if not job.cases or line in job.cases or is_another_code:
            job.check(is_right, Failure(f"{line} is not as recorded{note}{diff}{troubles}", is_another_code, line))
