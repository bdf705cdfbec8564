"""Checks cron expressions and time zones with the broker's parser. Importing this requires the `broker` extra."""

from anvilmq.manifests.specs import ManifestError
from anvilmq_broker.domain.schedules import schedule


def lint(expression: str, time_zone: str) -> list[str]:
    """Return the warnings for a schedule. Raises ManifestError if it is invalid."""
    try:
        return list(schedule.parse_cron(expression, time_zone).warnings)
    except schedule.Invalid as error:
        raise ManifestError(f"scheduler.spec.schedule.{error.field}: {error}") from error
