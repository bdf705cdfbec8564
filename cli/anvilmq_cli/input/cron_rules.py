"""Checks schedulers, cron expressions and time zones with the broker's parser. Importing this
requires the `broker` extra.
"""

from anvilmq_broker.domain.schedules import schedule
from anvilmq_broker.gateway import offline
from anvilmq_cli.input.template_rules import as_manifest_error
from anvilmq_manifests import convert
from anvilmq_manifests.specs import ManifestError
from anvilmq_proto.v1.scheduler_service_pb2 import (
    PreviewScheduleRequest,
    PreviewScheduleResponse,
    Scheduler,
)


def lint_scheduler(scheduler: Scheduler, now_ms: int) -> list[str]:
    """Return the warnings for a scheduler. Raises ManifestError if a broker would reject it."""
    with as_manifest_error():
        offline.check_scheduler(scheduler)
    return list(preview(convert.warnings_request(scheduler.spec.schedule), now_ms).warnings)


def lint(expression: str, time_zone: str) -> list[str]:
    """Return the warnings for a schedule. Raises ManifestError if it is invalid."""
    try:
        return list(schedule.parse_cron(expression, time_zone).warnings)
    except schedule.Invalid as error:
        raise ManifestError(f"scheduler.spec.schedule.{error.field}: {error}") from error


def preview(request: PreviewScheduleRequest, now_ms: int) -> PreviewScheduleResponse:
    """Preview a schedule as a broker would. Raises ManifestError if it is invalid."""
    with as_manifest_error():
        return offline.preview_schedule(request, now_ms)
