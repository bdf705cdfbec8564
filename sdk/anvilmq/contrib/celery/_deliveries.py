"""Moves messages through Celery's consumer and into its pool. This module runs on kombu's
thread.
"""

import asyncio
import contextlib
import signal
import time
from collections import Counter
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from typing import Any, Final

from celery import signals
from celery.worker import state as worker_state

from anvilmq._worker.settlements import UncountedRelease
from anvilmq.context import Job
from anvilmq.contrib.celery import _internals, _messages, _requests
from anvilmq.contrib.celery._inbox import resolve
from anvilmq.contrib.celery._publishing import Unsent
from anvilmq.outcomes import Fail, Release

_MAX_RATE_WAIT_S: Final = 1.0
_COUNTED_STARTS: Final = 1_000
"""Later postponements are uncounted. If all were, a worker could not tell them from a manual retry.
"""


class Revoked(Release):
    """Celery has announced the task's revocation, so its job must be cancelled."""


@dataclass(eq=False)
class Delivery:
    """A job on its way through Celery.

    Attributes:
        due: Resolves when the request may enter the pool, or the delivery has ended.
        request: Celery's request, once it is due.
    """

    job: Job
    payload: _messages.Payload
    message: Any
    unsent: Unsent
    due: asyncio.Future[None] = field(default_factory=asyncio.Future)
    ending: asyncio.Future[_requests.Ending] = field(default_factory=asyncio.Future)
    request: Any = None
    is_in_pool: bool = False
    has_ended: bool = False

    def guarded(self, call: Callable[[], Any]) -> Any:
        """Call Celery about this task, which may publish its error callbacks."""
        return _requests.guarded(lambda: self.unsent.collect(call))

    def end(self, ending: _requests.Ending) -> None:
        """Set the outcome from any thread, unless there already is one."""
        if not self.has_ended:
            self.has_ended = True
            resolve(self.ending, ending)
            if not self.is_in_pool:
                resolve(self.due, None)
                if self.request is not None:
                    worker_state.task_ready(self.request)


