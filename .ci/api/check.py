#!/usr/bin/env python3
"""Checks that programs written against the released versions still compile against this working tree.

For each release, it type-checks the API recorded in VERSION.rs and the release's own tests, examples and benchmarks.
They are added to a copy of this workspace, so that dependencies get the same features as in `cargo clippy --workspace
--all-targets` and are not compiled again if the target directory is the same.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
Table = dict[str, Any]


def read_toml(path: Path) -> Table:
    return tomllib.loads(path.read_text())


def inline(table: Table) -> str:
    return "{ " + ", ".join(f"{key} = {json.dumps(value)}" for key, value in table.items()) + " }"


@dataclass
class Release:
    version: str
    # Where its sources are unpacked.
    root: Path

    def unpack(self, recording: Path) -> list[Path]:
        """Returns the directories of the packages that depend on the working tree's crates. The recorded API is the last."""
        commit = re.findall(r"commit (\w+)\.", recording.read_text())[0]
        self.root.mkdir(parents=True)
        archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
        subprocess.run(["tar", "-x"], input=archive, cwd=self.root, check=True)
        shared = read_toml(self.root / "Cargo.toml")["workspace"]["dependencies"]
        (self.root / "Cargo.toml").unlink()
        # The fuzz targets compile private modules of the release's proxy.
        (self.root / "crates/testkit/tests/fuzz.rs").unlink(missing_ok=True)
        # The binary's tests start it as a process and do not depend on the Rust API.
        crates = [path for path in sorted(self.root.glob("crates/*")) if (path / "src/lib.rs").exists()]
        everything: Table = {}
        packages = []
        for crate in crates:
            manifest = read_toml(crate / "Cargo.toml")
            dependencies: Table = {manifest["package"]["name"]: {}}
            for name, declared in (manifest.get("dependencies", {}) | manifest.get("dev-dependencies", {})).items():
                inherited = shared[name] if isinstance(shared[name], dict) else {"version": shared[name]}
                dependencies[name] = inherited | {"features": inherited.get("features", []) + declared.get("features", [])}
            everything |= dependencies
            patterns = [f"{kind}/{name}" for kind in ["tests", "examples", "benches"] for name in ["*.rs", "*/main.rs"]]
            if programs := [path for pattern in patterns for path in sorted(crate.glob(pattern))]:
                # The test kit is not part of the API, so the release's tests keep the release's copy.
                if crate.name != "testkit":
                    shutil.rmtree(crate / "src")
                packages.append(self.write_package(crate, programs, dependencies))
        surface = self.root / "api"
        surface.mkdir()
        everything.pop("raptormq-testkit")
        everything.pop("raptormq-wait", None)
        return [*packages, self.write_package(surface, [Path(shutil.copy2(recording, surface))], everything)]

    def package_name(self, directory_name: str) -> str:
        return f"released-{self.version.replace('.', '-')}-{directory_name}"

    def write_package(self, directory: Path, programs: list[Path], dependencies: Table) -> Path:
        lines = ["[package]", f'name = "{self.package_name(directory.name)}"', 'edition = "2024"', "build = false"]
        lines += ["autotests = false", "autoexamples = false", "autobenches = false"]
        lines += ["[lints.rust]", 'warnings = "allow"']
        if directory.name == "testkit":
            lines += ["[lib]", 'name = "raptormq_testkit"']
        for program in programs:
            path = str(program.relative_to(directory))
            lines += ["[[test]]", f'name = "released_{re.sub(r"[/.]", "_", path)}"', f'path = "{path}"']
        lines.append("[dependencies]")
        sources = "".join(path.read_text() for path in directory.rglob("*.rs"))
        for name, declared in dependencies.items():
            if name == "raptormq-testkit":
                if directory.name != "testkit":
                    lines.append(f"{name} = " + inline({"path": "../testkit", "package": self.package_name("testkit")}))
            elif name.startswith("raptormq-"):
                lines.append(f"{name}.workspace = true")
            elif re.search(rf"\b{name.replace('md-5', 'md5').replace('-', '_')}::", sources):
                lines.append(f"{name} = {inline(declared)}")
        (directory / "Cargo.toml").write_text("\n".join(lines) + "\n")
        return directory


def create_workspace(workspace: Path, is_short: bool) -> None:
    shutil.rmtree(workspace, ignore_errors=True)
    workspace.mkdir(parents=True)
    for path in ROOT.iterdir():
        if path.name not in ("Cargo.toml", "Cargo.lock", "target", ".git"):
            (workspace / path.name).symlink_to(path)
    members = []
    recordings = sorted(HERE.glob("*.rs"), key=lambda path: [int(number) for number in path.stem.split(".")])
    for recording in recordings:
        packages = Release(recording.stem, workspace / "released" / recording.stem).unpack(recording)
        members += packages[-1:] if is_short and recording != recordings[-1] else packages
    added = "".join(f'"{member.relative_to(workspace)}", ' for member in members)
    (workspace / "Cargo.toml").write_text((ROOT / "Cargo.toml").read_text().replace("\nmembers = [", f"\nmembers = [{added}"))
    shutil.copy(ROOT / "Cargo.lock", workspace)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    default_target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    parser.add_argument("--target-dir", type=Path, default=default_target, metavar="DIR", help="default: %(default)s")
    parser.add_argument("--fetch", action="store_true", help="only download the dependencies of the releases' tests")
    parser.add_argument("--short", action="store_true", help="check each recorded API, but only the last release's tests")
    options = parser.parse_args()
    target = options.target_dir.resolve()
    workspace = target / "released-api"
    create_workspace(workspace, options.short)
    check = ["check", "--workspace", "--test=released_*", "--keep-going", "--message-format=short", f"--target-dir={target}"]
    command = ["fetch", "--target=host-tuple"] if options.fetch else check
    sys.exit(subprocess.call(["cargo", *command, "--quiet"], cwd=workspace))


if __name__ == "__main__":
    main()
