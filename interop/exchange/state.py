#!/usr/bin/env python3
"""Leaves state of each kind in a broker, and checks that the next broker on the same data continues from it.

Usage: state.py leave PORT NOTES KIND... | state.py finish|finish-killed PORT NOTES... The first writes the file NOTES, whose
stem ends the names of its topics and groups. The others read it.
"""

import json
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
import wire  # noqa: E402
from launcher import TIMEOUT_S, until  # noqa: E402
from wire import Broker, Message, Response, now_ms  # noqa: E402

# One broker must stop and the next one start before the pending work is due.
DUE_MS = 1000 * int(os.environ.get("DUE_SECONDS", 100))
PENDING_TIMEOUT_S = DUE_MS / 1000 + TIMEOUT_S
HOUR_MS = 3_600_000


def expect(what: str, found: object, expected: object) -> None:
    print(f"PASS {what}" if found == expected else f"FAIL {what}: {found}, expected {expected}", flush=True)


class Kind:
    """A kind of state, with a topic and a group of its own."""

    def __init__(self, broker: Broker, suffix: str, notes: dict[str, Any]) -> None:
        self.broker, self.notes = broker, notes
        self.topic = f"{type(self).__name__}{suffix}"
        self.group = f"{self.topic}Group"

    def leave(self) -> None:
        raise NotImplementedError

    def resume(self) -> None:
        """Does what must happen at the next broker before the pending work is due."""

    def finish(self) -> None:
        raise NotImplementedError

    def create(self, queues: int = 1, attributes: str = "", **group: object) -> None:
        self.broker.create_topic(self.topic, queues, attributes)
        self.broker.create_group(self.group, **group)

    def bodies(self) -> list[str]:
        return self.broker.read(self.topic)

    def wait_for(self, body: str) -> None:
        until(f"{self.topic} has the message {body}", lambda: body in self.bodies(), PENDING_TIMEOUT_S)

    def pop(self) -> Response:
        return self.broker.pop(self.topic, self.group, 32, HOUR_MS)

    def first_batch(self, pop: Callable[[], Response]) -> Response:
        """A busy broker responds to a pop that has waited too long as if there were no messages."""
        responses: list[Response] = []

        def has_messages() -> bool:
            responses.append(pop())
            return bool(responses[-1].body)

        until(f"a pop of {self.topic} has messages", has_messages)
        return responses[-1]

    def check_not_due(self) -> None:
        if now_ms() > self.notes["due"] - 5000:
            print(f"RETRY the next broker started too late for {self.topic}")
            sys.exit(1)


class Metadata(Kind):
    """A topic with three messages and a group at offset 2. Another topic and group, with offsets, are deleted."""

    def leave(self) -> None:
        self.create(queues=3, retryMaxTimes=7)
        for number in range(3):
            self.broker.send(self.topic, f"plain {number}", {"KEYS": f"key{number}", "TAGS": "tag"})
        self.wait_for("plain 2")
        gone = f"{self.topic}Gone"
        self.broker.create_topic(gone)
        self.broker.create_group(gone)
        for topic, group, offset in [(gone, self.group, 0), (self.topic, gone, 1), (self.topic, self.group, 2)]:
            self.broker.call(wire.UPDATE_OFFSET, consumerGroup=group, topic=topic, queueId=0, commitOffset=offset)
        self.broker.call(wire.DELETE_TOPIC, topic=gone)
        self.broker.call(wire.DELETE_GROUP, groupName=gone, cleanOffset="true")

    def finish(self) -> None:
        def own(table: dict[str, Any], field: str) -> dict[str, object]:
            return {name: entry[field] for name, entry in table.items() if name.startswith(self.topic)}

        topics = self.broker.call(wire.ALL_TOPICS).json()["topicConfigTable"]
        expect("the topics", own(topics, "writeQueueNums"), {self.topic: 3})
        groups = self.broker.call(wire.ALL_GROUPS).json()["subscriptionGroupTable"]
        expect("the groups", own(groups, "retryMaxTimes"), {self.group: 7})
        offsets = self.broker.call(wire.ALL_OFFSETS).json()["offsetTable"]
        expect("the offsets", offsets.get(f"{self.topic}@{self.group}"), {"0": 2})
        expect("the messages", self.bodies(), ["plain 0", "plain 1", "plain 2"])
        found = self.broker.call(
            wire.QUERY_MESSAGE, topic=self.topic, key="key1", maxNum=8, beginTimestamp=0, endTimestamp=1 << 62
        )
        expect("a query by key", found.bodies(), ["plain 1"])


