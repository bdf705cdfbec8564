"""The `load` command."""

import hashlib
import json
import signal
from pathlib import Path
from typing import Any

import pytest

from anvilmq_cli.jobs import loading
from anvilmq_proto.v1 import job_service_pb2 as jobs
from anvilmq_proto.v1 import types_pb2 as types
from tests.support.faulty_transport import DROP_RESPONSE
from tests.support.rules import rule
from tests.unit.cli.broker import NOW_MS


@pytest.fixture
def lines(tmp_path: Path) -> Path:
    """A file of two jobs."""
    return write_lines(tmp_path, {"name": "a", "data": {"n": 1}}, {"name": "b"})


def write_lines(directory: Path, *lines: Any) -> Path:
    file = directory / "jobs.jsonl"
    file.write_text(
        "".join(f"{line if isinstance(line, str) else json.dumps(line)}\n" for line in lines)
    )
    return file


def reject_last_as_full(response):
    del response.earlier[:]
    response.errors.add(
        index=len(response.job_ids) - 1, code=8, reason="QUEUE_FULL", retry_after_ms=5_000
    )


def test_each_line_becomes_a_job_in_order(shell, broker, tmp_path):
    file = write_lines(
        tmp_path,
        {"name": "a", "data": {"n": 1}, "priority": 5, "delayMs": 1000, "labels": {"l": "1"}},
        "",
        {"name": "b", "policy": {"maxAttempts": 2}, "queue": "mail"},
        {"name": "c", "dataBase64": "/wA=", "contentType": "image/png", "idempotencyKey": "own"},
    )
    result = shell.run("load", "mail", str(file))
    assert (result.code, result.out, result.err) == (0, "3 lines: 3 added\n", "")
    (request,) = broker.requests("AddJobBulk")
    assert request.atomic == jobs.ATOMICITY_PER_ITEM
    assert (len(request.producer_id), request.seq) == (16, 1)
    first, second, third = request.jobs
    assert (first.queue, first.name, first.data, first.priority, first.delay_ms) == (
        "mail",
        "a",
        b'{"n": 1}',
        5,
        1_000,
    )
    assert dict(first.labels) == {"l": "1"}
    assert second.policy == types.JobPolicy(max_attempts=2)
    assert (third.data, third.content_type, third.idempotency_key) == (
        b"\xff\x00",
        "image/png",
        "own",
    )


def test_payload_bytes_are_preserved(shell, broker, tmp_path):
    file = write_lines(
        tmp_path, '{"data": {"z": 1.10, "a": 12345678901234567890123,  "b":"\\u00e9"}, "name": "n"}'
    )
    shell.run("load", "mail", str(file))
    assert broker.requests("AddJobBulk")[0].jobs[0].data == (
        b'{"z": 1.10, "a": 12345678901234567890123,  "b":"\\u00e9"}'
    )


def test_name_option_treats_each_line_as_a_payload(shell, broker, tmp_path):
    file = write_lines(tmp_path, '{"name": "not the job"}', "[1]", "7")
    assert shell.run("load", "mail", str(file), "--name", "n").code == 0
    assert [(spec.name, spec.data) for spec in broker.requests("AddJobBulk")[0].jobs] == [
        ("n", b'{"name": "not the job"}'),
        ("n", b"[1]"),
        ("n", b"7"),
    ]


@rule("2.1")
def test_keys_derive_from_the_file_hash_and_line_number(shell, broker, lines):
    shell.run("load", "mail", str(lines))
    shell.run("load", "mail", "-", stdin=lines.read_bytes())
    lines.write_text(lines.read_text() + "\n")
    shell.run("load", "mail", str(lines))
    first, again, changed = (
        [spec.idempotency_key for spec in request.jobs] for request in broker.requests("AddJobBulk")
    )
    assert first == again
    assert [key.rpartition(":")[2] for key in first] == ["1", "2"]
    assert (
        first[0].rpartition(":")[0] == first[1].rpartition(":")[0] != changed[0].rpartition(":")[0]
    )


def test_second_run_adds_no_duplicates(shell, broker, lines):
    shell.run(f"load mail {lines}")
    assert shell.run(f"load mail {lines}").out == "2 lines: 2 already existed\n"
    digest = hashlib.sha256(lines.read_bytes()).hexdigest()[:32]
    assert [job.idempotency_key for job in broker.jobs()] == [
        f"load:{digest}:1",
        f"load:{digest}:2",
    ]


