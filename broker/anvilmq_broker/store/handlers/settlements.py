"""Ends of attempts in the libSQL store, and the other writes to jobs that exist.

Completions go in sets; all else is loaded, decided by domain/job.py and saved, one by one.
"""

from __future__ import annotations

import msgspec

from anvilmq_broker.domain import commands, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import execution
from anvilmq_broker.store.handlers.completions import Completions
from anvilmq_broker.store.handlers.saving import ChangeBuffer
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.transaction import Transaction


def settle(tx: Transaction, group: list[commands.Settle]) -> list[Applied]:
    """Settle a run of commands: completions of all of them in a set first, then the rest in order."""
    completions = Completions(tx)
    parts = [completions.take(command) for command in group]
    opened = completions.write()
    applied = [_settle_rest(tx, command, *part) for command, part in zip(group, parts, strict=True)]
    if opened:
        applied[0].effects.extend(opened)
    return applied


def _settle_rest(
    tx: Transaction, command: commands.Settle, states: bytearray, rest: list[int], effects: list[Effect]
) -> Applied:
    if not rest:
        return Applied(commands.Settled(bytes(states), []), effects)
    refused: list[Rejection] = []
    changes = ChangeBuffer(tx, [command.items[index] for index in rest])
    for index in rest:
        answer = _settle_one(tx, command.items[index], changes)
        if isinstance(answer, Rejection):
            refused.append(msgspec.structs.replace(answer, index=index))
        else:
            states[index] = answer
    changes.write()
    return Applied(commands.Settled(bytes(states), refused), effects + changes.effects)


def _settle_one(tx: Transaction, item: commands.Settlement, changes: ChangeBuffer) -> int | Rejection:
    found = changes.load(item)
    if found is None:
        return rejections.lease_lost(item, None)
    if found.token == item.token:
        if execution.must_await(found, item):
            return rejections.children_pending(found)
        change = execution.settle(found, item, tx.context)
        changes.save(change)
        return int(change.job.state)
    if (answer := execution.replayed_state(found, item)) is not None:
        return answer
    if earlier := tx.db.scalar("settled_attempt", item.number, item.token, item.outcome):
        return int(earlier)
    return rejections.lease_lost(item, found)
