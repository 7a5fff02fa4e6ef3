"""Runs the small form of bench/scale."""

import re

import pytest
from runner.result import Failure

CONSOLE_RPC_TIMEOUT = re.compile(r"console pages: .* timed out after \d+ ms")


@pytest.mark.job(cores=0.7, minutes=3, needs=["binary"])
def test_scale(job):
    """Every message arrives after a failover, crashes and retention, and no step's bytes grow more than recorded."""
    run = job.run("scale", "bench/scale", "small")
    failures = re.findall(r"^FAIL (.*)", run.output, re.MULTILINE)
    has_only_timeouts = bool(failures) and all(CONSOLE_RPC_TIMEOUT.search(failure) for failure in failures)
    job.check(run.status == 0, Failure(run.ending(), is_final=not has_only_timeouts))
