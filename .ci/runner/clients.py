"""Runs the cases of the unmodified clients in interop/clients."""

from dataclasses import replace

from runner import CACHE, INTEROP, Word
from runner.cluster import NAMESRV, Cluster
from runner.job import client_failure
from runner.kits import GO, JAVA_CLIENTS, PYTHON, java
from runner.result import Failure

JAVA = (
    "normal oneway async batch tag sql big litepull assign broadcast share offsets flow orderly orderlyretry delay txn retry dlq "
    "timer reqreply query trace admin"
)
# The cases of each kit, except those for features that its client lacks.
CASES = {
    **{f"java-{version}": JAVA if version.startswith("4.") else f"{JAVA} recall pop" for version in JAVA_CLIENTS},
    "java-5.5.0": f"{JAVA} recall pop priority",
    "go": "normal oneway async batch tag sql big pull broadcast orderly delay timer txn retry reqreply admin",
    "python": "normal oneway async tag big pull broadcast share orderly delay retry",
    "node": "normal tag sql big broadcast share delay retry",
}


def run(cluster: Cluster, kit: str, cases: str, server: str = NAMESRV, **env: Word) -> None:
    job = cluster.job
    programs: dict[str, list[Word]] = {
        "go": [GO / "main"],
        "python": [PYTHON, INTEROP / "clients/python/kit.py"],
        "node": ["node", CACHE / "node/kit.js"],
    }
    program = programs.get(kit, [*java(job.directory, kit), "kit.Kit"])

    def judge(reason: str) -> Failure:
        return replace(client_failure(reason), case=reason.split()[0])

    if chosen := [case for case in cases.split() if case in job.cases or not job.cases]:
        job.count(job.start(kit, *program, "--namesrv", server, "--case", ",".join(chosen), **env), judge)
