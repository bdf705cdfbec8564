"""Listing, inspecting and waiting for jobs."""

import json

import pytest

from anvilmq import errors
from anvilmq.management import job_reasons
from anvilmq_cli.calls import paging, waiting
from anvilmq_cli.output import printer
from anvilmq_manifests import yaml_text
from anvilmq_proto.v1 import job_service_pb2 as jobs
from anvilmq_proto.v1 import types_pb2 as types
from tests.support.rules import rule
from tests.unit.cli.broker import NOW_MS

UNREACHABLE = errors.Unreachable("localhost:50051", "connection reset")


def test_list_prints_a_table_newest_first(shell, broker):
    assert shell.run("job list") == (0, "", "no results\n")
    failed, job_id = broker.add_failed("images", labels={"tenant": "42"}), broker.add()
    broker.advance(120)
    assert shell.run("job list").lines == [
        "ID QUEUE NAME STATE ATTEMPT AGE",
        f"{job_id} mail send waiting 0 2m",
        f"{failed} images send failed 1 2m",
    ]
    header, _, row = shell.run("job list -o wide").lines
    assert header.endswith("WORKER KEY SCHEDULE TICK LABELS ERROR")
    assert "attempts_exhausted" in row
    assert " tenant=42 " in row


def test_table_is_truncated_only_on_a_terminal(shell, broker, monkeypatch):
    monkeypatch.setenv("COLUMNS", "90")
    broker.add(name="n" * 128)
    assert "n" * 128 in shell.run("job list").out
    table = shell.run("job list", tty=True).out
    assert "n…" in table
    assert max(map(len, table.splitlines())) <= 90


def test_json_follows_the_protobuf_mapping(shell, broker):
    job_id = broker.add(data=b"{}")
    (job,) = shell.run("job list --full -o json").json["items"]
    assert (
        job.items()
        >= {
            "jobId": job_id,
            "state": "JOB_STATE_WAITING",
            "data": "e30=",
            "createdAtMs": str(NOW_MS),
        }.items()
    )


def test_decode_replaces_only_json_payloads(shell, broker):
    broker.add(data=b'{"data": "e30="}', labels={"data": "e30="})
    broker.complete(broker.claim())
    broker.add(data=b"{}", content_type="text/plain")
    text, decoded = shell.run("job list --full -o json --decode").json["items"]
    assert decoded["decodedData"] == decoded["labels"] == {"data": "e30="}
    assert decoded["decodedResult"] == {"ok": True}
    assert "data" not in decoded
    assert text["data"] == "e30="


def test_pages_are_combined_up_to_the_limit(shell, broker, monkeypatch):
    monkeypatch.setattr(paging, "MAX_PAGE_SIZE", 2)
    job_ids = [broker.add() for _ in range(5)][::-1]
    page = shell.run("job list --limit 3 -o json").json
    assert [job["jobId"] for job in page["items"]] == job_ids[:3]
    assert shell.run("job list -o name --page-token", page["nextPageToken"]).lines == job_ids[3:]
    assert f"--page-token {page['nextPageToken']}" in shell.run("job list --limit 3 -o name").err
    assert [
        json.loads(line)["jobId"] for line in shell.run("job list --all -o jsonl").lines
    ] == job_ids


def test_options_after_the_command_override_those_before_it(job_id, shell):
    assert shell.run("-o name job list").lines == [job_id]
    assert shell.run("-o name job list -o json").json["items"][0]["jobId"] == job_id
    shell.run("--url a:1 --timeout 9s job list --url b:2")
    assert (shell.connections[-1].url, shell.connections[-1].timeout_s) == ("b:2", 9.0)


