"""The output of `anvilmq try`, and its handling of pauses and unexpected errors."""

import re
import threading

import pytest
import structlog

from anvilmq_cli.local.reporting import OtherLogs
from tests.support.manifests import step, template
from tests.unit.cli.local.trying import write_app

ALL = ("--stub", "*=null")


def handler_step(**job):
    return {
        "name": "load",
        "job": {"queue": "etl", "name": "load", "data": {}, "maxAttempts": 1, **job},
    }


def test_failure_shows_each_start_and_its_error_once(run):
    steps = [
        step("download"),
        step("total", dependsOn=["download"]),
        step("report", dependsOn=["total"]),
    ]
    _, _, err = run([template(*steps, name="sales")], *ALL, "--fail", "total")
    assert re.sub(r"\d+m?s +|\d+m?s$", "", err, flags=re.MULTILINE).startswith(
        "stubbed: download, total, report\n"
        "download | starting (stubbed)\n"
        "total    | starting (stubbed)\n"
        "total    | failed because of --fail\n"
        "total    | error: attempt 1 of 1 failed: container main exited with code 1\n"
        "sales  failed"
    )
    assert err.count("failed because of --fail") == 1
    assert err.endswith(
        "error: sales failed in total\nto continue from here, run the command with --resume\n"
    )
    assert not re.search("HandlerFailed|child_failed", err)
    assert max(map(len, err.splitlines())) <= 80


def test_quiet_failure_quotes_the_line_that_it_has_not_printed(run):
    _, _, err = run([template(step("a"))], "--fail", "a", "--quiet")
    assert "exited with code 1: failed because of --fail\n" in err


def test_error_of_a_step_that_never_started_is_printed_once(run):
    steps = [step("a"), step("b", job={"data": {"rows": "$(steps.a.result.rows)"}})]
    _, _, err = run([template(*steps)], *ALL)
    assert re.search(r"(?m)^b \| error: .*steps\.a\.result\.rows", err)
    assert err.count("steps.a.result.rows") == 1


def test_backoff_is_announced(run, server):
    backoff = {"type": "Fixed", "delaySeconds": 1}
    _, _, err = run([template(server.step("broken", job={"maxAttempts": 2, "backoff": backoff}))])
    assert (
        "broken | retrying in 1s (--no-retry skips this)\nbroken | starting attempt 2 of 2\n" in err
    )


def test_burst_from_a_pod_is_printed_whole(run, monkeypatch):
    lines = [f"line {number}" for number in range(3_000)]
    monkeypatch.setattr("anvilmq_local.stubs.StubFailed.__str__", lambda _: "\n".join(lines))
    _, _, err = run([template(step("a"))], "--fail", "a")
    assert re.findall(r"line \d+", err) == lines


@pytest.mark.parametrize("keyword", ["def", "async def"])
def test_handler_shows_its_start_its_whole_log_and_one_traceback(
    run, tmp_path, monkeypatch, keyword
):
    source = (
        f"@app.job(queue='etl')\n{keyword} load(job, data: dict):\n"
        "    for number in range(3000):\n        job.log(f'row {number}')\n    raise ValueError('no ' + 'rows')\n"
    )
    _, _, err = run([template(handler_step())], write_app(tmp_path, monkeypatch, source))
    assert err.startswith("load | starting\n")
    assert re.findall(r"row (\d+)", err) == [str(number) for number in range(3_000)]
    assert err.count("no rows") == 1
    assert re.findall(r'File ".*/(\S+)"', err) == ["try_app.py"]


def test_parallel_limits_the_requests_in_flight(run, server):
    pair = threading.Barrier(2, timeout=60)
    in_flight = []
    counts = []

    def meet():
        in_flight.append(None)
        counts.append(len(in_flight))
        pair.wait()
        in_flight.pop()

    server.on_request = meet
    assert run([template(server.step("load", forEach=list(range(8))))], "--parallel", "2")[0] == 0
    assert max(counts) == 2


def test_pause_beyond_the_lease_and_the_call_timeouts_is_harmless(
    run, server, tmp_path, monkeypatch
):
    monkeypatch.setattr("anvilmq_cli.calls.waiting.CALL_S", 0.05)
    monkeypatch.setattr("anvilmq_cli.calls.retrying.RETRY_BUDGET_S", 0.05)
    source = "@app.job(queue='etl')\nasync def load(job, data: dict):\n    time.sleep(1.5)\n"
    manifests = [template(handler_step(leaseSeconds=1), **{"finally": [server.step("unlock")]})]
    code, _, err = run(manifests, write_app(tmp_path, monkeypatch, source))
    assert code == 0, err
    assert err.count("load   | starting") == 1
    assert server.paths == ["unlock"]


def test_unexpected_error_cancels_the_run_and_lets_it_clean_up(run, server, monkeypatch):
    async def fail(_):
        raise ZeroDivisionError

    monkeypatch.setattr(OtherLogs, "print_new_lines", fail)
    waiting = server.step("broken", job={"maxAttempts": 2, "backoff": {"delaySeconds": 600}})
    with pytest.raises(ZeroDivisionError):
        run([template(waiting, **{"finally": [server.step("unlock")]})])
    assert server.paths == ["broken", "unlock"]


def test_warnings_of_the_temporary_broker_are_not_printed(run):
    assert run([template(step("a"))], "--stub", "a=null")[0] == 0
    with structlog.testing.capture_logs() as records:
        structlog.get_logger().warning("attempt_timed_out")
        structlog.get_logger().error("store_failed")
    assert [record["event"] for record in records] == ["store_failed"]
