"""Converts between the directory that scenario.sh writes and a file of golden/mqadmin. Usage: record.py pack|unpack DIR FILE"""

import re
import sys
from pathlib import Path


def pack(directory: Path, record: Path) -> None:
    with open(record, "wb") as out:
        for path in [directory / "vars", *sorted(directory.glob("*/*.txt"))]:
            text = path.read_bytes().replace(bytes(directory.parent), b"/WORK")
            if path.name == "vars":
                # Paths are hidden already.
                text = re.sub(rb"(?m)^(W|DATA|HOSTIP)=.*\n", b"", text)
            # Frames of stack traces are not compared.
            text = re.sub(rb"(?m)^\t+(at .*|\.\.\. \d+ (more|common frames omitted))\n", b"", text)
            out.write(b"%%% " + bytes(path.relative_to(directory)) + b"\n" + text)


def unpack(directory: Path, record: Path) -> None:
    _, *parts = re.split(rb"(?m)^%%% (.*)\n", record.read_bytes())
    for name, text in zip(parts[::2], parts[1::2], strict=True):
        path = directory / name.decode()
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(text)


{"pack": pack, "unpack": unpack}[sys.argv[1]](Path(sys.argv[2]), Path(sys.argv[3]))
