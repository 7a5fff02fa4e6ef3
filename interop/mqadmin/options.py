"""Runs Java's mqadmin and ours with each option omitted, empty, zero and outside ASCII, and compares the outcomes.

usage: options.py DIRECTORY RAPTORMQ NAMESRV BROKER JAVA...

The cluster must be new, with one broker that stores users. JAVA is the command line of a JVM with RocketMQ 5.5's jars.
The command lines come from golden/mqadmin/options.tsv, which a unit test keeps equal to our option tables.
"""

import csv
import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
GOLDEN = HERE.parents[1] / "golden/mqadmin"
VARIANTS = {"omitted": None, "empty": "", "zero": "0", "unicode": "订单"}
SKIPPED = {
    "never ends": "clusterRT startMonitoring",
    "is not supported": "addBroker removeBroker exportMetadataInRocksDB rocksDBConfigToJson checkRocksdbCqWriteProgress",
    "needs RocksDB or a compacted log": "switchTimerEngine dumpCompactionLog",
    "needs a connected client": "producerConnection consumerConnection consumerStatus",
    "needs several brokers": "updateStaticTopic remappingStaticTopic resetMasterFlushOffset",
    "needs a controller": "getSyncStateSet getBrokerEpoch getControllerMetaData getControllerConfig updateControllerConfig "
    "electMaster cleanBrokerMetadata",
}
# An interval makes a command endless. Without the other two, a command would look outside the test's servers and files.
UNVARIED = {"interval", "namesrvAddr", "filePath"}
ADDRESSES = {"brokerAddr", "broker", "fromBroker", "toBroker"}
# These options are optional in the table, but commands need them, or end sooner with them.
USUAL = {"clusterName", "filePath", "amount", "count", "username", "subject"}
# A valid value for each option that the usual command lines have, by `long name` or `command.long name`.
VALUES = {
    "clusterName": "DefaultCluster",
    "brokerName": "broker-a",
    **dict.fromkeys(["topic", "topicName"], "Orders"),
    **dict.fromkeys(["group", "groupName", "consumerGroup", "srcGroup"], "readers"),
    **dict.fromkeys(["getLiteClientInfo.group", "getLiteGroupInfo.group", "triggerLiteDispatch.group"], "chatters"),
    **dict.fromkeys(["updateTopic.topic", "updateTopicPerm.topic", "deleteTopic.topic", "updateOrderConf.topic"], "Scratch"),
    **dict.fromkeys(["sendMessage.topic", "checkMsgSendRT.topic"], "Probes"),
    **dict.fromkeys(["updateSubGroup.groupName", "deleteSubGroup.groupName"], "scratch"),
    **dict.fromkeys(["queue", "queueId", "offset", "index", "timestamp", "commitLogReadAheadMode"], "0"),
    **dict.fromkeys(["amount", "count"], "2"),
    **dict.fromkeys(["value", "threshold"], "5000"),
    **dict.fromkeys(["namespace", "key", "msgKey", "body", "password", "liteTopic", "clientId", "ipList"], "word"),
    **dict.fromkeys(["createUser.username", "deleteUser.username"], "scratch"),
    "updateBrokerConfig.key": "waitTimeMillsInHeartbeatQueue",
    "updateNamesrvConfig.key": "defaultThreadPoolQueueCapacity",
    "updateTopicList.filename": "topics.json",
    "updateSubGroupList.filename": "groups.json",
    "filePath": "exported",
    "parentTopic": "Chats",
    "destGroup": "heirs",
    "mode": "PULL",
    "perm": "4",
    "method": "get",
    "username": "app",
    "subject": "User:app",
    "resources": "Topic:Orders",
    "actions": "Pub",
    "decision": "Allow",
}
CREATE_ACL = "createAcl -c DefaultCluster -s User:app -r Topic:Orders -a Pub -d Allow"
SETUP = [
    "updateTopic -c DefaultCluster -t Orders -r 1 -w 1",
    "updateTopic -c DefaultCluster -t Probes -r 1 -w 1",
    "updateTopic -c DefaultCluster -t %RETRY%readers -r 1 -w 1",
    "updateTopic -c DefaultCluster -t Chats -r 1 -w 1 -a +message.type=LITE",
    "updateSubGroup -c DefaultCluster -g readers",
    "updateSubGroup -c DefaultCluster -g heirs",
    "updateSubGroup -c DefaultCluster -g chatters --attributes +lite.bind.topic=Chats",
    "updateOrderConf -t Scratch -m put -v broker-a:1",
    "createUser -c DefaultCluster -u app -p word",
    "resetOffsetByTime -g readers -t Orders -s 0",
]
# What runs before each call of a command, so that both tools find the same state. {u} is the value of the call's -u.
BEFORE = {
    "deleteTopic": "updateTopic -c DefaultCluster -t Scratch",
    "updateTopicPerm": "updateTopic -c DefaultCluster -t Scratch",
    "deleteSubGroup": "updateSubGroup -c DefaultCluster -g scratch",
    "deleteKvConfig": "updateKvConfig -s word -k word -v word",
    "createUser": "deleteUser -c DefaultCluster -u {u}",
    "deleteUser": "createUser -c DefaultCluster -u {u} -p word",
    **dict.fromkeys(["deleteAcl", "getAcl"], CREATE_ACL),
}


