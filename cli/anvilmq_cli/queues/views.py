"""Table columns and detail fields for queues."""

from typing import Final

from anvilmq import queue_settings, rate_limits
from anvilmq.rpc import proto_values
from anvilmq_cli.output.job_views import policy_line
from anvilmq_cli.output.printer import View
from anvilmq_cli.output.tables import Column
from anvilmq_common import time_text
from anvilmq_monitoring import health
from anvilmq_proto.v1 import queue_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2 as types


def status(queue: pb.Queue) -> str:
    """List the queue's conditions, or return "ok" if it has none."""
    names = [
        "no-workers" if name == "no_worker" else name.replace("_", "-")
        for name in health.queue_conditions(queue)
    ]
    return ",".join(names) or "ok"


def _oldest(queue: pb.Queue) -> str:
    return time_text.short(queue.oldest_waiting_age_ms) if queue.oldest_waiting_age_ms else ""


def _rate(limit: types.RateLimit) -> str:
    return str(rate_limits.from_message(limit) or "")


SUMMARY: Final[tuple[Column[pb.Queue], ...]] = (
    Column("NAME", lambda queue: queue.queue),
    Column("STATUS", status),
    Column("WAITING", lambda queue: str(queue.counts.waiting)),
    Column("ACTIVE", lambda queue: str(queue.counts.active)),
    Column("OLDEST", _oldest),
    Column("WORKERS", lambda queue: str(queue.connected_workers)),
)
"""The columns that `queue list` and `queue top` share."""

OUTCOMES: Final[View[pb.ApplyQueueResponse]] = View(
    columns=(
        Column("NAME", lambda response: response.queue.queue),
        Column(
            "OUTCOME",
            lambda response: proto_values.enum_label(types.UpsertOutcome, response.outcome),
        ),
    ),
    name=lambda response: response.queue.queue,
)

METRICS: Final[View[pb.QueueMetricPoint]] = View(
    columns=(
        Column("TIME", lambda point: time_text.iso(point.at_ms)),
        Column("ADDED", lambda point: str(point.added)),
        Column("COMPLETED", lambda point: str(point.completed)),
        Column("FAILED", lambda point: str(point.failed)),
        Column(
            "WAIT P95",
            lambda point: time_text.short(point.wait_p95_ms) if point.wait_p95_ms else "",
        ),
        Column(
            "RUN P95", lambda point: time_text.short(point.run_p95_ms) if point.run_p95_ms else ""
        ),
    ),
    name=lambda point: time_text.iso(point.at_ms),
)


def queues(now_ms: int) -> View[pb.Queue]:
    """Return the view for `queue list` and `queue get`."""
    return View(
        columns=(
            *SUMMARY,
            Column("DELAYED", lambda queue: str(queue.counts.delayed)),
            Column("FAILED", lambda queue: str(queue.counts.failed)),
            Column("COMPLETED", lambda queue: str(queue.counts.completed), wide=True),
            Column("MAX ACTIVE", lambda queue: str(queue.config.max_active or ""), wide=True),
            Column("RATE LIMIT", lambda queue: _rate(queue.config.rate_limit), wide=True),
            Column("OWNER", proto_values.owner_text, wide=True),
        ),
        details=lambda queue: _details(queue, now_ms),
        name=lambda queue: queue.queue,
    )


def _details(queue: pb.Queue, now_ms: int) -> list[tuple[str, str]]:
    config = queue.config
    defaults = [policy_line(field.name, value) for field, value in config.defaults.ListFields()]
    return [
        ("Name", queue.queue),
        ("Status", status(queue)),
        ("Pause reason", queue.pause_reason),
        ("Limited until", time_text.relative(queue.rate_limited_until_at_ms, now_ms)),
        (
            "Jobs",
            ", ".join(f"{count} {field.name}" for field, count in queue.counts.ListFields())
            or "none",
        ),
        ("Oldest waiting", _oldest(queue)),
        ("Workers", str(queue.connected_workers)),
        (
            "Groups",
            f"{queue.group_count} ({queue.blocked_group_count} blocked)"
            if queue.group_count
            else "",
        ),
        ("Max active", str(config.max_active or "")),
        ("Rate limit", _rate(config.rate_limit)),
        ("Max jobs", str(config.max_jobs or "")),
        ("Max completed", str(queue_settings.max_completed(config) or "unlimited")),
        ("Max failed", str(config.max_failed or "")),
        ("Dead-letter queue", config.dead_letter_queue),
        ("Dead-letter job", config.dead_letter_job),
        ("Dead-letter expired", "yes" if config.dead_letter_expired else ""),
        ("Group concurrency", str(config.group_concurrency)),
        ("Group rate limit", _rate(config.group_rate_limit)),
        (
            "On group failure",
            proto_values.enum_label(pb.GroupFailurePolicy, config.on_group_failure),
        ),
        (
            "Ordering delay",
            time_text.exact(config.ordering_delay_ms) if config.ordering_delay_ms else "",
        ),
        ("Job defaults", "\n".join(defaults)),
        ("Owner", proto_values.owner_text(queue)),
    ]
