"""Writes the state of schedules, retries and FlowRuns that schemas 38 and later store.

Each scheduler has a queue of the same name, and no further tick for months.
"""

from tests.compatibility.broker import HOUR_MS, encode
from tests.support.waiting import wait_until

DAY_MS = 24 * HOUR_MS
JANUARY_MS = [1_767_225_600_000 + day * DAY_MS for day in range(4)]
"""Midnight on 1 to 4 January 2026."""
SEPTEMBER_MS = [1_789_826_400_000 + day * DAY_MS for day in range(3)]
"""14:00 on 19 to 21 September 2026. The last one falls in the recorded outage."""
OUTAGE_MS = [1_789_996_800_000 + index * 600_000 for index in range(3)]
"""13:20, 13:30 and 13:40 on 21 September 2026, which all fall in the recorded outage."""
SCHEDULERS = (
    "catch-up",
    "displaced",
    "restarted",
    "by-hand",
    "moved",
    "calendar",
    "inputs",
    "skipping",
)
CALENDAR = {
    "cron": "0 6 1 1 *",
    "extra_crons": ["0 6 25 12 *"],
    "exclude_dates": ["01-01", "2026-12-24/2026-12-28"],
    "business_day": 1,
    "time_zone": "Pacific/Auckland",
}
CALENDAR_TICKS_MS = [1_767_286_800_000, 1_798_477_200_000]
"""06:00 in Auckland on 2 January and 29 December 2026."""
FORBID = "CONCURRENCY_POLICY_FORBID"
OWNER = {"kind": "JobScheduler", "namespace": "shop", "generation": 1, "manager": "system/anvilmq"}
OWNERS = {name: OWNER | {"name": name, "uid": name} for name in ("awaited", "returned")}


def write_on_previous_day(client):
    """Complete a step with a custom ID, which its scheduler keeps past the step's retention.

    Also create a scheduler whose first run, which nothing claims, makes it skip its second tick.
    """
    _schedule(client, "skipping", "13 13,14 21 9 *", concurrency_policy=FORBID)
    _schedule_flow(client, "kept", "0 0 1 1 *", custom_id="invoice-7")
    client.call("Scheduler/TriggerScheduler", name="kept")
    client.settle(client.claim("kept")[0])


def write_before_outage(client):
    """Store the schedules and the repair that an outage of one hour then interrupts."""
    in_turn = {"catch_up": "CATCH_UP_POLICY_ALL", "concurrency_policy": FORBID}
    _schedule(client, "catch-up", "20,30,40 13 21 9 *", **in_turn)

    _schedule(client, "displaced", "0 14 19-21 9 *", concurrency_policy=FORBID)
    _fail_ticks(client, "displaced", SEPTEMBER_MS[:2])
    _start_repair(client, "displaced")

    for name in OWNERS:
        _apply_resource(client, name)


def write_after_outage(client):
    for name, count in (("catch-up", 3), ("displaced", 2)):
        _wait_for_unfinished_ticks(client, name, count)
    _write_repair_from_start(client)
    _write_manual_runs(client)
    _write_moved_tick(client)
    _write_retried_dead_letter(client)
    _write_run_records(client)
    _write_kept_run_records(client)
    _write_calendar(client)
    _write_other_inputs(client)
    _write_period(client)
    _wait_for_skipped_tick(client)
    client.call("System/ClaimDatabase", broker_uid="first-broker")
    assert not client.call("Job/AddJob", job=_job("kept", custom_id="invoice-7"))["existing"]
    client.call("Job/AddJob", job=_job("long-lease"))
    worker = {"worker_id": "w2"}
    client.call(
        "Worker/ClaimJobs", worker=worker, queues=["long-lease"], max_jobs=1, lease_ms=HOUR_MS
    )


def write_after_restore(client):
    """Let two restored schedulers wait for their resources, and apply one of those again."""
    for name, owner in OWNERS.items():
        definition = {"type": "DEFINITION_TYPE_SCHEDULER", "name": name, "owner": owner}
        client.call("System/ReleaseDefinition", **definition, await_resource=True)
    _apply_resource(client, "returned")


