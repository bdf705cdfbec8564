"""End-to-end tests of the job, worker, receipt and load commands."""

import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.e2e.cli.commands import Commands
from tests.support.broker_process import BrokerProcess, free_ports
from tests.support.rules import rule


def add(commands: Commands, *arguments: str) -> str:
    """Add a job and return its ID."""
    result = commands.run("add", *arguments)
    assert (result.code, result.err) == (0, ""), result
    return result.out.strip()


def test_add_list_get_and_why(commands: Commands) -> None:
    job_id = add(
        commands, "plain", "send", "-d", '{"to": "a"}', "--label", "tenant=42", "--priority", "7"
    )
    (listed,) = commands.run(
        "job", "list", "--queue", "plain", "--label", "tenant=42", "-o", "json"
    ).json["items"]
    assert (listed["jobId"], listed["state"], listed["priority"]) == (
        job_id,
        "JOB_STATE_WAITING",
        7,
    )
    assert (
        commands.run("job", "list", "--queue", "plain", "--label", "tenant=43", "-o", "name").out
        == ""
    )
    output = commands.run("job", "get", job_id).out
    assert '{"to": "a"}' in output
    assert "tenant=42" in output
    assert "no worker serves this queue" in commands.run("job", "why", job_id).out


@rule("1.8")
def test_worker_runs_jobs_and_exits_on_sigterm(commands: Commands) -> None:
    with commands.start(
        "worker", "run", "shop:app", "--queues", "demo", "--name", "blue"
    ) as worker:
        assert worker.read_line("stderr").startswith("worker ")
        result = commands.run("add", "demo", "double", "-d", '{"n": 21}', "--wait", "--log")
        assert (result.code, result.out) == (0, "42\n"), result
        assert "doubling 21" in result.err
        (listed,) = commands.run("worker", "list", "--queue", "demo", "-o", "json").json["items"]
        assert listed["identity"]["name"] == "blue"
        failed = commands.run("add", "demo", "fail", "--wait")
        assert (failed.code, failed.out) == (1, "")
        assert "ValueError: expected failure" in failed.err
        stopped = worker.stop(signal.SIGTERM)
        assert stopped.code == 0, stopped


def test_drain_stops_a_worker(commands: Commands) -> None:
    with commands.start("worker", "run", "shop:app", "--queues", "drained") as worker:
        worker_id = worker.read_line("stderr").split()[1]
        add(commands, "drained", "unknown")
        # The warning about the unknown job shows that the worker has connected.
        assert "drained/unknown" in worker.read_line("stderr")
        assert commands.run("worker", "drain", worker_id).code == 0
        out, err = worker.process.communicate(timeout=60)
        assert worker.process.returncode == 0, (out, err)


@rule("1.9")
def test_follow_and_cancel_an_active_job(commands: Commands) -> None:
    job_id = add(commands, "slow", "slow")
    with commands.start("worker", "run", "shop:app", "--queues", "slow") as worker:
        with commands.start("job", "logs", "-f", job_id) as logs:
            assert logs.read_line("stdout").endswith("began")
            cancelled = commands.run("job", "cancel", job_id, "--reason", "enough")
            assert cancelled.out == "0 cancelled, 1 asked to stop\n"
            logs.process.communicate(timeout=60)
            assert logs.process.returncode == 0
        waited = commands.run("job", "wait", job_id)
        assert waited.code == 1
        assert "cancelled: cancel_requested: enough" in waited.err
        assert worker.stop(signal.SIGTERM).code == 0


def test_cancel_affects_only_matching_jobs(commands: Commands) -> None:
    kept = add(commands, "many", "keep")
    for number in range(3):
        add(commands, "many", "drop", "--delay", f"{number + 1}h")
    result = commands.run("job", "cancel", "--queue", "many", "--name", "drop", "--yes")
    assert (result.code, result.out) == (0, "3 cancelled\n")
    assert commands.run(
        "job", "list", "--queue", "many", "--state", "waiting", "-o", "name"
    ).out.split() == [kept]
    assert (
        commands.run("job", "cancel", "--queue", "many", "--name", "drop", "--yes").err
        == "no jobs match\n"
    )


@rule("1.5")
def test_retry_and_remove_failed_jobs(commands: Commands) -> None:
    with commands.start("worker", "run", "shop:app", "--queues", "demo") as worker:
        bad = add(commands, "demo", "fail", "--max-attempts", "1", "--label", "day=bad")
        assert commands.run("job", "wait", bad).code == 1
        assert worker.stop(signal.SIGTERM).code == 0
    retried = commands.run("job", "retry", "--queue", "demo", "--label", "day=bad", "--yes")
    assert (retried.code, retried.out) == (0, "1 retried\n"), retried
    again = commands.run("job", "retry", bad)
    assert (again.code, again.out) == (4, "0 retried, 1 skipped\n"), again
    assert f"job {bad} is waiting" in again.err
    removed = commands.run("job", "rm", "--label", "day=bad", "--state", "waiting,failed", "--yes")
    assert (removed.code, removed.out) == (0, "1 removed\n"), removed
    assert commands.run("job", "rm", bad).code == 3


