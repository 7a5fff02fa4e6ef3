"""The groups of cgroup v1 that jobs create below the runner's own."""

import os
from pathlib import Path

from runner.machine import until

CGROUPS = Path("/sys/fs/cgroup")


def own_groups() -> dict[str, Path]:
    """This process's control group in each hierarchy of cgroup v1."""
    groups = {}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers:
            groups[controllers] = CGROUPS / controllers.removeprefix("name=") / path.lstrip("/")
    return groups


def create_group(group: Path) -> None:
    group.mkdir()

    # A cpuset accepts no process without these.
    for name in ["cpuset.cpus", "cpuset.mems"]:
        if (group / name).exists():
            (group / name).write_text((group.parent / name).read_text())


def remove_group(group: Path) -> None:
    """Removes the group and those below it, once their processes have ended."""

    def try_to_remove() -> bool:
        try:
            for directory, _, _ in os.walk(group, topdown=False):
                os.rmdir(directory)
        except OSError:
            return False
        return True

    until(f"{group} is empty", try_to_remove)
