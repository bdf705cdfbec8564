"""Cancelling, retrying and deleting jobs by ID and by filter."""

import pytest

from anvilmq import errors
from anvilmq_proto.v1 import types_pb2 as types
from tests.support.rules import rule

JOB = {"queue": "mail", "name": "send"}
FLOW = {"job": JOB, "children": [{"job": JOB, "children": [{"job": JOB}]}, {"job": JOB}]}


@pytest.fixture
def without_bulk_cancel(broker):
    """Make the broker reject CancelJobs, so that the CLI cancels jobs one by one."""
    broker.inject("CancelJobs", *[errors.PermissionDenied("denied")] * 2)


@rule("1.9")
def test_cancel_counts_each_outcome_and_ignores_repeated_ids(shell, broker):
    failed, active, waiting = broker.add_failed(), broker.add(), broker.add()
    broker.claim()
    result = shell.run("job cancel --reason obsolete", waiting, active, failed, waiting)
    assert result == (0, "1 cancelled, 1 asked to stop, 1 already finished\n", "")
    assert broker.job(waiting).finish_message == "obsolete"
    assert shell.run("job cancel", waiting).out == "0 cancelled, 1 already finished\n"


def test_missing_job_does_not_stop_the_others(shell, broker):
    result = shell.run("job cancel -o json missing", broker.add())
    assert (result.code, result.json) == (3, {"cancelled": 1, "signalled": 0, "ended": 0})
    assert "JOB_NOT_FOUND" in result.err


def test_cancel_by_filter_confirms_the_number_of_unfinished_matches(shell, broker):
    broker.add_failed()
    broker.add()
    broker.add(delay_ms=5_000)
    other = broker.add("other")
    result = shell.run("job cancel --queue mail", stdin="y\n", tty=True)
    assert (result.code, result.out) == (0, "2 cancelled\n")
    assert "Cancel 2 jobs? [y/N]" in result.err
    assert broker.job(other).state == types.JOB_STATE_WAITING


@pytest.mark.parametrize("reply", ["n\n", "\n", ""])
def test_declining_the_prompt_cancels_nothing(job_id, shell, broker, reply):
    assert shell.run("job cancel --queue mail", stdin=reply, tty=True) == (
        1,
        "",
        "Cancel 1 job? [y/N] nothing was cancelled\n",
    )
    assert broker.job(job_id).state == types.JOB_STATE_WAITING


def test_yes_is_required_without_a_terminal(job_id, shell):
    result = shell.run("job cancel --queue mail")
    assert result.code == 2
    assert "--yes" in result.err
    assert shell.run("job cancel --queue mail --yes").out == "1 cancelled\n"
    assert shell.run("job cancel --queue mail --yes") == (0, "", "no jobs match\n")


@pytest.mark.parametrize("verb", ["cancel", "retry", "rm"])
def test_dry_run_with_ids_changes_nothing(shell, broker, verb):
    job_ids = broker.add_failed(), broker.add_failed()
    before = broker.jobs()
    assert shell.run(f"job {verb} --dry-run", *job_ids).err.startswith("up to 2 jobs would be ")
    assert broker.jobs() == before


@pytest.mark.usefixtures("without_bulk_cancel")
def test_large_selection_is_counted_approximately_and_processed_completely(shell, broker):
    shell.run("load mail - --name send", stdin="1\n" * 1_002)
    broker.inject("ListJobs", lambda page: setattr(page, "total_is_capped", True))
    assert shell.run("job cancel --queue mail --dry-run") == (
        0,
        "",
        "more than 1002 jobs would be cancelled\n",
    )
    assert shell.run("job cancel --queue mail --yes").out == "1002 cancelled\n"


@pytest.mark.usefixtures("without_bulk_cancel")
def test_matches_that_finish_or_disappear_meanwhile_are_not_errors(shell, broker):
    first, second = broker.add(), broker.add()
    broker.before(
        "CancelJob",
        lambda: (broker.call("DeleteJob", job_id=first), broker.call("CancelJob", job_id=second)),
    )
    assert shell.run("job cancel --queue mail --yes") == (
        0,
        "0 cancelled, 1 already finished\n",
        "",
    )


@pytest.mark.usefixtures("without_bulk_cancel")
def test_failure_reports_progress_and_how_to_continue(job_id, shell, broker):
    broker.add()
    broker.inject("CancelJob", None, errors.PermissionDenied("denied", reason="SCOPE_MISSING"))
    result = shell.run("job cancel --queue mail --yes")
    assert result.code == 6
    assert "stopped: 1 cancelled so far; run the same command again to continue" in result.err


@pytest.mark.parametrize("verb", ["cancel", "retry", "rm"])
def test_either_ids_or_filters_are_required(shell, verb):
    assert shell.run(f"job {verb} j1 --queue mail").code == 2
    assert shell.run(f"job {verb}").code == 2
    assert not shell.connections


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("cancel --state waiting,failed", "failed jobs have already finished"),
        ("retry --state failed,active", "active jobs have not finished"),
        ("rm --queue mail --yes", "is required"),
    ],
)
def test_state_filter_must_suit_the_action(shell, command, message):
    result = shell.run(f"job {command}")
    assert result.code == 2
    assert f"--state: {message}" in result.err


@rule("1.5")
def test_retry_can_reset_attempts(shell, broker):
    first, second = (
        broker.add(policy={"max_attempts": 2, "backoff": {"delay_ms": 0}}) for _ in range(2)
    )
    for _ in range(4):
        broker.fail(broker.claim())
    assert shell.run("job retry", first).out == "1 retried\n"
    assert shell.run("job retry --reset-attempts -o json", second).json == {"retried": 1, "left": 0}
    assert [job.attempt for job in broker.jobs()] == [1, 0]


