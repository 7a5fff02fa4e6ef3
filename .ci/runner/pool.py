"""Lets jobs begin in their order, when those that they need have ended and their share of the cores is free.

All state is locks on files, so a worker that dies holds nobody up.
"""

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

TOKENS_A_CORE = 10
TOKENS = TOKENS_A_CORE * len(os.sched_getaffinity(0))
LOOK_S = 0.5


@contextmanager
def admitted(folder: Path, job: str, before: str | None, needs: list[str], cores: float) -> Iterator[None]:
    folder.mkdir(exist_ok=True)
    with ExitStack() as held:
        fcntl.flock(held.enter_context(open(folder / f"{job}.runs", "w")), fcntl.LOCK_EX)
        with open(folder / f"{job}.new", "w") as waits:
            fcntl.flock(waits, fcntl.LOCK_EX)
            os.rename(waits.name, folder / f"{job}.waits")
            if before:
                wait_for_release(folder / f"{before}.waits")
            for needed in needs:
                wait_for_release(folder / f"{needed}.runs")
            for _ in range(min(TOKENS, round(cores * TOKENS_A_CORE))):
                while not any(take(folder / str(token), held) for token in range(TOKENS)):
                    time.sleep(LOOK_S)
        yield


def wait_for_release(path: Path) -> None:
    while not path.exists():
        time.sleep(LOOK_S)
    with open(path) as file:
        fcntl.flock(file, fcntl.LOCK_SH)


def take(token: Path, held: ExitStack) -> bool:
    file = open(token, "w")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        file.close()
        return False
    held.enter_context(file)
    return True
