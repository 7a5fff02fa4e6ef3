"""Builds the container image of the binary under test, and unpacks it with tools that are not ours."""

import json

from runner import CACHE, RAPTORMQ, Word
from runner.job import Job


class UnpackedImage:
    def __init__(self, job: Job, gzip_level: int) -> None:
        self.job, self.archive, self.directory = job, job.directory / "image.tar", job.directory / "bundle"
        self.build: list[Word] = ["distribution/docker/build-image.py", "--system", CACHE / "image/system", "--gzip", gzip_level]
        layout = job.directory / "layout"
        layout.mkdir()
        self.tool(*self.build, RAPTORMQ, self.archive)
        self.tool("tar", "-C", layout, "-xf", self.archive)
        self.tool("umoci", "raw", "unpack", "--image", f"{layout}:raptormq:latest", self.directory)
        self.config = json.loads(self.tool("skopeo", "inspect", "--config", "--raw", f"docker-archive:{self.archive}"))["config"]

    def tool(self, *command: Word) -> str:
        process = self.job.run("tool", *command)
        assert process.status == 0, process.ending()
        return process.output
