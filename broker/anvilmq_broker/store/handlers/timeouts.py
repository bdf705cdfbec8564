"""Handles expired leases, attempt timeouts and the other job timers."""

from __future__ import annotations

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.jobs import execution, lifecycle
from anvilmq_broker.store.handlers.saving import ChangeBuffer
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.transaction import Transaction


def reap(tx: Transaction, group: list[commands.Reap]) -> list[Applied]:
    """Apply expired timers. Each is checked against the job's row, so a stale timer has no effect."""
    return [Applied(commands.Done(), _reap_one(tx, command)) for command in group]


def _reap_one(tx: Transaction, command: commands.Reap) -> list[Effect]:
    leases = [*command.undelivered, *command.timed_out, *command.stalled]
    changes = ChangeBuffer(tx, [*leases, *command.expired, *command.parked])
    for decide, expired_leases in (
        (execution.undeliver, command.undelivered),
        (execution.time_out, command.timed_out),
        (execution.stall, command.stalled),
    ):
        for lease in expired_leases:
            job = changes.load(lease)
            if job is not None and job.token == lease.token:
                changes.save(decide(job, tx.context))
    for ref in command.expired:
        job = changes.load(ref)
        if job is not None and (change := lifecycle.expire(job, tx.now_ms)) is not None:
            changes.save(change)
    for ref in command.parked:
        job = changes.load(ref)
        if job is not None and (change := lifecycle.unpark(job, tx.context)) is not None:
            changes.save(change)
    changes.write()
    return changes.effects
