"""Adds a task message as a job, or stores it in the job that is running if it continues that
job.
"""

import contextlib
import functools
import logging
import os
import struct
from collections import deque
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final

import msgspec
from celery import current_task

from anvilmq import errors
from anvilmq._transport import restarts
from anvilmq._worker import embedding
from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq.contrib.celery import _messages, _outages
from anvilmq.contrib.celery._messages import Payload
from anvilmq.jobs import JobRef
from anvilmq_proto.v1.job_service_pb2 import UpdateJobRequest, UpdateJobResponse

_log = logging.getLogger("anvilmq.celery")

_RETRY: Final = struct.Struct("56pd")


class Retries:
    """Tells the main process which jobs have taken over a retry. `retry(throw=False)` has no other
    visible effect.
    """

    def __init__(self) -> None:
        self._reader, self._writer = os.pipe()
        os.set_blocking(self._reader, False)
        self._due: dict[bytes, float] = {}

    def put(self, tag: str, due_s: float) -> None:
        os.write(self._writer, _RETRY.pack(tag.encode(), due_s))

    def pop(self, tag: str) -> float | None:
        """Return the Unix time of the delivery's retry, if it has one."""
        with contextlib.suppress(BlockingIOError):
            self._due.update(_RETRY.iter_unpack(os.read(self._reader, _RETRY.size * 1_024)))
        return self._due.pop(tag.encode(), None)


retries: Final = functools.cache(Retries)


@dataclass
class Running:
    """The job that is running. It takes over one message, so that a task's retries are attempts of
    a single job.

    Attributes:
        job: The result of `describe`.
        request: The task's request, or None if the job has yet to create its message.
        successor: The message that the job has taken over.
    """

    job: dict[str, Any]
    request: Any
    successor: Payload | None = None

    def is_continued_by(
        self, headers: Mapping[str, Any], queue: str, priority: int, group: str | None
    ) -> bool:
        job, own = self.job, self.request
        if job["is_last"] or (headers["task"], queue, priority) != (
            job["name"],
            job["queue"],
            job["priority"],
        ):
            return False
        is_next = own is None or (headers["id"] == own.id and headers["retries"] > own.retries)
        return is_next and group in (None, job["group_id"])

    def take_over(self, anvil: Anvil, payload: Payload, due_s: float) -> None:
        update = UpdateJobRequest(job_id=self.job["id"], lease_token=self.job["token"])
        update.data, update.content_type = msgspec.json.encode(payload), "application/json"
        anvil.client.call(UpdateJobResponse, update).result()
        self.job["is_last"], self.successor = True, payload
        if self.request is not None:
            retries().put(self.request.properties["delivery_tag"], due_s)


CALLING: ContextVar[Running | None] = ContextVar("anvilmq_celery_calling", default=None)


@dataclass
class _Add:
    """Adds a message as a new job. Celery runs every message, even if an earlier one had the same
    task ID.
    """

    reference: JobRef[Any, Any]
    task_id: str
    payload: Payload
    options: dict[str, Any]

    def send_sync(self) -> None:
        if self.reference.add_sync(self.payload, custom_id=self.task_id, **self.options).existing:
            self.reference.add_sync(self.payload, **self.options)

    async def send(self) -> None:
        options: dict[str, Any] = {**self.options, "timeout": None}
        if (await self.reference.add(self.payload, custom_id=self.task_id, **options)).existing:
            await self.reference.add(self.payload, **options)


class Unsent:
    """The messages, such as error callbacks, that the main process could not publish for a job.

    The job's handler sends them before it reports the outcome. If Celery's thread waited instead,
    it could neither kill a task at its time limit nor record the outcomes of other tasks.
    """

    def __init__(self, outages: _outages.Outages) -> None:
        self._outages = outages
        self._adds: deque[_Add] = deque()

    def collect(self, call: Callable[[], Any]) -> Any:
        """Run a function, and keep the messages that it publishes while the broker is away."""
        with _UNSENT.set(self):
            return call()

    def send_or_keep(self, address: str, add: _Add) -> None:
        if address != self._outages.address:
            add.send_sync()
        elif self._adds or self._outages.is_restarting():
            self._adds.append(add)
        else:
            try:
                add.send_sync()
            except errors.Unavailable as error:
                if error.outcome != "not_sent":
                    raise
                self._adds.append(add)

    async def send(self, job: Job) -> None:
        """Send the messages, waiting for the broker until the job is interrupted."""
        while self._adds:
            add = self._adds.popleft()
            with restarts.CALLER.set(_outages.HeldJob(job)):
                try:
                    await add.send()
                except errors.AnvilError as error:
                    _log.error("callback_not_sent: %s, job %s: %s", add.task_id, job.id, error)


_UNSENT: ContextVar[Unsent | None] = ContextVar("anvilmq_celery_unsent", default=None)


def describe(job: Job) -> dict[str, Any]:
    fields = {
        name: getattr(job, name)
        for name in ("id", "name", "queue", "priority", "group_id", "is_last")
    }
    return fields | {"token": embedding.lease_token(job)}


def running_job() -> Running | None:
    """Return the job on whose behalf this thread publishes."""
    request = current_task.request if current_task else None
    job = (getattr(request, "properties", None) or {}).get(_messages.LEASE)
    # A process that was spawned instead of forked lacks the pipe, so its retries become new jobs.
    return CALLING.get() or (
        Running(job, request) if job and retries.cache_info().currsize else None
    )


def publish(
    anvil: Anvil, celery: Any, queue: str, message: Mapping[str, Any], running: Running | None
) -> None:
    """Add or store a task message, with the options that apply to it."""
    settings = celery.conf.broker_transport_options
    options = {name: settings[name] for name in ("timeout", "lease") if name in settings}
    with _outages.publishing(message["headers"]) as continues_task:
        if continues_task:
            # The app's timeout is for callers that can handle the error.
            options.pop("timeout", None)
        _store(anvil, celery, queue, message, running, options)


def _store(
    anvil: Anvil,
    celery: Any,
    queue: str,
    message: Mapping[str, Any],
    running: Running | None,
    options: dict[str, Any],
) -> None:
    headers, payload = message["headers"], _messages.to_payload(message)
    priority = _messages.priority(celery, queue, message["properties"].get("priority"))
    group = None if (key := headers.get(_messages.GROUP_HEADER)) is None else str(key)
    eta = _messages.eta(celery, headers)
    if running and running.is_continued_by(headers, queue, priority, group):
        # The retry of a task that has outlived its lease continues as a new job.
        with contextlib.suppress(*(errors.LeaseLost,) if running.request else ()):
            running.take_over(anvil, payload, eta.timestamp() if eta else 0)
            return
    options = options | {"priority": priority, "group_id": group, "run_at": eta}
    add = _Add(_reference(anvil, queue, headers["task"]), str(headers["id"]), payload, options)
    if (unsent := _UNSENT.get()) is not None:
        unsent.send_or_keep(anvil.client.settings.address, add)
    else:
        add.send_sync()


@functools.lru_cache(maxsize=4_096)
def _reference(anvil: Anvil, queue: str, name: str) -> JobRef[Any, Any]:
    return anvil.ref(queue, name, **_messages.POLICY)
