"""Tests of the runner: the retry policy, the report, and the cleanup after a job."""

from types import SimpleNamespace

import psutil
import pytest
from runner import libtest
from runner.job import Job, client_failure
from runner.machine import until_delivered
from runner.report import report, times_table
from runner.result import Failure, Result, after_retry

TIMEOUT = 'an `Err` value: Timeout { address: "127.0.0.1:10911", code: RequestCode(%d), timeout: 3s, sent: true }'


@pytest.fixture
def job(tmp_path):
    return Job(tmp_path, Result("job"), [])


@pytest.mark.parametrize(
    "reason",
    [
        "tag org.apache.rocketmq.remoting.exception.RemotingTimeoutException: wait response",
        "fifo io.grpc.StatusRuntimeException: DEADLINE_EXCEEDED",
        "normal request timeout (3.1s)",
    ],
)
def test_an_rpc_timeout_of_a_client_library_may_be_retried(reason):
    assert not client_failure(reason).is_final


def test_the_race_of_the_go_client_with_its_own_settings_may_be_retried():
    error = "grpc: error while marshaling: marshaling apache.rocketmq.v2.%s: size mismatch: calculated=13, measured=20"
    assert not client_failure(error % "TelemetryCommand").is_final
    assert client_failure(error % "SendMessageRequest").is_final


@pytest.mark.parametrize(
    "reason",
    [
        "orderly got 39 of 40",
        "delay timed out waiting for 3 messages",
        "flow java.util.concurrent.TimeoutException",
        "normal CODE: 10 DESC: flush timeout",
        "normal got 39 of 40\n  an earlier send: RemotingTimeoutException",
    ],
)
def test_any_other_client_failure_is_final(reason):
    assert client_failure(reason).is_final


def test_a_delivery_timeout_is_an_assertion_failure(monkeypatch):
    clock = iter(range(0, 10_000, 1000))
    monkeypatch.setattr("launcher.time", SimpleNamespace(monotonic=lambda: next(clock)))
    with pytest.raises(AssertionError, match="the message arrives"):
        until_delivered("the message arrives", lambda: False)


@pytest.mark.parametrize("script", ["echo RETRY a too slow; exit 1", "echo PASS a; exit 75"])
def test_a_program_can_request_a_retry(job, script):
    job.count(job.start("program", "sh", "-c", script))
    job.end()
    assert [failure.is_final for failure in job.result.failures] == [False]


@pytest.mark.parametrize(
    ("test", "location", "message", "is_final"),
    [
        ("send::stores", "crates/broker/tests/send.rs:1:1:", TIMEOUT % 310, False),
        ("send::stores", "crates/testkit/src/lib.rs:1:1:", "cannot listen: Address already in use (os error 98)", False),
        ("pull::wakes", "crates/broker/tests/pull.rs:1:1:", TIMEOUT % 11, True),
        ("pull::wakes", "crates/wait/src/lib.rs:1:1:", "timed out after 60s waiting for: the message", True),
        ("send::stores", "crates/broker/src/send.rs:1:1:", TIMEOUT % 310, True),
        ("send::stores", "crates/broker/tests/send.rs:1:1:", f"`left == right` failed\n left: {TIMEOUT % 310}", True),
        ("crowd::joins", "crates/testkit/tests/crowd.rs:1:1:", TIMEOUT % 310, True),
    ],
)
def test_a_rust_test_is_retried_only_after_an_rpc_timeout_or_a_port_conflict(test, location, message, is_final):
    [failure] = libtest.failures(
        f"---- {test} stdout ----\n\nthread '{test}' (7) panicked at {location}\n{message}\n\nfailures:\n"
    )
    assert (failure.case, failure.is_final) == (test, is_final) and message in failure.reason


def test_a_retry_must_pass_and_is_reported():
    first = Result("kit[go]", 4, [Failure("timeout", False, "tag")])
    assert first.may_be_retried() and first.selector() == "kit[go]:tag"
    assert not Result("kit[go]", 4, [*first.failures, Failure("lost")]).may_be_retried()
    assert after_retry(first, first).failures and after_retry(first, Result("kit[go]")).failures
    text = report([after_retry(first, Result("kit[go]", 1))], "")
    assert text.startswith("FLAKY kit[go]: timeout") and text.endswith("\n5 passed, 0 failed")


def test_the_report_names_the_longest_and_the_most_expensive_job():
    results = [Result("waits", started="10:00:00", wall_s=200, cpu_s=20), Result("builds", wall_s=50, cpu_s=100)]
    assert "longest: waits 200 s, CPU 20 s; builds" in report(results, "")
    assert "most CPU, of 2.0 minutes: builds 50 s, CPU 100 s; waits" in report(results, "")
    assert times_table(results).endswith("\nwaits\t10:00:00\t200\t20\t0.10\n")


@pytest.mark.parametrize("jobs", [1, 4, 40])
def test_the_report_fits_a_hundred_lines(jobs):
    failed = Result("kit[go]", 0, [Failure("wrong\n" * 99)] * 20, warnings=["WARN"] * 50, stall="host stall")
    text = report([failed] * jobs, "")
    assert len(text.splitlines()) <= 100
    assert all(part in text for part in [".ci/run --only 'kit[go]'", "wrong", "WARN", "host stall"])


@pytest.mark.parametrize(
    "script",
    ["echo SKIP a no tool", "true", "echo PASS a; exit 1", "echo PASS a; mkdir ~/ours; echo '1 ERROR x' > ~/ours/broker.log"],
)
def test_a_skip_no_output_a_bad_exit_status_and_a_logged_error_fail(job, script):
    job.count(job.start("program", "sh", "-c", script))
    job.end()
    assert [failure.is_final for failure in job.result.failures] == [True]


def test_no_process_outlives_its_job(job):
    job.run("daemon", "setsid", "-f", "sleep", "1000")
    processes = psutil.Process().children(recursive=True)
    job.end()
    assert processes and not any(process.is_running() for process in processes)