class Deliveries:
    """A consumer's deliveries. `on_change` is called when the number of parked ones changes.

    Attributes:
        callbacks: The consumer's callback for each of its queues.
        parked: The deliveries that Celery is holding back for a rate limit or a batch. The worker
            gets extra slots for them, so that they do not block other tasks.
    """

    def __init__(self, consumer: Any, on_change: Callable[[], None]) -> None:
        self.consumer = consumer
        self.callbacks: dict[str, Callable[[Any], None]] = {}
        self.by_tag: dict[str, Delivery] = {}
        self.parked: set[Delivery] = set()
        self._on_change = on_change
        self._next_return: dict[tuple[str, float], float] = {}
        self._finished: Counter[int] = Counter()
        self._execute, consumer.on_task_request = consumer.on_task_request, self._on_due
        signals.task_revoked.connect(self._on_revoked, dispatch_uid=id(self))

    def deliver(self, delivery: Delivery, was_started: bool) -> None:
        if delivery.has_ended:
            return
        if ending := delivery.guarded(lambda: self._deliver(delivery, was_started)):
            delivery.end(ending)

    def _deliver(self, delivery: Delivery, was_started: bool) -> _requests.Ending:
        """Pass a task to Celery's consumer and return None, or return the outcome that ends it.

        `was_started` means that an earlier delivery of the task began to run. Returning a Release
        requeues the job.
        """
        message = delivery.message
        name = message.headers["task"]
        callback = self.callbacks.get(delivery.job.queue)
        if not callback:
            return Release("the worker no longer serves this queue")
        if error := _requests.refuse(self.consumer, delivery.payload, message):
            return error  # The task is unknown or cannot be decoded.
        if was_started and not self.consumer.app.tasks[name].acks_late:
            # Without `acks_late`, a task must not run twice. Fail it with WorkerLostError, unless
            # it has already stored its outcome.
            return _requests.lose(self.consumer, delivery.payload)
        is_revoked = delivery.payload["id"] in worker_state.revoked
        if not is_revoked and (wait_s := self._rate_delay_s(name)):
            # Each Release counts toward the job's `max_starts`. After many starts, use an
            # UncountedRelease, so that waiting for the rate limit cannot fail the job.
            release = UncountedRelease if delivery.job.starts > _COUNTED_STARTS else Release
            return release("the task has reached its rate limit", delay=_messages.delay(wait_s))
        callback(message)
        # `request` is set when Celery is ready to run the task. Until then, the task is parked.
        if delivery.request is None and not delivery.has_ended:
            self.parked.add(delivery)
            self._on_change()
        return None

    def _rate_delay_s(self, name: str) -> float:
        """Return how many seconds to postpone a rate-limited task, or 0 if it can run soon.

        The delay is kept short, because the limit and the number of workers can change. Each job is
        also due a little later than the previous one. Otherwise a large backlog would come back all
        at once, and the worker would spend its time postponing the same jobs again.
        """
        if self.consumer.disable_rate_limits or not (bucket := self.consumer.task_buckets[name]):
            return 0
        wait_s = bucket.expected_time() + len(bucket.contents) / bucket.fill_rate
        if wait_s <= _MAX_RATE_WAIT_S:
            return 0
        now, key = time.monotonic(), (name, bucket.fill_rate)
        gap_s = 1 / max(bucket.fill_rate, _messages.RETURNS_PER_S)
        self._next_return[key] = max(
            now + min(wait_s, _messages.POSTPONE_S), self._next_return.get(key, 0) + gap_s
        )
        return self._next_return[key] - now

    def capacity(self, concurrency: int) -> int:
        """Return how many tasks the pool can run now. Any thread can call this."""
        if not _internals.has_pipes(self.consumer):
            return concurrency
        return min(concurrency, _internals.ready_processes(self.consumer.pool, self._finished))

    def forget_exited_processes(self) -> None:
        for pid in (
            self._finished.keys() - _internals.process_ids(self.consumer.pool)
            if self._finished
            else ()
        ):
            del self._finished[pid]

    def unpark(self, delivery: Delivery) -> None:
        if delivery in self.parked:
            self.parked.discard(delivery)
            self._on_change()

    def _on_due(self, request: Any) -> None:
        """Replace the consumer's call to the pool, because the job must first be marked as
        started.
        """
        delivery = self.by_tag.get(request.message.delivery_tag)
        if request.message.delivery_tag is None:  # A custom Strategy has built this request.
            self._execute(request)
        elif delivery is None or delivery.has_ended:
            worker_state.task_ready(request)
        else:
            delivery.request = request
            if isinstance(
                outcome := _requests.guarded(
                    lambda: _requests.check_revoked(delivery.job, request)
                ),
                Exception,
            ):
                delivery.end(outcome)
            resolve(delivery.due, None)

    def begin(self, delivery: Delivery) -> None:
        def end(ending: _requests.Ending) -> None:
            if not delivery.has_ended and _internals.has_pipes(self.consumer):
                self._finished[delivery.request.worker_pid] += 1
            delivery.end(ending)

        # The handler ends a delivery before it reads this flag, so it never mistakes a running task
        # for an unstarted one.
        delivery.is_in_pool = True
        if delivery.has_ended:
            delivery.is_in_pool = False
        else:
            _requests.observe(delivery.request, end, delivery.guarded)
            self._execute(delivery.request)

    def flush(self) -> None:
        """Requeue the tasks not yet sent to a pool process, and finish any partly sent ones.

        This replaces the prefork pool's `flush`, which Celery calls when its consumer stops.
        Celery's version drops every task that a process has not yet confirmed, even though the
        process may already be running it.
        """
        self.take_back(keep=_internals.discard_unsent(self.consumer.pool))
        _internals.finish_sending(self.consumer.pool)

    def take_back(self, keep: Container[str] = ()) -> None:
        """Return the tasks that the pool has not accepted. `keep` has the IDs of those that it may
        still run.
        """
        for delivery in self.in_pool():
            if not delivery.request.time_start and delivery.request.id not in keep:
                delivery.is_in_pool = False
                delivery.end(Release("the pool stopped before the task started"))

    def in_pool(self) -> list[Delivery]:
        return [
            delivery
            for delivery in list(self.by_tag.values())
            if delivery.is_in_pool and not delivery.has_ended
        ]

    def interrupt(self, delivery: Delivery) -> None:
        with contextlib.suppress(NotImplementedError):  # Threads cannot be stopped.
            if delivery.has_ended:
                return
            if delivery.job.cause == "cancel_requested":
                delivery.request.terminate(self.consumer.pool)
            elif (
                delivery.request.time_start
            ):  # `cancel` would overwrite the state of the task's next run.
                self.consumer.pool.terminate_job(delivery.request.worker_pid, signal.SIGTERM)
                _internals.mark_cancelled(delivery.request)
                worker_state.task_ready(delivery.request)
                delivery.end(Release("the task was interrupted"))

    def _on_revoked(self, request: Any, expired: bool, **_: object) -> None:
        tag = (request.properties or {}).get("delivery_tag", "")
        delivery = self.by_tag.get(tag)
        if delivery is not None:
            delivery.end(
                Fail("the task has expired") if expired else Revoked("the task was revoked")
            )