class Users(Kind):
    """A user who may publish to one topic, and a deleted user."""

    def leave(self) -> None:
        for name in [self.topic, f"{self.topic}Gone"]:
            self.broker.call(wire.CREATE_USER, {"username": name, "password": "secret", "userType": "Normal"}, username=name)
        entry = {"resource": "Topic:Orders", "actions": ["Pub"], "sourceIps": ["10.0.0.0/8"], "decision": "Allow"}
        subject = f"User:{self.topic}"
        self.broker.call(wire.CREATE_ACL, {"subject": subject, "policies": [{"entries": [entry]}]}, subject=subject)
        self.broker.call(wire.DELETE_USER, username=f"{self.topic}Gone")
        self.notes["policies"] = self.policies()

    def finish(self) -> None:
        users = self.broker.call(wire.LIST_USERS, filter=self.topic).json()
        expect("the users", [user["username"] for user in users], [self.topic])
        expect("the policies", self.policies(), self.notes["policies"])

    def policies(self) -> object:
        return self.broker.call(wire.GET_ACL, subject=f"User:{self.topic}").json()["policies"]


class Lite(Kind):
    """The lite topic a has three messages, of which two are acknowledged. b has one, which nobody has read."""

    def leave(self) -> None:
        self.broker.create_topic(self.topic, attributes="+message.type=LITE")
        self.broker.create_group(self.group, attributes={"+lite.bind.topic": self.topic})
        self.send("a 0", "b 0", "a 1")
        until("the lite topic has its messages", lambda: self.broker.read(self.topic, liteTopic="a") == ["a 0", "a 1"])
        popped = self.first_batch(lambda: self.broker.pop_lite(self.topic, self.group, ["a"], HOUR_MS))
        expect("a lite topic is popped", popped.bodies(), ["a 0", "a 1"])
        for offset in range(2):
            self.broker.ack(self.topic, self.group, popped.fields, offset, liteTopic="a")
        self.send("a 2")

    def finish(self) -> None:
        self.send("a 3", "b 1")
        self.wait_for("b 1")
        received: list[Message] = []

        def has_all() -> bool:
            received.extend(self.broker.pop_lite(self.topic, self.group, ["a", "b"], HOUR_MS).messages())
            return len(received) >= 4

        until("four messages of lite topics are delivered", has_all)
        found = sorted((message.body, message.properties["INNER_MULTI_QUEUE_OFFSET"]) for message in received)
        expect("lite topics continue at their offsets", found, [("a 2", "2"), ("a 3", "3"), ("b 0", "0"), ("b 1", "1")])

    def send(self, *bodies: str) -> None:
        for body in bodies:
            self.broker.send(self.topic, body, {"__LITE_TOPIC": body.split()[0]})


class Priority(Kind):
    """Five messages in a topic with four levels."""

    def leave(self) -> None:
        self.create(queues=4, attributes="+message.type=PRIORITY")
        for priority in [3, 1, 9, 2, 0]:
            self.broker.send(self.topic, str(priority), {"_SYS_MSG_PRIORITY_": priority})
        self.wait_for("0")

    def finish(self) -> None:
        found = [(message.queue, message.body) for message in self.first_batch(self.pop).messages()]
        expect("messages are popped by priority", found, [(3, "3"), (3, "9"), (2, "2"), (1, "1"), (0, "0")])


class Transactions(Kind):
    """One transaction is committed, one is rolled back, and one is open."""

    def leave(self) -> None:
        self.create(attributes="+message.type=TRANSACTION")
        for body, outcome in [("open", None), ("rolled back", wire.ROLLBACK), ("committed", wire.COMMIT)]:
            sent = self.broker.send(self.topic, body, {"TRAN_MSG": "true", "PGROUP": wire.PRODUCERS}, wire.PREPARED)
            if outcome:
                offsets = sent["queueOffset"], int(sent["msgId"][-16:], 16)
                self.broker.end_transaction(self.topic, sent["key"], offsets, outcome)
        self.wait_for("committed")

    def finish(self) -> None:
        def is_checked() -> bool:
            self.broker.call(wire.HEARTBEAT, {"clientID": "state", "producerDataSet": [{"groupName": wire.PRODUCERS}]})
            return any(check.bodies() == ["open"] for check in self.broker.checks)

        until("the open transaction is checked", is_checked)
        fields = next(check.fields for check in self.broker.checks if check.bodies() == ["open"])
        offsets = fields["tranStateTableOffset"], fields["commitLogOffset"]
        self.broker.end_transaction(self.topic, fields["transactionId"], offsets, wire.COMMIT)
        self.wait_for("open")
        expect("the transactions that are checked", {body for check in self.broker.checks for body in check.bodies()}, {"open"})
        expect("the committed messages", self.bodies(), ["committed", "open"])


