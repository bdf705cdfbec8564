"""Applying and linting schedule files."""

import pytest

from anvilmq import errors
from anvilmq_proto.v1 import scheduler_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2 as types
from tests.support.rules import rule
from tests.unit.cli.manifests import MANIFEST

SENT = pb.Scheduler(
    name="nightly-report",
    spec=pb.SchedulerSpec(
        schedule=pb.Schedule(
            cron="30 2 * * *",
            time_zone="Europe/Berlin",
            start_at_ms=1_893_456_000_000,
            end_at_ms=1_924_988_400_000,
            limit=9,
            jitter_ms=30_000,
        ),
        job=types.JobSpec(
            queue="reports",
            name="nightly-report",
            data=b'{"format":"pdf","day":"2030-01-01"}',
            headers={"x": "y"},
            labels={"team": "finance"},
            priority=4,
            delay_ms=5_000,
            expires_after_ms=240_000,
            policy=types.JobPolicy(
                max_attempts=5,
                backoff=types.Backoff(
                    kind="BACKOFF_KIND_FIXED", delay_ms=10_000, max_delay_ms=600_000, jitter=0.25
                ),
                lease_ms=60_000,
                attempt_timeout_ms=1_800_000,
                max_stalled=0,
                retain_completed_ms=600_000,
                retain_failed_ms=600_000,
            ),
        ),
        concurrency_policy="CONCURRENCY_POLICY_FORBID",
        catch_up="CATCH_UP_POLICY_NONE",
        max_catch_up_runs=7,
        starting_deadline_ms=3_600_000,
        suspended=False,
    ),
)
PLAIN = """
name: often
description: Rates
everySeconds: 300
offsetSeconds: 15
jobTemplate: {queue: rates, name: refresh, dataJSON: '{"n": 12345678901234567890}'}
"""


MISSING_TEMPLATE = (
    "name: a\nschedule: '@daily'\nflow: {templateRef: {name: t}, params: {day: $(run.date), a: 4}}"
)


def sent(broker):
    return [request.scheduler for request in broker.requests("UpsertScheduler")]


@rule("6.7")
def test_apply_accepts_manifests_and_bare_specs(shell, broker, tmp_path):
    file = tmp_path / "schedules.yaml"
    file.write_text(f"{MANIFEST}\n---\n{PLAIN}\n---\n", encoding="utf-8")
    result = shell.run("schedule", "apply", str(file))
    assert [" ".join(line.split()) for line in result.out.splitlines()] == [
        "NAME OUTCOME NEXT",
        "nightly-report created 2030-03-18T01:30:00.000Z (in 7h43m)",
        "often created 2030-03-17T17:50:15.000Z (in 3m35s)",
    ]
    first, second = sent(broker)
    assert first == SENT
    assert second == pb.Scheduler(
        name="often",
        spec=pb.SchedulerSpec(
            schedule=pb.Schedule(every_ms=300_000, offset_ms=15_000),
            job=types.JobSpec(queue="rates", name="refresh", data=b'{"n": 12345678901234567890}'),
            concurrency_policy="CONCURRENCY_POLICY_ALLOW",
            catch_up="CATCH_UP_POLICY_LATEST",
            description="Rates",
        ),
    )


def test_get_and_list_output_can_be_applied_again(shell):
    shell.run("schedule apply -", stdin=MANIFEST)
    for command in ("get nightly-report -o yaml", "get nightly-report -o json", "list -o json"):
        exported = shell.run(f"schedule {command}").out
        assert (
            shell.run("schedule apply -", stdin=exported)
            .lines[1]
            .startswith("nightly-report unchanged")
        )


def test_apply_says_that_removing_suspend_does_not_resume_a_schedule(shell):
    assert shell.run("schedule apply -", stdin=f"{PLAIN}suspend: true").err == ""
    assert shell.run("schedule apply -", stdin=PLAIN).err == (
        "often stays suspended; set `suspend: false`, or run `anvilmq schedule resume often`\n"
    )
    assert shell.run("schedule apply -", stdin=f"{PLAIN}suspend: false").err == ""


