"""Conversion of schedulers and their schedules."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.schedules import schedule
from anvilmq_broker.domain.state import CatchUp, Concurrency
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.convert.common import enum_or_default, format_job_id, proto_enum
from anvilmq_broker.gateway.convert.job_specs import job_spec_message, parse_job_spec
from anvilmq_broker.gateway.convert.owners import owner_message
from anvilmq_broker.gateway.errors import (
    Rejected,
    invalid,
    parameter_invalid,
    schedule_invalid,
    under,
)
from anvilmq_proto.v1 import scheduler_service_pb2 as pb

DEFAULT_CATCH_UP_RUNS: Final = 100
MAX_CATCH_UP_RUNS: Final = 1_000


def parse_scheduler_name(text: str, field: str = "name") -> str:
    """A definition's name: the letters of a queue's."""
    return validate.queue(text, field)


def parse_scheduler_spec(message: pb.SchedulerSpec, field: str, bounds: limits.Limits) -> commands.SchedulerSpec:
    """A definition's content, checked alone, with defaults filled in. field: its path, such as "scheduler.spec"."""
    timing = parse_schedule(message, f"{field}.schedule")
    runs = message.max_catch_up_runs if message.HasField("max_catch_up_runs") else DEFAULT_CATCH_UP_RUNS
    return msgspec.structs.replace(
        timing,
        job=_parse_job_target(message, field, bounds) if message.WhichOneof("target") != "flow" else None,
        flow=_parse_flow_target(message.flow, f"{field}.flow") if message.WhichOneof("target") == "flow" else None,
        concurrency_policy=enum_or_default(pb.ConcurrencyPolicy, message.concurrency_policy) or int(Concurrency.ALLOW),
        catch_up=enum_or_default(pb.CatchUpPolicy, message.catch_up) or int(CatchUp.LATEST),
        max_catch_up_runs=validate.number(runs, f"{field}.max_catch_up_runs", 1, MAX_CATCH_UP_RUNS),
        starting_deadline_ms=validate.duration(message.starting_deadline_ms, f"{field}.starting_deadline_ms"),
        suspended=message.suspended if message.HasField("suspended") else None,
        description=validate.text(message.description, f"{field}.description", limits.MAX_DESCRIPTION_BYTES),
    )


def parse_schedule(message: pb.SchedulerSpec | pb.PreviewScheduleRequest, field: str) -> commands.SchedulerSpec:
    """The timing of a message with a `schedule`, in a spec without a target. Raises Rejected SCHEDULE_INVALID."""
    if not message.HasField("schedule"):
        raise schedule_invalid(field, "is required; set its cron or every_ms field")
    it = message.schedule
    timing = it.WhichOneof("timing")
    try:
        if timing == "cron":
            found = _parse_cron(it, field)
        elif timing == "every_ms":
            found = _parse_interval(it, field)
        else:
            raise schedule_invalid(field, "must set either cron or every_ms")
    except schedule.Invalid as error:
        path = f"{field}.{error.field}"
        raise Rejected(Rejection(error.reason, f"{path}: {error}", path)) from None
    return _with_bounds(found, it, field)


def _parse_cron(it: pb.Schedule, field: str) -> commands.SchedulerSpec:
    if it.offset_ms:
        raise schedule_invalid(f"{field}.offset_ms", "applies only to every_ms; omit it when using cron")
    parsed = schedule.parse_cron(it.cron, it.time_zone)
    return commands.SchedulerSpec(cron=it.cron.strip(), time_zone=parsed.zone_name)


def _parse_interval(it: pb.Schedule, field: str) -> commands.SchedulerSpec:
    if it.time_zone:
        raise schedule_invalid(f"{field}.time_zone", "applies only to cron, because intervals use UTC; omit time_zone")
    if it.every_ms > limits.MAX_DURATION_MS:
        raise schedule_invalid(f"{field}.every_ms", f"must be at most 100 years, got {it.every_ms} ms")
    parsed = schedule.parse_every(it.every_ms, it.offset_ms)
    return commands.SchedulerSpec(every_ms=parsed.every_ms, offset_ms=parsed.offset_ms)


def _with_bounds(found: commands.SchedulerSpec, it: pb.Schedule, field: str) -> commands.SchedulerSpec:
    for name, highest in _SCHEDULE_RANGES.items():
        value = getattr(it, name)
        if not 0 <= value <= highest:
            raise schedule_invalid(f"{field}.{name}", f"must be between 0 and {highest}, got {value}")
    if it.end_at_ms and it.end_at_ms < it.start_at_ms:
        raise schedule_invalid(f"{field}.end_at_ms", "must not be earlier than start_at_ms")
    return msgspec.structs.replace(
        found, start_at_ms=it.start_at_ms, end_at_ms=it.end_at_ms, limit=it.limit, jitter_ms=it.jitter_ms
    )


