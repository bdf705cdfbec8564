"""Stores and removes the records of FlowRuns (rule 8.8)."""

from msgspec.structs import replace

from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.messages.run_records import RunRecord, UpdateRunRecords
from anvilmq_broker.store import sql
from anvilmq_broker.store.protocol import Applied
from anvilmq_broker.store.rows import run_record_rows
from anvilmq_broker.store.transaction import Transaction


def update(tx: Transaction, command: UpdateRunRecords) -> Applied:
    """Remove records, and then store others."""
    for record in command.remove:
        sql.delete_run_record(tx.db, record.namespace, record.name, record.uid)
    records = {(record.namespace, record.name): record for record in command.store}
    if records:
        for stored in run_record_rows.find_all(tx.db, records):
            key = (stored.namespace, stored.name)
            record = _merge(stored, records[key], tx.now_ms)
            if stored.is_kept and not command.replaces_kept:
                record = replace(record, is_kept=True)
            records[key] = record
        run_record_rows.save_all(tx.db, list(records.values()))
    return Applied(Done(), [])


def _merge(stored: RunRecord, new: RunRecord, now_ms: int) -> RunRecord:
    """Return the record that replaces `stored`."""
    if stored.uid == new.uid:
        taken_over_at_ms = stored.taken_over_at_ms
    elif _is_same_run(stored, new):
        taken_over_at_ms = now_ms
    else:
        return new
    source = stored if _knows_more(stored, new) else new
    return replace(source, uid=new.uid, is_kept=new.is_kept, taken_over_at_ms=taken_over_at_ms)


def _is_same_run(stored: RunRecord, new: RunRecord) -> bool:
    """Return whether two records have the same flow, or the same failure without one."""
    if stored.flow or new.flow:
        return stored.flow == new.flow
    if not stored.failure_reason:
        return False
    return (
        stored.failure_reason == new.failure_reason and stored.finished_at_ms == new.finished_at_ms
    )


def _knows_more(stored: RunRecord, new: RunRecord) -> bool:
    """Return whether the caller has nothing to add to the stored flow and outcome."""
    if new.flow is None:
        return stored.flow is not None or bool(stored.failure_reason)
    # The caller copies a status, whose message may have gained a note since the flow finished.
    return new.flow == stored.flow and new.state in (0, stored.state)
