"""The problems of a queue."""

from collections.abc import Callable, Container, Iterator
from typing import Any, Final

from anvilmq.management import job_reasons
from anvilmq_common import time_text
from anvilmq_monitoring import health
from anvilmq_monitoring.problems.model import (
    Kind,
    Problem,
    SubjectType,
    counted,
    sentence,
)
from anvilmq_proto.v1.queue_service_pb2 import Queue, RecentFailures

type FailureFilter = Callable[[RecentFailures.Source], bool]

_ACTIVITY_WINDOW_MS: Final = 5 * 60_000
"""The period that `Queue.recent` covers."""
_LONG_SLOT_WAIT_MS: Final = 24 * 3_600_000


def is_scheduled(source: RecentFailures.Source) -> bool:
    """Return whether failed jobs belong to a scheduler, whose own problems report them."""
    return bool(source.scheduler)


def of_queue(
    queue: Queue,
    now_ms: int,
    dead_letter_queues: Container[str],
    is_covered: FailureFilter = is_scheduled,
) -> Iterator[Problem]:
    """Yield a queue's problems. `is_covered` selects the failed jobs that need no notice."""
    conditions = health.queue_conditions(queue)
    if "failing" in conditions or "retrying" in conditions:
        yield _failing_attempts(queue, now_ms, is_covered, is_failing="failing" in conditions)
    if queue.recent_failures.sources:
        yield _failed_jobs(queue, is_covered)
    if "group_halted" in conditions:
        yield _halted_groups(queue)
    if "no_worker" in conditions and queue.queue in dead_letter_queues:
        yield _dead_letters(queue, now_ms)
    elif "no_worker" in conditions:
        yield _no_worker(queue, now_ms)
    if "blocked" in conditions:
        yield _blocked_job(queue, now_ms)
    if "backlog" in conditions:
        yield _backlog(queue, now_ms, conditions)
    if "group_held" in conditions:
        yield _waiting_group(queue, now_ms)
    if queue.slot_wait.job_id and now_ms - queue.slot_wait.since_at_ms >= _LONG_SLOT_WAIT_MS:
        yield _slot_wait(queue, now_ms)
    if "paused" in conditions:
        yield _pause(queue)


def _failing_attempts(
    queue: Queue, now_ms: int, is_covered: FailureFilter, *, is_failing: bool
) -> Problem:
    facts = []
    if queue.retrying_count:
        at_least = "At least " if queue.retrying_count_is_capped else ""
        facts.append(f"{at_least}{counted(queue.retrying_count, 'job')} waiting for a retry.")
    if queue.recent.failed_attempts:
        facts.append(f"{counted(queue.recent.failed_attempts, 'failed attempt')} in five minutes.")
    cause = " ".join(facts)
    command = f"`anvilmq job errors --queue {queue.queue}`"
    # In a quiet queue, one job's ordinary retry is enough for most attempts to have failed.
    failures = max(queue.retrying_count, queue.recent.failed_attempts)
    if not is_failing or failures < health.MIN_FAILED_ATTEMPTS:
        remedy = f"They run again by themselves. Run {command} to see their errors."
        return _problem(Kind.RETRYING, queue, "is retrying jobs", cause, remedy)
    current = [
        source
        for source in queue.recent_failures.sources
        if now_ms - source.last_at_ms <= _ACTIVITY_WINDOW_MS
    ]
    return _problem(
        Kind.ATTEMPTS_FAILING,
        queue,
        "is failing",
        cause,
        f"Run {command}, and fix the cause. Jobs with attempts left run again by themselves.",
        since_ms=min((source.first_at_ms for source in current), default=0),
        follows_pause=queue.config.paused,
        is_covered=bool(current) and all(map(is_covered, current)),
    )


def _failed_jobs(queue: Queue, is_covered: FailureFilter) -> Problem:
    sources = queue.recent_failures.sources
    uncovered_at_ms = [source.last_at_ms for source in sources if not is_covered(source)]
    last_at_ms = max(source.last_at_ms for source in sources)
    name = queue.queue
    return _problem(
        Kind.FAILED_JOBS,
        queue,
        f"has {counted(queue.counts.failed, 'failed job')}",
        f"The latest failure was at {time_text.iso(last_at_ms)}.",
        f"Fix the cause that `anvilmq job errors --queue {name}` shows. Then run "
        f"`anvilmq job retry --queue {name}`, which repeats each failed job except its saved steps.",
        since_ms=min(source.first_at_ms for source in sources),
        latest_at_ms=max(uncovered_at_ms, default=0),
        is_covered=not uncovered_at_ms,
    )


def _halted_groups(queue: Queue) -> Problem:
    name = queue.queue
    return _problem(
        Kind.GROUP_HALTED,
        queue,
        f"has {counted(queue.halted_group_count, 'halted group')}",
        "A halted group runs no jobs, because one of its jobs has failed.",
        f"Run `anvilmq group list {name} --blocked` to find the failed job. Retry that job to "
        f"repeat it, or run `anvilmq group resume {name} GROUP` to skip it.",
    )


def _no_worker(queue: Queue, now_ms: int) -> Problem:
    return _problem(
        Kind.NO_WORKER,
        queue,
        "has no worker",
        _describe_waiting(queue),
        "Check the queue's name, or start a worker with `anvilmq worker run`. "
        "The waiting jobs then run.",
        since_ms=now_ms - queue.oldest_waiting_age_ms,
        may_be_starting=queue.oldest_waiting_age_ms < health.SLOW_WAIT_MS,
    )