def test_apply_accepts_json(shell, broker):
    text = '[{"name": "a", "schedule": "@daily", "jobTemplate": {"queue": "q", "name": "n", "data": null}}]'
    assert shell.run("schedule", "apply", "-", stdin=text).code == 0
    assert sent(broker)[0].spec.job.data == b"null"


def test_dry_run_changes_nothing(shell):
    result = shell.run("schedule apply --dry-run -", stdin=PLAIN)
    assert (result.code, result.err) == (0, "dry run: nothing was changed\n")
    assert shell.run("schedule list").out == ""


def test_rejected_schedule_does_not_stop_the_others(shell):
    result = shell.run("schedule apply - -o name", stdin=f"{MISSING_TEMPLATE}\n---\n{PLAIN}")
    assert result[:2] == (3, "often\n")
    assert result.err.startswith("error: stdin (1): a: ")


def test_no_table_is_printed_if_every_schedule_is_rejected(shell):
    assert shell.run("schedule apply -", stdin=MISSING_TEMPLATE)[:2] == (3, "")
    assert shell.run("schedule apply - -o json", stdin=MISSING_TEMPLATE).json["items"] == []


def test_outage_stops_apply_and_reports_what_succeeded(shell, broker):
    broker.inject("UpsertScheduler", None, errors.Unavailable("connection refused"))
    assert shell.run("schedule apply - -o name", stdin=f"{PLAIN}\n---\n{MANIFEST}")[:2] == (
        5,
        "often\n",
    )


def daily_schedules(count):
    job = "jobTemplate: {queue: q, name: n}"
    return "\n---\n".join(f"name: s{n}\nschedule: '@daily'\n{job}" for n in range(count))


def test_apply_sends_schedules_together_and_reports_them_in_the_order_of_the_file(shell, broker):
    sent_before_third = []
    broker.before(
        "UpsertScheduler", None, None, lambda: sent_before_third.append(len(sent(broker)))
    )
    result = shell.run("schedule apply - -o name", stdin=daily_schedules(70))
    assert sent_before_third == [0]
    assert result.out.split() == [f"s{n}" for n in range(70)]


def test_outage_reports_each_stored_schedule_and_stops_the_later_batches(shell, broker):
    broker.inject("UpsertScheduler", None, errors.Unavailable("connection refused"))
    result = shell.run("schedule apply - -o name", stdin=daily_schedules(70))
    assert result.code == 5
    assert len(result.out.split()) == 31
    assert set(result.out.split()) == set(shell.run("schedule list --all -o name").out.split())


