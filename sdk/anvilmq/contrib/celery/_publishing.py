"""Adds a task message as a job, or stores it in the job that is running if it continues that job."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq.contrib.celery import _messages
from anvilmq.contrib.celery._messages import Payload
from anvilmq.jobs import JobRef


@dataclass
class Running:
    """The job that is running. It takes over one message, so that a task's retries are attempts of a single job.

    Attributes:
        headers: The headers of the job's message, or None if the job has yet to create its message.
        successor: The message that the job has taken over.
    """

    anvil: Anvil
    job: Job
    headers: Mapping[str, Any] | None
    successor: Payload | None = None

    def is_continued_by(self, headers: Mapping[str, Any]) -> bool:
        if self.successor is not None or self.job.is_last or headers["task"] != self.job.name:
            return False
        own = self.headers
        return own is None or (headers["id"] == own["id"] and headers["retries"] > own["retries"])


RUNNING: ContextVar[Running | None] = ContextVar("anvilmq_celery_running", default=None)


def publish(anvil: Anvil, celery: Any, queue: str, message: Mapping[str, Any]) -> None:
    headers, payload = message["headers"], _messages.to_payload(message)
    priority = _messages.priority(celery, queue, message["properties"].get("priority"))
    group = None if (key := headers.get(_messages.GROUP_HEADER)) is None else str(key)
    running = RUNNING.get()
    if running and running.anvil is anvil and running.is_continued_by(headers):
        job = running.job
        if (queue, priority) == (job.queue, job.priority) and group in (None, job.group_id):
            job.update_payload_sync(payload)
            running.successor = payload
            return
    settings = celery.conf.broker_transport_options
    options: dict[str, Any] = {"priority": priority, "group_id": group, "run_at": _messages.eta(celery, headers)}
    options |= {name: settings[name] for name in ("timeout", "lease") if name in settings}
    reference = _reference(anvil, queue, headers["task"])
    # Celery runs every message, even if an earlier one had the same task ID.
    if reference.add_sync(payload, custom_id=str(headers["id"]), **options).existing:
        reference.add_sync(payload, **options)


@functools.lru_cache(maxsize=4_096)
def _reference(anvil: Anvil, queue: str, name: str) -> JobRef[Any, Any]:
    return anvil.ref(queue, name, **_messages.POLICY)
