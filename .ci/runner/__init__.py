"""Runs pytest functions as CI jobs, with namespaces, a share of the cores, a retry policy and a short report."""

import os
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
INTEROP = ROOT / "interop"
CACHE = Path(os.environ["RAPTORMQ_CI_CACHE"])
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
RAPTORMQ = Path(os.environ.get("RAPTORMQ_BIN", TARGET / "release/raptormq"))
# Set by `.ci/run --long`. The programs of a job inherit it.
IS_LONG = "RAPTORMQ_LONG" in os.environ

Word = str | Path | int

# Makes interop/launcher.py importable.
sys.path.append(str(INTEROP))
