"""Stores the grace periods that let running jobs survive a planned restart (rule 1.24)."""

from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.messages.maintenance import EndRestartGraces, StoreRestartGraces
from anvilmq_broker.store import sql
from anvilmq_broker.store.protocol import Applied, RestartGracesStored
from anvilmq_broker.store.transaction import Transaction


def store(tx: Transaction, command: StoreRestartGraces) -> Applied:
    """Replace all stored periods."""
    sql.delete_all_restart_graces(tx.db)
    if command.periods_ms:
        sql.insert_restart_graces(tx.db, list(command.periods_ms.items()))
    return Applied(Done(), [RestartGracesStored()])


def end(tx: Transaction, command: EndRestartGraces) -> Applied:
    """Delete the periods of these leases, so that a later crash does not grant them again."""
    sql.delete_restart_graces(tx.db, command.tokens)
    return Applied(Done(), [])