BASE = "name: a\njobTemplate: {queue: q, name: n}\n"
INVALID: list[tuple[str, str]] = [
    ("- 1", "expected a mapping"),
    (BASE, "exactly one of schedule"),
    (BASE + "schedule: '@daily'\neverySeconds: 5", "exactly one of schedule"),
    (BASE + "schedule: '* * *'", "expected 5 fields"),
    (BASE + "schedule: ''", "expected 5 fields"),
    (BASE + "schedule: 'TZ=UTC * * * * *'", "timeZone"),
    (BASE + "schedule: '@daily'\noffsetSeconds: 5", "offsetSeconds"),
    (BASE + "everySeconds: 0", "everySeconds: must be at least 1"),
    (BASE + "everySeconds: 5\noffsetSeconds: 5", "less than everySeconds (5)"),
    (BASE + "everySeconds: 5\ntimeZone: Europe/Berlin", "always uses UTC"),
    (BASE + "everySeconds: 5m", "everySeconds: must be a whole number, got a string"),
    (BASE + "schedule: '@daily'\ntimezone: Etc/UTC", "timezone: unknown field; valid fields are"),
    (BASE + "schedule: '@daily'\ntimezone: Etc/UTC", ", timeZone, "),
    (
        BASE + "schedule: '@daily'\nconcurrencyPolicy: forbid",
        "concurrencyPolicy: must be one of",
    ),
    (BASE + "schedule: '@daily'\ncatchUpPolicy: Some", "catchUpPolicy: must be one of"),
    (BASE + "schedule: '@daily'\nmaxCatchUpRuns: 1001", "maxCatchUpRuns: must be at most 1000"),
    (BASE + "schedule: '@daily'\nstartTime: 2030-01-01T00:00:00", "startTime: "),
    (
        BASE + "schedule: '@daily'\nstartTime: 2030-01-01T00:00:00Z\nendTime: 2029-01-01T00:00:00Z",
        "endTime",
    ),
    (
        "schedule: '@daily'\njobTemplate: {queue: q, name: n}",
        "missing required field 'name'; add it",
    ),
    (
        "name: 'a b'\nschedule: '@daily'\njobTemplate: {queue: q, name: n}",
        "name: 'a b' must be 1-128",
    ),
    ("name: a\nschedule: '@daily'", "exactly one of jobTemplate and flow"),
    (BASE + "schedule: '@daily'\nflow: {templateRef: {name: t}}", "exactly one of jobTemplate"),
    (
        "name: a\nschedule: '@daily'\njobTemplate: {queue: q}",
        "jobTemplate.name: is required unless",
    ),
    (
        "name: a\nschedule: '@daily'\njobTemplate: {queue: q, name: n, data: 1, dataJSON: '1'}",
        "combined with data",
    ),
    (
        "name: a\nschedule: '@daily'\njobTemplate: {queue: q, name: n, dataJSON: '{'}",
        "not valid JSON",
    ),
    (
        BASE.replace("q,", "bad q,") + "schedule: '@daily'",
        "jobTemplate.queue: 'bad q' must be 1-128",
    ),
    (BASE.replace("n}", "''}") + "schedule: '@daily'", "jobTemplate.name: is required unless"),
    (
        "name: a\nschedule: '@daily'\nflow: {templateRef: {name: a b}}",
        "flow.templateRef.name: 'a b' must be 1-128",
    ),
    ("name: a\nspec: {schedule: {cron: 5}}", "Failed to parse"),
    (
        "name: a\nspec: {schedule: {cron: '@daily'}, job: {queue: a b, name: n}}",
        "spec.job.queue: 'a b' must be 1-128",
    ),
    ("name: ''\nspec: {}", "name: '' must be 1-128"),
    ("kind: Broker\napiVersion: anvilmq.io/v1alpha1", "use kubectl"),
    ("kind: JobScheduler\napiVersion: v1", "use kubectl"),
    ("kind: JobScheduler\napiVersion: anvilmq.io/v1alpha1\nspec: {}", "metadata.name"),
    (
        MANIFEST.replace("maxAttempts: 5", "maxAttempts: 0"),
        "spec.jobTemplate.maxAttempts: must be at least 1",
    ),
    (
        MANIFEST.replace("AfterSeconds: 240", "AfterSeconds: 0"),
        "expiresAfterSeconds: must be at least 1",
    ),
    (
        MANIFEST.replace("DeadlineSeconds: 3600", "DeadlineSeconds: 0"),
        "startingDeadlineSeconds: must be at least 1",
    ),
    (
        MANIFEST.replace("spec:", "other:"),
        "other: unknown field; valid fields are apiVersion, kind, metadata, spec, status",
    ),
    (MANIFEST.partition("spec:")[0], "spec: must be a mapping with the fields"),
    (MANIFEST + "timeZone: Etc/UTC", "timeZone: unknown field; valid fields are apiVersion"),
    (
        "name: a\nspec: {schedule: {cron: '@daily'}}\ntimeZone: Etc/UTC",
        "timeZone: unknown field; valid fields are name, spec",
    ),
]


