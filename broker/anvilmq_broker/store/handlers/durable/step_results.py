"""Saves the results of steps (rule 10.1)."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.checkpoints import Checkpoint, Kind, NewStep, SavedSteps, SaveSteps
from anvilmq_broker.store.handlers.durable.ledger import Ledger
from anvilmq_broker.store.protocol import Applied, StepsSaved
from anvilmq_broker.store.transaction import Transaction


def save(tx: Transaction, group: list[SaveSteps]) -> list[Applied]:
    """Save each result whose lease is valid, unless its step already has one."""
    names = [(item.lease.number, item.name) for command in group for item in command.items]
    ledger = Ledger(tx, (number for number, _ in names))
    saved = {(number, name) for number, name in tx.db.run_rows("saved_steps", names)}
    by_queue = Counter[int]()

    def save_one(item: NewStep) -> Rejection | None:
        number = item.lease.number
        account = ledger.accounts.get(number)
        if account is None or (account.created_ms, account.token) != (item.lease.created_ms, item.lease.token):
            return rejections.lease_lost(item.lease, None)
        if (number, item.name) in saved:
            return None
        added = [Checkpoint(Kind.STEP, item.name, value=item.value, content_type=item.content_type)]
        if (rejection := ledger.check(number, added)) is None:
            ledger.add(number, added)
            saved.add((number, item.name))
            by_queue[account.queue_id] += 1
        return rejection

    applied = []
    for command in group:
        rejected = [replace(error, index=index) for index, error in enumerate(map(save_one, command.items)) if error]
        applied.append(Applied(SavedSteps(rejected), []))
    ledger.write()
    applied[-1].effects.extend(StepsSaved(tx.queue_name(queue_id), count) for queue_id, count in by_queue.items())
    return applied
