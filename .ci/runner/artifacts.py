"""Keeps compiled libraries in the cache, so that the next fresh clone on this machine need not compile them again.

Cargo still runs in every job, and compiles whatever is missing or was built with other settings.
"""

import hashlib
import os
import shutil
import subprocess
import time
import tomllib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from runner import CACHE, ROOT
from runner.job import Job

# Where Cargo keeps the files of a compilation unit. Each has the unit's hash in its name, after the last dash.
PARTS = [".fingerprint", "build", "deps"]
SETTINGS = ["Cargo.lock", "Cargo.toml", ".cargo/config.toml"]


class Artifacts:
    """The compiled files of some packages. They are valid while the files that match `inputs` stay the same."""

    def __init__(self, name: str, packages: set[str], inputs: list[str]) -> None:
        self._packages, self._inputs = packages, inputs
        self._cache = CACHE / "artifacts" / name
        self._stamp = self._cache / digest(inputs)

    def restore(self, directory: Path, modified_ns: int) -> None:
        if self._stamp.exists():
            copy_files((path for part in PARTS for path in (self._cache / part).iterdir()), directory, modified_ns)

    def save(self, directory: Path) -> None:
        """Saves nothing if an input has changed during the build."""
        if self._stamp.exists() or self._stamp.name != digest(self._inputs):
            return
        shutil.rmtree(self._cache, ignore_errors=True)
        units = [path.name.rpartition("-") for path in (directory / ".fingerprint").iterdir()]
        hashes = {unit_hash for package, _, unit_hash in units if package in self._packages}
        paths = [path for part in PARTS for path in (directory / part).iterdir()]
        copy_files((path for path in paths if path.name.rpartition("-")[2].partition(".")[0] in hashes), self._cache, 0)
        self._stamp.touch()


@contextmanager
def cached(job: Job, directory: Path, *kept: Artifacts) -> Iterator[None]:
    """Fills a missing directory of Cargo's, such as target/release, from the cache. Updates the cache if the job passes."""
    if not directory.exists():
        now_ns = time.time_ns()
        for artifacts in kept:
            artifacts.restore(directory, now_ns)
    yield
    if not job.result.failures:
        for artifacts in kept:
            artifacts.save(directory)


def dependencies(name: str) -> Artifacts:
    """The packages from the registry."""
    return Artifacts(name, {package["name"] for package in locked_packages() if "source" in package}, SETTINGS)


def own_libraries(name: str) -> Artifacts:
    """The libraries of crates/, as long as none of them has changed. The binary embeds the commit, so it is left out."""
    packages = {package["name"] for package in locked_packages() if package["name"].startswith("raptormq-")}
    return Artifacts(name, packages, [*SETTINGS, "crates", ":!crates/raptormq/", ":(exclude,glob)crates/*/tests/**"])


def locked_packages() -> list[dict[str, str]]:
    packages: list[dict[str, str]] = tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]
    return packages


def digest(pathspecs: list[str]) -> str:
    """Covers the compiler's version, and the names and contents of the files."""
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *pathspecs]
    total = hashlib.sha256(subprocess.check_output(["rustc", "-vV"], cwd=ROOT))
    for name in sorted(subprocess.check_output(listing, cwd=ROOT, text=True).split("\0")):
        if (ROOT / name).is_file():
            total.update(name.encode() + hashlib.sha256((ROOT / name).read_bytes()).digest())
    return total.hexdigest()


def copy_files(paths: Iterable[Path], directory: Path, modified_ns: int) -> None:
    """Cargo rebuilds a unit that is older than its sources or than a dependency, so all copies get the same time."""

    def copy(source: str | Path, target: str | Path) -> None:
        shutil.copy(source, target)
        os.utime(target, ns=(modified_ns, modified_ns))

    for part in PARTS:
        (directory / part).mkdir(parents=True, exist_ok=True)
    for path in paths:
        target = directory / path.parent.name / path.name
        if path.is_dir():
            shutil.copytree(path, target, copy_function=copy)
        else:
            copy(path, target)
