"""Every command of the README's `console` blocks, typed in order into one shell, and its Python program."""

import re
import subprocess

import pytest
from runner import CACHE, ROOT
from runner.page import BLOCK
from runner.result import Failure

# The jobs `build` and `workspace` run these.
CARGO_COMMANDS = ["cargo dev quickstart --brief", "cargo test --workspace"]
# Jobs have no network: `pip` finds the client in the kit's environment. It then waits for the server, which a reader's
# download does too.
PRELUDE = """set -eu
trap 'echo "failed: $BASH_COMMAND"' ERR
python3() { "$VENV/bin/python" "$HOME/$1"; }
pip() {
  "$VENV/bin/python" -m pip "$@" --no-index --quiet
  until grep -q '^Console: ' "$HOME"/*-readme.out; do kill -0 %1; sleep 0.1; done
}
"""
# Only the tests' tools enable more features of these, and only the last crate depends on them.
COMPILED_TWICE = {"regex-automata", "regex-syntax"}


def blocks(page, language):
    return [text for found, _, text in BLOCK.findall((ROOT / page).read_text()) if found == language]


def commands(page):
    return [command for block in blocks(page, "console") for command in re.findall(r"^\$ (.*?)(?: +#.*)?$", block, re.M)]


def figures(page):
    return re.findall(r"\| ([\d.,]+ \w+) (?=\|)", (ROOT / page).read_text())


def crates_with_features(*options):
    tree = ["cargo", "tree", "--locked", "--prefix=none", "--format={p} {f}", *options]
    return {line.removesuffix(" (*)") for line in subprocess.check_output(tree, cwd=ROOT, text=True).splitlines()}


@pytest.mark.job(cores=0.5, minutes=0.5, needs=["build", "gate_kits"], level="gate")
def test_readme(job):
    """The README's commands work in order, its first two share one build, and its translation agrees with it."""
    english, chinese = "README.md", "README.zh-CN.md"
    assert commands(chinese) == commands(english) and blocks(chinese, "python") == blocks(english, "python")
    assert figures(chinese) == figures(english) != []
    assert commands(english)[:2] == CARGO_COMMANDS

    first = crates_with_features("--edges=normal,build", "--features=tokio/test-util")
    rebuilt = {line.split()[0] for line in first - crates_with_features("--workspace")}
    assert rebuilt <= COMPILED_TWICE, "the tests compile these again; enable their features in the root Cargo.toml"

    (job.directory / "hello.py").write_text(blocks(english, "python")[0])
    (job.directory / "readme.sh").write_text("\n".join([PRELUDE, *commands(english)[2:], "kill %1", "wait %1"]))
    shell = job.run("readme", "bash", job.directory / "readme.sh", VENV=CACHE / "python-grpc")
    # The Python client gives each call 3 s.
    job.check(shell.status == 0, Failure(shell.ending(), is_final="DEADLINE_EXCEEDED" not in shell.output))
    job.check(shell.status != 0 or "\nhello over gRPC\n" in shell.output, Failure("hello.py did not print its message"))
    # The numbers of messages and bytes grow with each run, because the data directory stays.
    is_listed = re.search(r"(?m)^TOPIC +TYPE +QUEUES +MESSAGES +SIZE +IN/S\nHello +normal +8 +[1-9]", shell.output)
    job.check(shell.status != 0 or is_listed is not None, Failure("`topic list` did not show the topic"))
