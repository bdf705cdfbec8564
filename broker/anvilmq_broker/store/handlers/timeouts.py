"""Handles expired leases, attempt timeouts and the other job timers."""

from __future__ import annotations

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.jobs import execution, lifecycle
from anvilmq_broker.store.handlers.saving import ChangeBuffer
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.transaction import Transaction


def reap(tx: Transaction, group: list[commands.Reap]) -> list[Applied]:
    """What the engine's timers found; each entry is checked against its row, a late one changes nothing."""
    return [Applied(commands.Done(), _reap_one(tx, command)) for command in group]


def _reap_one(tx: Transaction, command: commands.Reap) -> list[Effect]:
    leases = [*command.undelivered, *command.timed_out, *command.stalled]
    changes = ChangeBuffer(tx, [*leases, *command.expired, *command.parked])
    for decide, found_out in (
        (execution.undeliver, command.undelivered),
        (execution.time_out, command.timed_out),
        (execution.stall, command.stalled),
    ):
        for lease in found_out:
            found = changes.load(lease)
            if found is not None and found.token == lease.token:
                changes.save(decide(found, tx.context))
    for ref in command.expired:
        found = changes.load(ref)
        if found is not None and (change := lifecycle.expire(found, tx.now_ms)) is not None:
            changes.save(change)
    for ref in command.parked:
        found = changes.load(ref)
        if found is not None and (change := lifecycle.unpark(found, tx.context)) is not None:
            changes.save(change)
    changes.write()
    return changes.effects
