"""Loads and saves the records of FlowRuns (rule 8.8)."""

from __future__ import annotations

from collections.abc import Iterable

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.run_records import ListRunRecords, RunRecord, RunRecordPage
from anvilmq_broker.store.db.protocol import Database, Row, Scalar


def find_all(db: Database, keys: Iterable[tuple[str, str]]) -> list[RunRecord]:
    """Return the records that exist for these pairs of a namespace and a name."""
    return [_to_record(row) for row in db.run_rows("get_run_records", list(keys))]


def list_page(db: Database, query: ListRunRecords) -> RunRecordPage:
    """Return a page of a namespace's records."""
    if query.names:
        named = find_all(db, [(query.namespace, name) for name in query.names])
        return RunRecordPage(sorted(named, key=lambda record: record.name))
    statement = "list_run_records_not_kept" if query.excludes_kept else "list_run_records"
    rows = db.run(statement, query.namespace, query.after, query.limit + 1)
    records = [_to_record(row) for row in rows[: query.limit]]
    return RunRecordPage(records, records[-1].name if len(rows) > query.limit else "")


def save_all(db: Database, records: list[RunRecord]) -> None:
    """Create or replace records. The outcome of a flow that still exists takes precedence."""
    db.run_rows("put_run_records", [_to_row(record) for record in records])
    copy_outcomes(db, [record.flow.number for record in records if record.flow])


def link(db: Database, template: str, run_key: str, flow: JobRef) -> None:
    """Give a flow to the record whose UID is the run key, if there is one."""
    db.run("link_run_record", run_key, template, flow.number, flow.created_ms)


def copy_outcomes(db: Database, flow_numbers: list[int]) -> None:
    """Update the records of flows whose roots have just been saved."""
    if flow_numbers:
        db.run_each("copy_run_outcomes", flow_numbers)


def _to_record(row: Row) -> RunRecord:
    (
        namespace, name, uid, template, spec_hash, flow_number, flow_created_ms, state, message, finished_ms,
        is_restored, is_kept, failure_reason, taken_over_ms,
    ) = row  # fmt: skip
    flow = JobRef(flow_number, flow_created_ms) if flow_number else None
    return RunRecord(
        namespace, name, uid, template, spec_hash, flow, state, message, finished_ms, bool(is_restored),
        bool(is_kept), failure_reason, taken_over_ms,
    )  # fmt: skip


def _to_row(record: RunRecord) -> tuple[Scalar, ...]:
    return (
        record.namespace,
        record.name,
        record.uid,
        record.template,
        record.spec_hash,
        record.flow.number if record.flow else 0,
        record.flow.created_ms if record.flow else 0,
        record.state,
        record.finish_message,
        record.finished_at_ms,
        int(record.is_kept),
        record.failure_reason,
        record.taken_over_at_ms,
    )
