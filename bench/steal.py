"""Repeats measurements that the host of a virtual machine has disturbed."""

import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

ATTEMPTS = 3
T = TypeVar("T")


def stolen_seconds() -> float:
    return int(Path("/proc/stat").read_text().split()[8]) / os.sysconf("SC_CLK_TCK")


class StealMeter:
    def __init__(self) -> None:
        self.began, self.stolen = time.monotonic(), stolen_seconds()

    def share(self) -> float:
        """The share of all cores' time that the host has taken since this meter was created."""
        return (stolen_seconds() - self.stolen) / (time.monotonic() - self.began) / (os.cpu_count() or 1)


def least_disturbed(measure: Callable[[], T], steal: Callable[[T], float], steal_max: float, attempts: int = ATTEMPTS) -> T:
    """The first result within the limit, or else the closest. The measured values play no part in the choice."""
    results = [measure()]
    while steal(results[-1]) > steal_max and len(results) < attempts:
        results.append(measure())
    return min(results, key=steal)