def test_large_file_is_sent_in_sequential_batches(shell, broker, tmp_path):
    file = write_lines(tmp_path, *range(2_500))
    assert shell.run("load", "mail", str(file), "--name", "n").out == "2500 lines: 2500 added\n"
    requests = broker.requests("AddJobBulk")
    assert [(len(request.jobs), request.seq) for request in requests] == [
        (1_000, 1),
        (1_000, 2),
        (500, 3),
    ]
    assert len({request.producer_id for request in requests}) == 1


def test_batches_are_limited_by_size(shell, broker):
    shell.run("load mail - --name n", stdin=f'"{"x" * 1_000_000}"\n' * 9)
    assert [len(request.jobs) for request in broker.requests("AddJobBulk")] == [8, 1]


def test_rejected_lines_are_saved_with_their_errors(shell, tmp_path):
    file = write_lines(
        tmp_path, {"name": "a"}, "{nonsense", {"name": "b", "priority": -1}, [1], {"name": "c"}
    )
    result = shell.run("load", "mail", str(file))
    assert result.code == 1
    assert result.out == f"5 lines: 2 added, 3 rejected; see {file}.rejected\n"
    rejected = [json.loads(line) for line in Path(f"{file}.rejected").read_text().splitlines()]
    assert sorted(
        (line["line"], line["reason"], line["field"], line["input"]) for line in rejected
    ) == [
        (2, "INVALID_LINE", "", "{nonsense"),
        (3, "INVALID_FIELD", "priority", '{"name": "b", "priority": -1}'),
        (4, "INVALID_LINE", "", "[1]"),
    ]
    assert "line 3: priority: " in result.err
    assert "use --name if each line is a payload" in result.err


@pytest.mark.parametrize(
    ("line", "field", "message"),
    [
        ('{"data": 1}', "name", "must be a string"),
        ('{"name": 1}', "name", "must be a string"),
        ('{"name": "a", "queue": "other"}', "queue", "or omitted"),
        ('{"name": "a", "dataBase64": "*"}', "dataBase64", "not valid base64"),
        ('{"name": "a", "data": 1, "dataBase64": ""}', "dataBase64", "combined with data"),
        ('{"name": "a", "prio": 1}', "", "prio"),
        ('{"name": "a", "priority": "x"}', "", "priority"),
        pytest.param('{"data":' + "[" * 100_000, "", "not valid JSON", id="deep nesting"),
        ('"\xff"', "", "not a JSON object"),
    ],
)
def test_invalid_line_is_rejected_locally(shell, broker, tmp_path, line, field, message):
    file = tmp_path / "jobs.jsonl"
    file.write_text(line, encoding="utf-8")
    assert shell.run("load", "mail", str(file)).code == 1
    (rejected,) = map(json.loads, Path(f"{file}.rejected").read_text().splitlines())
    assert (rejected["field"], rejected["line"]) == (field, 1)
    assert message in rejected["message"]
    assert broker.calls == []


def test_only_the_first_errors_are_printed(shell, tmp_path):
    file = write_lines(tmp_path, *["nonsense"] * 50)
    result = shell.run("load", "mail", str(file))
    assert len(result.err.splitlines()) == 11
    assert len(Path(f"{file}.rejected").read_text().splitlines()) == 50


def test_clean_run_removes_a_stale_rejected_file(shell, tmp_path, lines):
    rejected = tmp_path / "kept.jsonl"
    rejected.write_text("old")
    assert shell.run("load", "mail", str(lines), "--rejected", str(rejected)).code == 0
    assert not rejected.exists()


def test_empty_file_adds_nothing(shell, broker, tmp_path):
    file = write_lines(tmp_path, "", "  ")
    assert shell.run("load", "mail", str(file)).out == "0 lines: nothing added\n"
    assert shell.run("load", "mail", str(file), "--atomic").code == 0
    assert broker.calls == []


