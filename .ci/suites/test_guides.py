"""The application guides, followed in an empty directory: their commands, their output, and their excerpts of examples/."""

import re
import textwrap
from pathlib import Path

import pytest
from runner import CACHE, RAPTORMQ, ROOT
from runner.machine import until
from runner.page import BLOCK
from runner.result import Failure, is_rpc_timeout

GUIDES = [
    "remoting",
    "spring",
    "filtering",
    "secure-clients",
    "ordered",
    "delayed",
    "transactions",
    "retries",
    "gray-release",
    "missing-messages",
]
PAGES = [*(f"developing/{name}" for name in GUIDES), "concepts/from-kafka"]
SETUP = ROOT / "docs/developing/setup.md"
EXAMPLE_LINK = re.compile(r"\]\(\.\./\.\./(examples/[^)]+)\)")
# Jobs have no network, so the kits stand in for what Maven and pip would download. The job `examples` compares the versions.
PRELUDE = """set -eu
export PIP_NO_INDEX=1
raptormq() { "$RAPTORMQ_BIN" "$@"; }
python3() { [ "$1 $2" = "-m venv" ] && ln -s "$CACHE/python-grpc" "$3"; }
jvm() { java -Duser.home="$HOME/clients" ${MAVEN_OPTS-} -cp "$CACHE/$1/classes:$CACHE/$2/lib/*" "${@:3}"; }
mvn() {
  case "$(grep -o 'rocketmq-[a-z-]*' pom.xml) ${*%=*}" in
    "rocketmq-client-java -q compile exec:java -Dexec.mainClass") jvm examples java-grpc "${4#*=}" ;;
    "rocketmq-client -q compile exec:java -Dexec.mainClass") jvm java-remoting java-remoting "${4#*=}" ;;
    "rocketmq-client -q compile exec:java -Dexec.mainClass -Dexec.args") jvm java-remoting java-remoting "${4#*=}" ${5#*=} ;;
    # The first send loads much of the client, which counts towards its timeout.
    "rocketmq-spring-boot-starter -q spring-boot:run")
      # The page filters the output, so copy it to stderr, where a failure's cause stays visible.
      jvm spring-boot spring-boot example.HelloApplication --rocketmq.producer.send-message-timeout=60000 | tee >(cat >&2) ;;
    *) echo "unsupported command or pom.xml: mvn $*" >&2; return 1 ;;
  esac
}
"""


def is_excerpt(excerpt: str, program: Path) -> bool:
    """Whether the program has these lines, apart from their common indentation."""
    lines, count = program.read_text().splitlines(keepends=True), len(excerpt.splitlines())
    return any(textwrap.dedent("".join(lines[start : start + count])) == excerpt for start in range(len(lines)))


def is_shown(printed: str, shown: str) -> bool:
    """Whether the output is exactly what the page shows. A `…` stands for text within one line, such as an id or a time."""
    pattern = ".+".join(re.escape(part) for part in shown.split("…"))
    return re.fullmatch(pattern, printed) is not None


@pytest.mark.interop
@pytest.mark.job(cores=0.25, minutes=1.2, needs=["binary", "kits"])
@pytest.mark.parametrize("page", [ROOT / f"docs/{page}.md" for page in PAGES], ids=lambda page: page.stem)
def test_guide(job, page):
    """The commands, output and excerpts of each application guide are true."""
    markdown = page.read_text()
    first, second_terminal = BLOCK.finditer(SETUP.read_text())
    steps = [block for block in BLOCK.finditer(markdown) if block[1] != "mermaid"]
    assert "setup.md)" in markdown, f"{page.name} does not link to the setup steps"
    # A guide that needs a special server starts it in its first block.
    if "raptormq standalone" in steps[0][3]:
        first = steps.pop(0)
    script, outputs = [PRELUDE, second_terminal[3]], {}
    for number, block in enumerate(steps):
        language, _, text = block.groups()
        if language in ["java", "python", "properties"]:
            # An excerpt comes from the example that was linked last.
            program = ROOT / EXAMPLE_LINK.findall(markdown, 0, block.start())[-1]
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
    preparation, _, start = first[3].rstrip().rpartition("\n")
    assert start.startswith("raptormq standalone"), start
    job.succeeds(job.start("preparation", "env", "-C", home, "bash", "-euc", preparation))
    server = job.start("standalone", "env", "-C", home, RAPTORMQ, *start.split()[1:], HOME=home)
    until("standalone is ready", lambda: server.status is not None or "gRPC clients" in server.output)
    assert server.status is None, server.ending()

    (job.directory / "guide.sh").write_text("\n".join(script))
    shell = job.run("guide", "env", "-C", home, "bash", "-o", "pipefail", job.directory / "guide.sh", REPO=ROOT, CACHE=CACHE)
    # The clients give each call 3 s. One that timed out may have been repeated, which changes the output.
    is_final = not is_rpc_timeout(shell.output)
    job.check(shell.status == 0, Failure(shell.ending(), is_final=is_final))
    for path, expected in outputs.items():
        printed = path.read_text() if path.exists() else ""
        job.check(is_shown(printed, expected), Failure(f"{page.name} shows {expected!r}, but got {printed!r}", is_final=is_final))
    server.stop()
    job.check(server.status == 0, Failure(server.ending()))
