#!/usr/bin/env python3
"""Records the stores of a master and its standby after a switch, so that neither has its configured role.

Usage: record_standby.py BINARY DIRECTORY
"""

import contextlib
import json
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from record import PATIENCE_S, UPDATE_BROKER, Server, send, signed, until
from record_features import create_queue, status, take_sparse_files

STANDBY_STATE = 29034
SLAVE = "brokerRole=SLAVE\nbrokerId=1\n"
BROKER = """\
brokerName=broker-a
brokerIP1=127.0.0.1
brokerIP2=127.0.0.1
autoCreateTopicEnable=false
forwardSendsOnStopMillis=0
# Small files.
mappedFileSizeCommitLog=32768
mappedFileSizeConsumeQueue=240
maxHashSlotNum=16
maxIndexNum=100
# Nothing expires.
fileReservedTime=876000
cleanFileForciblyEnable=false
"""


def run(binary: Path, home: Path, *words: str, **variables: str) -> str:
    """Runs a command that must succeed, and returns its standard output."""
    environment = {"HOME": str(home), "TZ": "UTC", **variables}
    return subprocess.run([binary, *words], env=environment, stdout=subprocess.PIPE, text=True, check=True,
                          timeout=PATIENCE_S).stdout  # fmt: skip


def reconnect(broker: Server) -> None:
    """A broker closes its connections when its state changes."""
    broker.stream.close()
    broker.stream = socket.create_connection(("127.0.0.1", broker.port), PATIENCE_S)


def report(broker: Server) -> Any:
    """The broker's state, which is empty while it restarts."""
    try:
        reconnect(broker)
        return json.loads(broker.ask(signed(STANDBY_STATE))[1])
    except ConnectionError:
        return {}


def fill(binary: Path, home: Path, source: Server, standby: Server, standby_namesrv: str) -> list[dict[str, Any]]:
    """Sends a message on each side of a switch. Returns each broker's request for its state, with the stored fields."""
    until("a master", lambda: status(source)["brokerActive"] == "true")
    create_queue(source, "Orders")
    send(source, "Orders", 0, b"before the switch")
    until("the sides are paired", lambda: report(source).get("registersAtPeer") and report(standby).get("offsetsAgeMs"))

    run(binary, home, "standby", "switch", "-n", standby_namesrv)
    until("the switch", lambda: report(standby).get("acceptsSends") and report(source).get("isConnected"))
    until("the sides are paired again", lambda: report(standby).get("registersAtPeer"))
    send(standby, "Orders", 0, b"after the switch")
    until("equal logs", lambda: status(source)["commitLogMaxOffset"] == status(standby)["commitLogMaxOffset"])

    reports = [{key: report(broker)[key] for key in ("state", "promotion")} for broker in (source, standby)]
    return [{"request": signed(STANDBY_STATE), "code": 0, "json": stored} for stored in reports]


def record(binary: Path, directory: Path, signum: signal.Signals) -> None:
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        unrecorded = Path(stack.enter_context(tempfile.TemporaryDirectory()))

        def start(server_home: Path, role: str, settings: str) -> Server:
            (server_home / "conf").mkdir(parents=True)
            return Server(stack, binary, server_home, role, settings)

        east = f"127.0.0.1:{start(unrecorded / 'east', 'namesrv', '').port}"
        west = f"127.0.0.1:{start(unrecorded / 'west', 'namesrv', '').port}"
        source = start(home / "n0", "broker", f"{BROKER}namesrvAddr={east}\n")
        # With this key from the start, an empty master would become a standby.
        source.do(UPDATE_BROKER, f"peerNamesrvAddr={west}\n".encode())
        standby = start(home / "n1", "broker", f"{BROKER}namesrvAddr={west}\npeerNamesrvAddr={east}\n{SLAVE}")
        answers: dict[str, Any] = {"states": fill(binary, unrecorded, source, standby, west)}

        for n, broker in enumerate((source, standby)):
            broker.process.stop(signum, PATIENCE_S)
            assert broker.process.status == (0 if signum == signal.SIGTERM else -signum)
            shutil.rmtree(home / f"n{n}/logs")

        answers["recordedMs"] = int(time.time() * 1000)
        answers["members"] = 2
        answers["folders"] = sorted(str(path.relative_to(home)) for path in home.rglob("*") if path.is_dir())
        answers["sparseFiles"] = take_sparse_files(home)
        shutil.copytree(home, directory / "home")
        (directory / "answers.json").write_text(json.dumps(answers, indent=1) + "\n")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    for case, signum in (("stopped", signal.SIGTERM), ("killed", signal.SIGKILL)):
        record(Path(sys.argv[1]).resolve(), Path(sys.argv[2], f"standby-{case}"), signum)
