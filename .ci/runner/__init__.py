"""Runs pytest functions as CI jobs, with namespaces, a share of the cores, a retry policy and a short report."""

import os
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
INTEROP = ROOT / "interop"
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
CACHE = Path(os.environ["RAPTORMQ_CI_CACHE"])
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
# The first is set in the full run and in the campaign, and the second only in the campaign. A job's programs inherit them.
IS_FULL = "RAPTORMQ_FULL" in os.environ
IS_LONG = "RAPTORMQ_LONG" in os.environ
# The binary under test, and the job that provides it.
RAPTORMQ = Path(os.environ.get("RAPTORMQ_BIN", TARGET / ("release" if IS_FULL else "debug") / "raptormq"))
BINARY_JOB = "release" if IS_FULL or "RAPTORMQ_BIN" in os.environ else "build"
# The prefix for a command outside a job's namespaces, so that none of its processes outlives an interrupted run.
ENDS_WITH_CALLER = ["setpriv", "--pdeathsig=KILL", "unshare", "--pid", "--fork", "--kill-child", "--mount-proc"]

Word = str | Path | int

# Makes interop/launcher.py importable.
sys.path.append(str(INTEROP))
