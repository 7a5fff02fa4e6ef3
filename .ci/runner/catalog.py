"""The jobs of .ci/suites, as pytest collects them."""

import json
import subprocess
import sys
import tempfile
import textwrap
from itertools import groupby
from typing import get_args

from runner.plan import Level, Plan, family

PYTEST = [sys.executable, "-m", "pytest", "-p", "runner.plugin", "-q", "suites"]
HEADINGS: dict[Level, str] = {
    "gate": "The gate: .ci/run",
    "full": "The full run adds: .ci/run --full",
    "campaign": "The campaign adds these, and the long forms of the jobs marked *: cargo xtask campaign",
    "manual": "On request: .ci/run --only JOB",
}
COLUMNS = 120


class Catalog:
    def __init__(self) -> None:
        with tempfile.NamedTemporaryFile() as file:
            collected = subprocess.run([*PYTEST, "--collect-only", f"--catalog={file.name}"], capture_output=True, text=True)
            if collected.returncode != 0:
                sys.exit(collected.stderr or collected.stdout)
            self._jobs = json.load(file)
        self.plans = {job: Plan(**entry["plan"]) for job, entry in self._jobs.items()}

    def has_mark(self, job: str, mark: str) -> bool:
        return mark in self._jobs[job]["marks"]

    def describe(self, jobs: list[str]) -> str:
        """Lists the jobs by level. The variants of a job share an entry."""
        sections = []
        for level in get_args(Level):
            families = groupby(sorted(job for job in jobs if self.plans[job].level == level), key=family)
            if entries := [self._entry(name, list(members)) for name, members in families]:
                sections.append("\n".join([HEADINGS[level], *entries]))
        return "\n\n".join(sections)

    def _entry(self, name: str, members: list[str]) -> str:
        plan, summary = self.plans[members[0]], self._jobs[members[0]]["summary"]
        if members != [name]:
            summary += " Variants: " + " ".join(job.removeprefix(name) for job in members)
        label = f"  {name + '*' * plan.has_long_form:35} {plan.minutes:4g} min  "
        return textwrap.fill(summary, COLUMNS, initial_indent=label, subsequent_indent=" " * len(label), break_on_hyphens=False)
