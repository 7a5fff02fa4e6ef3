"""Starts jobs in order, each when its prerequisites have finished and its share of the cores is free.

The only state is file locks, so a worker that dies blocks no other.
"""

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

TOKENS_PER_CORE = 10
TOKENS = TOKENS_PER_CORE * len(os.sched_getaffinity(0))
POLL_INTERVAL_S = 0.5


@contextmanager
def admitted(directory: Path, job: str, before: str | None, needs: list[str], cores: float) -> Iterator[None]:
    directory.mkdir(exist_ok=True)
    with ExitStack() as locks:
        fcntl.flock(locks.enter_context(open(directory / f"{job}.runs", "w")), fcntl.LOCK_EX)
        with open(directory / f"{job}.new", "w") as waits:
            fcntl.flock(waits, fcntl.LOCK_EX)
            os.rename(waits.name, directory / f"{job}.waits")
            if before:
                wait_for_release(directory / f"{before}.waits")
            for needed in needs:
                wait_for_release(directory / f"{needed}.runs")
            for _ in range(min(TOKENS, round(cores * TOKENS_PER_CORE))):
                while not any(try_acquire(directory / str(token), locks) for token in range(TOKENS)):
                    time.sleep(POLL_INTERVAL_S)
        yield


def wait_for_release(path: Path) -> None:
    while not path.exists():
        time.sleep(POLL_INTERVAL_S)
    with open(path) as file:
        fcntl.flock(file, fcntl.LOCK_SH)


def try_acquire(token: Path, locks: ExitStack) -> bool:
    file = open(token, "w")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        file.close()
        return False
    locks.enter_context(file)
    return True
