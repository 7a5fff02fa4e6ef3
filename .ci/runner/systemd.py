"""A system to install packages on: this machine's /usr under an overlay, a new /etc and /var, systemd as PID 1."""

import shlex
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from runner.container import Container
from runner.job import Job
from runner.unshared import Root, UnsharedContainer

FILES = """
mkdir "$1"; cd "$1"
mkdir -p dev etc/default etc/systemd/system/service.d proc root run sys var/log var/lib/dpkg/info var/lib/dpkg/updates
mkdir -m 1777 tmp var/tmp
ln -s usr/bin usr/sbin usr/lib usr/lib64 .
cp -a /etc/alternatives /etc/os-release etc
echo root:x:0:0::/root:/bin/sh > etc/passwd
echo root:x:0: > etc/group
systemd-id128 new > etc/machine-id
dpkg-query --status libc6 libgcc-s1 systemd > var/lib/dpkg/status
cd etc/systemd/system
for target in sysinit basic multi-user; do printf '[Unit]\\nAllowIsolate=true\\n' > $target.target; done
printf '[Service]\\nStandardOutput=append:/var/log/units.log\\n' > service.d/without-journal.conf
"""
# systemd sees none of this machine's units and devices, and only a new control group under the job's.
MOUNTS = """
overlay /usr usr usr
for empty in run sys usr/lib/systemd/system usr/lib/systemd/system-generators; do
  mount -t tmpfs -o mode=755 none root/$empty
done
mkdir -p root/sys/fs/cgroup
"""
BOOT = """
mount -t cgroup2 none /sys/fs/cgroup
exec setpriv --bounding-set=-sys_module,-sys_time,-sys_boot,-sys_rawio /usr/lib/systemd/systemd --unit=multi-user.target
"""


@contextmanager
def booted(job: Job, name: str, packages: Path) -> Iterator[Container]:
    """Boots the system, with the directory `packages` mounted at /packages."""
    root = Root(job.directory / name, 0, "/packages", ["PATH=/usr/bin:/usr/sbin", "HOME=/root", "container=raptormq-ci"])
    job.succeeds(job.start("system", "sh", "-ec", FILES, "sh", root.directory))
    groups = job.directory / f"{name}-cgroup"
    group = groups / f"raptormq-ci-{uuid.uuid4()}"
    job.succeeds(job.start("cgroup", "unshare", "--cgroup", "mount", "--mkdir", "-t", "cgroup2", "none", groups))
    own = shlex.quote(str(group))
    setup = f"{MOUNTS}volume {shlex.quote(str(packages))} /packages; mkdir {own}; echo 0 > {own}/cgroup.procs"
    system = UnsharedContainer(job, name, root, ["unshare", "--cgroup", "sh", "-ec", BOOT], setup)
    try:
        system.eventually("systemctl is-system-running")
        yield system
    finally:
        if system.process.status is None:
            system.kill()
        job.run("cgroup", "find", group, "-type", "d", "-delete")
