"""Finds the runs that were triggered with run keys."""

from collections.abc import Sequence

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.schedulers import TriggeredScheduler
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database


def find(
    db: Database, scheduler_number: int, run_keys: Sequence[str], now_ms: int
) -> dict[str, TriggeredScheduler]:
    """Return the run of each of these keys that has been used and has not expired."""
    if not run_keys:
        return {}
    return {
        row.run_key: TriggeredScheduler(
            JobRef(row.job_id, row.job_created_ms), existing=True, is_flow=bool(row.is_flow)
        )
        for row in sql.get_triggers(db, run_keys, scheduler_number)
        if row.at_ms > now_ms - retention.TRIGGERS_MS
    }