@dataclass(frozen=True)
class Option:
    word: str
    long: str
    is_required: bool
    # The options of which exactly one must be given, or `-`.
    group: str


def read_table() -> dict[str, list[Option]]:
    """The options that take a value, for each command that is not skipped."""
    skipped = " ".join(SKIPPED.values()).split()
    commands: dict[str, list[Option]] = {}
    for row in csv.DictReader((GOLDEN / "options.tsv").read_text().splitlines(), delimiter="\t"):
        if row["command"] in skipped or row["has_arg"] == "no":
            continue
        word = f"--{row['long']}" if row["short"] == "-" else f"-{row['short']}"
        option = Option(word, row["long"].strip(), row["required"] == "yes", row["exclusive_group"])
        commands.setdefault(row["command"], []).append(option)
    return commands


def usual_options(command: str, options: list[Option], values: dict[str, str]) -> dict[Option, str]:
    chosen: dict[Option, str] = {}
    for option in options:
        if option.group == "-":
            is_needed = option.is_required or option.long in USUAL
        else:
            is_needed = all(other.group != option.group for other in chosen)
        if is_needed:
            chosen[option] = values.get(f"{command}.{option.long}") or values[option.long]
    return chosen


def cases(options: list[Option], usual: dict[Option, str]) -> Iterator[tuple[str, dict[Option, str]]]:
    yield "usual", usual
    for option in options:
        if option.long in UNVARIED:
            continue
        others = {other: value for other, value in usual.items() if other != option}
        if option.group != "-":
            others = {other: value for other, value in others.items() if other.group != option.group}

        for variant, value in VARIANTS.items():
            # On a fast machine, the response can arrive before the timer has noticed the timeout.
            if option.long == "timeoutMillis" and value == "0":
                continue
            if value is None and option in usual:
                yield f"{option.word}:{variant}", others
            # Any other address would name a host that is not part of the test.
            if value is not None and (value == "" or option.long not in ADDRESSES):
                yield f"{option.word}:{variant}", others | {option: value}


@dataclass(frozen=True)
class Outcome:
    has_succeeded: bool
    output: str
    errors: str

    def summary(self) -> str:
        """What both tools must agree on. The job `mqadmin` compares the text itself."""
        return f"prints {len(self.output.splitlines())} lines" if self.has_succeeded else "fails"


