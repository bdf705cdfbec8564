"""The `anvilmq queue` commands for settings, pauses and monitoring."""

import re

import pytest

from anvilmq.admin import Admin
from anvilmq_cli.queues import commands
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse

SPEC = """
name: mail
paused: true
maxActive: 1
maxJobs: 2
deadLetter: {queue: dead, job: report, expired: true}
rateLimit: {max: 3, windowSeconds: 60}
groups: {concurrency: 4, rateLimit: {max: 5, windowSeconds: 1}, onFailure: Halt, orderingDelayMilliseconds: 250}
jobDefaults: {maxAttempts: 6, maxStarts: 7, receiptTTLSeconds: 8, backoff: {type: Fixed, delaySeconds: 9}}
retention: {completedSeconds: 10, failedSeconds: 0, maxCompleted: 0, maxFailed: 11}
"""
FLAGS = """
--max-active 1 --max-jobs 2 --rate-limit 3/m --group-concurrency 4 --group-rate-limit 5/s --on-group-failure halt
--ordering-delay 250ms --max-attempts 6 --max-starts 7 --receipt-ttl 8s --backoff fixed:9s --retain-completed 10s
--retain-failed 0 --max-completed 0 --max-failed 11 --dead-letter-queue dead --dead-letter-job report
--dead-letter-expired
"""


def config(shell, queue="mail"):
    return shell.run(f"queue get {queue} -o json").json["config"]


def test_files_and_options_produce_the_same_settings(shell):
    assert shell.run("queue apply -", stdin=SPEC).lines[1:] == ["mail created"]
    details = shell.run(f"queue set other {FLAGS}").lines
    assert {"Rate limit: 3/1m", "backoff fixed:9s,jitter=0.25", "retain-failed 0"} <= set(details)
    assert config(shell) == config(shell, "other") | {"paused": True}
    assert shell.run("queue apply -", stdin=shell.run("queue get mail -o yaml").out).lines[1:] == [
        "mail unchanged"
    ]


def test_manifest_can_space_a_groups_starts_by_less_than_a_second(shell):
    spec = "{name: mail, groups: {rateLimit: {max: 1, windowMilliseconds: 600}}}"
    assert shell.run("queue apply -", stdin=spec).code == 0
    assert config(shell)["groupRateLimit"]["windowMs"] == "600"


@pytest.mark.parametrize("windows", ["", ", windowSeconds: 1, windowMilliseconds: 600"])
def test_groups_rate_limit_needs_exactly_one_window(shell, windows):
    spec = f"name: mail\ngroups:\n  rateLimit: {{max: 1{windows}}}"
    result = shell.run("queue apply -", stdin=spec)
    assert "groups.rateLimit: set exactly one of windowSeconds and windowMilliseconds" in result.err


def test_unlimited_default_retention_is_shown_as_forever(shell):
    assert shell.run("queue set mail --retain-completed forever").code == 0
    assert "Job defaults: retain-completed forever" in shell.run("queue get mail").lines


def test_dry_run_does_not_create_the_queue(shell):
    assert shell.run("queue apply --dry-run -", stdin=SPEC).lines[1:] == ["mail created"]
    assert shell.run("queue list -o name").out == ""


def test_set_keeps_other_defaults_unless_they_are_cleared(shell):
    shell.run("queue set mail --max-attempts 5")
    shell.run("queue set mail --lease 1m")
    assert config(shell)["defaults"] == {"maxAttempts": 5, "leaseMs": "60000"}
    shell.run("queue set mail --clear-defaults")
    assert config(shell)["defaults"] == {}


@pytest.mark.parametrize(
    ("command", "stdin", "message"),
    [
        ("set mail", "", "no settings"),
        ("set mail --rate-limit fast", "", "--rate-limit: expected a rate"),
        ("set mail --rate-limit 1/2d", "", "--rate-limit: must be between"),
        ("set mail --max-active 99999999999", "", "--max-active"),
        ("set mail --lease 5ms", "", "--lease: must be between"),
        ("set mail --on-group-failure stop", "", "halt"),
        ("limit-for mail 2d", "", "DURATION"),
        ("metrics mail --step 90s", "", "--step: must be a whole number of minutes"),
        ("apply -", "[{name: a}, {name: b, maxactive: 1}]", "maxactive: unknown field"),
        ("apply -", "[{name: a}, {name: a}]", "duplicate queue name"),
        (
            "apply -",
            "{name: a, jobDefaults: {maxStarts: 1}}",
            "jobDefaults.maxStarts: must be at least",
        ),
    ],
)
def test_invalid_input_is_named_and_changes_nothing(shell, command, stdin, message):
    result = shell.run(f"queue {command}", stdin=stdin)
    assert result.code == 2
    assert message in result.err
    assert shell.run("queue list -o name").out == ""