def reads():
    for name in SCHEDULERS:
        yield "Scheduler/ListTicks", {"name": name, "include_moves": True}
    for namespace in ("shop", "archive"):
        yield "System/ListRunRecords", {"namespace": namespace}


def _job(queue, **fields):
    return {"queue": queue, "name": queue, **fields}


def _schedule(client, name, cron, **spec):
    if "flow" not in spec:
        spec["job"] = _job(name)
    spec["schedule"] = {"cron": cron}
    client.call("Scheduler/UpsertScheduler", scheduler={"name": name, "spec": spec})


def _schedule_flow(client, name, cron, **options):
    steps = [{"name": "load", "job": _job(name, data=encode("$(run.date)"), **options)}]
    template = {"name": name, "root": {"graph": {"steps": steps}}}
    client.call("FlowTemplate/UpsertFlowTemplate", template=template)
    _schedule(client, name, cron, flow={"template": name})


def _apply_resource(client, name):
    spec = {"schedule": {"cron": "0 0 1 1 *"}, "job": _job(name)}
    scheduler = {"name": name, "spec": spec, "owner": OWNERS[name]}
    client.call("Scheduler/UpsertScheduler", scheduler=scheduler)


def _fail_next(client, queue):
    [delivery] = client.claim(queue)
    client.settle(delivery, "FAIL", non_retryable=True)
    return delivery


def _fail_ticks(client, name, ticks_ms):
    """Backfill each tick, let its run fail, and return the deliveries."""
    deliveries = []
    for tick_ms in ticks_ms:
        client.call("Scheduler/TriggerScheduler", name=name, tick_at_ms=tick_ms)
        deliveries.append(_fail_next(client, name))
    return deliveries


def _start_repair(client, name, **options):
    def run_id():
        scheduler = client.call("Scheduler/GetScheduler", name=name)["scheduler"]
        return scheduler["health"]["repair"]["run_id"]

    client.call("Scheduler/RepairScheduler", name=name, from_at_ms=JANUARY_MS[0], **options)
    wait_until(run_id)


def _wait_for_unfinished_ticks(client, name, count):
    request = {"name": name, "outcomes": ["TICK_OUTCOME_UNFINISHED"]}
    wait_until(lambda: len(client.call("Scheduler/ListTicks", **request)["ticks"]), count)


def _write_repair_from_start(client):
    _schedule_flow(client, "restarted", "0 0 1,2 1 *")
    _fail_ticks(client, "restarted", JANUARY_MS[:2])
    _start_repair(client, "restarted", from_start=True, keep_going=True)


def _write_manual_runs(client):
    """Leave four ticks undone, and give each a different sequel.

    A manual run does the work of the first, and the second is marked as done. A repeat of the third
    with another time fails. The fourth is cancelled, but its handler returns.
    """
    name = "by-hand"
    _schedule_flow(client, name, "0 0 1-4 1 *")
    *_, third = _fail_ticks(client, name, JANUARY_MS[:3])

    client.call("FlowTemplate/RunFlowTemplate", template=name, run_time_ms=JANUARY_MS[0])
    client.settle(client.claim(name)[0])

    period = {"from_at_ms": JANUARY_MS[1], "to_at_ms": JANUARY_MS[1] + 1}
    client.call("Scheduler/MarkTicksDone", name=name, note="sent by post", **period)

    repeat = {"run_time_ms": JANUARY_MS[2] + HOUR_MS, "repeats_flow_id": third["flow_id"]}
    client.call("FlowTemplate/RunFlowTemplate", template=name, **repeat)
    _fail_next(client, name)

    client.call("Scheduler/TriggerScheduler", name=name, tick_at_ms=JANUARY_MS[3])
    [fourth] = client.claim(name)
    client.call("Flow/CancelFlow", flow_id=fourth["flow_id"])
    client.settle(fourth)

    client.call("Scheduler/TriggerScheduler", name=name)
    client.settle(client.claim(name)[0])


