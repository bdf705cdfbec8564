"""Table columns and detail fields for schedules."""

from collections.abc import Sequence

from anvilmq.management import job_reasons, repairing
from anvilmq.rpc import proto_values
from anvilmq_cli.output import job_views
from anvilmq_cli.output.printer import View
from anvilmq_cli.output.tables import Column
from anvilmq_common import time_text
from anvilmq_monitoring import undone_ticks
from anvilmq_monitoring.health import old_queue_advice, scheduler_conditions
from anvilmq_operations.descriptions import schedule_text
from anvilmq_proto.v1 import scheduler_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2


def view(now_ms: int, slot_wait: str = "", dependents: Sequence[str] = ()) -> View[pb.Scheduler]:
    """Return the view for schedules, with times relative to `now_ms`."""
    return View(
        columns=(
            Column("NAME", lambda scheduler: scheduler.name),
            Column("WHEN", lambda scheduler: when(scheduler.spec.schedule)),
            Column("ZONE", lambda scheduler: scheduler.spec.schedule.time_zone),
            Column("QUEUE", lambda scheduler: scheduler.spec.job.queue),
            Column(
                "JOB", lambda scheduler: scheduler.spec.job.name or scheduler.spec.flow.template
            ),
            Column("STATE", state),
            Column("NEXT", lambda scheduler: _until(scheduler.next_tick_at_ms, now_ms)),
            Column("LAST", lambda scheduler: time_text.age(scheduler.last_tick_at_ms, now_ms)),
            Column("RESULT", _result),
            Column("FAILURES", lambda scheduler: str(scheduler.health.consecutive_failures)),
            Column("INCOMPLETE", _undone_count),
            Column(
                "LAST SUCCESS",
                lambda scheduler: time_text.age(scheduler.health.last_success_at_ms, now_ms),
                wide=True,
            ),
            Column("LAST JOB", lambda scheduler: scheduler.last_job_id, wide=True),
            Column(
                "LAST STATE",
                lambda scheduler: proto_values.enum_label(types_pb2.JobState, scheduler.last_state),
                wide=True,
            ),
            Column("RUNS", lambda scheduler: str(scheduler.run_count), wide=True),
            Column("SKIPPED", lambda scheduler: str(scheduler.skipped_count), wide=True),
            Column("MISSED", lambda scheduler: str(scheduler.missed_count), wide=True),
            Column("OWNER", proto_values.owner_text, wide=True),
        ),
        details=lambda scheduler: details(scheduler, now_ms, slot_wait, dependents),
        name=lambda scheduler: scheduler.name,
    )


def outcomes(now_ms: int) -> View[pb.UpsertSchedulerResponse]:
    """Return the view for `schedule apply`."""
    return View(
        columns=(
            Column("NAME", lambda response: response.scheduler.name),
            Column(
                "OUTCOME",
                lambda response: proto_values.enum_label(
                    types_pb2.UpsertOutcome, response.outcome
                ).replace("_", " "),
            ),
            Column(
                "NEXT",
                lambda response: time_text.relative(response.scheduler.next_tick_at_ms, now_ms),
            ),
        ),
        name=lambda response: response.scheduler.name,
    )