def test_pausing_a_misspelled_queue_fails(shell):
    assert "QUEUE_NOT_FOUND" in shell.run("queue pause mial").err


@pytest.mark.parametrize(
    ("restrict", "lift", "status", "explanation"),
    [
        ("pause mail", "resume mail", "paused", "anvilmq queue resume mail"),
        (
            "limit-for mail 5m",
            "limit-for mail 0",
            "rate-limited",
            "rate limit has been reached until",
        ),
        ("set mail --max-active 1", "reset mail --yes", "max-active", "concurrency limit"),
    ],
)
def test_restriction_is_explained_until_it_is_lifted(
    job_id, shell, broker, restrict, lift, status, explanation
):
    broker.claim()
    job_id = broker.add()
    shell.run(f"queue {restrict}")
    assert explanation in shell.run("job why", job_id).out
    assert shell.run("queue list").lines[1].startswith(f"mail {status} 1 1")
    shell.run(f"queue {lift}")
    assert broker.claim()["job_id"] == job_id


def test_declined_reset_changes_nothing(shell):
    shell.run("queue set mail --max-active 1")
    assert shell.run("queue reset mail", stdin="n\n", tty=True).code == 1
    assert config(shell)["maxActive"] == 1


@pytest.mark.parametrize("tty", [True, False])
def test_top_shows_rates_with_the_longest_wait_first(shell, broker, monkeypatch, tty):
    monkeypatch.setenv("COLUMNS", "100")
    broker.add("reports")
    broker.add()
    lease = broker.claim()
    broker.before("ListQueues", None, lambda: (broker.complete(lease), broker.add(), broker.add()))
    result = shell.run("queue top -n 2", tty=tty)
    assert result.lines[-2:] == [
        "reports no-workers 1 0 2s 0 0.0 0.0 0.0",
        "mail ok 2 0 - 1 1.0 0.5 0.0",
    ]
    assert ("\x1b[H" in result.out) == tty


def test_metrics_lists_one_row_per_interval(shell, broker):
    broker.add_failed()
    broker.advance(60)
    rows = [line.split()[1:4] for line in shell.run("queue metrics mail").lines[1:]]
    assert rows == [["1", "0", "1"], ["0", "0", "0"]]


@pytest.mark.parametrize(
    ("document", "field"),
    [
        ("{name: mail, deadLetter: {queue: mail}}", "deadLetter.queue"),
        (f"{{name: mail, deadLetter: {{job: {'x' * 200}}}}}", "deadLetter.job"),
        ("{queue: mail, config: {deadLetterQueue: mail}}", "config.deadLetterQueue"),
    ],
    ids=["queue", "job", "protobuf"],
)
def test_rejected_dead_letter_setting_is_named_as_in_the_file(shell, document, field):
    assert f": {field}: " in shell.run("queue apply -", stdin=document).err


def test_retention_time_keeps_the_default_count(shell, broker):
    broker.add()
    assert shell.run("queue set mail --retain-completed 7d").code == 0
    assert re.search(r"Max completed:? +1000000", shell.run("queue get mail").out)
    exported = shell.run("queue get mail -o yaml").out
    assert "unchanged" in shell.run("queue apply -", stdin=exported).out


@pytest.mark.parametrize(
    ("version", "completed", "flags", "is_refused"),
    [
        ("0.11.0", 2, "", True),
        ("0.11.0", 2, "--max-completed 5", False),
        ("0.11.0", 1, "", False),
        ("0.12.0", 2, "", False),
    ],
)
def test_retention_time_is_refused_if_the_previous_broker_would_delete_jobs(
    shell, broker, monkeypatch, version, completed, flags, is_refused
):
    async def get_server_info(admin, request):
        return GetServerInfoResponse(version=version)

    monkeypatch.setattr(Admin, "get_server_info", get_server_info)
    monkeypatch.setattr(commands, "_PREVIOUS_COUNT_WITH_TIME", 1, raising=False)
    for _ in range(completed):
        broker.add()
        broker.complete(broker.claim())
    result = shell.run(f"queue set mail --retain-completed 7d {flags}")
    assert ("--max-completed needs a broker of version 0.12" in result.err) is is_refused
    assert ("retainCompletedMs" in config(shell).get("defaults", {})) is not is_refused
