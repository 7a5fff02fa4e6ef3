"""The application guides, followed in an empty directory: their commands, their output, and their excerpts of examples/."""

import re
import textwrap
from pathlib import Path

import pytest
from runner import CACHE, RAPTORMQ, ROOT
from runner.machine import until
from runner.page import BLOCK
from runner.result import Failure, is_rpc_timeout

PAGES = [*(f"developing/{name}" for name in ["ordered", "delayed", "transactions", "retries"]), "concepts/from-kafka"]
# Jobs have no network, so the kits stand in for what Maven and pip would download. The job `examples` compares the versions.
PRELUDE = """set -eu
export PIP_NO_INDEX=1
raptormq() { "$RAPTORMQ_BIN" "$@"; }
python3() { [ "$1 $2" = "-m venv" ] && ln -s "$CACHE/python-grpc" "$3"; }
mvn() {
  [ "${*%=*}" = "-q compile exec:java -Dexec.mainClass" ] && [ -f pom.xml ] && [ -f "src/main/java/${4#*=}.java" ] &&
    java -Duser.home="$HOME/clients" -cp "$CACHE/examples/classes:$CACHE/java-grpc/lib/*" "${4#*=}"
}
"""


def blocks(page: Path) -> list[tuple[str, str]]:
    """The language and the text of each code block."""
    return [(language, text) for language, _, text in BLOCK.findall(page.read_text())]


def is_excerpt(excerpt: str, program: Path) -> bool:
    """Whether the program has these lines, apart from their common indentation."""
    lines, count = program.read_text().splitlines(keepends=True), len(excerpt.splitlines())
    return any(textwrap.dedent("".join(lines[start : start + count])) == excerpt for start in range(len(lines)))


@pytest.mark.interop
@pytest.mark.job(cores=0.25, minutes=1.2, needs=["binary", "kits"])
@pytest.mark.parametrize("page", [ROOT / f"docs/{page}.md" for page in PAGES], ids=lambda page: page.stem)
def test_guide(job, page):
    """The commands, output and excerpts of each application guide are true."""
    programs = {"java": f"java/src/main/java/{page.stem.title()}.java", "python": f"python/{page.stem}.py"}
    (_, start), *steps = blocks(page)
    script, outputs = [PRELUDE], {}
    for number, (language, text) in enumerate(steps):
        if language in programs:
            program = ROOT / "examples" / programs[language]
            job.check(is_excerpt(text, program), Failure(f"{page.name}: not in {program.name}:\n{text}"))
        elif language == "console":
            path = job.directory / f"block-{number}.txt"
            outputs[path] = re.sub(r"(?m)^\$ .*\n", "", text)
            script += ["{", *re.findall(r"(?m)^\$ (.*)", text), f"}} | tee {path}"]
        else:
            assert language == "sh", f"{page.name} has a block in {language}"
            script.append(text)
    assert outputs, f"{page.name} shows no output"

    home = job.directory / "ours-reader"
    home.mkdir()
    assert start.startswith("raptormq standalone"), start
    server = job.start("standalone", "env", "-C", home, RAPTORMQ, *start.split()[1:], HOME=home)
    until("standalone is ready", lambda: server.status is not None or "gRPC clients" in server.output)
    assert server.status is None, server.ending()

    (job.directory / "guide.sh").write_text("\n".join(script))
    shell = job.run("guide", "env", "-C", home, "bash", "-o", "pipefail", job.directory / "guide.sh", REPO=ROOT, CACHE=CACHE)
    # The clients give each call 3 s. One that timed out may have been repeated, which changes the output.
    is_final = not is_rpc_timeout(shell.output)
    job.check(shell.status == 0, Failure(shell.ending(), is_final=is_final))
    for path, expected in outputs.items():
        printed = path.read_text() if path.exists() else None
        job.check(printed == expected, Failure(f"{page.name} shows {expected!r}, but got {printed!r}", is_final=is_final))
    server.stop()
    job.check(server.status == 0, Failure(server.ending()))
