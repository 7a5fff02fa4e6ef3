"""Follows the tutorial, and then the pages that use its cluster, with the commands as they are printed.

Also checks the manual's translations, and the tests that its guarantees name.
"""

import re
from pathlib import Path

import pytest
from runner import CACHE, ROOT
from runner.job import Job
from runner.kits import JAVA_CLIENTS, OLDER_JARS
from runner.machine import until_delivered
from runner.page import BLOCK, Shell

PROMETHEUS = CACHE / "prometheus/usr/bin/prometheus"
# Each way of waiting at a broker, with enough messages to reach every queue of two broker groups.
WAITING = {"plain": "", "level": "--delay-level 3", "timer": "--after 5"}
COPIES = 16
# A comment that names a test of the sentence before it.
TEST_COMMENT = re.compile(r" <!-- (test|job): (\S+) -->")


def page(name):
    return (ROOT / f"docs/{name}.md").read_text()


def split(name, heading):
    before, after = page(name).split(f"\n## {heading}")
    return before, after


def back_up_and_restore(shell):
    backing_up, restoring = split("operating/backup", "Restoring")
    shell.follow(backing_up)
    assert not (shell.directory / "broker-a.backup/brokerIdentity").exists()
    shell.output("raptormq topic delete Orders --yes; raptormq user delete shop --yes")
    shell.follow(restoring)
    assert "shop" in shell.output("raptormq user list")
    # The tutorial consumes one of its two orders.
    assert "Consume Diff Total: 1\n" in shell.output("mqadmin consumerProgress -g billing"), "the offsets were not restored"


def replace_broker_group(shell):
    adding, retiring = split("operating/brokers", "Retiring")
    shell.follow(adding)
    send = "raptormq send --access-key shop Orders"
    for kind, options in WAITING.items():
        sent = shell.output(f"seq -f '{kind} %g' {COPIES} | {send} {options}")
        assert "brokerName=broker-a" in sent and "brokerName=broker-b" in sent, sent
    shell.output("raptormq recv Orders --group billing --from first > received &")
    shell.follow(retiring)
    bodies = {f"{kind} {number + 1}" for kind in WAITING for number in range(COPIES)}
    until_delivered("all have arrived", lambda: bodies <= set((shell.directory / "received").read_text().splitlines()))
    shell.output("kill $!")


@pytest.mark.job(cores=0.4, minutes=2, needs=["binary", "kits"])
def test_tutorial(job):
    """The commands of the tutorial and of the pages on sizing, backups and brokers print what the pages show."""
    # When a whole group is stopped, a slave that has left the sync state set may be the last to exit.
    job.expected_errors.append("no master can be elected until a member")
    shell = Shell(job, tools=(PROMETHEUS,))
    building, stopping = split("operating/tutorial", "7. Stop")
    writing, starting = building.split("\n## 2. Start")
    shell.follow(writing)
    # The pages make ten stores, each of which would reserve 1 GiB. The job `tutorial_hosts` keeps the default.
    shell.output("echo mappedFileSizeCommitLog=67108864 | tee -a cluster/hosts/*/broker.conf")
    shell.follow(starting)
    shell.follow(page("operating/sizing"))
    back_up_and_restore(shell)
    replace_broker_group(shell)
    shell.follow(stopping)


def code_blocks(path: Path) -> list[str]:
    """The code of a page, without the diagrams and comments, which may be translated."""
    unindented = re.sub(r"(?m)^ +```", "```", path.read_text())
    blocks = [code for language, _, code in BLOCK.findall(unindented) if language not in ("mermaid", "text")]
    return [re.sub(r"(?m)(^ *| +)(#|//) .*", "", code) for code in blocks]


@pytest.mark.job(cores=0.1, minutes=0.1, level="gate", stage="lint")
def test_translations(job: Job) -> None:
    """Each translated page has the commands of its original."""
    for translation in [ROOT / "README.zh-CN.md", *sorted(ROOT.glob("docs/zh-CN/*.md"))]:
        link = re.search(r"\[English\]\(([^)]+)\)", translation.read_text())
        assert link, f"{translation} has no link [English](...) to its original"
        original = translation.parent / link[1]
        assert code_blocks(translation) == code_blocks(original), f"{translation} has other commands than {link[1]}"
        job.result.passed += 1


def untranslated_parts(name: str) -> list[list[str]]:
    """For each paragraph after the choice of language: its code, its numbers and the pages that it links to."""
    parts = []
    for paragraph in TEST_COMMENT.sub("", page(name)).split("\n\n")[2:]:
        # The labels of a diagram are translated.
        if paragraph.startswith("```mermaid"):
            continue
        targets = re.findall(r"\]\(([^#)]+)", paragraph)
        links = [Path(target).name.replace(".zh-CN", "") for target in targets]
        parts.append(sorted(links + re.findall(r"`[^`]+`|\d+(?:\.\d+)*", paragraph)))
    return parts


@pytest.mark.job(cores=0.1, minutes=0.1, level="gate", stage="lint")
def test_migration_guide(job: Job) -> None:
    """The migration guide names the tested releases, and its translation has the same commands, keys, numbers and links."""
    assert f"| {', '.join(sorted(OLDER_JARS))} |" in page("reference/migration")
    assert f"| {', '.join(sorted(JAVA_CLIENTS))} |" in page("reference/migration")
    assert all(release in page("operating/migrating") for release in OLDER_JARS)
    assert untranslated_parts("zh-CN/migrating") == untranslated_parts("operating/migrating")
    job.result.passed += 1


def is_defined(kind: str, name: str) -> bool:
    """Whether there is such a job, or such a Rust test that is not ignored."""
    if kind == "job":
        return any(f"\ndef test_{name}(" in suite.read_text() for suite in ROOT.glob(".ci/suites/test_*.py"))
    path, _, function = name.partition("::")
    source = ROOT / "crates" / path
    return source.is_file() and re.search(rf"test\]\n(async )?fn {function}\(", source.read_text()) is not None


@pytest.mark.job(cores=0.1, minutes=0.1, level="gate", stage="lint")
def test_guarantees(job: Job) -> None:
    """Each guarantee for default settings names tests that exist, and the translation has the same keys, numbers and links."""
    _, rest = split("concepts/guarantees", "With default settings\n")
    section = rest.partition("\n## ")[0]
    lines = [line for line in section.splitlines() if line and not line.startswith("### ")]
    assert lines, "the section on default settings is empty"
    for line in lines:
        sentence = TEST_COMMENT.sub("", line)
        assert sentence.startswith("- ") and sentence.endswith(".") and ". " not in sentence, f"not one sentence: {sentence}"
        tests = TEST_COMMENT.findall(line)
        assert tests, f"no comment names a test of: {sentence}"
        for kind, name in tests:
            assert is_defined(kind, name), f"the {kind} {name} does not exist; it is named by: {sentence}"
        job.result.passed += 1
    assert untranslated_parts("zh-CN/guarantees") == untranslated_parts("concepts/guarantees")
