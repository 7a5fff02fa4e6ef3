"""Builds the container image of a binary, without an engine."""

from pathlib import Path

from runner import CACHE, RAPTORMQ, Word
from runner.job import Job

BUILD: list[Word] = ["distribution/docker/build-image.py", "--system", CACHE / "image/system"]


def build_image(job: Job, *options: Word, binary: Word = RAPTORMQ, name: str = "image") -> Path:
    """Returns the archive."""
    archive = job.directory / f"{name}.tar"
    build = job.run("build-image", *BUILD, *options, binary, archive)
    assert build.status == 0, build.ending()
    return archive