class Tools:
    def __init__(self, raptormq: str, namesrv: str, java: list[str]) -> None:
        self.raptormq = raptormq
        self.namesrv = namesrv
        self.jvm = subprocess.Popen(
            [*java, HERE / "InProcess.java", "--quick-shutdown"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8"
        )

    def ours(self, words: list[str]) -> Outcome:
        command = [self.raptormq, "admin", *words, "-n", self.namesrv]
        done = subprocess.run(command, capture_output=True, encoding="utf-8", timeout=120, check=False)
        assert done.returncode in (0, 1), done
        # A query that finds nothing exits with 0, but prints an exception as Java's tool does.
        return Outcome(done.returncode == 0 and "SubCommandException" not in done.stderr, done.stdout, done.stderr)

    def java(self, words: list[str]) -> Outcome:
        print("java.out", "java.err", *words, "-n", self.namesrv, sep="\t", file=self.jvm.stdin, flush=True)
        assert self.jvm.stdout
        status = int(self.jvm.stdout.readline())

        output = Path("java.out").read_text(encoding="utf-8")
        errors = Path("java.err").read_text(encoding="utf-8")
        # Java's tool exits with 0 after most failures.
        has_failed = status != 0 or "Exception" in errors or output.startswith(("usage:", "[error]"))
        return Outcome(not has_failed, output, errors)

    def both(self, command: str, options: dict[Option, str]) -> list[Outcome]:
        given = {option.word: value for option, value in options.items()}
        words = [command, *(word for pair in given.items() for word in pair)]
        outcomes = []
        for tool in (self.java, self.ours):
            if command in BEFORE:
                self.ours(shlex.split(BEFORE[command].format(u=shlex.quote(given.get("-u", "")))))
            outcomes.append(tool(words))
        return outcomes


def set_up(tools: Tools) -> str:
    """Creates what the command lines name, and returns the id of a message."""
    Path("topics.json").write_text(json.dumps([{"topicName": "Listed"}]))
    Path("groups.json").write_text(json.dumps([{"groupName": "listed"}]))
    for line in [*SETUP, "sendMessage -t Orders -p hello -k word -c TagA -m true"]:
        outcome = tools.ours(line.split())
        assert outcome.has_succeeded, outcome
    return outcome.output.split()[-1]


def without_numbers(text: str) -> str:
    return re.sub(r"\d+", "0", text)


def difference(java: Outcome, ours: Outcome) -> str | None:
    if java.summary() == ours.summary():
        return None
    if not ours.has_succeeded:
        # Java's tool reports some failures only on standard output, where ours prints the same text.
        return None if java.output and without_numbers(java.output) == without_numbers(ours.output) else "rejected"
    return "output" if java.has_succeeded else "accepted"


def read_intended() -> dict[str, str]:
    """The kind of difference that each listed case must have."""
    rows = csv.DictReader((GOLDEN / "option-differences.tsv").read_text().splitlines(), delimiter="\t")
    return {case: row["kind"] for row in rows for case in row["cases"].split()}


def main() -> int:
    directory, raptormq, namesrv, broker, *jvm = sys.argv[1:]
    os.chdir(directory)
    tools = Tools(raptormq, namesrv, jvm)
    values = VALUES | dict.fromkeys(ADDRESSES, broker) | {"msgId": set_up(tools)}
    intended = read_intended()
    passed = 0
    failed = 0

    for command, options in read_table().items():
        for variant, given in cases(options, usual_options(command, options, values)):
            case = f"{command}:{variant}"
            java, ours = tools.both(command, given)
            found = difference(java, ours)
            expected = intended.pop(case, None)
            # The variants of a command line that fails anyway would show nothing.
            if found == expected and (ours.has_succeeded or variant != "usual"):
                passed += 1
                continue

            failed += 1
            print(f"FAIL {case}: the difference is {found}, expected {expected}")
            for name, outcome in [("Java", java), ("ours", ours)]:
                print(f"  {name} {outcome.summary()}: {outcome.output[:200]!r} {outcome.errors[:300]!r}", flush=True)

    tools.jvm.kill()
    for case in intended:
        failed += 1
        print(f"FAIL {case} is listed as a difference, but is not generated")
    print(f"{passed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
