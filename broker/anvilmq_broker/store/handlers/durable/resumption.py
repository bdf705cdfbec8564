"""Loads the checkpoints that a claim delivers with their jobs."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.flows.references import JSON
from anvilmq_broker.domain.jobs import checkpoints
from anvilmq_broker.domain.messages.attempts import Delivery
from anvilmq_broker.domain.messages.checkpoints import Checkpoint, Kind, Status
from anvilmq_broker.store import schema, sql
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.sql import DeliveryRow
from anvilmq_broker.store.transaction import Transaction

_ROW_BYTES: Final = 512
"""What each checkpoint adds to a batch's payload budget beside its size, which bounds the number of
rows to load. It also covers the result of a call, so a larger result is not delivered.
"""


def count_sizes(tx: Transaction, rows: Sequence[DeliveryRow]) -> None:
    """Include each job's checkpoints in its size."""
    if durable := {row.number: row for row in rows if row.flags & schema.DURABLE}:
        for number, count, size in sql.checkpoint_sizes(tx.db, list(durable)):
            durable[number].size += size + count * _ROW_BYTES


def load(tx: Transaction, rows: Sequence[DeliveryRow]) -> dict[int, list[Checkpoint]]:
    """Return the checkpoints of the jobs that have any. Due waits end here, so every later run sees
    the same outcome.
    """
    numbers = [row.number for row in rows if row.flags & schema.DURABLE]
    if not numbers:
        return {}
    by_job, ended = checkpoint_rows.load(tx.db, numbers), []
    compensating = {row.number for row in rows if row.flags & schema.COMPENSATING}
    for number, stored in by_job.items():
        for index, checkpoint in enumerate(stored):
            current = checkpoints.as_of(checkpoint, tx.now_ms)
            if (
                checkpoint.kind is Kind.COMPENSATION
                and number in compensating
                and not checkpoint.due_at_ms
            ):
                # The time limit starts now, so that an outage of the workers cannot use it up.
                due_at_ms = tx.now_ms + checkpoint.details.duration_ms
                current = replace(
                    checkpoint, status=Status.PENDING, at_ms=tx.now_ms, due_at_ms=due_at_ms
                )
            if current is not checkpoint:
                stored[index] = current
                ended.append((number, current))
    checkpoint_rows.put(tx.db, ended)
    _add_call_results(tx, by_job)
    return dict(by_job)


def _add_call_results(tx: Transaction, by_job: dict[int, list[Checkpoint]]) -> None:
    """Copy small results into the checkpoints of their calls, which saves the worker a request."""
    callers = [number for number, stored in by_job.items() if any(call.child for call in stored)]
    rows = sql.call_results(tx.db, callers, _ROW_BYTES) if callers else []
    results = {
        (number, name): (value or b"", content_type or JSON)
        for number, name, value, content_type in rows
    }
    for number in callers:
        stored = by_job[number]
        free_bytes = checkpoints.CHECKPOINT_LIMIT.size - sum(map(checkpoints.size_of, stored))
        for index, call in enumerate(stored):
            if call.child and call.status is Status.DONE and (number, call.name) in results:
                value, content_type = results[number, call.name]
                free_bytes -= len(value) + len(content_type)
                if free_bytes >= 0:
                    stored[index] = replace(call, value=value, content_type=content_type)


def attach(
    delivery: Delivery, stored: list[Checkpoint] | None, *, with_patches: bool = True
) -> Delivery:
    """Return the delivery with its job's checkpoints. A worker that does not know patches would
    take them for steps.
    """
    if stored and not with_patches:
        stored = [checkpoint for checkpoint in stored if checkpoint.kind is not Kind.PATCH]
    if not stored:
        return delivery
    size = sum(map(checkpoints.size_of, stored)) + len(stored) * checkpoints.ENCODED_OVERHEAD_BYTES
    return replace(delivery, checkpoints=stored, checkpoint_bytes=size)