def _write_moved_tick(client):
    _schedule(client, "moved", "0 0 1 1 *")
    _fail_ticks(client, "moved", JANUARY_MS[:1])
    _schedule(client, "moved", "0 4 1 1 *")


def _write_retried_dead_letter(client):
    """Create a dead letter whose job has since been retried, completed and deleted."""
    client.call("Queue/ApplyQueue", queue="retried", config={"dead_letter_queue": "retried-dead"})
    client.call("Job/AddJob", job=_job("retried"))
    job_id = _fail_next(client, "retried")["job_id"]
    client.call("Job/RetryJob", job_id=job_id)
    client.settle(client.claim("retried")[0])
    client.call("Job/DeleteJob", job_id=job_id)


def _write_run_records(client):
    """Record a FlowRun that has completed, and one that is still running."""
    steps = [{"name": "migrate", "job": _job("recorded")}]
    template = {"name": "recorded", "root": {"graph": {"steps": steps}}}
    client.call("FlowTemplate/UpsertFlowTemplate", template=template)
    for name in ("completed", "running"):
        record = {"namespace": "shop", "name": name, "uid": name, "template": "recorded"}
        client.call("System/UpdateRunRecords", store=[record | {"spec_hash": "h1"}])
        run = {"template": "recorded", "run_key": name, "reported_by_caller": True}
        client.call("FlowTemplate/RunFlowTemplate", **run)
    client.settle(client.claim("recorded")[0])


def _write_kept_run_records(client):
    """Keep the record of a FlowRun that failed without a flow, and let another take it over."""
    record = {"namespace": "archive", "name": "kept", "template": "absent", "spec_hash": "h1"}
    failure = {"state": "JOB_STATE_FAILED", "failure_reason": "TemplateNotFound", "kept": True}
    for uid in ("first", "second"):
        client.call("System/UpdateRunRecords", store=[record | failure | {"uid": uid}])


def _write_calendar(client):
    """Backfill a tick that its calendar has moved, and edit a schedule of every second week."""
    spec = {"schedule": CALENDAR, "job": _job("calendar")}
    client.call("Scheduler/UpsertScheduler", scheduler={"name": "calendar", "spec": spec})
    client.call("Scheduler/TriggerScheduler", name="calendar", tick_at_ms=CALENDAR_TICKS_MS[0])
    for cron in ("0 0 * 3 MON", "0 4 * 3 MON"):
        schedule = {"cron": cron, "every_weeks": 2, "start_at_ms": JANUARY_MS[0]}
        spec = {"schedule": schedule, "job": _job("fortnightly")}
        client.call("Scheduler/UpsertScheduler", scheduler={"name": "fortnightly", "spec": spec})


def _write_other_inputs(client):
    """Leave a tick failed, and a manual run with other data waiting."""
    _schedule(client, "inputs", "0 0 1 1 *")
    _fail_ticks(client, "inputs", JANUARY_MS[:1])
    client.call("Scheduler/TriggerScheduler", name="inputs", data_json='{"region":"us"}')


def _write_period(client):
    """Finish the first step of a backfill whose second step uses the date of the previous tick."""
    report = _job("period", data=encode("$(run.previousDate)"))
    steps = [
        {"name": "load", "job": _job("period")},
        {"name": "report", "job": report, "depends_on": ["load"]},
    ]
    template = {"name": "period", "root": {"graph": {"steps": steps}}}
    client.call("FlowTemplate/UpsertFlowTemplate", template=template)
    _schedule(client, "period", "0 0 1,3 1 *", flow={"template": "period"})
    client.call("Scheduler/TriggerScheduler", name="period", tick_at_ms=JANUARY_MS[2])
    client.settle(client.claim("period")[0])


def _wait_for_skipped_tick(client):
    request = {"name": "skipping", "outcomes": ["TICK_OUTCOME_SKIPPED"]}
    wait_until(lambda: len(client.call("Scheduler/ListTicks", **request)["ticks"]), 1)
