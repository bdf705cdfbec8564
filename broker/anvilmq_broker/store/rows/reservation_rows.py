"""Loads and saves the reservations of deduplication IDs."""

from collections.abc import Collection, Mapping

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.deduplication import (
    Mode,
    Reservation,
)
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import job_rows

Key = tuple[int, str]
"""A queue ID and a deduplication ID."""


def load(db: Database, keys: Collection[Key], now_ms: int) -> dict[Key, Reservation]:
    """Return the reservations that exist and have not expired."""
    rows = sql.get_reservations(db, list(keys), now_ms) if keys else []
    return {
        (row.queue_id, row.dedup_id): Reservation(
            Mode(row.mode),
            JobRef(row.job_id, row.job_created_ms),
            row.ttl_ms,
            row.expires_at or 0,
            job_rows.to_ref(row.pending_job_id, row.pending_created_ms),
        )
        for row in rows
    }


def find(db: Database, key: Key, now_ms: int) -> Reservation | None:
    return load(db, [key], now_ms).get(key)


def save(db: Database, changes: Mapping[Key, Reservation | None]) -> None:
    """Store which jobs hold each deduplication ID. A value of None releases the ID."""
    if rows := [_row(key, reservation) for key, reservation in changes.items() if reservation]:
        sql.put_reservations(db, rows)
    if released := [key for key, reservation in changes.items() if reservation is None]:
        sql.delete_reservations(db, released)


def _row(key: Key, reservation: Reservation) -> sql.PutReservationsInput:
    queue_id, dedup_id = key
    holder, pending = reservation.holder, reservation.pending
    return sql.PutReservationsInput(
        queue_id=queue_id,
        dedup_id=dedup_id,
        mode=int(reservation.mode),
        job_id=holder.number,
        job_created_ms=holder.created_ms,
        ttl_ms=reservation.ttl_ms,
        expires_at=reservation.expires_at_ms or None,
        pending_job_id=pending.number if pending else None,
        pending_created_ms=pending.created_ms if pending else None,
    )