def test_json_prints_counts_and_name_prints_ids(shell, broker, lines):
    assert shell.run("load", "mail", str(lines), "-o", "json").json == {
        "lines": 2, "added": 2, "existing": 0, "refused": 0,
    }  # fmt: skip
    assert shell.run("load", "mail", str(lines), "-o", "name").lines == [
        job.job_id for job in broker.jobs()
    ]


def test_job_rejected_by_a_full_queue_is_retried(shell, broker, lines):
    broker.inject("AddJobBulk", reject_last_as_full)
    assert shell.run(f"load mail {lines}").code == 0
    requests = [
        (request.seq, [job.name for job in request.jobs])
        for request in broker.requests("AddJobBulk")
    ]
    assert requests == [(1, ["a", "b"]), (2, ["b"])]
    assert broker.now_ms() >= NOW_MS + 5_000


def test_load_gives_up_if_the_queue_stays_full(shell, broker, lines):
    broker.inject("AddJobBulk", *[reject_last_as_full] * 100)
    result = shell.run(f"load mail {lines}")
    assert result.code == 7
    assert result.err.startswith("stopped: 1 added out of 2 lines.")
    assert result.err.endswith("(QUEUE_FULL)\n")


def test_lost_response_is_retried_with_the_same_sequence_number(shell, broker):
    broker.inject("AddJobBulk", None, DROP_RESPONSE)
    assert shell.run("load mail - --name n", stdin="1\n" * 1_001)[:2] == (
        0,
        "1001 lines: 1001 added\n",
    )
    assert [request.seq for request in broker.requests("AddJobBulk")] == [1, 2, 2]


def test_progress_is_printed_periodically_without_a_terminal(shell, broker, monkeypatch):
    monkeypatch.setattr(loading, "BATCH_JOBS", 6)
    broker.before("AddJobBulk", *[lambda: broker.advance(3)] * 10)
    assert shell.run("load mail - --name n", stdin="1\n" * 30).err.splitlines() == [
        "load: 12 of 30 lines (40%), 2/s, 9s left",
        "load: 24 of 30 lines (80%), 2/s, 3s left",
    ]
    assert shell.run("load mail - --name n -q", stdin="1\n" * 30).err == ""


def test_progress_bar_is_shown_on_a_terminal(shell, lines):
    result = shell.run("load", "mail", str(lines), tty=True)
    assert "load" in result.err
    assert result.out == "2 lines: 2 added\n"


def test_interrupt_reports_progress_and_how_to_resume(shell, broker):
    broker.before("AddJobBulk", None, lambda: signal.raise_signal(signal.SIGINT))
    assert shell.run("load mail - --name n", stdin="1\n" * 3_000) == (
        130,
        "",
        "stopped: 1000 added out of 3000 lines. Run the same command to resume without duplicates.\n",
    )


def test_atomic_load_uses_one_transaction(shell, broker, lines):
    assert shell.run("load", "mail", str(lines), "--atomic").out == "2 lines: 2 added\n"
    (request,) = broker.requests("AddJobBulk")
    assert request.atomic == jobs.ATOMICITY_ALL_OR_NOTHING


@rule("1.10")
def test_atomic_load_names_the_invalid_line_and_adds_nothing(shell, broker, lines):
    for line, message in (
        ('{"name": "b", "priority": -1}', "priority: "),
        ("nonsense", "is not valid JSON"),
    ):
        result = shell.run("load mail - --atomic", stdin=lines.read_text() + line)
        assert result.code == 2
        assert result.err.startswith(f"error: line 3: {message}")
        assert result.err.count(message) == 1
    assert not broker.jobs()


def test_atomic_load_rejects_too_many_lines(shell, broker, tmp_path):
    file = write_lines(tmp_path, *range(loading.BATCH_JOBS + 1))
    result = shell.run("load", "mail", str(file), "--name", "n", "--atomic")
    assert result.code == 2
    assert "at most 1000 lines" in result.err
    assert broker.calls == []


def test_unreadable_file_is_reported(shell, tmp_path):
    for where in ("nowhere.jsonl", str(tmp_path)):
        result = shell.run("load", "mail", where)
        assert result.code == 2
        assert result.err.startswith(f"error: {where} cannot be read: ")


def test_unwritable_rejected_file_is_reported(shell):
    result = shell.run("load mail - --rejected missing/file", stdin="nonsense")
    assert result.code == 1
    assert "choose another file with --rejected" in result.err