def _dead_letters(queue: Queue, now_ms: int) -> Problem:
    return _problem(
        Kind.DEAD_LETTERS,
        queue,
        f"has {counted(queue.counts.waiting, 'dead letter')}",
        "No worker handles them.",
        f"Fix their cause, and then run `anvilmq job redrive --queue {queue.queue}`, "
        "which repeats the failed jobs. Deleting a letter leaves its job undone.",
        since_ms=now_ms - queue.oldest_waiting_age_ms,
    )


def _blocked_job(queue: Queue, now_ms: int) -> Problem:
    blocked = queue.blocked
    job_id = blocked.job_id
    if blocked.reason == "Held":
        kind = Kind.JOB_HELD
        summary = "has a held job"
        cause = f"Job {job_id} is held, because {blocked.message}"
        remedy = (
            f"Correct the handler as `anvilmq job why {job_id}` describes. "
            f"`anvilmq job continue {job_id}` keeps the saved steps, but repeats a renamed one."
        )
    elif blocked.reason == "TimedOut":
        kind = Kind.HANDLER_TIMED_OUT
        summary = "has a timed-out handler that blocks its group"
        cause = f"In job {job_id}, {blocked.message}"
        remedy = (
            "Restart its worker, which repeats the job if it has attempts left. "
            f"`anvilmq job cancel {job_id}` skips it, and the next job can then run beside the handler."
        )
    else:
        kind = Kind.JOB_BLOCKED
        summary = "has a blocked job"
        cause = f"The worker of job {job_id} reports {job_reasons.describe_blocked(blocked)}"
        remedy = (
            f"Fix the cause that `anvilmq job why {job_id}` shows, and the job continues. "
            f"`anvilmq job cancel {job_id}` leaves it undone."
        )
    is_new = now_ms - blocked.since_at_ms < health.SLOW_WAIT_MS
    return _problem(
        kind,
        queue,
        summary,
        sentence(cause),
        remedy,
        since_ms=blocked.since_at_ms,
        job_id=job_id,
        may_be_starting=kind is Kind.JOB_BLOCKED and is_new,
    )


def _backlog(queue: Queue, now_ms: int, conditions: list[health.QueueCondition]) -> Problem:
    if "rate_limited" in conditions:
        obstacle = "The queue has reached its rate limit."
    elif "max_active" in conditions:
        obstacle = "The queue has reached its concurrency limit."
    else:
        obstacle = "Its workers are not keeping up."
    return _problem(
        Kind.BACKLOG,
        queue,
        "is falling behind",
        f"{_describe_waiting(queue)} {obstacle}",
        "Add workers, or raise the queue's limits. No job is repeated or skipped.",
        since_ms=now_ms - queue.oldest_waiting_age_ms,
    )


def _waiting_group(queue: Queue, now_ms: int) -> Problem:
    wait = queue.group_wait
    holder = wait.holder_job_id
    return _problem(
        Kind.GROUP_WAITING,
        queue,
        "has jobs waiting behind a group",
        f"Jobs of {wait.group_id} have waited {time_text.short(wait.age_ms)} behind job {holder}.",
        f"Run `anvilmq job why {holder}`. `anvilmq job cancel {holder}` skips that job, "
        "and lets the group continue.",
        since_ms=now_ms - wait.age_ms,
        is_covered=holder == queue.blocked.job_id,
    )


def _slot_wait(queue: Queue, now_ms: int) -> Problem:
    wait = queue.slot_wait
    return _problem(
        Kind.AWAITING_SLOT,
        queue,
        "has a run that has waited a day or more for a concurrency slot",
        f"Run {wait.job_id} has waited for {time_text.age(wait.since_at_ms, now_ms)}.",
        f"Run `anvilmq job why {wait.job_id}` to find the run that holds the slot. Let that run "
        "finish, cancel it to leave its work undone, or raise the template's concurrency limit.",
        since_ms=wait.since_at_ms,
        job_id=wait.job_id,
        follows_pause=queue.config.paused,
    )


def _pause(queue: Queue) -> Problem:
    facts = [_describe_waiting(queue), sentence(queue.pause_reason)]
    if queue.pause_is_orphaned:
        facts.append("The Queue resource that paused it has been deleted.")
    return _problem(
        Kind.PAUSED,
        queue,
        "is paused",
        " ".join(filter(None, facts)),
        f"Run `anvilmq queue resume {queue.queue}` when its waiting jobs may run.",
        since_ms=queue.paused_at_ms,
    )


def _describe_waiting(queue: Queue) -> str:
    jobs = counted(queue.counts.waiting, "job")
    if not queue.oldest_waiting_age_ms:
        return f"{jobs} waiting."
    if not queue.counts.waiting:
        jobs = "Due jobs"  # With many delayed jobs, the count can miss those that are due.
    return f"{jobs} waiting for up to {time_text.short(queue.oldest_waiting_age_ms)}."


def _problem(
    kind: Kind, queue: Queue, summary: str, cause: str, remedy: str, **details: Any
) -> Problem:
    return Problem(kind, SubjectType.QUEUE, queue.queue, summary, cause, remedy, **details)