@pytest.mark.parametrize(("text", "message"), INVALID)
def test_invalid_document_is_rejected_offline(shell, text, message):
    result = shell.run("schedule", "lint", "-", stdin=text)
    assert result.code == 1
    assert result.err.startswith("error: stdin: ")
    assert message in result.err
    applied = shell.run(
        "schedule", "apply", "-", stdin=f"{text}\n---\n{PLAIN}" if text != "- 1" else text
    )
    assert applied.code == 2
    assert applied.err.endswith("nothing was applied\n")
    assert shell.connections == []


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "no definition"),
        ("a: [", "invalid YAML"),
        ("[]", "no definition"),
        ("\0", "invalid YAML"),
    ],
)
def test_empty_or_unparsable_file_is_rejected(shell, text, message):
    result = shell.run("schedule", "lint", "-", stdin=text)
    assert result.code == 2
    assert message in result.err
    assert "cannot be read" in shell.run("schedule", "lint", "/nowhere/x.yaml").err


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f"{PLAIN}\n---\n{PLAIN}name: again", "stdin: line 15: duplicate key 'name'"),
        ("name: a\njobTemplate:\n  queue: q\n  queue: r", "stdin: line 4: duplicate key 'queue'"),
        (
            '{"name": "a", "jobTemplate": {"queue": "q", "queue": "r"}}',
            "stdin: duplicate key 'queue'",
        ),
    ],
)
def test_duplicate_key_is_rejected(shell, text, message):
    result = shell.run("schedule", "lint", "-", stdin=text)
    assert (result.code, result.err) == (2, f"error: {message}; remove one of them\n")


def test_key_can_override_a_merged_mapping(shell, broker):
    job = "jobTemplate: {queue: q, name: n}"
    text = (
        f"- &a {{name: a, everySeconds: 5, {job}}}\n- &b {{<<: *a, name: b}}\n- {{<<: *b, name: c}}"
    )
    assert shell.run("schedule", "apply", "-", stdin=text).code == 0
    assert [scheduler.name for scheduler in sent(broker)] == ["a", "b", "c"]


def test_lint_accepts_valid_files_offline(shell, tmp_path):
    file = tmp_path / "schedules.yaml"
    file.write_text(f"{MANIFEST}\n---\n{PLAIN}", encoding="utf-8")
    result = shell.run("schedule", "lint", str(file))
    assert result.code == 0
    assert result.err_without_times == ""
    assert shell.run("schedule", "lint", "-", stdin=PLAIN).err_without_times == ""
    assert result.out.splitlines() == [f"{file} (1): nightly-report: ok", f"{file} (2): often: ok"]
    assert shell.connections == []


def test_duplicate_name_is_detected_across_files(shell, tmp_path):
    file = tmp_path / "a.yaml"
    file.write_text(PLAIN, encoding="utf-8")
    result = shell.run("schedule", "lint", str(file), "-", stdin=PLAIN)
    assert result.code == 1
    assert "stdin: often: name: duplicate schedule name 'often'" in result.err


@rule("6.8")
def test_server_lint_reports_errors_and_warnings(shell):
    result = shell.run("schedule lint --server -", stdin=MANIFEST.replace("Berlin", "Nowhere"))
    assert result.code == 1
    assert result.err.startswith("error: stdin: nightly-report: spec.timeZone: ")
    (report,) = shell.run(
        "schedule lint --server - -o json", stdin=MANIFEST.replace("limit: 9", "")
    ).json["items"]
    assert (report["where"], report["problem"]) == ("stdin: nightly-report", "")
    assert "31 March 2030" in report["warnings"][0]
    assert shell.run("schedule list").out == ""


def test_only_server_lint_finds_a_missing_template(shell):
    assert shell.run("schedule lint -", stdin=MISSING_TEMPLATE).code == 0
    assert shell.run("schedule lint --server -", stdin=MISSING_TEMPLATE)[:2] == (1, "")


def test_server_lint_only_warns_about_a_kubernetes_owner(shell, broker):
    owner = {
        "kind": "JobScheduler",
        "namespace": "shop",
        "name": "often",
        "uid": "u",
        "generation": 1,
        "spec_hash": "h",
    }
    broker.call("UpsertScheduler", scheduler={"name": "often", "spec": SENT.spec, "owner": owner})
    result = shell.run("schedule lint --server -", stdin=PLAIN)
    assert result.code == 0
    assert result.err_without_times.startswith("warning: The next tick of often is at ")
    assert "OWNED_BY_CRD" in result.out


def test_flow_parameters_are_sent_as_json(shell, broker):
    shell.run("schedule apply -", stdin=MISSING_TEMPLATE)
    assert sent(broker)[0].spec.flow == pb.FlowTarget(
        template="t", parameters_json='{"day":"$(run.date)","a":4}'
    )
