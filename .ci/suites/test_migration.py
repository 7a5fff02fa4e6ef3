"""Older releases of RocketMQ."""

import pytest
from runner import kits
from runner.job import Job


# Maven does not lock its repository, so this waits for the other kits.
@pytest.mark.job(cores=1, minutes=2, needs=["kits"], stage="build")
def test_older_kits(job: Job) -> None:
    """Downloads the older releases of RocketMQ, and Java 8 with micromamba."""
    kits.install(job.directory, kits.OLDER_RECIPES)
    job.result.passed += 1
