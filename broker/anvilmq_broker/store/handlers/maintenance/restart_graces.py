"""Stores the grace periods that let running jobs survive a planned restart (rule 1.24)."""

from __future__ import annotations

from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.messages.maintenance import EndRestartGraces, StoreRestartGraces
from anvilmq_broker.store.protocol import Applied, RestartGracesStored
from anvilmq_broker.store.transaction import Transaction


def store(tx: Transaction, command: StoreRestartGraces) -> Applied:
    """Replace all stored periods."""
    tx.db.run("delete_all_restart_graces")
    if command.periods_ms:
        tx.db.run_rows("insert_restart_graces", list(command.periods_ms.items()))
    return Applied(Done(), [RestartGracesStored()])


def end(tx: Transaction, command: EndRestartGraces) -> Applied:
    """Delete the periods of these leases, so that a later crash does not grant them again."""
    tx.db.run_each("delete_restart_graces", command.tokens)
    return Applied(Done(), [])
