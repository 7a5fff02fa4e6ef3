"""Runs interop/programs/java8/Migrating.java with the client of an older release, and judges what it prints."""

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from runner.job import Job, client_failure
from runner.kits import older_java
from runner.machine import until

TOPIC = "Orders"
# The second is rolled back only when the broker checks it, as `open` is committed.
ROLLED_BACK = ["rolledback", "abandoned"]
# More sends than the topic has queues.
ROUND = 16


class Load:
    def __init__(self, job: Job, release: str, namesrv: str) -> None:
        self.job = job
        # The kinds of messages that wait at a broker.
        self._waiting = ["delayed", "retried", "open", *(["timer"] if release.startswith("5.") else [])]
        self._delivered = ["plain", "committed", *self._waiting]
        self._judged_failures = 0
        self._home = job.directory / "client"
        self._home.mkdir()
        arguments = [namesrv, TOPIC, str(self._home), *self._delivered, *ROLLED_BACK]
        self._client = job.start("Migrating", *older_java(self._home, release), "Migrating", *arguments)

    @contextmanager
    def flag(self, name: str) -> Iterator[None]:
        (self._home / name).touch()
        yield
        (self._home / name).unlink()

    def sent(self, group: str = "", kind: str = "") -> set[str]:
        """The keys of the acknowledged messages that must be delivered, optionally only of one broker group or kind."""
        return set(self._lines(rf"sent ((?:{kind or '|'.join(self._delivered)})-\d+) {group}.*"))

    def reported(self, word: str) -> set[str]:
        return set(self._lines(f"{word} (.*)"))

    def wait_for_traffic(self, group: str) -> None:
        """Waits until the broker group has accepted new messages of each kind, and has delivered those that do not wait."""
        before = self.sent(group)

        def new_kinds() -> set[str]:
            return {key.partition("-")[0] for key in self.sent(group) - before}

        until(f"{group} accepts each kind", lambda: new_kinds() == set(self._delivered), interval_s=0.5)
        self.check_received(self.sent(group, "plain"), "got")
        self.check_received(self.sent(group, "retried"), "retrying")

    def wait_until_avoided(self, group: str) -> None:
        until(f"the producer avoids {group}", lambda: group not in self._lines(r"sent \S+ (.*)")[-ROUND:])

    def require_waiting(self, group: str) -> None:
        """The group's stopped master has waiting messages of each kind, unless stopping it took longer than their delay."""
        got = self.reported("got")
        if lacking := [kind for kind in self._waiting if self.sent(group, kind) <= got]:
            raise TimeoutError(f"{group} had delivered all messages of the kinds {lacking} before it stopped")

    def check_received(self, keys: set[str], word: str) -> None:
        with suppress(TimeoutError):
            until("all have arrived", lambda: keys <= self.reported(word), interval_s=0.5)
        missing = sorted(keys - self.reported(word))
        assert not missing, f"{len(missing)} of {len(keys)} acknowledged messages have no line `{word}`: {missing[:10]}"
        wrong = self._lines("wrong (.*)")
        assert not wrong, f"{len(wrong)} wrong deliveries: {wrong[:10]}"
        self.job.result.passed += 1

    def check_no_failed_send(self, step: str) -> None:
        failed = self.take_failed_sends()
        self.job.check(not failed, client_failure(f"{step}: {len(failed)} sends failed: {failed[:1]}"))

    def take_failed_sends(self) -> list[str]:
        failed = self._lines("failed (.*)")[self._judged_failures :]
        self._judged_failures += len(failed)
        return failed

    def stop(self) -> None:
        self._client.kill()

    def _lines(self, pattern: str) -> list[str]:
        assert self._client.status is None, self._client.ending()
        return re.findall(f"^{pattern}\n", self._client.output, re.MULTILINE)
