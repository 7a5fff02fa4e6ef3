"""A Docker engine on a `ContainerHost`."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from runner import Word
from runner.container import Container
from runner.container_host import ContainerHost
from runner.job import Job
from runner.kits import ENGINES
from runner.machine import Process, until

# A pull fails at once.
CLOSED_PORT = "http://127.0.0.1:9"
LOG_DIRECTORIES = ["/home/rocketmq/logs", "/root/logs"]


@contextmanager
def running_docker(job: Job, settings: dict[str, object] | None = None) -> Iterator["Docker"]:
    """`settings` are those of daemon.json."""
    with ContainerHost(job) as host:
        docker = Docker(host, settings or {})
        try:
            yield docker
        finally:
            docker.remove_containers()


class Docker:
    def __init__(self, host: ContainerHost, settings: dict[str, object]) -> None:
        self.host = host
        config = host.job.directory / "daemon.json"
        config.write_text(json.dumps({"proxies": {"https-proxy": CLOSED_PORT}, **settings}))
        plugins = host.job.directory / ".docker/cli-plugins"
        plugins.parent.mkdir()
        plugins.symlink_to(ENGINES / "debian/usr/libexec/docker/cli-plugins")

        # The job's other programs can reach this socket too.
        self.address = f"unix://{host.job.directory}/docker.sock"
        host.env["DOCKER_HOST"] = self.address
        daemon = host.start("dockerd", "dockerd", "--config-file", config, "--host", self.address)
        until("Docker responds", lambda: daemon.status is not None or host.run("docker", "docker", "version").status == 0)
        assert daemon.status is None, daemon.ending()

    def __call__(self, *words: Word, directory: Path | None = None) -> str:
        """Runs a `docker` command that must succeed."""
        return self.host.output("docker", *words, directory=directory)

    def run(self, name: str, *words: Word) -> "DockerContainer":
        """`docker run`, in the background."""
        self("create", "--name", name, *words)
        container = DockerContainer(self, name, self.host.start(name, "docker", "start", "--attach", name))

        def has_started() -> bool:
            return container.process.status is not None or container.inspect()["State"]["Status"] != "created"

        until(f"{name} has started", has_started)
        return container

    def container(self, name: str) -> "DockerContainer":
        """A container that another command has started."""
        return DockerContainer(self, name, self.host.start(name, "docker", "logs", "--follow", name))

    def remove_containers(self) -> None:
        """Keeps their logs where the job looks for errors."""
        for name in self("ps", "--all", "--format", "{{.Names}}").split():
            self.remove(name)

    def remove(self, name: str) -> None:
        logs = self.host.job.directory / f"ours-{name}"
        logs.mkdir(exist_ok=True)
        for directory in LOG_DIRECTORIES:
            self.host.run("docker", "docker", "cp", f"{name}:{directory}", logs)
        self("rm", "--force", name)


class DockerContainer(Container):
    def __init__(self, docker: Docker, name: str, process: Process) -> None:
        super().__init__(name, process)
        self.docker = docker

    def spawn(self, line: str) -> Process:
        return self.docker.host.start(f"{self.name}-exec", "docker", "exec", self.name, "bash", "-ec", line)

    def inspect(self) -> dict[str, Any]:
        [description] = json.loads(self.docker("container", "inspect", self.name))
        return dict(description)

    def address(self) -> str:
        [network] = self.inspect()["NetworkSettings"]["Networks"].values()
        return str(network["IPAddress"])

    def network(self) -> list[Word]:
        """The prefix for a program of the host that runs in this container's network."""
        return ["nsenter", f"--net=/proc/{self.inspect()['State']['Pid']}/ns/net"]

    def becomes_healthy(self) -> None:
        until(f"Docker reports {self.name} as healthy", lambda: self.inspect()["State"]["Health"]["Status"] == "healthy")

    def stop(self) -> None:
        """Stops the container, which must exit with status 0."""
        self.docker("stop", "--time", 60, self.name)
        assert self.ended() == 0, self.process.ending()

    def kill(self) -> None:
        self.docker("kill", self.name)
        self.ended()

    def ended(self) -> int:
        """Waits for the exit status."""
        until(f"{self.name} ends", lambda: self.process.status is not None)
        return int(self.docker("wait", self.name))
