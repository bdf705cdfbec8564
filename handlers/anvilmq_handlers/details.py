"""The job details that every kind of handler receives."""

import string
from datetime import datetime
from typing import Final
from urllib.parse import quote

from anvilmq.context import Job

_UNESCAPED: Final = string.punctuation.replace("%", "")


def variables(job: Job) -> dict[str, str]:
    """Return the details as environment variables, such as ANVILMQ_JOB_ID."""
    return {f"ANVILMQ_JOB_{name.upper()}": value for name, value in _details(job).items()}


def headers(job: Job) -> dict[str, str]:
    """Return the details as HTTP headers, such as AnvilMQ-Job-Id, with percent-encoded values."""
    return {
        f"AnvilMQ-Job-{name.title().replace('_', '-')}": quote(value, safe=_UNESCAPED)
        for name, value in _details(job).items()
    }


def _details(job: Job) -> dict[str, str]:
    details = {
        "id": job.id,
        "name": job.name,
        "queue": job.queue,
        "attempt": job.attempt,
        "max_attempts": job.max_attempts,
        "content_type": job.content_type,
        "group_id": job.group_id,
        "flow_id": job.flow_id,
        "node_key": job.node_key,
        "scheduler": job.scheduler,
        "tick_at": _format_time(job.tick_at),
        "tick_date": job.tick_date,
        "previous_tick_at": _format_time(job.previous_tick_at),
        "previous_tick_date": job.previous_tick_date,
    }
    return {name: str(value) for name, value in details.items() if value}


def _format_time(time: datetime | None) -> str | None:
    return None if time is None else time.isoformat().replace("+00:00", "Z")
