"""Every command of the README's `console` blocks, typed in order into one shell."""

import re

import pytest
from runner import ROOT

# Where the README sleeps behind servers that start, a reader of a slower machine would wait for their two boot lines.
PRELUDE = """set -eu
unset RAPTORMQ_BIN
trap 'echo "failed: $BASH_COMMAND"' ERR
boots() { grep -c 'boot success' "$HOME"/*-readme.out || true; }
sleep() {
  for _ in $(seq 1800); do
    [ "$(boots)" -lt $((before + 2)) ] || return 0
    command sleep 0.1
  done
  return 1
}
"""


@pytest.mark.job(cores=0.5, minutes=0.5, needs=["release"])
def test_readme(job):
    script = [PRELUDE]
    for block in re.findall(r"^```console\n(.*?)^```", (ROOT / "README.md").read_text(), re.S | re.M):
        commands = re.findall(r"^\$ ((?:.*\\\n)*.*)", block, re.M)
        # That one is the job `workspace`.
        script += ["before=$(boots)", *(command for command in commands if command != "cargo test --workspace")]
    assert len(script) > 1, "the README has no console block"
    (job.folder / "readme.sh").write_text("\n".join(script))
    job.succeeds(job.start("readme", "bash", job.folder / "readme.sh"))
