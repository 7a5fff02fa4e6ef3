"""A machine for container engines, inside a job: Docker and the kubelet change nothing outside it.

It shares the job's network. Its control groups lie below the caller's, so the caller's limits still apply.
"""

import os
import shutil
import uuid
from pathlib import Path
from typing import Self

from runner import Word
from runner.control_groups import CGROUPS, create_group, own_groups, remove_group
from runner.job import Job
from runner.kits import ENGINES
from runner.machine import ADDRESS, Process, pid_in_job, until

HOSTNAME = "node"

JOIN_GROUPS = 'while [ "$1" != -- ]; do echo $$ > "$1/cgroup.procs"; shift; done; shift; exec "$@"'
# Takes the directory for the host's files, and the cgroup hierarchies. This shell stays process 1, and collects orphans.
BOOT = f"""
state=$1
shift
mount -t sysfs sysfs /sys
mount -t tmpfs -o mode=755 tmpfs {CGROUPS}
for controllers; do
  mount --mkdir -t cgroup -o "${{controllers/#name=/none,name=}}" cgroup "{CGROUPS}/${{controllers#name=}}"
done

# The engines and the network plugins have fixed paths in these directories.
mount -t tmpfs tmpfs /run
for path in /etc /opt /usr/libexec /var/lib /var/log; do
  mkdir -p "$state/upper$path" "$state/work$path"
  mount -t overlay -o "lowerdir=$path,upperdir=$state/upper$path,workdir=$state/work$path,volatile" overlay "$path"
done
# The overlays of containers cannot be kept in another overlay.
for engine in containerd docker kubelet; do
  mkdir -p "$state/$engine"
  mount --mkdir --bind "$state/$engine" "/var/lib/$engine"
done

# No namespace covers these settings. The kubelet insists on its own values, so it gets copies.
for directory in fs kernel vm; do
  mount --bind -o ro "/proc/sys/$directory" "/proc/sys/$directory"
done
for setting in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_max{{keys,bytes}}; do
  cat "/proc/sys/$setting" > "/run/${{setting##*/}}"
  mount --bind "/run/${{setting##*/}}" "/proc/sys/$setting"
done
mount --make-rshared /

hostname {HOSTNAME}
rm -f /etc/hosts /etc/resolv.conf
printf '127.0.0.1 localhost\\n{ADDRESS} {HOSTNAME}\\n' > /etc/hosts
echo 'nameserver {ADDRESS}' > /etc/resolv.conf
echo ready
sleep infinity
exit
"""


def check_machine() -> None:
    """Raises an error that says what this machine lacks for containers."""
    advice = "Run the other jobs with --only, or use a virtual machine"
    if "memory" not in own_groups():
        raise OSError(f"the jobs with containers need cgroup v1. {advice} that is booted with systemd.unified_cgroup_hierarchy=0")
    if not os.access(CGROUPS / "memory", os.W_OK):
        raise OSError(f"the jobs with containers must create control groups, but {CGROUPS} is read-only. {advice}")


class ContainerHost:
    """Runs during the `with` block. Everything that was started on it ends with it."""

    def __init__(self, job: Job) -> None:
        check_machine()
        self.job = job
        self.env: dict[str, Word] = {"PATH": f"{ENGINES}/bin:{job.env['PATH']}"}
        self._state = job.directory / "host"
        self._groups = {controllers: parent / f"raptormq-ci-{uuid.uuid4()}" for controllers, parent in own_groups().items()}

    def __enter__(self) -> Self:
        for group in self._groups.values():
            create_group(group)

        namespaces = ["--mount", "--pid", "--ipc", "--uts", "--cgroup"]
        unshare = ["unshare", *namespaces, "--fork", "--kill-child", "--mount-proc"]
        boot: list[Word] = ["bash", "-ec", BOOT, "bash", self._state, *self._groups]
        self._process = self.job.start("host", *self._join_groups(), *unshare, *boot)
        until("the host has booted", lambda: self._process.status is not None or "ready" in self._process.output)
        if self._process.status is not None:
            self._remove_groups()
            raise OSError(f"this machine cannot run containers: {self._process.ending()}")

        self._init = self._process.nested_init()
        self._enter = [*self._join_groups(), "nsenter", f"--target={pid_in_job(self._init)}", *namespaces]
        return self

    def __exit__(self, *_: object) -> None:
        self._init.kill()
        self._process.wait()
        self._remove_groups()
        shutil.rmtree(self._state)

    def start(self, name: str, *command: Word, directory: Path | None = None) -> Process:
        """Starts a command, by default in the job's directory."""
        return self.job.start(name, *self._enter, "env", "-C", directory or self.job.directory, *command, **self.env)

    def run(self, name: str, *command: Word, directory: Path | None = None) -> Process:
        return self.start(name, *command, directory=directory).wait()

    def output(self, *command: Word, directory: Path | None = None) -> str:
        """Runs a command that must succeed."""
        process = self.run(Path(str(command[0])).name, *command, directory=directory)
        assert process.status == 0, f"{' '.join(map(str, command))}\n{process.ending()}"
        return process.output

    def _remove_groups(self) -> None:
        for group in self._groups.values():
            remove_group(group)

    def _join_groups(self) -> list[Word]:
        return ["sh", "-ec", JOIN_GROUPS, "sh", *self._groups.values(), "--"]
