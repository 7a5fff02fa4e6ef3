"""Compares our broker with live brokers of RocketMQ 4.9 and 5.3. See runner/differential."""

import os
import random

import pytest
from runner import IS_LONG
from runner.cluster import PORT_A, PORT_B, PORT_SLAVE, Cluster
from runner.differential.comparison import OURS, Comparison
from runner.differential.reasons import REASONS
from runner.differential.requests import BROKER_NAME
from runner.differential.scenarios import SCENARIOS, set_up
from runner.differential.session import Session
from runner.job import Job
from runner.kits import JARS, OLDER_JARS
from runner.result import Failure

PORTS = {OURS: PORT_A, "4.9": PORT_B, "5.3": PORT_SLAVE}
COMBINATION_COUNT = 300 if IS_LONG else 20


@pytest.mark.interop
@pytest.mark.job(cores=1, minutes=3, needs=["binary", "kits", "older_kits"], has_long_form=True)
def test_differential(job: Job) -> None:
    """Requests in the forms that other clients might use have the same results and effects as at RocketMQ 4.9 or 5.3.

    The cases of `--only` are scenarios. RAPTORMQ_SEED repeats a run of the campaign.
    """
    seed = int(os.environ.get("RAPTORMQ_SEED", random.randrange(1 << 32) if IS_LONG else 1))
    with Cluster(job) as cluster:
        # Without a name server, the brokers can have the same name.
        cluster.broker("a", brokerName=BROKER_NAME)
        cluster.java("broker", BROKER_NAME, PORTS["4.9"], OLDER_JARS["4.9.7"])
        cluster.java("broker", BROKER_NAME, PORTS["5.3"], JARS)
        for port in PORTS.values():
            with Session(job, port, "set_up", []) as session:
                set_up(session)
        compare(job, seed)


def compare(job: Job, seed: int) -> None:
    unused = set() if job.cases else set(REASONS)
    for scenario in job.cases or SCENARIOS:
        for verdict in Comparison(job, PORTS, scenario, seed).verdicts(COMBINATION_COUNT):
            failure = Failure(f"{verdict.case}, with RAPTORMQ_SEED={seed}:{verdict.difference}", case=scenario)
            job.check(not verdict.difference or verdict.reason, failure)
            if verdict.difference:
                unused.discard(verdict.reason)
    job.check(not unused, Failure(f"no case needs these reasons any more; remove them: {unused}"))
