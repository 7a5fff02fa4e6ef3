"""Limits how the bytes of each kind of step grow with the state.

A count's growth is its value at the larger size minus that at the smaller one. What does not depend on the state cancels out.
"""

import json
from collections import defaultdict
from pathlib import Path

from common import ROOT

from scaling.meter import READ, WRITTEN
from scaling.steps import NEW_SLAVE, TRANSACTION_CHECKS, UPLOAD, Result

RECORDED = Path(ROOT, "bench/scale.json")
# Periodic flushes fall into one step or another. For comparison, one pass over the log adds about 60 MiB.
FACTOR_MAX = 1.5
MARGINS_MIB = {READ: 4, WRITTEN: 8}
# Their bytes vary widely between runs of the same binary.
UNLIMITED = [NEW_SLAVE, UPLOAD, TRANSACTION_CHECKS]


def growths(larger: Result, smaller: Result) -> dict[str, float]:
    """The steps of a kind are added up, because a request's writes may follow its response."""
    sums: dict[str, float] = defaultdict(float)
    for name, row in larger.rows.items():
        if name in UNLIMITED:
            continue
        for column in MARGINS_MIB:
            sums[f"{name.partition(': ')[0]}: {column}"] += row[column] - smaller.rows[name][column]
    return {count: max(0, round(growth, 1)) for count, growth in sums.items()}


def record(larger: Result, smaller: Result) -> None:
    RECORDED.write_text(json.dumps(growths(larger, smaller), indent=2) + "\n")


def excesses(larger: Result, smaller: Result) -> list[str]:
    recorded = json.loads(RECORDED.read_text())
    found = []
    for count, growth in growths(larger, smaller).items():
        limit = recorded.get(count, 0) * FACTOR_MAX + MARGINS_MIB[count.partition(": ")[2]]
        if growth > limit:
            found.append(
                f"{count} grows by {growth} from {smaller.size.name} to {larger.size.name} of the large size, and the limit is"
                f" {limit:.1f}. Reduce it, or run `bench/scale small --record` and give the reason in the commit message."
            )
    return found
