"""Runs the consistency checks in sql/invariants.sql, and recomputes the counters.

A structural violation prevents startup. The other checks scan whole tables, so startup skips them.
Lost data also prevents a backup, whereas a wrong derived value prevents nothing.
"""

from collections.abc import Iterable
from typing import Final

from anvilmq_broker.store import sql
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.db import statements
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.ready_queue import UNKNOWN, find_next_ready_at
from anvilmq_broker.store.rows import bookkeeping

DERIVED: Final = "derived_"
"""The prefix of the checks of derived values."""


def violations(db: Database, *, structural_only: bool) -> list[str]:
    """Return the name of each violated invariant with the number of offending rows."""
    prefixes = ("structural_",) if structural_only else ("structural_", "lost_", DERIVED)
    unfolded = None if structural_only else bookkeeping.load(db)
    counts = {0: 0} | (unfolded.counts if unfolded else {})
    counted = {
        name: db.run_pairs(name, counts)[0][0] if statement.shape else db.scalar(name)
        for name, statement in statements.load().items()
        if name.startswith(prefixes)
    }
    return [f"{name}: {count}" for name, count in counted.items() if count]


def recount(db: Database) -> None:
    """Recompute the stored counters from the rows. This scans tables, and the bookkeeping must have
    been folded.
    """
    sql.recount_old_failures(db)
    sql.recount_pins(db)
    sql.recount_clear_jobs(db)
    sql.recount_jobs(db)
    sql.recount_clear_groups(db)
    sql.recount_groups(db)
    sql.recount_members(db)
    sql.recount_clear_histories(db)
    sql.recount_histories(db)
    sql.recount_history_totals(db)


def wrong_hints(db: Database, queues: Iterable[Queue]) -> list[str]:
    """Report the queues whose cached `next_ready_at` disagrees with their rows."""
    wrong = []
    for queue in queues:
        at = find_next_ready_at(db, queue.id)
        if queue.next_ready_at not in (UNKNOWN, at):
            wrong.append(f"next_ready_at of {queue.name}: {queue.next_ready_at} is not {at}")
    return wrong
