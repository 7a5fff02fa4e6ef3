"""What a release promises: a stable Rust API, acceptable licenses, and generated files that match their sources."""

import pytest
from runner import IS_LONG, ROOT, linters, pool
from runner.linters import ACTIONLINT, CARGO_DENY, CHECK_TARGET

# Crate overviews link to private modules on purpose, for `cargo doc --document-private-items`.
RUSTDOC_FLAGS = "-D warnings -A rustdoc::private_intra_doc_links"


# Jobs start in order of `minutes`, so this value must exceed that of every job that needs this one. With micromamba the job
# takes seconds; without it, the linters are compiled.
@pytest.mark.job(cores=0, minutes=21)
def test_linters(job):
    linters.install(job.directory)
    job.result.passed += 1


@pytest.mark.job(cores=0.2, minutes=0.3, needs=["linters"])
def test_licenses(job):
    job.succeeds(job.start("deny", CARGO_DENY.path, "--offline", "--locked", "check", "licenses", "bans", "sources"))
    job.succeeds(job.start("third-party", "packaging/third_party_licenses.py", "--check"))


@pytest.mark.job(cores=0.1, minutes=0.1, needs=["linters"])
def test_workflows(job):
    job.succeeds(job.start("actionlint", ACTIONLINT.path, *sorted(ROOT.glob(".github/workflows/*.yml"))))


@pytest.mark.job(cores=0.1, minutes=0.1)
def test_units(job):
    job.succeeds(job.start("units", "packaging/systemd_units.py", "--check"))


@pytest.mark.job(cores=0, minutes=20, needs=["linters"], has_long_form=True)
def test_api(job):
    """Runs at a low priority, on the CPU time that other jobs leave while they wait."""
    # As one of `needs`, the slow clippy job would also delay every job that starts after this one.
    if (clippy := job.directory.parent / "pool/clippy.runs").exists():
        pool.wait_for_release(clippy)
    nice, target = ["nice", "-n15"], f"--target-dir={CHECK_TARGET}"
    job.succeeds(job.start("released", *nice, ".ci/api/check.py", target, *([] if IS_LONG else ["--short"])))
    if not IS_LONG:
        return
    # In that workspace, and with --examples, dependencies get the same features and are not compiled again.
    packages = [f"--manifest-path={CHECK_TARGET}/released-api/Cargo.toml", "--workspace", "--exclude=released-*-testkit"]
    doc = ["cargo", "doc", "-q", *packages, "--no-deps", "--lib", "--examples", "--keep-going", target]
    job.succeeds(job.start("rustdoc", *nice, *doc, "--message-format=short", RUSTDOCFLAGS=RUSTDOC_FLAGS))
