"""A container without an engine, for an installed system: it has its own root directory, processes and host name."""

import shlex
from dataclasses import dataclass
from pathlib import Path

from runner import Word
from runner.container import Container
from runner.job import Job
from runner.machine import ADDRESS, Process, pid_in_job, until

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
printf '127.0.0.1 localhost\\n%s %s\\n' "$4" "$3" > root/etc/hosts
shift 4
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


class UnsharedContainer(Container):
    def __init__(self, job: Job, name: str, root: Root, command: list[str], setup: str) -> None:
        """Starts `command` as PID 1, after the shell commands in `setup`, which may call `overlay` and `volume`."""
        self.job = job
        directory = job.directory / f"ours-{name}"
        directory.mkdir()
        self._as_user = [f"-S{root.uid}", f"-G{root.uid}", "/usr/bin/env", "-i", *root.env]
        self._workdir = root.workdir
        unshare = ["unshare", "--mount", "--pid", "--uts", "--ipc", "--fork", "--kill-child"]
        script: list[Word] = ["sh", "-ec", ROOT_MOUNTS + setup + SWITCH, "sh", directory, root.directory, name, ADDRESS]
        announce = ["/bin/sh", "-c", 'echo entered; exec "$@"', "sh"]
        process = job.start(name, *unshare, *script, f"--wd={root.workdir}", *self._as_user, *announce, *command)
        super().__init__(name, process)
        self.prints("entered")

    def spawn(self, line: str) -> Process:
        init_pid = pid_in_job(self.process.nested_init())
        enter = ["nsenter", f"--target={init_pid}", "--mount", "--pid", "--uts", "--net", "--root", *self._as_user]
        return self.job.start(f"{self.name}-exec", *enter, "/bin/bash", "-ec", f"cd {shlex.quote(self._workdir)}\n{line}")

    def kill(self) -> None:
        self.process.nested_init().kill()
        until(f"{self.name} ends", lambda: self.process.status is not None)
