"""Applies a job handler's attempt limit and timeout to jobs that set none (rule 1.15)."""

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from anvilmq_broker.domain.jobs import policies
from anvilmq_broker.domain.messages.workers import HandlerLimits
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.changes import damage
from anvilmq_broker.store.protocol import Contained, Effect, Started
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.transaction import Transaction


def apply(tx: Transaction, starts: Sequence[tuple[Started, HandlerLimits]]) -> list[Started]:
    """Update jobs that started in this batch, and return their updated effects in that order."""
    jobs = {
        job.number: job for job in tx.load_many([started.delivery.number for started, _ in starts])
    }
    rows, effects = [], []
    for started, limits in starts:
        job = jobs.get(started.delivery.number)
        # A later command in the batch may already have ended the attempt.
        if job is not None and job.token == started.delivery.token:
            policy = policies.with_handler_limits(job.policy, limits, job.attempt)
            if policy != job.policy:
                timeout_ms = policy.attempt_timeout_ms
                timeout_at = job.started_at_ms + timeout_ms if timeout_ms else 0
                flags = job_rows.job_flags(replace(job, policy=policy))
                rows.append(
                    sql.SetAttemptLimitsInput(
                        id=job.number,
                        max_attempts=policy.max_attempts,
                        max_starts=policy.max_starts,
                        attempt_timeout_ms=timeout_ms,
                        timeout_at=timeout_at or None,
                        traits=flags,
                    )
                )
                delivery = replace(
                    started.delivery,
                    max_attempts=policy.max_attempts,
                    attempt_timeout_ms=timeout_ms,
                )
                started = replace(started, delivery=delivery, timeout_at_ms=timeout_at)
        effects.append(started)
    if rows:
        sql.set_attempt_limits(tx.db, rows)
    return effects


def apply_separately(
    tx: Transaction, starts: Sequence[tuple[Started, HandlerLimits]]
) -> list[Effect]:
    """Like `apply`, but a job that raises an error keeps its stored limits. The reports follow the
    other effects.
    """
    effects, reports = list[Effect](), list[Effect]()
    for started, limits in starts:
        if isinstance(result := tx.contain(partial(apply, tx, [(started, limits)])), Exception):
            job = started.delivery
            reports.append(Contained(damage.subject(job.created_ms, job.number, job.queue), result))
            result = [started]
        effects += result
    return effects + reports
