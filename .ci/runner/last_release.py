"""The last release, which the job `last_release` builds."""

import os
import re
from pathlib import Path

from runner import ROOT, TARGET


def last_release_commit() -> str:
    (commit,) = re.findall(r'LAST_RELEASE: &str = "(\w+)"', (ROOT / "xtask/src/harness/runner.rs").read_text())
    return str(commit)


def last_release_binary() -> Path:
    return Path(os.environ.get("RAPTORMQ_OLD_BIN") or TARGET / last_release_commit() / "target/debug/raptormq")
