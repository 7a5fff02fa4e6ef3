"""An installation with the shipped files, and the ledger of the `Switches` clients, for jobs that follow a failover guide."""

import re

from runner import RAPTORMQ
from runner.job import Job
from runner.machine import Process, until, until_delivered
from runner.result import Failure

NAMESRV = "127.0.0.1:9876"


class Installation:
    def __init__(self, job: Job) -> None:
        self.job, self.home = job, job.directory / "ours"
        job.succeeds(job.start("dist", RAPTORMQ, "dist", self.home))

    def sh(self, script: str, *words: str) -> Process:
        return self.job.start(script.split("/")[-1], "env", "-C", self.home, "sh", script, *words, HOME=self.home)

    def mqadmin(self, words: str) -> str:
        return self.job.run("mqadmin", RAPTORMQ, "mqadmin", *words.split(), "-n", NAMESRV).output

    def pids(self, pattern: str) -> list[str]:
        return self.job.run("pgrep", "pgrep", "-f", pattern).output.split()

    def kill(self, conf: str, signal: str) -> None:
        """Signals the server that was started with this file, and waits for its exit."""
        (pid,) = self.pids(conf)
        self.job.run("kill", "sh", "-c", f"kill -{signal} {pid} && tail --pid={pid} -s 0.2 -f /dev/null")


def reported(client: Process, word: str) -> list[str]:
    assert client.status is None, client.ending()
    return re.findall(rf"^{word} (\w+ \d+)\n", client.output, re.MULTILINE)


def wait_for_more(clients: list[Process], word: str) -> None:
    """Waits until each client has reported more messages as `sent`, or as `got`."""
    before = [len(reported(client, word)) for client in clients]
    wait = until_delivered if word == "got" else until
    wait(f"all have {word} more", lambda: all(len(reported(one, word)) > n + 7 for one, n in zip(clients, before, strict=True)))


def retries_dropped(job: Job, client: Process) -> int:
    """The C++ client commits the offset of a message that it could not send back, and logs a line for each."""
    logs = job.directory.glob("logs/rocketmq-cpp/*") if client.log.stem.endswith("cpp") else []
    return sum(log.read_bytes().count(b"[sendMessageBack:") for log in logs)


def check_all_received(job: Job, client: Process, sent: list[str]) -> None:
    def missing() -> set[str]:
        bodies = {body for body in sent if "rolledback" not in body} - set(reported(client, "got"))
        retried = {body for body in bodies if body.startswith("retried")}
        return bodies - retried if len(retried) <= retries_dropped(job, client) else bodies

    name = client.log.stem
    try:
        until(f"{name} has received all messages", lambda: not missing())
    finally:
        job.check(not missing(), Failure(f"{name}: acknowledged and not consumed: {sorted(missing())[:10]}"))
    got = list(dict.fromkeys(reported(client, "got")))
    job.check(not any("rolledback" in body for body in got), Failure(f"{name}: received a message that was rolled back"))
    ordered = [int(body.split()[1]) for body in got if body.startswith("ordered")]
    job.check(ordered == sorted(ordered), Failure(f"{name}: out of order: {ordered}"))
