"""Tests of the cache of compiled libraries."""

import subprocess

import pytest
from runner import artifacts
from runner.artifacts import Artifacts, cached
from runner.job import Job
from runner.result import Failure, Result

LIBRARY = [".fingerprint/my-lib-0a/lib-my_lib", "deps/libmy_lib-0a.rlib"]
LIBRARY += [".fingerprint/my-lib-0b/run-build-script", "build/my-lib-0b/out/table.rs"]
OTHERS = [".fingerprint/my-0c/bin-my", "deps/my-0c"]


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Runs a job in a new clone, and returns the files that it found in its target directory."""
    root = tmp_path / "clone"
    subprocess.check_call(["git", "init", "-q", root])
    (root / "lib.rs").write_text("first")
    monkeypatch.setattr(artifacts, "ROOT", root)
    monkeypatch.setattr(artifacts, "CACHE", tmp_path / "cache")

    def run(name, during=lambda job: None):
        job, target = Job(tmp_path / name, Result(name), []), tmp_path / name / "target"
        with cached(job, target, Artifacts("test", {"my-lib"}, ["lib.rs"])):
            found = {str(path.relative_to(target)) for path in target.rglob("*") if path.is_file()}
            for file in LIBRARY + OTHERS:
                (target / file).parent.mkdir(parents=True, exist_ok=True)
                (target / file).touch()
            during(job)
        job.end()
        return found

    return run


def test_the_next_clone_gets_only_the_named_packages(run):
    assert run("first") == set()
    assert run("second") == set(LIBRARY)


def test_a_changed_source_is_compiled_again(run):
    run("first")
    (artifacts.ROOT / "lib.rs").write_text("second")
    assert run("second") == set()


def test_nothing_is_kept_of_a_build_that_failed_or_whose_source_changed_meanwhile(run):
    source = artifacts.ROOT / "lib.rs"
    run("failed", lambda job: job.check(False, Failure("it does not compile")))
    assert run("edited", lambda job: source.write_text("second")) == set()
    source.write_text("first")
    assert run("next") == set()
