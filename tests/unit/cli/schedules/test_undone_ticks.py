"""`schedule list` and `doctor` show undone ticks after a later run has succeeded."""

import pytest

from tests.support.rules import rule

JOB = {"queue": "mail", "name": "send", "policy": {"max_attempts": 1}}


def define(broker, **fields):
    spec = {"schedule": {"every_ms": 60_000}, "job": JOB, **fields}
    broker.call("UpsertScheduler", scheduler={"name": "digest", "spec": spec})


def findings(shell):
    result = shell.run("doctor -o json")
    assert result.code == 0
    checks = result.json["checks"]
    return [(one["status"], one["detail"]) for one in checks if one["check"] == "ticks"]


def listed_count(shell):
    header, row = shell.run("schedule list").lines
    assert header.endswith("INCOMPLETE")
    return row.split()[-1]


def test_failed_tick_is_shown_until_it_is_marked_as_done(shell, broker):
    define(broker)
    for settle in (broker.fail, broker.complete):
        broker.advance(60)
        settle(broker.claim())
    assert findings(shell) == [
        ("warning", "Scheduler digest has ticks that did not complete. 1 failed since 2030-03-17.")
    ]
    assert listed_count(shell) == "1"
    assert "Not completed: 1 failed since 2030-03-17" in shell.run("schedule get digest").lines
    shell.run("schedule mark-done digest --from today --to now --yes")
    assert findings(shell) == []
    assert listed_count(shell) == "-"


def test_tick_that_the_policy_skipped_is_shown_without_a_warning(shell, broker):
    define(broker, concurrency_policy="CONCURRENCY_POLICY_FORBID")
    broker.advance(60)
    lease = broker.claim()
    for _ in range(6):
        broker.advance(10)
        broker.call("RenewLeases", leases=[lease])
    broker.complete(lease)
    detail = "only skipped or replaced: digest (1 skipped since 2030-03-17)"
    assert findings(shell) == [("ok", detail)]
    assert listed_count(shell) == "1"


def test_tick_that_was_skipped_for_lack_of_a_worker_gets_a_warning(shell, broker):
    define(broker, concurrency_policy="CONCURRENCY_POLICY_FORBID")
    broker.advance(120)
    broker.complete(broker.claim())
    assert findings(shell) == [
        ("warning", "Scheduler digest has ticks that did not complete. 1 skipped since 2030-03-17.")
    ]


def test_rare_failure_of_a_frequent_schedule_is_only_mentioned(shell, broker):
    define(broker)
    for settle in (broker.fail, *[broker.complete] * 10):
        broker.advance(60)
        settle(broker.claim())
    detail = "a few ticks did not complete: digest (1 failed since 2030-03-17)"
    assert findings(shell) == [("ok", detail)]


def test_plan_counts_the_completed_ticks(shell, broker):
    define(broker)
    for settle in (broker.complete, broker.fail, broker.complete):
        broker.advance(60)
        settle(broker.claim())
    plan = shell.run("schedule repair digest --from today --dry-run")
    assert [line.split()[1] for line in plan.lines] == ["OUTCOME", "failed"]
    assert "leaving out 2 ticks that already completed" in plan.err
    assert (
        len(shell.run("schedule repair digest --from today --dry-run -o json").json["ticks"]) == 3
    )


def test_plan_states_a_doubt_about_several_retries_once(shell, broker):
    steps = [{"name": "stage", "job": JOB}, {"name": "load", "job": JOB, "depends_on": ["stage"]}]
    graph = {"steps": steps, "finally_steps": [{"name": "notify", "job": JOB}]}
    broker.call("UpsertFlowTemplate", template={"name": "etl", "root": {"graph": graph}})
    define(broker, job=None, flow={"template": "etl"})
    for _ in range(3):
        broker.advance(60)
        for settle in (broker.complete, broker.fail, broker.complete):
            settle(broker.claim())
    plan = shell.run("schedule repair digest --from today --dry-run")
    assert "finally" not in plan.out
    assert plan.err.count("which completed before `finally` ('notify') ran") == 1
    assert "warning: for 3 ticks from 2030-03-17T" in plan.err
    restart = shell.run("schedule repair digest --from today --dry-run --from-start")
    assert restart.out.count("these completed steps would run again") == 3


