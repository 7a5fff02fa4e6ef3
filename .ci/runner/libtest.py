"""Reads the output of `cargo test`."""

import re

from runner.job import Job
from runner.machine import Process
from runner.result import Failure, is_slow

# In these a wait that runs out may be a lost message or a queue that two hold.
NEVER_AGAIN = re.compile(r"\b(crowd|crash|kill|model|sequences|released|snapshots)::")


def count(job: Job, cargo: Process) -> None:
    output = cargo.wait().output
    job.result.passed += sum(map(int, re.findall(r"^test result: \w+\. (\d+) passed", output, re.MULTILINE)))
    found = failures(output)
    if cargo.status != 0 and not found:
        found.append(Failure(cargo.ending()))
    job.result.failures += found


def failures(output: str) -> list[Failure]:
    # A program that was killed or aborted names no test.
    found = [Failure(line) for line in re.findall(r"process didn't exit successfully.*", output)]
    for test, printed in re.findall(r"^---- ([^\n]+) stdout ----\n(.*?)(?=^---- |^failures:$)", output, re.M | re.S):
        panics = re.findall(r"^thread [^\n]* panicked at (\S+)\n(.*?)(?=^thread |^note: |\Z)", printed, re.M | re.S)
        is_only_slow = bool(panics) and all(re.search("/tests/|/testkit/", at) and is_slow(said) for at, said in panics)
        reason = "".join(f"{at} {said}" for at, said in panics) or printed
        is_final = not is_only_slow or bool(NEVER_AGAIN.search(test))
        found.append(Failure(f"{test}\n{reason}", is_final, case="" if " " in test else test))
    return found
