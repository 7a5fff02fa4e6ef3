#!/usr/bin/env python3
"""Checks that programs written against the released versions still compile against this working tree.

It type-checks the API recorded in released.rs, and each release's own tests, examples and benchmarks.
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

import released

ROOT = Path(__file__).resolve().parents[2]
Table = dict[str, Any]


def read_toml(path: Path) -> Table:
    return tomllib.loads(path.read_text())


def inline(table: Table) -> str:
    return "{ " + ", ".join(f"{key} = {json.dumps(value)}" for key, value in table.items()) + " }"


def workspace_dependencies(commit: str) -> dict[str, Table]:
    manifest = tomllib.loads(subprocess.check_output(["git", "show", f"{commit}:Cargo.toml"], cwd=ROOT, text=True))
    declared = manifest["workspace"]["dependencies"]
    return {name: value if isinstance(value, dict) else {"version": value} for name, value in declared.items()}


def write_recording_package(directory: Path) -> Path:
    directory.mkdir(parents=True)
    shutil.copy2(released.RECORDING, directory)
    lines = ["[package]", 'name = "released-api"', 'edition = "2024"']
    lines += ["[[test]]", 'name = "released_api"', f'path = "{released.RECORDING.name}"', "[dependencies]"]
    used = set(re.findall(r"(?<![:\w])(\w+)::", released.RECORDING.read_text()))
    *_, last_commit = released.commits().values()
    for name, declared in workspace_dependencies(last_commit).items():
        if name.replace("-", "_") in used:
            # An incompatible upgrade of a crate whose types are in the API must fail, so its version is the released one.
            # Its features come from the workspace's other members.
            foreign = {"version": declared["version"], "default-features": False}
            lines.append(f"{name} = " + inline({"workspace": True} if name.startswith("raptormq-") else foreign))
    (directory / "Cargo.toml").write_text("\n".join(lines) + "\n")
    return directory


@dataclass
class Release:
    version: str
    commit: str
    # Where its sources are unpacked.
    root: Path

    def unpack(self) -> list[Path]:
        """Returns the directories of the packages that depend on the working tree's crates."""
        self.root.mkdir(parents=True)
        archive = subprocess.check_output(["git", "archive", self.commit], cwd=ROOT)
        subprocess.run(["tar", "-x"], input=archive, cwd=self.root, check=True)
        shared = workspace_dependencies(self.commit)
        (self.root / "Cargo.toml").unlink()
        # The fuzz targets compile private modules of the release's proxy.
        (self.root / "crates/testkit/tests/fuzz.rs").unlink(missing_ok=True)
        # The binary's tests start it as a process and do not depend on the Rust API.
        crates = [path for path in sorted(self.root.glob("crates/*")) if (path / "src/lib.rs").exists()]
        packages = []
        for crate in crates:
            manifest = read_toml(crate / "Cargo.toml")
            dependencies: Table = {manifest["package"]["name"]: {}}
            for name, declared in (manifest.get("dependencies", {}) | manifest.get("dev-dependencies", {})).items():
                inherited = shared[name]
                dependencies[name] = inherited | {"features": inherited.get("features", []) + declared.get("features", [])}
            patterns = [f"{kind}/{name}" for kind in ["tests", "examples", "benches"] for name in ["*.rs", "*/main.rs"]]
            if programs := [path for pattern in patterns for path in sorted(crate.glob(pattern))]:
                # The test kit is not part of the API, so the release's tests keep the release's copy.
                if crate.name != "testkit":
                    shutil.rmtree(crate / "src")
                packages.append(self.write_package(crate, programs, dependencies))
        return packages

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
    members = [write_recording_package(workspace / "released/api")]
    if not is_short:
        for version, commit in released.commits().items():
            members += Release(version, commit, workspace / "released" / version).unpack()
    added = "".join(f'"{member.relative_to(workspace)}", ' for member in members)
    (workspace / "Cargo.toml").write_text((ROOT / "Cargo.toml").read_text().replace("\nmembers = [", f"\nmembers = [{added}"))
    shutil.copy(ROOT / "Cargo.lock", workspace)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    default_target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    parser.add_argument("--target-dir", type=Path, default=default_target, metavar="DIR", help="default: %(default)s")
    parser.add_argument("--fetch", action="store_true", help="only download the dependencies of the releases' tests")
    parser.add_argument("--short", action="store_true", help="check only the recorded API, and no release's tests")
    options = parser.parse_args()
    target = options.target_dir.resolve()
    workspace = target / "released-api"
    create_workspace(workspace, options.short)
    check = ["check", "--workspace", "--test=released_*", "--keep-going", "--message-format=short", f"--target-dir={target}"]
    command = ["fetch", "--target=host-tuple"] if options.fetch else check
    sys.exit(subprocess.call(["cargo", *command, "--quiet"], cwd=workspace))


if __name__ == "__main__":
    main()
