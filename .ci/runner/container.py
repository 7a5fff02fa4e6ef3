"""Containers without an engine: each has its own root directory, processes and host name, in the job's network or its own."""

import shlex
from dataclasses import dataclass
from pathlib import Path

import psutil

from runner import Word
from runner.bridge import inside
from runner.job import Job
from runner.machine import Process, until

# A container's writes go to `upper`, so the image's directory is not modified.
ROOT_MOUNTS = """
overlay() { mkdir -p "upper/$2" "work/$2" "root/$3"
  mount -t overlay -o "lowerdir=$1,upperdir=upper/$2,workdir=work/$2,volatile" none "root/$3"; }
volume() { if [ -d "$1" ]; then mkdir -p "root$2"; else mkdir -p "root${2%/*}"; touch "root$2"; fi
  mount --bind "$1" "root$2"; }
umask 022
cd "$1"
overlay "$2" root .
hostname "$3"
printf '127.0.0.1 localhost\\n192.0.2.9 rmqnamesrv rmqbroker %s\\n' "$3" > root/etc/hosts
shift 3
mount -t proc none root/proc
mount --bind -o ro root/proc/sys root/proc/sys
mount -t tmpfs -o mode=755 none root/dev
cp -a /dev/null /dev/zero /dev/random /dev/urandom /dev/fd /dev/stdin /dev/stdout /dev/stderr root/dev
"""
SWITCH = """
cd root
mount --no-mtab --move . /
exec unshare --root=. "$@"
"""


@dataclass
class Root:
    """A root directory, and the user, directory and environment for commands in it."""

    directory: Path
    uid: int
    workdir: str
    env: list[str]
    # A namespace of `Bridge`; empty for the job's network.
    network: str = ""


class Container:
    def __init__(self, job: Job, name: str, root: Root, command: list[str], setup: str) -> None:
        """Starts `command` as PID 1, after the shell commands in `setup`, which may call `overlay` and `volume`."""
        self.job, self.name = job, name
        directory = job.directory / f"ours-{name}"
        directory.mkdir()
        self._as_user = [f"-S{root.uid}", f"-G{root.uid}", "/usr/bin/env", "-i", *root.env]
        self._workdir = root.workdir
        unshare = [*inside(root.network), "unshare", "--mount", "--pid", "--uts", "--ipc", "--fork", "--kill-child"]
        script: list[Word] = ["sh", "-ec", ROOT_MOUNTS + setup + SWITCH, "sh", directory, root.directory, name]
        announce = ["/bin/sh", "-c", 'echo entered; exec "$@"', "sh"]
        self.process = job.start(name, *unshare, *script, f"--wd={root.workdir}", *self._as_user, *announce, *command)
        self.prints("entered")

    def prints(self, text: str) -> "Container":
        until(f"{self.name} prints {text}", lambda: self.process.status is not None or text in self.process.output)
        assert text in self.process.output, self.process.ending()
        return self

    def spawn(self, line: str) -> Process:
        """Like `docker exec --detach NAME bash -c LINE`."""
        status = Path(f"/proc/{self._init().pid}/status").read_text()
        pid_in_job = status.partition("NSpid:")[2].splitlines()[0].split()[-2]
        enter = ["nsenter", f"--target={pid_in_job}", "--mount", "--pid", "--uts", "--net", "--root", *self._as_user]
        return self.job.start(f"{self.name}-exec", *enter, "/bin/bash", "-ec", f"cd {shlex.quote(self._workdir)}\n{line}")

    def exec(self, line: str) -> Process:
        """Like `docker exec NAME bash -c LINE`."""
        process = self.spawn(line)
        until(f"{line} ends", lambda: process.status is not None)
        return process

    def sh(self, line: str) -> str:
        """Runs a command that must succeed and returns its output."""
        process = self.exec(line)
        assert process.status == 0, f"{line}\n{process.ending()}"
        return process.output

    def eventually(self, line: str) -> None:
        until(f"in {self.name}: {line}", lambda: self.exec(line).status == 0)

    def terminate(self) -> None:
        """Sends SIGTERM only to PID 1, as an engine does."""
        self._init().terminate()

    def stop(self) -> None:
        """Like `docker stop`."""
        self.terminate()
        assert self.ended() == 0, self.process.ending()

    def kill(self) -> None:
        self._init().kill()
        self.ended()

    def ended(self) -> int | None:
        until(f"{self.name} ends", lambda: self.process.status is not None)
        return self.process.status

    def _init(self) -> psutil.Process:
        assert self.process.status is None, self.process.ending()
        return psutil.Process(self.process.nsenter.pid).children()[0].children()[0]
