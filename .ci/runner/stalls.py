"""Measures how long the host stands still, and for `--stalls` makes it seem to."""

import random
import signal
import threading
import time
from collections.abc import Iterable
from contextlib import suppress

import psutil

TICK_S = 0.1


class Stalls:
    def __init__(self, are_made: bool) -> None:
        self._ended = threading.Event()
        self._longest_s = 0.0
        self._steal_s = psutil.cpu_times().steal
        self._threads = [threading.Thread(target=work, daemon=True) for work in [self._measure, *[self._make] * are_made]]
        for thread in self._threads:
            thread.start()

    def end(self) -> str:
        self._ended.set()
        for thread in self._threads:
            thread.join()
        steal_s = psutil.cpu_times().steal - self._steal_s
        return f"the host stood still for at most {self._longest_s:.1f} s at a time, steal time {steal_s:.1f} s"

    def _measure(self) -> None:
        last = time.monotonic()
        while not self._ended.wait(TICK_S):
            now = time.monotonic()
            self._longest_s, last = max(self._longest_s, now - last - TICK_S), now

    def _make(self) -> None:
        while not self._ended.wait(random.uniform(5, 30)):
            # What the job itself has stopped stays so.
            stopped = {one.pid for one in psutil.process_iter(["status"]) if one.info["status"] == psutil.STATUS_STOPPED}
            processes = [one for one in psutil.Process().children(recursive=True) if one.pid not in stopped]
            seconds = random.uniform(0.5, 3)
            # nsenter stops itself when its child stops; stopped from here too, it might do that after the stall.
            nsenters = psutil.Process().children()
            send((one for one in processes if one not in nsenters), signal.SIGSTOP)
            time.sleep(seconds)
            send(reversed(processes), signal.SIGCONT)
            self._longest_s = max(self._longest_s, seconds)


def send(processes: Iterable[psutil.Process], number: signal.Signals) -> None:
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.send_signal(number)
