"""Runs the small form of bench/scale."""

import pytest


@pytest.mark.job(cores=0.7, minutes=3, needs=["binary"])
def test_scale(job):
    """Every message arrives after a failover, crashes and retention, and no step's bytes grow more than recorded."""
    job.succeeds(job.start("scale", "bench/scale", "small"))