_SCHEDULE_RANGES: Final = {
    "start_at_ms": limits.MAX_INSTANT_MS,
    "end_at_ms": limits.MAX_INSTANT_MS,
    "limit": limits.MAX_INTEGER,
    "jitter_ms": limits.MAX_DURATION_MS,
}

_NOT_IN_TEMPLATES: Final = {
    "idempotency_key": "is not allowed in a scheduled job, because each tick already runs at most once; omit it",
    "idempotency_mode": "is not allowed in a scheduled job, because each tick already runs at most once; omit it",
    "deduplication": "is not allowed in a scheduled job; use concurrency_policy instead",
    "run_at_ms": "is not allowed in a scheduled job; use delay_ms to run after the scheduled time",
    "expires_at_ms": "is not allowed in a scheduled job, because it is an absolute time; use expires_after_ms",
}


def _parse_job_target(message: pb.SchedulerSpec, field: str, bounds: limits.Limits) -> commands.NewJob:
    if message.WhichOneof("target") != "job":
        raise invalid(f"{field}.job", "is required unless flow is set")
    for name, _ in message.job.ListFields():
        if (why := _NOT_IN_TEMPLATES.get(name.name)) is not None:
            raise invalid(f"{field}.job.{name.name}", why)
    try:
        return parse_job_spec(message.job, bounds)
    except Rejected as error:
        raise Rejected(under(error.refused, f"{field}.job.")) from None


def _parse_flow_target(target: pb.FlowTarget, field: str) -> commands.FlowTarget:
    name = validate.queue(target.template, f"{field}.template")
    text = target.parameters_json
    if text:
        validate.text(text, f"{field}.parameters_json", limits.MAX_PARAMETERS_BYTES)
        try:
            msgspec.json.decode(text, type=dict[str, Any])
        except (msgspec.DecodeError, RecursionError):
            raise parameter_invalid(f"{field}.parameters_json", "must be a JSON object, such as {}") from None
    return commands.FlowTarget(name, text)


def scheduler_message(record: commands.SchedulerRecord) -> pb.Scheduler:
    """A definition as readers see it."""
    message = pb.Scheduler(
        name=record.name,
        spec=_spec_message(record.spec),
        uid=record.uid,
        content_hash=record.content_hash,
        next_tick_at_ms=record.next_tick_at_ms,
        last_tick_at_ms=record.last_tick_at_ms,
        last_job_id="" if record.last_is_flow else format_job_id(record.last_run),
        last_flow_id=format_job_id(record.last_run) if record.last_is_flow else "",
        last_state=proto_enum(record.last_state),
        run_count=record.run_count,
        skipped_count=record.skipped_count,
        missed_count=record.missed_count,
        problem_reason=record.problem_reason,
        problem_message=record.problem_message,
        created_at_ms=record.created_at_ms,
        updated_at_ms=record.updated_at_ms,
    )
    if record.owner is not None:
        message.owner.CopyFrom(owner_message(record.owner))
    return message


def _spec_message(spec: commands.SchedulerSpec) -> pb.SchedulerSpec:
    target = spec.flow
    return pb.SchedulerSpec(
        schedule=_schedule_message(spec),
        job=None if spec.job is None else job_spec_message(spec.job),
        flow=None
        if target is None
        else pb.FlowTarget(template=target.template, parameters_json=target.parameters_json),
        concurrency_policy=proto_enum(spec.concurrency_policy),
        catch_up=proto_enum(spec.catch_up),
        max_catch_up_runs=spec.max_catch_up_runs,
        starting_deadline_ms=spec.starting_deadline_ms,
        suspended=bool(spec.suspended),
        description=spec.description,
    )


def _schedule_message(spec: commands.SchedulerSpec) -> pb.Schedule:
    message = pb.Schedule(
        offset_ms=spec.offset_ms,
        time_zone=spec.time_zone,
        start_at_ms=spec.start_at_ms,
        end_at_ms=spec.end_at_ms,
        limit=spec.limit,
        jitter_ms=spec.jitter_ms,
    )
    if spec.cron:
        message.cron = spec.cron
    else:
        message.every_ms = spec.every_ms
    return message
