"""Reads and extends released.rs, which has a section for each release with the checks that no earlier release had."""

import re
from collections.abc import Iterable
from pathlib import Path

RECORDING = Path(__file__).resolve().with_suffix(".rs")
VERSION = re.compile(r"\d+\.\d+\.\d+")
HEADING = re.compile(rf"^// Release ({VERSION.pattern}), commit (\w+)\.$", re.MULTILINE)
# A check continues on lines that are indented or begin with a closing brace.
CHECK = re.compile(r".+(?:\n[ }].*)*")


def commits() -> dict[str, str]:
    """The commit of each version, in the order of recording."""
    return dict(HEADING.findall(RECORDING.read_text()))


def append(version: str, commit: str, checks: Iterable[str]) -> None:
    known = set(CHECK.findall(RECORDING.read_text()))
    added = [check for check in dict.fromkeys(checks) if check not in known]
    with RECORDING.open("a") as file:
        file.write("\n".join(["", f"// Release {version}, commit {commit}.", *added, ""]))
