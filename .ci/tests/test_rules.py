"""The runner itself: what is tried again, what the report says, what a machine leaves behind."""

from types import SimpleNamespace

import psutil
import pytest
from runner import libtest
from runner.clients import late_or_lost
from runner.job import Job
from runner.report import report
from runner.result import Failure, Result, after_second_try, is_slow


@pytest.fixture
def job(tmp_path):
    return Job(tmp_path, Result("job"), [])


def test_only_time_is_an_excuse():
    assert is_slow("RemotingTimeoutException: wait response")
    assert is_slow("127.0.0.1:20911 did not answer request SEND_MESSAGE_V2 (310) within 3000 ms")
    assert is_slow("Timeout { code: RequestCode(11), timeout: 60s }")
    for reason in ["message 3 differs", "timeout: 2 acknowledged are missing", "CODE: 10 DESC: flush timeout", "new words"]:
        assert not is_slow(reason)


@pytest.mark.parametrize(
    ("test", "at", "said", "is_final"),
    [
        ("pull::wakes", "crates/broker/tests/pull.rs:1:1:", "not in time: the route", False),
        ("pull::wakes", "crates/broker/src/hold.rs:1:1:", "deadline overflows", True),
        ("pull::wakes", "crates/broker/tests/pull.rs:1:1:", "assertion `left == right` failed\n left: Timeout", True),
        ("crowd::joins", "crates/testkit/tests/crowd.rs:1:1:", "not in time: all came", True),
    ],
)
def test_a_rust_test_is_tried_again_only_when_its_own_wait_ran_out(test, at, said, is_final):
    [failure] = libtest.failures(f"---- {test} stdout ----\n\nthread '{test}' (7) panicked at {at}\n{said}\n\nfailures:\n")
    assert (failure.case, failure.is_final) == (test, is_final) and said in failure.reason


@pytest.mark.parametrize(("stored", "is_final"), [(40, False), (39, True)])
def test_a_message_that_did_not_come_is_looked_up_in_the_store(stored, is_final):
    answers = {"topicList": "KitGoOrder_1\nKitPyOrder_1", "KitGoOrder_1": " ".join(f"KEYS=k{n}," for n in range(stored))}
    cluster = SimpleNamespace(mqadmin=lambda *words: answers[words[-1]])
    assert late_or_lost(cluster, "go", "orderly", "got 39 of 40").is_final == is_final


def test_a_second_try_must_pass_and_is_reported():
    first = Result("kit[go]", 4, [Failure("timeout", False, "tag")])
    assert first.may_be_tried_again() and first.selector() == "kit[go]:tag"
    assert not Result("kit[go]", 4, [*first.failures, Failure("lost")]).may_be_tried_again()
    assert after_second_try(first, first).failures and after_second_try(first, Result("kit[go]")).failures
    text = report([after_second_try(first, Result("kit[go]", 1))], "")
    assert text.startswith("UNSTEADY kit[go]: timeout") and text.endswith("\n5 passed, 0 failed")


@pytest.mark.parametrize("jobs", [1, 4, 40])
def test_the_report_fits_a_hundred_lines(jobs):
    failed = Result("kit[go]", 0, [Failure("wrong\n" * 99)] * 20, warnings=["WARN"] * 50, stall="stood still")
    text = report([failed] * jobs, "")
    assert len(text.splitlines()) <= 100
    assert all(part in text for part in [".ci/run --only 'kit[go]'", "wrong", "WARN", "stood still"])


@pytest.mark.parametrize(
    "script",
    ["echo SKIP a no tool", "true", "echo PASS a; exit 1", "echo PASS a; mkdir ~/ours; echo '1 ERROR x' > ~/ours/broker.log"],
)
def test_a_skip_silence_a_bad_end_and_a_logged_error_fail(job, script):
    job.count(job.start("program", "sh", "-c", script))
    job.end()
    assert [failure.is_final for failure in job.result.failures] == [True]


def test_no_process_outlives_its_job(job):
    job.run("daemon", "setsid", "-f", "sleep", "1000")
    processes = psutil.Process().children(recursive=True)
    job.end()
    assert processes and not any(process.is_running() for process in processes)
