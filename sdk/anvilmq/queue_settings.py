"""Keyword options for configuring a queue."""

from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any, Final, Literal, TypedDict, cast

from anvilmq import durations, options, rate_limits
from anvilmq._codec import option_values
from anvilmq.durations import Duration
from anvilmq.options import JobOptions
from anvilmq.rate_limits import RateLimit
from anvilmq.rpc import proto_values
from anvilmq_proto.v1 import queue_service_pb2 as pb

_DEFAULT_MAX_COMPLETED: Final = 1_000_000


class QueueSettings(TypedDict, total=False):
    """The settings of a queue.

    Attributes:
        max_active: Maximum number of running jobs across all workers. The default, 0, means no
            limit.
        rate_limit: Maximum rate at which jobs start across all workers, such as "100/m".
            None removes the limit.
        max_jobs: Maximum number of unfinished jobs. Adding more raises `QueueFull`. The default, 0,
            means no limit.
        defaults: Retry, lease, timeout and retention options for jobs that do not set their own.
            This replaces all earlier defaults. Retention applies to existing jobs too, and the
            other options only to new jobs.
        max_completed: Number of completed jobs to keep, or 0 for no limit. Defaults to 1,000,000.
        max_failed: Number of failed jobs, and of cancelled jobs, to keep. The default, 0, means no
            limit.
        group_concurrency: Maximum number of running or suspended jobs per group. Defaults to 1.
        group_rate_limit: Rate limit for each group. None removes the limit.
        on_group_failure: Whether a group continues (the default) or halts after one of its jobs
            fails permanently.
        ordering_delay: How long a grouped job waits after the time in its `order_key`, so that late
            arrivals can go first.
        dead_letter_queue: Queue that receives a dead letter whenever a job fails permanently. The
            dead letter has the same payload, and `Job.failure` describes the failure.
        dead_letter_job: Name of the dead letter. Each of these two settings defaults to the
            failed job's value. Set both to an empty string, the default, to add no dead letters.
        dead_letter_expired: Also add a dead letter when a job expires before it starts.
    """

    max_active: int
    rate_limit: RateLimit | str | None
    max_jobs: int
    defaults: JobOptions
    max_completed: int
    max_failed: int
    group_concurrency: int
    group_rate_limit: RateLimit | str | None
    on_group_failure: Literal["continue", "halt"]
    ordering_delay: Duration
    dead_letter_queue: str
    dead_letter_job: str
    dead_letter_expired: bool


_CONVERTERS: Final[dict[str, Callable[[Any], Any]]] = {
    "max_active": option_values.integer,
    "rate_limit": rate_limits.to_message,
    "max_jobs": option_values.integer,
    "defaults": options.to_policy,
    "max_completed": option_values.integer,
    "max_failed": option_values.integer,
    "group_concurrency": option_values.at_least_one,
    "group_rate_limit": rate_limits.to_message,
    "on_group_failure": option_values.one_of(pb.GroupFailurePolicy),
    "ordering_delay": durations.parse_ms,
    "dead_letter_queue": option_values.text,
    "dead_letter_job": option_values.text,
    "dead_letter_expired": option_values.flag,
}


def to_message(settings: Mapping[str, Any]) -> pb.QueueConfig:
    """Convert settings to protobuf. Raises TypeError or ValueError if one is invalid."""
    config = pb.QueueConfig()
    for name, value in settings.items():
        if name not in _CONVERTERS and options.is_queue_default(name):
            raise TypeError(
                f"{name!r} is a job option. To set it for the queue's jobs, "
                f"pass defaults={{{name!r}: {value!r}}}."
            )
        if name not in _CONVERTERS:
            raise TypeError(
                f"unknown queue setting {name!r}. Valid settings are {', '.join(_CONVERTERS)}."
            )
        field = "ordering_delay_ms" if name == "ordering_delay" else name
        with option_values.naming(name):
            config.MergeFrom(pb.QueueConfig(**{field: _CONVERTERS[name](value)}))
    return config


def max_completed(config: pb.QueueConfig) -> int:
    """Return how many completed jobs a queue keeps, or 0 if there is no limit."""
    return config.max_completed if config.HasField("max_completed") else _DEFAULT_MAX_COMPLETED


def from_message(config: pb.QueueConfig) -> QueueSettings:
    """Convert settings from protobuf."""
    settings = QueueSettings(
        max_active=config.max_active,
        rate_limit=rate_limits.from_message(config.rate_limit),
        max_jobs=config.max_jobs,
        defaults=options.from_policy(config.defaults),
        max_failed=config.max_failed,
        group_concurrency=config.group_concurrency,
        group_rate_limit=rate_limits.from_message(config.group_rate_limit),
        on_group_failure=cast(
            "Any", proto_values.enum_name(pb.GroupFailurePolicy, config.on_group_failure)
        ),
        ordering_delay=timedelta(milliseconds=config.ordering_delay_ms),
    )
    # The broker omits the default count beside a time, because an explicit one protects the jobs.
    if config.HasField("max_completed"):
        settings["max_completed"] = config.max_completed
    if config.dead_letter_queue or config.dead_letter_job:
        settings["dead_letter_queue"], settings["dead_letter_job"] = (
            config.dead_letter_queue,
            config.dead_letter_job,
        )
    if config.dead_letter_expired:
        settings["dead_letter_expired"] = True
    return settings
