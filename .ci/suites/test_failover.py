"""Follows docs/operating/failover.md with the shipped files, and runs Java, Go and C++ clients through failovers."""

import re
from functools import partial

import pytest
from runner import INTEROP, IS_LONG, RAPTORMQ
from runner.cluster import booted
from runner.guide import NAMESRV, Installation, check_all_received, reported, wait_for_more
from runner.job import Job
from runner.kits import GO, PYTHON, java
from runner.machine import until
from runner.result import Failure

PORTS = [30911, 30921, 30931]
SWITCHES = 10 if IS_LONG else 4


class Guide(Installation):
    """An installation in which `fast-try.sh start` has run."""

    def __init__(self, job: Job) -> None:
        super().__init__(job)
        job.succeeds(self.sh("bin/dledger/fast-try.sh", "start"))

    def master(self, members: set[int]) -> int:
        """Waits until `clusterList` shows these members, one as id 0 and the others as their number plus one."""
        shown: dict[int, int] = {}

        def is_shown() -> bool:
            rows = re.findall(r"RaftCluster +RaftNode00 +(\S+) +\S+:(\d+) ", self.mqadmin("clusterList"))
            shown.clear()
            shown.update({int(id): PORTS.index(int(port)) for id, port in rows})
            assert all(id in (0, member + 1) for id, member in shown.items()), rows
            return 0 in shown and sorted(shown.values()) == sorted(members)

        until(f"clusterList shows a master among {members}", is_shown)
        return shown[0]

    def switch(self, signal: str) -> None:
        """Stops the master, and restarts it after another one is elected."""
        old = self.master({0, 1, 2})
        conf = f"conf/dledger/broker-n{old}.conf"
        self.kill(conf, signal)
        self.master({0, 1, 2} - {old})
        booted(self.sh("bin/mqbroker", "-c", conf))


@pytest.mark.interop
@pytest.mark.job(cores=0.3, minutes=3, needs=["binary", "kits"], has_long_form=True)
def test_dledger(job: Job) -> None:
    """The failover guide works, and Java, Go and C++ clients lose nothing in four switches. Long form: ten."""
    guide = Guide(job)
    guide.master({0, 1, 2})
    programs = {
        "java": [*java(job.directory), "Switches"],
        "go": [GO / "Switches"],
        "cpp": [PYTHON, INTEROP / "programs/python/switches.py"],
    }

    def is_created(topic: str, queues: int) -> bool:
        return "success" in guide.mqadmin(f"updateTopic -c RaftCluster -t {topic} -r {queues} -w {queues}")

    for name in programs:
        until("a topic is created", partial(is_created, name, 2))
        until("a topic is created", partial(is_created, f"{name}_ordered", 1))
    until("a topic is created", partial(is_created, "cpp_retried", 2))
    clients = [job.start(name, *program, NAMESRV, name, f"{name}_ordered") for name, program in programs.items()]
    wait_for_more(clients, "got")
    for number in range(1, SWITCHES + 1):
        guide.switch("TERM" if number % 4 == 0 else "KILL")
        wait_for_more(clients, "sent")
        # Go and C++ consumers take up to 30 s to find a master.
        if number % 2 == 0:
            wait_for_more(clients, "got")
    for client, sent in [(client, reported(client, "sent")) for client in clients]:
        check_all_received(job, client, sent)

    job.succeeds(guide.sh("bin/dledger/fast-try.sh", "stop"))
    job.check(not guide.pids("raptormq (broker|namesrv)"), Failure("fast-try.sh stop has left a server running"))
    for member in range(3):
        job.succeeds(job.start("store-check", RAPTORMQ, "store", "check", guide.home / f"rmqstore/node0{member}"))