def test_retry_by_filter_defaults_to_failed_jobs(shell, broker):
    failed = broker.add_failed()
    shell.run("job cancel", broker.add())
    assert shell.run("job retry --queue mail --yes -o name").lines == [failed]


@pytest.mark.parametrize("by_id", [True, False])
def test_retried_parents_wait_for_their_children_again(shell, broker, by_id):
    flow_id = broker.call("AddFlow", root=FLOW).flow_id
    states = {job.job_id: job.state for job in broker.jobs()}
    shell.run("flow cancel", flow_id)
    assert (
        shell.run("job retry --yes", *(states if by_id else ["--state=cancelled"])).out
        == "4 retried\n"
    )
    assert {job.job_id: job.state for job in broker.jobs()} == states
    assert shell.run("job rm", *states) == (0, "4 removed\n", "")


def test_retry_reports_skipped_jobs_and_continues(shell, broker):
    result = shell.run("job retry missing", broker.add_failed(), broker.add(), broker.add())
    assert (result.code, result.out) == (3, "1 retried, 2 skipped\n")
    assert (result.err.count("JOB_STATE"), result.err.count("JOB_NOT_FOUND")) == (2, 1)


def test_retry_by_filter_reports_each_reason_once(shell, broker):
    for _ in range(3):
        broker.add_failed(
            idempotency_key="k", idempotency_mode="IDEMPOTENCY_MODE_RELEASE_ON_FINISH"
        )
    result = shell.run("job retry --queue mail --yes")
    assert (result.code, result.out, result.err.count("KEY_HELD")) == (
        4,
        "1 retried, 2 skipped\n",
        1,
    )


@rule("5.7")
def test_rm_deletes_and_counts_descendants(shell, broker):
    assert shell.run("job rm", broker.call("AddFlow", root=FLOW).flow_id).out == "4 removed\n"
    assert not broker.jobs()


def test_rm_requires_force_for_an_active_job(job_id, shell, broker):
    broker.claim()
    result = shell.run("job rm", job_id)
    assert (result.code, result.out) == (4, "0 removed, 1 skipped\n")
    assert "JOB_ACTIVE" in result.err
    assert shell.run("job rm --force -o name", job_id).lines == [job_id]


def test_rm_by_filter_deletes_only_the_given_states(shell, broker):
    broker.add_failed()
    waiting = broker.add()
    assert shell.run("job rm --state failed --dry-run").err == "1 job would be removed\n"
    assert shell.run("job rm --state failed --yes").out == "1 removed\n"
    assert [job.job_id for job in broker.jobs()] == [waiting]


def test_filter_runs_on_the_broker_with_progress_and_can_be_continued(shell, broker):
    shell.run("load mail - --name send", stdin="1\n" * 1_002)
    broker.before("CancelJobs", None, lambda: broker.advance(5))
    broker.inject("CancelJobs", None, None, errors.Unavailable("restarting"))
    stopped = shell.run("job cancel --queue mail --yes")
    assert "cancel: 1000 of 1002 jobs" in stopped.err
    assert "stopped: 1000 cancelled so far" in stopped.err
    assert shell.run("job cancel --queue mail --yes -o json").json == {
        "cancelled": 2,
        "signalled": 0,
        "ended": 0,
    }
    assert shell.run("job retry --state cancelled --yes -o json").json == {
        "retried": 1_002,
        "left": 0,
    }
    assert not broker.requests("ListJobs")


def test_cancel_by_filter_works_without_the_admin_scope(job_id, shell, broker):
    broker.inject("CancelJobs", errors.PermissionDenied("denied", reason="SCOPE_MISSING"))
    assert shell.run("job cancel --queue mail --yes") == (0, "1 cancelled\n", "")


def test_filters_for_an_active_job(job_id, shell, broker):
    broker.claim()
    for _ in range(2):
        assert shell.run("job cancel --queue mail --yes") == (
            0,
            "0 cancelled, 1 asked to stop\n",
            "",
        )
    assert shell.run("job rm --state active --yes")[:2] == (4, "0 removed, 1 skipped\n")
    assert shell.run("job rm --state active --yes --force") == (0, "1 removed\n", "")


def test_promote_by_id_and_by_filter(shell, broker):
    delayed, *_ = (broker.add(delay_ms=9_000) for _ in range(3))
    assert shell.run("job promote", delayed, broker.add())[:2] == (4, "1 promoted, 1 skipped\n")
    assert shell.run("job promote --state failed").code == 2
    assert shell.run("job promote --queue mail --yes -o json").json == {"promoted": 2, "left": 0}
    assert {job.state for job in broker.jobs()} == {types.JOB_STATE_WAITING}


def test_edit_changes_only_the_given_fields(shell, broker):
    job_id = broker.add(data=b"text", content_type="text/plain", priority=5)
    assert shell.run("job edit --delay 1m -o name", job_id).lines == [job_id]
    job = broker.job(job_id)
    assert (job.data, job.content_type, job.priority, job.due_at_ms) == (
        b"text",
        "text/plain",
        5,
        broker.now_ms() + 60_000,
    )
    shell.run("job edit --priority 0 --delay 0s -d [1]", job_id)
    job = broker.job(job_id)
    assert (job.data, job.content_type, job.priority, job.state) == (
        b"[1]",
        "application/json",
        0,
        types.JOB_STATE_WAITING,
    )


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("", "set at least one"),
        ("--lifo", "--lifo: requires"),
        ("-d {", "--data"),
        ("--priority 9999999999", "--priority"),
    ],
)
def test_edit_rejects_invalid_options(shell, broker, options, message):
    result = shell.run(f"job edit {options}", broker.add())
    assert result.code == 2
    assert message in result.err