def test_filters_are_sent_to_the_broker(shell, broker):
    flags = """--queue mail --state failed,active --state waiting-children --name send --label a=b=c --search x
        --since 2h --before 1m30s --finish-reason stalled --oldest-first"""
    assert shell.run(f"job list {flags}").code == 0
    (request,) = broker.requests("ListJobs")
    assert request.oldest_first
    assert request.filter == jobs.JobFilter(
        queue="mail",
        states=[types.JOB_STATE_FAILED, types.JOB_STATE_ACTIVE, types.JOB_STATE_WAITING_CHILDREN],
        name="send",
        labels={"a": "b=c"},
        search="x",
        created_after_at_ms=NOW_MS - 7_200_000,
        created_before_at_ms=NOW_MS - 90_000,
        finish_reason=types.FINISH_REASON_STALLED,
    )


def test_get_shows_payload_policy_and_attempts(shell, broker):
    backoff = {"delay_ms": 1_500, "max_delay_ms": 300_000, "jitter": 0.25}
    job_id = broker.add(data=b'{"n": 1}', policy={"max_attempts": 1, "backoff": backoff})
    lease = broker.claim()
    broker.advance(1)
    broker.fail(lease)
    assert {
        "State: failed",
        "Attempt: 1 of 1",
        'Data: {"n": 1}',
        "Attempt 1: failed after 1s on w1, started 2030-03-17T17:46:40.000Z",
        "ValueError: no such image",
        "Policy: backoff exponential:1s500ms,max=5m,jitter=0.25",
    } <= set(shell.run("job get", job_id).lines)
    assert shell.run("job get missing")[:2] == (3, "")


def test_get_shows_an_indefinite_retention_as_forever(shell, broker):
    job_id = broker.add(policy={"retain_completed_ms": -1})
    assert "retain-completed forever" in shell.run("job get", job_id).lines


def test_get_summarizes_a_binary_payload(shell, broker):
    assert (
        "Data: 2 bytes of image/png"
        in shell.run("job get", broker.add(data=b"\xff\x00", content_type="image/png")).lines
    )


@pytest.mark.parametrize("command", ["get", "why", "logs", "wait", "get -o json", "get -o yaml"])
def test_control_characters_do_not_reach_the_terminal(shell, broker, command):
    job_id, lease = broker.add(), broker.claim()
    broker.log(lease, "marker\x1b[2J\x9b")
    broker.fail(lease, "marker\x1b[2J\x9b", non_retryable=True)
    _, out, err = shell.run(f"job {command}", job_id, tty=True)
    assert "marker" in out + err
    assert not set("\x1b\x9b") & set(out + err)


@rule("1.1")
def test_why_explains_each_stage_of_a_job(shell, broker):
    job_id = broker.add(delay_ms=90_000)
    assert "not due until 2030-03-17T17:48:10.000Z (in 1m30s)" in shell.run("job why", job_id).out
    broker.advance(90)
    explanation = shell.run("job why -o json", job_id).json
    assert (explanation["state"], explanation["wait"]["reason"]) == (
        "waiting",
        "WAIT_REASON_NO_WORKER",
    )
    lease = broker.claim()
    assert shell.run("job why", job_id).out.startswith("active on worker w1")
    broker.fail(lease, non_retryable=True)
    broker.advance(1)
    assert shell.run("job why", job_id).out.startswith("failed 1s ago (")


@pytest.mark.parametrize(
    ("reason", "fields", "phrases"),
    [
        ("NEXT", {"jobs_ahead": 3}, ["3 jobs"]),
        ("NEXT", {"jobs_ahead": 1_000}, ["1000 or more jobs"]),
        (
            "GROUP_BUSY",
            {"holder_worker_id": "w3", "since_at_ms": NOW_MS - 5_000},
            ["j9", "w3", "5s ago"],
        ),
        ("CHILDREN", {"pending_children": 2}, ["2 of its children", "j9"]),
        (
            "CHILDREN",
            {"pending_children": 3, "holder_state": "JOB_STATE_FAILED"},
            ["j9 failed", "job rm", "2 more"],
        ),
        ("CHILDREN", {"holder_state": "JOB_STATE_CANCELLED"}, ["j9 was cancelled"]),
    ],
)
def test_explanation_includes_the_wait_details(reason, fields, phrases):
    job = types.Job(wait={"reason": f"WAIT_REASON_{reason}", "holder_job_id": "j9", **fields})
    for phrase in phrases:
        assert phrase in job_reasons.explain_state(job, NOW_MS)


