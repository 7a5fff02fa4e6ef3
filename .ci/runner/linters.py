"""Installs cargo-deny, actionlint and lychee, and downloads the crates that the release checks read."""

import shutil
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from runner import CACHE, ENDS_WITH_CALLER, ROOT, TARGET

RETRY_DELAYS_S = [5, 20]
# The checks share this directory with the clippy job, which has already compiled their dependencies.
CHECK_TARGET = TARGET / "clippy"


@dataclass
class Linter:
    name: str
    version: str
    # Compiles it into $1/bin, where micromamba cannot install a prebuilt binary.
    from_source: str

    @property
    def path(self) -> Path:
        return CACHE / f"{self.name}-{self.version}/bin/{self.name}"

    def install(self, log: Path) -> None:
        prefix = self.path.parents[1]
        if (prefix / "installed").exists():
            return
        prebuilt = f'micromamba create -q -y -p "$1" -c conda-forge {self.name}={self.version}'
        script = prebuilt if shutil.which("micromamba") else self.from_source.format(version=self.version)
        download(["sh", "-ec", f'rm -rf "$1"; {script}', "sh", str(prefix)], log)
        (prefix / "installed").touch()


CARGO_DENY = Linter("cargo-deny", "0.19.0", 'cargo install cargo-deny@{version} --locked --debug --root "$1" --target-dir "$1/t"')
ACTIONLINT = Linter("actionlint", "1.7.12", 'GOBIN="$1/bin" go install github.com/rhysd/actionlint/cmd/actionlint@v{version}')
LYCHEE = Linter("lychee", "0.23.0", 'cargo install lychee@{version} --locked --debug --root "$1" --target-dir "$1/t"')


def install(logs: Path) -> None:
    for linter in [CARGO_DENY, ACTIONLINT, LYCHEE]:
        linter.install(logs / f"{linter.name}.out")
    # cargo-deny and the license list read the manifests of other platforms' dependencies too.
    download(["cargo", "fetch", "--locked"], logs / "fetch.out")


def download(command: list[str], log: Path) -> None:
    """Runs a command outside the job's network namespace, with three attempts."""
    for delay_s in [0, *RETRY_DELAYS_S]:
        time.sleep(delay_s)
        with open(log, "w") as output:
            if subprocess.call([*ENDS_WITH_CALLER, *command], cwd=ROOT, stdout=output, stderr=output) == 0:
                return
    raise AssertionError(f"{log.stem} failed three times:\n{log.read_text()[-2000:]}")