class Timers(Kind):
    """One timer is delivered, and one is recalled by each broker. One is due at the next broker, and one in two days."""

    def leave(self) -> None:
        self.create(attributes="+message.type=DELAY")
        self.send("delivered", now_ms() + 3000)
        self.wait_for("delivered")
        due = self.notes["due"] = now_ms() + DUE_MS
        self.broker.recall(self.topic, self.send("recalled", due))
        self.notes["to recall"] = self.send("recalled by the next broker", due)
        self.send("pending", due + 2000)
        self.send("distant", due + 48 * HOUR_MS)
        # The broker reads timers in order, so it has seen the others once it delivers this one.
        self.send("last", now_ms() + 3000)
        self.wait_for("last")

    def resume(self) -> None:
        self.check_not_due()
        self.broker.recall(self.topic, self.notes["to recall"])

    def finish(self) -> None:
        self.wait_for("pending")
        expect("a timer is not early", now_ms() >= self.notes["due"], True)
        found = self.bodies()
        if self.notes["killed"]:
            # A killed broker may not have recorded its last deliveries.
            found = found[:2] + [body for body in found[2:] if body not in found[:2]]
        expect("the timers that are delivered", found, ["delivered", "last", "pending"])

    def send(self, body: str, due_ms: int) -> wire.Fields:
        return self.broker.send(self.topic, body, {"TIMER_DELIVER_MS": due_ms})


class Pops(Kind):
    """Of four messages, each broker acknowledges one. One stays in flight, and one has not been popped."""

    def leave(self) -> None:
        self.create()
        for body in ["acknowledged", "acknowledged at the next broker", "in flight", "waiting"]:
            self.broker.send(self.topic, body)
        self.wait_for("waiting")
        popped = self.first_batch(lambda: self.broker.pop(self.topic, self.group, 3, DUE_MS))
        expect("messages are popped", len(popped.bodies()), 3)
        self.broker.ack(self.topic, self.group, popped.fields, 0)
        self.notes |= {"popped": popped.fields, "due": int(popped.fields["popTime"]) + DUE_MS}

    def resume(self) -> None:
        self.check_not_due()
        self.broker.ack(self.topic, self.group, self.notes["popped"], 1)
        expect("messages in flight stay invisible", self.first_batch(self.pop).bodies(), ["waiting"])

    def finish(self) -> None:
        received: list[str] = []

        def is_redelivered() -> bool:
            received.extend(self.pop().bodies())
            return "in flight" in received

        until("the message in flight is redelivered", is_redelivered, PENDING_TIMEOUT_S)
        expect("the messages that are redelivered", received + self.pop().bodies(), ["in flight"])


# Those with a deadline come last.
KINDS = {kind.__name__.lower(): kind for kind in [Metadata, Users, Lite, Priority, Transactions, Timers, Pops]}


def leave(broker: Broker, file: Path, names: list[str]) -> None:
    notes: dict[str, dict[str, Any]] = {name: {} for name in KINDS if name in names}
    for name in notes:
        KINDS[name](broker, file.stem, notes[name]).leave()
        print(f"PASS leaves state: {name}", flush=True)
    file.write_text(json.dumps(notes, indent=1))


def finish(broker: Broker, files: list[Path], was_killed: bool) -> None:
    kinds = [
        KINDS[name](broker, file.stem, notes | {"killed": was_killed})
        for file in files
        for name, notes in json.loads(file.read_text()).items()
    ]
    for kind in kinds:
        kind.resume()
    for kind in kinds:
        kind.finish()


if __name__ == "__main__":
    step, port, *words = sys.argv[1:]
    if step == "leave":
        leave(Broker(int(port)), Path(words[0]), words[1:])
    else:
        finish(Broker(int(port)), [Path(word) for word in words], {"finish": False, "finish-killed": True}[step])