def details(
    scheduler: pb.Scheduler, now_ms: int, slot_wait: str = "", dependents: Sequence[str] = ()
) -> list[tuple[str, str]]:
    """Return the labels and values that `schedule get` prints."""
    spec, schedule, health = scheduler.spec, scheduler.spec.schedule, scheduler.health
    return [
        ("Name", scheduler.name),
        ("Description", spec.description),
        ("State", state(scheduler)),
        (
            "Problem",
            ": ".join(
                part for part in (scheduler.problem_reason, scheduler.problem_message) if part
            ),
        ),
        ("When", when(schedule)),
        ("Excluded", ", ".join(schedule.exclude_dates)),
        ("Time zone", schedule.time_zone),
        ("Start", time_text.relative(schedule.start_at_ms, now_ms)),
        ("End", time_text.relative(schedule.end_at_ms, now_ms)),
        ("Jitter", f"up to {time_text.exact(schedule.jitter_ms)}" if schedule.jitter_ms else ""),
        ("After", ", ".join(map(schedule_text.dependency, spec.after))),
        ("Needed by", ", ".join(dependents)),
        ("Next", time_text.relative(scheduler.next_tick_at_ms, now_ms)),
        ("Last", time_text.relative(scheduler.last_tick_at_ms, now_ms)),
        (
            "Last job",
            " ".join(
                part
                for part in (
                    scheduler.last_job_id or scheduler.last_flow_id,
                    _last_state(scheduler),
                )
                if part
            ),
        ),
        (
            "Last result",
            ": ".join(part for part in (_last_result(scheduler), health.last_message) if part),
        ),
        ("Last success", time_text.relative(health.last_success_at_ms, now_ms)),
        (
            "Failures",
            f"{health.consecutive_failures} in a row" if health.consecutive_failures else "",
        ),
        (
            "Waiting",
            f"no worker serves queue {health.unserved_queue}"
            if health.unserved_queue
            else slot_wait,
        ),
        ("Waiting for", health.awaited_input),
        ("Advice", old_queue_advice(scheduler)),
        ("Blocked", job_reasons.describe_blocked(health.blocked)),
        ("Not completed", undone_ticks.describe(scheduler)),
        ("Repair", repairing.describe(health.repair, schedule.time_zone)),
        ("Overdue from", time_text.relative(health.overdue_at_ms, now_ms)),
        (
            "Scheduled runs",
            f"{scheduler.run_count} of {schedule.limit}"
            if schedule.limit
            else str(scheduler.run_count),
        ),
        ("Skipped", str(scheduler.skipped_count or "")),
        ("Missed", str(scheduler.missed_count or "")),
        ("Concurrency", proto_values.enum_label(pb.ConcurrencyPolicy, spec.concurrency_policy)),
        ("Catch up", _catch_up(spec)),
        (
            "Deadline",
            time_text.exact(spec.starting_deadline_ms) if spec.starting_deadline_ms else "",
        ),
        ("Waiting runs", "only the latest" if spec.latest_waits else ""),
        ("Queue", spec.job.queue),
        ("Job", spec.job.name),
        ("Template", spec.flow.template),
        ("Policy", job_views.policy_text(spec.job.policy)),
        ("Labels", job_views.pairs_text(spec.job.labels)),
        ("Data", job_views.payload_text(spec.job.data, spec.job.content_type)),
        ("Owner", proto_values.owner_text(scheduler)),
        ("Created", time_text.relative(scheduler.created_at_ms, now_ms)),
        ("Updated", time_text.relative(scheduler.updated_at_ms, now_ms)),
    ]


def when(schedule: pb.Schedule) -> str:
    """Format the cron expression or interval."""
    if schedule.HasField("cron"):
        return schedule_text.with_rules(schedule)
    shift = f" +{time_text.exact(schedule.offset_ms)}" if schedule.offset_ms else ""
    return f"every {time_text.exact(schedule.every_ms)}{shift}"


def state(scheduler: pb.Scheduler) -> str:
    """Summarize the schedule's status in one word."""
    if scheduler.problem_reason:
        return "problem"
    if scheduler.spec.suspended:
        return "suspended"
    if schedule_text.expressions(scheduler.spec.schedule).strip().lower() == "@manual":
        return "manual"
    return "active" if scheduler.next_tick_at_ms else "inactive"


def _until(at_ms: int, now_ms: int) -> str:
    if not at_ms:
        return ""
    return f"in {time_text.short(at_ms - now_ms)}" if at_ms > now_ms else "now"


def _undone_count(scheduler: pb.Scheduler) -> str:
    return str(sum(undone_ticks.counts(scheduler).values()) or "")


def _result(scheduler: pb.Scheduler) -> str:
    conditions = [
        name for name in scheduler_conditions(scheduler) if name not in ("cannot_run", "suspended")
    ]
    if conditions and conditions[0] in ("blocked", "no_worker", "overdue", "repair_stopped"):
        return conditions[0].replace("_", " ")
    if scheduler.health.awaited_input and not scheduler.health.consecutive_failures:
        return "awaiting input"
    return _last_result(scheduler)


def _last_result(scheduler: pb.Scheduler) -> str:
    return proto_values.enum_label(types_pb2.JobState, scheduler.health.last_result)


def _last_state(scheduler: pb.Scheduler) -> str:
    if not scheduler.last_job_id and not scheduler.last_flow_id:
        return ""
    return f"({proto_values.enum_label(types_pb2.JobState, scheduler.last_state) or 'removed'})"


def _catch_up(spec: pb.SchedulerSpec) -> str:
    word = proto_values.enum_label(pb.CatchUpPolicy, spec.catch_up)
    return (
        f"{word}, at most {spec.max_catch_up_runs}"
        if spec.catch_up == pb.CATCH_UP_POLICY_ALL
        else word
    )
