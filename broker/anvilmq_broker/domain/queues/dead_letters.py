"""Rules for the dead letter that a queue adds when one of its jobs fails, and for sending it back
(rule 1.16).
"""

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from anvilmq_broker.domain import ids, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import policies
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.jobs.view import Body
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.common import JobRef, Value
from anvilmq_broker.domain.messages.queues import QueueSettings
from anvilmq_broker.domain.messages.tick_history import ManualRun
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import FinishReason, State

MAX_CHAIN: Final = 5
"""Maximum number of dead letters that one failure can lead to."""
_HEADER_PREFIX: Final = "anvilmq-failed-"


class FailedTick(Value, frozen=True):
    """The tick of a scheduled job, and the time at which the job failed. It is stored.

    For a trigger, `tick_ms` is its own time, and `manual` is its entry in the history.
    """

    scheduler_id: int
    scheduler: str
    tick_ms: int
    failed_ms: int
    date: str | None = None
    manual: ManualRun | None = None
    previous_ms: int | None = None
    previous_date: str | None = None


class FailedJob(Value, frozen=True):
    """The job that caused a dead letter. It is stored, so a new field must come last and have a
    default.

    Attributes:
        options: The job without the payload, labels and headers that the dead letter has.
        in_flow: Whether the job belonged to a flow, outside which it cannot be added again.
        tick: The tick that the job counts for if it is added again (rule 6.15).
        had_steps: Whether its handler had saved steps, which are removed with the job.
    """

    ref: JobRef
    options: NewJob
    in_flow: bool = False
    tick: FailedTick | None = None
    had_steps: bool = False


Chain = tuple[FailedJob, ...]
"""The failures that led to a dead letter, oldest first. There is at least one."""

encode: Final = msgspec.msgpack.Encoder().encode
decode: Final = msgspec.msgpack.Decoder(Chain).decode


class Letter(Value, frozen=True):
    """A dead letter without the parts that it copies from its failed job. It is stored while it
    waits.

    Attributes:
        failure: The headers that describe the failure.
    """

    queue: str
    name: str
    failure: dict[str, str]
    chain: Chain

    def to_job(self, failed: Body) -> NewJob:
        headers = (failed.headers or {}) | self.failure
        return NewJob(
            self.queue,
            self.name,
            failed.data,
            failed.content_type,
            headers=headers,
            labels=failed.labels,
        )


def applies(job: Job, settings: QueueSettings) -> bool:
    """Return whether the queue adds a dead letter for a job that has finished in this way."""
    if job.is_control_node or not (settings.dead_letter_queue or settings.dead_letter_job):
        return False
    return job.state is State.FAILED or (
        settings.dead_letter_expired and job.finish_reason == FinishReason.EXPIRED
    )


def check(queue: str, settings: QueueSettings) -> Rejection | None:
    """Reject incomplete settings, and those whose dead letter would be a copy of the failed job
    in the same queue.
    """
    has_destination = settings.dead_letter_queue or settings.dead_letter_job
    if settings.dead_letter_expired and not has_destination:
        problem = (
            "has no effect without a dead-letter queue or job; name one, or turn this setting off"
        )
        return rejections.invalid_field("config.dead_letter_expired", problem)
    if settings.dead_letter_queue != queue or settings.dead_letter_job:
        return None
    problem = "would run the failed job again; name another queue, or also name a dead-letter job"
    return rejections.invalid_field("config.dead_letter_queue", problem)


def check_access(
    queue: str, before: QueueSettings, after: QueueSettings, allowed: Sequence[str] | None
) -> Rejection | None:
    """Reject a change to the jobs that another queue receives, unless the caller may add to it."""
    target = after.dead_letter_queue
    if (
        target in ("", queue)
        or _route(before) == _route(after)
        or queue_scope.allowed(target, allowed)
    ):
        return None
    return rejections.queue_not_authorized(target)


def _route(settings: QueueSettings) -> tuple[str, str, bool]:
    return settings.dead_letter_queue, settings.dead_letter_job, settings.dead_letter_expired


def letter_for(
    failed: Job,
    headers: Mapping[str, str],
    chain: Chain | None,
    settings: QueueSettings,
    tick: FailedTick | None = None,
) -> Letter | None:
    """Return the letter for a failed job. `chain` is None unless that is a dead letter itself.

    A chain never returns to a queue, so queues cannot pass a job around forever.
    """
    target = settings.dead_letter_queue or failed.queue
    if chain is not None:
        visited = {failed.queue, *(earlier.options.queue for earlier in chain)}
        if len(chain) >= MAX_CHAIN or target in visited:
            return None
    failure = {
        "id": ids.encode(failed.created_ms, failed.number),
        "queue": failed.queue,
        "name": failed.name,
        "reason": FinishReason(failed.finish_reason).name.lower(),
        "message": failed.finish_message,
    }
    options = NewJob(
        failed.queue,
        failed.name,
        priority=failed.priority,
        headers={name: value for name, value in headers.items() if name.startswith(_HEADER_PREFIX)},
        policy=policies.to_patch(failed.policy),
        group_id=failed.group_id,
        order_key=failed.order_key if failed.group_id else None,
        custom_id=failed.custom_id,
    )
    cause = FailedJob(failed.ref, options, failed.flow is not None, tick, bool(failed.durable))
    return Letter(
        target,
        settings.dead_letter_job or failed.name,
        {_HEADER_PREFIX + name: value for name, value in failure.items()},
        (*(chain or ()), cause),
    )


def restore(letter: Body, failed: FailedJob) -> NewJob:
    """Rebuild a failed job from its dead letter."""
    headers = {
        name: value
        for name, value in (letter.headers or {}).items()
        if not name.startswith(_HEADER_PREFIX)
    }
    return msgspec.structs.replace(
        failed.options,
        data=letter.data,
        content_type=letter.content_type,
        headers=headers | (failed.options.headers or {}) or None,
        labels=letter.labels,
    )
