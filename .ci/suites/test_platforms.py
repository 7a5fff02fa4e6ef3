"""Other platforms, from x86-64 Linux: a type check for macOS, and arm64 binaries under qemu-user."""

import json
import subprocess
from pathlib import Path

import pytest
from runner import CACHE, ROOT, TARGET, Word, kits, libtest
from runner.job import Job
from runner.plan import ALL_CORES
from runner.result import Failure

pytestmark = pytest.mark.job(cores=ALL_CORES, minutes=15, needs=["platforms_kit"], level="manual")

MACOS, ARM64 = "aarch64-apple-darwin", "aarch64-unknown-linux-gnu"
TOOLCHAIN = CACHE / "cross-rust/env"
CARGO = TOOLCHAIN / "bin/cargo"
BUILD: dict[str, Word] = {
    "RUSTC": TOOLCHAIN / "bin/rustc",
    "CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER": "cc",
    "CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER": "aarch64-linux-gnu-gcc",
}
# The standard library is built from source, which is unstable. The binary and the tests share their dependencies.
ARM64_BUILD: dict[str, Word] = BUILD | {
    "CARGO_TARGET_DIR": TARGET / "arm64",
    "RUSTC_BOOTSTRAP": 1,
    "CARGO_UNSTABLE_FEATURE_UNIFICATION": "true",
    "CARGO_RESOLVER_FEATURE_UNIFICATION": "workspace",
}
ARM64_OPTIONS = ["-Zbuild-std", "--locked", "--target", ARM64]
# The core of Graviton 2 and Ampere Altra. The features of qemu's default processor are much slower to emulate.
QEMU = ["qemu-aarch64", "-L", "/usr/aarch64-linux-gnu", "-cpu", "neoverse-n1"]
# Too slow under emulation: they open thousands of crash images, or fill large files of a simulated disk.
SKIPPED = [
    "crash::",
    "hostile::",
    "a_crash_at_any_moment_of_a_truncation_is_recovered",
    "a_crash_during_either_conversion_loses_nothing",
    "a_damaged_log_is_copied_as_far_as_it_is_good",
    "a_disk_fault_at_any_call_loses_no_acknowledged_message",
    "every_bit_that_the_formats_check_counts",
    "files_are_filled_unless_much_is_synced_at_once",
    "keys_are_put_in_while_the_disk_hangs_in_making_a_file",
]


@pytest.mark.job(cores=0.5, minutes=5, needs=[], stage="build")
def test_platforms_kit(job: Job) -> None:
    """Downloads the toolchains for arm64 and macOS."""
    kits.install(job.directory, kits.CROSS_RECIPES)
    # Jobs have no network, and other platforms have other dependencies.
    for project in [ROOT, TOOLCHAIN / "lib/rustlib/src/rust/library"]:
        fetch: list[str | Path] = ["env", "RUSTC_BOOTSTRAP=1", f"RUSTC={BUILD['RUSTC']}", CARGO, "fetch", "--quiet", "--locked"]
        subprocess.run([*fetch, "--manifest-path", project / "Cargo.toml"], check=True)
    job.result.passed += 1


def test_macos(job: Job) -> None:
    """The workspace passes `cargo check` for macOS.

    Checks all Rust code. The build scripts of C libraries need Apple's SDK, so they are replaced by empty results.
    """
    metadata = job.run("metadata", CARGO, "metadata", "--quiet", "--format-version=1", "--filter-platform", MACOS, **BUILD)
    libraries = [package["links"] for package in json.loads(metadata.output)["packages"] if package["links"]]
    overrides = [f"--config=target.{MACOS}.{library}.rustc-link-lib=[]" for library in libraries]
    command = ["check", "--locked", "--workspace", "--all-targets", "--keep-going", "--target", MACOS, *overrides]
    check = job.run("check", CARGO, *command, **BUILD, CARGO_TARGET_DIR=TARGET / "macos")
    job.check(check.status == 0 and "\nwarning: " not in check.output, Failure(check.ending()))


@pytest.mark.job(minutes=40)
def test_arm64(job: Job) -> None:
    """`quickstart` and the store's faster tests pass under qemu-user."""
    build = job.run("build", CARGO, "build", *ARM64_OPTIONS, "-p", "raptormq", **ARM64_BUILD)
    assert build.status == 0, build.ending()
    binary = TARGET / "arm64" / ARM64 / "debug/raptormq"
    job.succeeds(job.start("quickstart", "env", "-C", job.directory, *QEMU, binary, "quickstart"))
    tests = ["test", *ARM64_OPTIONS, "--no-fail-fast", "-p", "raptormq-store", "--tests", "--"]
    runner = {"CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER": " ".join(QEMU)}
    libtest.count(job, job.start("store", CARGO, *tests, *(f"--skip={name}" for name in SKIPPED), **ARM64_BUILD, **runner))
