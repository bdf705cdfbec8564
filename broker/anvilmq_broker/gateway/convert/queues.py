"""Conversion of queues and their settings."""

from functools import lru_cache
from typing import Any, Final

from msgspec.structs import asdict, replace

from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.queues import QueueRecord, QueueSettings
from anvilmq_broker.domain.queues import groups
from anvilmq_broker.domain.queues.controls import max_completed
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.convert.common import (
    blocked_message,
    enum_or_default,
    format_job_id,
    proto_enum,
)
from anvilmq_broker.gateway.convert.flows import counts_message
from anvilmq_broker.gateway.convert.owners import owner_message
from anvilmq_broker.gateway.convert.policies import parse_policy, policy_message
from anvilmq_broker.gateway.convert.rate_limits import (
    parse_queue_rate_limit,
    parse_rate_limit,
    rate_limit_message,
)
from anvilmq_broker.gateway.errors import Rejected
from anvilmq_proto.v1 import queue_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

_RANGES: Final = {
    "max_active": (0, 1_000_000),
    "group_concurrency": (1, groups.MAX_CONCURRENCY),
    "ordering_delay_ms": (0, limits.MAX_DURATION_MS),
    "max_completed": (0, limits.MAX_INTEGER),
    "max_failed": (0, limits.MAX_INTEGER),
    "max_jobs": (0, limits.MAX_INTEGER),
}


def parse_settings(config: pb.QueueConfig) -> tuple[QueueSettings, list[str]]:
    """Return the settings, with defaults for unset fields, and the names of the set fields."""
    values: dict[str, Any] = {
        name: validate.number(getattr(config, name), f"config.{name}", low, high)
        for name, (low, high) in _RANGES.items()
        if config.HasField(name)
    }
    if config.HasField("rate_limit"):
        values["rate_limit"] = parse_queue_rate_limit(config.rate_limit, "config.rate_limit")
    if config.HasField("group_rate_limit"):
        values["group_rate_limit"] = parse_rate_limit(
            config.group_rate_limit, "config.group_rate_limit"
        )
    if policy := enum_or_default(pb.GroupFailurePolicy, config.on_group_failure):
        values["on_group_failure"] = policy
    if config.HasField("defaults"):
        values["defaults"] = _parse_defaults(config.defaults)
    for name, check in (("dead_letter_queue", validate.queue), ("dead_letter_job", validate.name)):
        if config.HasField(name):
            values[name] = (text := getattr(config, name)) and check(text, f"config.{name}")
    if config.HasField("dead_letter_expired"):
        values["dead_letter_expired"] = config.dead_letter_expired
    return QueueSettings(**values), list(values)


def _parse_defaults(defaults: types_pb2.JobPolicy) -> PolicyPatch:
    try:
        return parse_policy(defaults)
    except Rejected as error:
        rejection = error.rejection
        field = "config.defaults" + rejection.field.removeprefix("policy")
        message = rejection.message.replace(rejection.field, field)
        raise Rejected(replace(rejection, field=field, message=message)) from None


@lru_cache(maxsize=64)
def _config_message(settings: QueueSettings, paused: bool) -> pb.QueueConfig:
    """Convert settings, which most queues share. The caller must not change the result."""
    # Beside a time, any count protects the jobs, so a client must not send the default back.
    if settings.defaults.retain_completed_ms is None:
        settings = replace(settings, max_completed=max_completed(settings))
    return pb.QueueConfig(
        rate_limit=rate_limit_message(settings.rate_limit),
        group_rate_limit=rate_limit_message(settings.group_rate_limit),
        on_group_failure=proto_enum(settings.on_group_failure),
        defaults=policy_message(settings.defaults),
        paused=paused,
        dead_letter_queue=settings.dead_letter_queue or None,
        dead_letter_job=settings.dead_letter_job or None,
        **{name: getattr(settings, name) for name in _RANGES},
    )


def queue_message(record: QueueRecord) -> pb.Queue:
    controls = record.controls
    message = pb.Queue(
        queue=record.name,
        config=_config_message(controls.settings, controls.paused),
        counts=counts_message(record.counts),
        pause_reason=controls.pause_reason,
        oldest_waiting_age_ms=record.oldest_waiting_age_ms,
        connected_workers=record.workers,
        group_count=record.groups,
        blocked_group_count=record.blocked_groups,
        halted_group_count=record.halted_groups,
        rate_limited_until_at_ms=record.rate_limited_until_ms,
        revision=controls.revision,
        prioritized_count=record.prioritized,
        retrying_count=record.retrying,
        retrying_count_is_capped=record.retrying_is_capped,
        blocked=blocked_message(record.blocked),
        owner=owner_message(controls.owner) if controls.owner else None,
    )
    if controls.settings.dead_letter_expired:
        message.config.dead_letter_expired = True
    if controls.paused:
        message.paused_at_ms = min(
            at_ms
            for at_ms in (controls.paused_at_ms, controls.declared_pause_at_ms)
            if at_ms is not None
        )
        has_declared_pause = controls.declared_pause_at_ms is not None
        message.pause_is_orphaned = controls.is_released and has_declared_pause
    if record.recent_failures is not None:
        message.recent_failures.SetInParent()
        for source in record.recent_failures:
            message.recent_failures.sources.add(**asdict(source))
    if record.slot_wait is not None:
        message.slot_wait.job_id = format_job_id(record.slot_wait.job)
        message.slot_wait.since_at_ms = record.slot_wait.since_ms
    if record.totals is not None:
        message.totals.added, message.totals.completed, message.totals.failed = record.totals
    if record.recent is not None:
        message.recent.CopyFrom(pb.QueueMetricPoint(**asdict(record.recent)))
    if (wait := record.group_wait) is not None:
        message.group_wait.CopyFrom(
            pb.GroupWait(
                group_id=wait.group_id, age_ms=wait.age_ms, holder_job_id=format_job_id(wait.holder)
            )
        )
    return message
