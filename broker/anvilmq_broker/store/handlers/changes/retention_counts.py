"""Notices when finished jobs exceed a retention count, and stores the retention that workers send
(rule 1.18).

The jobs are deleted by the next batch, so that the calls that are waiting for their results can
read them first.
"""

from collections.abc import Iterable

from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.attempts import Retention
from anvilmq_broker.domain.messages.maintenance import Trim
from anvilmq_broker.domain.queues.retention import HISTORY_MS
from anvilmq_broker.store import schema, sql
from anvilmq_broker.store.protocol import Effect, OverCount
from anvilmq_broker.store.transaction import Transaction

Finished = tuple[int, str, int, int | None]
"""The number, queue, state and retention count of a job."""


def check_jobs(tx: Transaction, jobs: Iterable[Job]) -> list[Effect]:
    """Like `check`, but a flow in a scheduler's history counts only with that scheduler's other
    runs.
    """
    others, runs = list[Finished](), list[tuple[str, int, int, str]]()
    for job in jobs:
        count = job.policy.retention(job.state).count
        if count and job.policy.retain_completed_ms == HISTORY_MS:
            runs.append((job.queue, int(job.state), count, job.scheduler))
        else:
            others.append((job.number, job.queue, job.state, count))
    return check(tx, others) + ([OverCount(Trim(runs=runs))] if runs else [])


def check(tx: Transaction, jobs: Iterable[Finished]) -> list[Effect]:
    """Return the effect that enforces the counts of these jobs, if they need one."""
    counts: dict[tuple[str, int], int] = {}
    unwanted = []
    for number, queue, state, count in jobs:
        if count:
            counts[queue, state] = min(count, counts.get((queue, state), count))
        elif count == 0:
            unwanted.append(number)
    exceeded = [
        (queue, int(state), count)
        for (queue, state), count in counts.items()
        if tx.jobs_in(schema.count_key(tx.get_or_create_queue(queue).id, state)) > count
    ]
    return [OverCount(Trim(exceeded, unwanted))] if exceeded or unwanted else []


def set_default(
    tx: Transaction, numbers: list[int], state: int, retention: Retention
) -> list[Effect]:
    """Give a retention to the jobs that have finished in this state and have none for it."""
    rows = sql.set_retention(
        tx.db, numbers, state, retention.age_ms, retention.count, retention.prune_after_ms
    )
    if retention.prune_after_ms is not None:
        for _, queue_id in rows:
            tx.count(queue_id, schema.own_counter(state), 1)
    if retention.count is None:
        return []
    return check(
        tx,
        [
            (number, tx.queue_name(queue_id), state, retention.count)
            for number, queue_id in sorted(rows)
        ],
    )
