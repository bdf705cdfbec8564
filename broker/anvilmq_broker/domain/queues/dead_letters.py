"""Rules for the follow-up job that a queue adds when one of its jobs fails permanently (rule 1.16)."""

from __future__ import annotations

from typing import Final

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.jobs.view import Body
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.queues import QueueSettings
from anvilmq_broker.domain.state import FinishReason

_ID_HEADER: Final = "anvilmq-failed-id"


def enabled(settings: QueueSettings) -> bool:
    """Return whether a queue adds follow-up jobs."""
    return bool(settings.dead_letter_queue or settings.dead_letter_job)


def check(queue: str, settings: QueueSettings) -> Rejection | None:
    """Reject settings whose follow-up job would be a copy of the failed job in the same queue."""
    if settings.dead_letter_queue != queue or settings.dead_letter_job:
        return None
    field = "config.dead_letter_queue"
    problem = "would run the failed job again; name another queue, or also name a dead-letter job"
    return Rejection("INVALID_FIELD", f"{field}: {problem}", field)


def follow_up(failed: Job, body: Body, settings: QueueSettings) -> NewJob | None:
    """Return the job to add for a failed job. A follow-up job has none, so queues cannot pass a job around forever."""
    headers = body.headers or {}
    if _ID_HEADER in headers:
        return None
    failure = {
        _ID_HEADER: ids.encode(failed.created_ms, failed.number),
        "anvilmq-failed-queue": failed.queue,
        "anvilmq-failed-name": failed.name,
        "anvilmq-failed-reason": FinishReason(failed.finish_reason).name.lower(),
        "anvilmq-failed-message": failed.finish_message,
    }
    return NewJob(
        settings.dead_letter_queue or failed.queue,
        settings.dead_letter_job or failed.name,
        body.data,
        body.content_type,
        headers=headers | failure,
        labels=body.labels,
    )