@rule("2.1")
@rule("2.2")
def test_idempotency_key_lifecycle(commands: Commands) -> None:
    arguments = ("keyed", "send", "--idempotency-key", "order-7")
    first = add(commands, *arguments)
    again = commands.run("add", *arguments)
    assert (again.code, again.out.strip()) == (0, first)
    assert commands.run("add", *arguments, "-d", "1").code == 4
    assert (
        commands.run("receipt", "list", "keyed", "--prefix", "order-", "-o", "name").out
        == "order-7\n"
    )
    assert first in commands.run("receipt", "get", "keyed", "send", "order-7").out
    other = add(commands, "keyed", "send")
    assert (
        commands.run("receipt", "release", "keyed", "send", "order-7", "--job-id", other).code == 4
    )
    assert (
        commands.run("receipt", "release", "keyed", "send", "order-7", "--job-id", first).code == 0
    )
    assert commands.run("receipt", "get", "keyed", "send", "order-7").code == 3
    second = add(commands, *arguments, "-d", "1")
    assert second in commands.run("receipt", "rm", "keyed", "send", "order-7").err


@rule("2.1")
def test_loading_a_file_twice_adds_no_duplicates(commands: Commands) -> None:
    lines = [f'{{"name": "n", "data": {number}}}' for number in range(2_500)]
    lines[1_200] = '{"name": "n", "priority": -1}'
    (commands.directory / "jobs.jsonl").write_text("\n".join(lines))
    first = commands.run("load", "loaded", "jobs.jsonl", "-o", "json")
    assert (first.code, first.json) == (
        1,
        {"lines": 2_500, "added": 2_499, "existing": 0, "refused": 1},
    ), first
    assert '"line": 1201' in (commands.directory / "jobs.jsonl.rejected").read_text()
    second = commands.run("load", "loaded", "-", "-o", "json", stdin="\n".join(lines))
    assert second.json == {"lines": 2_500, "added": 0, "existing": 2_499, "refused": 1}
    listed = commands.run(
        "job", "list", "--queue", "loaded", "--all", "--oldest-first", "--full", "-o", "jsonl"
    )
    assert len(listed.out.splitlines()) == 2_499


@rule("1.10")
def test_atomic_load_adds_nothing_on_error(commands: Commands) -> None:
    (commands.directory / "jobs.jsonl").write_text('{"name": "a"}\n{"name": "b", "priority": -1}\n')
    rejected = commands.run("load", "whole", "jobs.jsonl", "--atomic")
    assert rejected.code == 2
    assert "line 2" in rejected.err
    assert commands.run("job", "list", "--queue", "whole", "-o", "name").out == ""


def test_client_and_broker_versions_match(commands: Commands) -> None:
    versions = commands.run("version", "-o", "json").json
    assert versions["client"]["version"] == versions["server"]["version"]


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        ("job get nothing", 3),
        ("job list --page-token made-up", 2),
        ("add bad/queue n", 2),
        ("add q n --max-attempts 0", 2),
        ("add q n --group-id g --lifo", 2),
        ("worker drain unknown", 3),
    ],
)
def test_broker_error_sets_the_exit_code_and_prints_one_line(
    commands: Commands, arguments: str, code: int
) -> None:
    result = commands.run(*arguments.split())
    assert (result.code, result.out, result.err.count("\n")) == (code, "", 1), result
    assert result.err.startswith("error: ")


def test_unreachable_broker_exits_with_5(commands: Commands) -> None:
    (port,) = free_ports(1)
    result = commands.run("job", "list", "--url", f"localhost:{port}")
    assert result.code == 5
    assert f"cannot reach a broker at localhost:{port} (Connection refused)" in result.err


def test_timeout_waits_for_a_starting_broker(tmp_path: Path) -> None:
    broker = BrokerProcess(tmp_path)
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(Commands(broker.url, tmp_path).run, "job", "list", "--timeout", "60s")
        with broker:
            assert result.result().code == 0, result.result()


def test_token_and_scopes_are_enforced(tmp_path: Path) -> None:
    tokens = tmp_path / "tokens.yaml"
    tokens.write_text(
        "- {name: ci, token: secret-of-ci, scopes: [{scope: produce, queues: ['ci-*']}]}\n"
    )
    (tmp_path / "token").write_text("secret-of-ci\n")
    settings = {"ANVILMQ_AUTH": "token", "ANVILMQ_TOKENS_FILE": str(tokens)}
    with BrokerProcess(tmp_path, settings=settings) as broker:
        commands = Commands(broker.url, tmp_path)
        without = commands.run("add", "ci-1", "n")
        assert without.code == 6, without
        assert "TOKEN_MISSING" in without.err, without
        assert commands.run("add", "ci-1", "n", "--token-file", "token").code == 0
        elsewhere = commands.run("add", "other", "n", "--token-file", "token")
        assert elsewhere.code == 6, elsewhere
        assert "SCOPE_MISSING" in elsewhere.err, elsewhere
        commands.environment["ANVILMQ_TOKEN_FILE"] = "nowhere"
        unread = commands.run("add", "ci-1", "n")
        assert unread.code == 2, unread
        assert "--token-file (ANVILMQ_TOKEN_FILE)" in unread.err, unread
