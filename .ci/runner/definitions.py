"""`raptormq definitions` against the brokers that a job has running. They end with the definitions that they had."""

from runner import RAPTORMQ, Word
from runner.cluster import NAMESRV
from runner.job import Job
from runner.result import Failure

# Entries as an export writes them, so that the next export must contain them.
COMMON = """\
topics:
  Defined:
    readQueues: 4
    writeQueues: 2
    perm: 4
    order: true
    message.type: FIFO
    reserve.time: 48

groups:
  defined:
    consumeMessageOrderly: true
    retryMaxTimes: 3
    retryPolicy: EXPONENTIAL
    retryInitialMs: 1000

popModes:
  defined:
    Defined:
      popShareQueueNum: 2

limits:
  coldReads:
    defined:
      bytes: 1048576
"""
UPDATED = """\
topics:
  Defined:
    queues: 8
    order: true
    message.type: FIFO

groups:
  defined:
    retryDelaysMs: [1000, 60000]
"""
LITE = """\
topics:
  Parent:
    queues: 4
    message.type: LITE
    lite.topic.expiration: 60

groups:
  defined:
    lite.bind.topic: Parent
    lite.sub.model: Exclusive
"""
POLICIES = """\
policies:
  app:
    Group:defined*:
      decision: Deny
      actions: [Sub]
    Topic:Defined:
      decision: Allow
      actions: [Pub, Sub]
      sourceIps: ["10.0.0.0/8"]

defaultPolicies:
  app:
    "*":
      decision: Allow
      actions: [Get]
"""


def check(job: Job, *files: str, **env: Word) -> None:
    """Applies each file in turn, and then the first export with --delete. `env` selects the account."""

    def run(status: int, *words: Word) -> str:
        call, may_have_timed_out = job.call("definitions", RAPTORMQ, "definitions", *words, "-n", NAMESRV, **env)
        if call.status == 1 and may_have_timed_out:
            raise TimeoutError(call.ending())
        assert call.status == status, call.ending()
        return call.output

    original, path = run(0, "export"), job.directory / "definitions.yaml"
    for text in files:
        path.write_text(f"version: 1\n{text}")
        run(3, "diff", path)
        run(0, "apply", path, "--allow-data-loss")
        run(0, "diff", path)
        exported = run(0, "export")
        entries = [section.split("\n", 1)[1] for section in text.split("\n\n")]
        job.check(all(entry in exported for entry in entries), Failure(f"applied:\n{text}\nexported:\n{exported}"))
    path.write_text(original)
    run(0, "apply", path, "--delete")
    restored = run(0, "export")
    job.check(restored == original, Failure(f"expected:\n{original}\nexported:\n{restored}"))
