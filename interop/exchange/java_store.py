#!/usr/bin/env python3
"""Makes a Java broker write a small store with the state of state.py, in one of RocketMQ's layouts.

Usage: JAVA_LIB=JARS java_store.py LAYOUT PORT DIRECTORY. The directory receives `stopped` and `killed`, each with a
`store` and its `broker.conf`, and the notes for `state.py finish` as `A.json`.
"""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
import state  # noqa: E402
import wire  # noqa: E402
from launcher import Process, until  # noqa: E402
from layouts import LAYOUTS, PROVIDERS, write_conf  # noqa: E402


def wait_until_persisted(broker: wire.Broker, store: Path) -> None:
    """Offsets are written periodically, all at once. The second marker shows that the write of the first has ended."""

    def is_on_disk(group: str) -> bool:
        key = re.compile(f"TBW102@{group}|{group}\x01..TBW102".encode())
        with suppress(FileNotFoundError):
            files = [*store.glob("config/*onsumerOffset.json"), *store.glob("config/*/*.log"), *store.glob("config/*/*.sst")]
            return any(key.search(file.read_bytes()) for file in files)
        return False

    for group in ["FirstMarker", "SecondMarker"]:
        broker.create_group(group)
        broker.call(wire.UPDATE_OFFSET, consumerGroup=group, topic="TBW102", queueId=0, commitOffset=0)
        until(f"the offset of {group} is on disk", partial(is_on_disk, group))


def main(layout: str, port: int, directory: Path) -> None:
    keys, stopped, killed = LAYOUTS[layout], directory / "stopped", directory / "killed"
    has_kind = {"users": PROVIDERS.items() <= keys.items(), "lite": "enableLmq" in keys, "priority": layout.startswith("5.5")}
    command: list[str | Path] = [
        Path(__file__).with_name("java.sh"),
        "broker",
        write_conf(stopped, port, keys),
        directory / "java",
    ]
    java = Process(command, directory / "java.out", env=os.environ)
    try:
        java.wait_for_boot()
        broker = wire.Broker(port)
        state.leave(broker, directory / "A.json", [name for name in state.KINDS if has_kind.get(name, True)])
        if "timerRocksDBStopScan" in keys:
            broker.call(wire.SWITCH_TIMER_ENGINE, E_T="R")
            state.leave(broker, directory / "B.json", ["timers"])
        wait_until_persisted(broker, stopped / "store")
        # The files of a suspended process are those that a kill would leave.
        java.send_signal(signal.SIGSTOP)
        write_conf(killed, port, keys)
        subprocess.check_call(["cp", "-a", "--sparse=always", stopped / "store", killed])
        java.send_signal(signal.SIGCONT)
        java.stop()
    finally:
        java.kill()


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), Path(sys.argv[3]).resolve())
