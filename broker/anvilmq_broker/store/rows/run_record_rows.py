"""Loads and saves the records of FlowRuns (rule 8.8)."""

from collections.abc import Iterable

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.run_records import ListRunRecords, RunRecord, RunRecordPage
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database


def find_all(db: Database, keys: Iterable[tuple[str, str]]) -> list[RunRecord]:
    """Return the records that exist for these pairs of a namespace and a name."""
    return [_to_record(row) for row in sql.get_run_records(db, list(keys))]


def list_page(db: Database, query: ListRunRecords) -> RunRecordPage:
    """Return a page of a namespace's records."""
    if query.names:
        named = find_all(db, [(query.namespace, name) for name in query.names])
        return RunRecordPage(sorted(named, key=lambda record: record.name))
    statement = sql.list_run_records_not_kept if query.excludes_kept else sql.list_run_records
    rows = statement(db, query.namespace, query.after, query.limit + 1)
    records = [_to_record(row) for row in rows[: query.limit]]
    return RunRecordPage(records, records[-1].name if len(rows) > query.limit else "")


def save_all(db: Database, records: list[RunRecord]) -> None:
    """Create or replace records. The outcome of a flow that still exists takes precedence."""
    sql.put_run_records(db, [_to_row(record) for record in records])
    copy_outcomes(db, [record.flow.number for record in records if record.flow])


def link(db: Database, template: str, run_key: str, flow: JobRef) -> None:
    """Give a flow to the record whose UID is the run key, if there is one."""
    sql.link_run_record(db, run_key, template, flow.number, flow.created_ms)


def copy_outcomes(db: Database, flow_numbers: list[int]) -> None:
    """Update the records of flows whose roots have just been saved."""
    if flow_numbers:
        sql.copy_run_outcomes(db, flow_numbers)


def _to_record(row: sql.RunRecordRow) -> RunRecord:
    flow = JobRef(row.flow_id, row.flow_created_ms) if row.flow_id else None
    return RunRecord(
        namespace=row.namespace,
        name=row.name,
        uid=row.uid,
        template=row.template,
        spec_hash=row.spec_hash,
        flow=flow,
        state=row.state,
        finish_message=row.finish_message,
        finished_at_ms=row.finished_ms,
        is_restored=bool(row.is_restored),
        is_kept=bool(row.is_kept),
        failure_reason=row.failure_reason,
        taken_over_at_ms=row.taken_over_ms,
    )


def _to_row(record: RunRecord) -> sql.PutRunRecordsInput:
    return sql.PutRunRecordsInput(
        namespace=record.namespace,
        name=record.name,
        uid=record.uid,
        template=record.template,
        spec_hash=record.spec_hash,
        flow_id=record.flow.number if record.flow else 0,
        flow_created_ms=record.flow.created_ms if record.flow else 0,
        state=record.state,
        finish_message=record.finish_message,
        finished_ms=record.finished_at_ms,
        is_kept=int(record.is_kept),
        failure_reason=record.failure_reason,
        taken_over_ms=record.taken_over_at_ms,
    )