@pytest.mark.parametrize("hours", [9, 32])
def test_plan_advises_marking_or_including_after_a_manual_run(shell, broker, hours):
    define(broker, schedule={"cron": "0 2 18 * *"})
    broker.advance(hours * 3_600)
    broker.fail(broker.claim())
    shell.run("schedule run digest")
    broker.complete(broker.claim())
    plan = shell.run("schedule repair digest --from 2030-03-18 --dry-run")
    assert "after the tick at 2030-03-18T02:00:00+00:00" in plan.err
    assert "mark-done`, and repair the other ticks with --include manual" in plan.err


@rule("6.18")
def test_run_needs_force_beside_an_unfinished_run_under_forbid(shell, broker):
    define(broker, concurrency_policy="CONCURRENCY_POLICY_FORBID")
    assert shell.run("schedule run digest").code == 0
    refused = shell.run("schedule run digest")
    assert refused.code != 0
    assert "A run of digest is unfinished, and its policy is Forbid" in refused.err
    assert "use --force" in refused.err
    assert refused.out == ""
    assert shell.run("schedule run digest --force").code == 0
    assert len(broker.call("ListJobs").jobs) == 2


def define_flow(broker, queue):
    steps = [{"name": "load", "job": {"queue": queue, "name": "load"}}]
    broker.call("UpsertFlowTemplate", template={"name": "t", "root": {"graph": {"steps": steps}}})
    spec = {"schedule": {"cron": "0 2 * * *"}, "flow": {"template": "t"}}
    broker.call("UpsertScheduler", scheduler={"name": "digest", "spec": spec})


@rule("6.6")
def test_run_that_waits_for_a_worker_is_reported_with_advice(shell, broker):
    define_flow(broker, "old")
    broker.advance(9 * 3_600)
    define_flow(broker, "new")
    advice = "cancel that run. Then repair with `--include cancelled,skipped --from-start`"
    assert advice in " ".join(shell.run("schedule get digest").out.split())
    assert advice in " ".join(shell.run("doctor").out.split())


@rule("6.17")
def test_repair_uses_an_old_queue_only_on_request(shell, broker):
    define_flow(broker, "old")
    broker.advance(9 * 3_600)
    [job] = broker.call("ListJobs", filter={"queue": "old", "states": ["JOB_STATE_WAITING"]}).jobs
    broker.call("CancelFlow", flow_id=job.flow_id)
    define_flow(broker, "new")
    repair = "schedule repair digest --from 2030-03-18 --dry-run --include cancelled"
    assert "add --include old-queue" in shell.run(repair).out
    assert "would repair 1 tick" in shell.run(f"{repair},old-queue").err


def test_doctor_advises_a_redrive_for_dead_letters(shell, broker):
    broker.call("UpdateQueue", queue="mail", config={"dead_letter_queue": "dead"})
    broker.add_failed()
    text = " ".join(shell.run("doctor").out.split())
    assert "`anvilmq job redrive --queue dead`" in text
    assert "start a worker" not in text


def test_doctor_advises_a_repair_that_includes_the_undone_ticks(shell, broker):
    define(broker)
    broker.advance(60)
    shell.run("job cancel --queue mail --yes")
    command = "schedule repair digest --from 2030-03-17 --include cancelled"
    assert f"`anvilmq {command}`" in " ".join(shell.run("doctor").lines)
    plan = shell.run("schedule repair digest --from today --include cancelled --dry-run")
    assert "would repair 1 tick" in plan.err


def test_marking_says_that_it_leaves_out_a_current_suspension(shell, broker):
    define(broker, suspended=True)
    broker.advance(60)
    command = "schedule mark-done digest --from today --to now --yes"
    assert "can be marked only after you resume it" in shell.run(command).err
    shell.run("schedule resume digest")
    assert "marked 1 tick" in shell.run(command).err


def test_json_history_has_the_manual_runs(shell, broker):
    define(broker)
    assert shell.run("schedule history digest -o json").json == {"items": [], "nextPageToken": ""}
    run_id = broker.call("TriggerScheduler", name="digest").job_id
    for seconds, tick_count in ((1, 0), (60, 1)):
        broker.advance(seconds)
        history = shell.run("schedule history digest -o json").json
        assert len(history["items"]) == tick_count
        assert [run["runId"] for run in history["manualRuns"]] == [run_id]