@pytest.mark.parametrize("reason", types.WaitReason.keys()[1:])
def test_every_wait_reason_has_an_explanation(reason):
    explanation = job_reasons.explain_state(types.Job(wait={"reason": reason}), NOW_MS)
    assert len(explanation.split()) > 2
    assert "{" not in explanation


def test_why_shows_the_release_reason_until_the_next_attempt(job_id, shell, broker):
    broker.settle(broker.claim(), "RELEASE", reason="no handler")
    assert "no handler" in shell.run("job why", job_id).out
    broker.fail(broker.claim())
    assert "no handler" not in shell.run("job why", job_id).out


def test_logs_prints_each_line_once_across_pages(shell, broker, monkeypatch):
    monkeypatch.setattr(waiting, "_PAGE_SIZE", 2)
    job_id, lease = broker.add(), broker.claim()
    broker.log(lease, "1")
    broker.before(
        "WaitJob",
        None,
        lambda: broker.log(lease, "2", "3"),
        lambda: (broker.log(lease, "4"), broker.complete(lease)),
    )
    lines = shell.run("job logs -f", job_id).lines
    assert lines[0] == "2030-03-17T17:46:40.000Z info [1] 1"
    assert [line[-1] for line in lines] == ["1", "2", "3", "4"]
    assert shell.run("job logs", job_id).lines == lines


@rule("1.8")
def test_wait_prints_only_the_result(shell, broker):
    job_id, lease = broker.add(), broker.claim()
    broker.before("WaitJob", None, lambda: broker.complete(lease))
    assert shell.run("job wait", job_id) == (0, '{"ok":true}\n', "")


def test_binary_result_is_written_unchanged_except_to_a_terminal(job_id, shell, broker):
    broker.complete(broker.claim(), b"\xff\x00\x01", result_content_type="image/png")
    assert shell.run("job wait", job_id).out.encode(errors="surrogateescape") == b"\xff\x00\x01"
    assert "3 bytes of binary data" in shell.run("job wait", job_id, tty=True).out


def test_unavailable_result_is_explained_and_never_printed_as_data(job_id, shell, broker):
    broker.complete(
        broker.claim(), b"pod p was deleted", result_content_type="text/vnd.anvilmq.unavailable"
    )
    explanation = "the result is not available, because pod p was deleted"
    assert shell.run("job wait", job_id) == (1, "", f"job {job_id} completed, but {explanation}\n")
    assert shell.run("job wait -o json", job_id)[0] == 1
    assert explanation in shell.run("job get", job_id).out


def test_wait_reports_a_failed_job(shell, broker):
    job_id = broker.add_failed()
    assert shell.run("job wait", job_id) == (
        1,
        "",
        f"job {job_id} failed: attempts_exhausted: ValueError: no such image\n",
    )
    assert shell.run("job wait -o json", job_id).json["state"] == "JOB_STATE_FAILED"


@pytest.mark.parametrize("flags", ["", "--log"])
def test_wait_explains_once_why_the_job_has_not_started(job_id, shell, flags):
    result = shell.run(f"job wait --timeout 70s {flags}", job_id)
    note, error = result.err.splitlines()
    assert result.code == 5
    assert note.startswith(f"job {job_id} is waiting: no worker")
    assert error.startswith(
        f"error: timed out waiting for job {job_id}, which is still waiting: no worker"
    )
    assert len(shell.run(f"job wait --timeout 9s -q {flags}", job_id).err.splitlines()) == 1


def test_wait_explains_a_released_job_before_it_is_redelivered(job_id, shell, broker):
    broker.settle(broker.claim(), "RELEASE", reason="no handler", delay_ms=5_000)
    assert shell.run("job wait --timeout 9s", job_id).err.startswith(f"job {job_id} is delayed")


def test_wait_reports_each_reason_that_blocks_a_running_job_once(shell, broker):
    job_id, lease = broker.add(), broker.claim()

    def block(reason):
        return lambda: broker.block(lease, reason, "secret not found")

    steps = (None, block("JobRefused"), None, block("NodeNotReady"), lambda: broker.complete(lease))
    broker.before("WaitJob", *steps)
    assert shell.run("job wait", job_id).err.splitlines() == [
        f"job {job_id} is blocked: {reason}: secret not found"
        for reason in ("JobRefused", "NodeNotReady")
    ]


def test_why_explains_how_to_replace_a_pod_that_cannot_start(job_id, shell, broker):
    broker.block(broker.claim(), "PodNotStarting", "ErrImagePull")
    assert (
        f"ErrImagePull. If you change the pod's spec, run `anvilmq job cancel {job_id}`"
        in shell.run("job why", job_id).out
    )


def test_logs_reports_an_empty_log_on_stderr(job_id, shell):
    advice = (
        "a Python handler writes them with job.log, or adds anvilmq.JobLogHandler() to its logger"
    )
    assert shell.run("job logs", job_id) == (0, "", f"job {job_id} has no log lines; {advice}\n")


def test_wait_does_not_explain_a_job_between_attempts(job_id, shell, broker):
    broker.fail(broker.claim())
    assert shell.run("job wait --timeout 9s", job_id).err.startswith("error: timed out")


def test_timeout_is_reported_even_if_the_reason_is_unavailable(job_id, shell, broker):
    broker.inject("GetJob", UNREACHABLE, UNREACHABLE)
    assert shell.run("job wait --timeout 15s", job_id) == (
        5,
        "",
        f"error: timed out waiting for job {job_id}\n",
    )
    polls = [
        (call.request.wait_ms, call.timeout_s) for call in broker.calls if call.name == "WaitJob"
    ]
    assert polls == [(4_000, 9), (5_000, 10), (5_000, 10), (1_000, 6)]


def test_wait_survives_a_broker_outage(shell, broker):
    job_id, lease = broker.add(), broker.claim()
    broker.inject("WaitJob", None, UNREACHABLE, UNREACHABLE)
    broker.before("WaitJob", None, lambda: broker.complete(lease))
    result = shell.run("job wait", job_id)
    assert (result.code, result.err) == (
        0,
        "the broker is unavailable (connection reset); retrying for up to a minute\n",
    )


def test_wait_fails_immediately_if_the_broker_never_responded(shell, broker):
    broker.inject("WaitJob", UNREACHABLE)
    assert shell.run("job wait j1").code == 5
    assert broker.now_ms() == NOW_MS


def test_wait_gives_up_after_a_minute_long_outage(shell, broker):
    broker.inject("WaitJob", None, *[UNREACHABLE] * 10_000)
    assert shell.run("job wait", broker.add()).code == 5
    assert 30_000 < broker.now_ms() - NOW_MS <= 70_000


@pytest.mark.parametrize("output", ["table", "wide", "json", "jsonl", "yaml", "name"])
def test_long_list_is_printed_before_its_last_page_and_reads_the_same(
    shell, broker, monkeypatch, output
):
    for _ in range(5):
        broker.add()
    whole = shell.run(f"job list --all --full -o {output}")
    monkeypatch.setattr(paging, "MAX_PAGE_SIZE", 2)
    monkeypatch.setattr(printer, "_MAX_BUFFERED", 2)
    assert shell.run(f"job list --all --full -o {output}") == whole
    if output == "json":
        assert whole.out == json.dumps(whole.json, indent=2) + "\n"
    if output == "yaml":
        assert whole.out == yaml_text.dump(shell.run("job list --all --full -o json").json)

    def fail():
        raise errors.PermissionDenied("the token was revoked")

    broker.before("ListJobs", None, fail)
    interrupted = shell.run(f"job list --all --full -o {output}")
    assert interrupted.code != 0
    assert interrupted.out != ""
    assert whole.out.startswith(interrupted.out)
