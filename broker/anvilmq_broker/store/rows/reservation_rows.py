"""Loads and saves the reservations of deduplication IDs."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.deduplication import (
    Mode,
    Reservation,
)
from anvilmq_broker.store.db.protocol import Database, Row

Key = tuple[int, str]
"""A queue ID and a deduplication ID."""


def load(db: Database, keys: Collection[Key], now_ms: int) -> dict[Key, Reservation]:
    """Return the reservations that exist and have not expired."""
    rows = db.run_rows("get_reservations", list(keys), now_ms) if keys else []
    return {
        (queue_id, name): Reservation(
            Mode(mode),
            JobRef(number, created_ms),
            ttl_ms,
            expires_at or 0,
            JobRef(pending, pending_ms) if pending else None,
        )
        for queue_id, name, mode, number, created_ms, ttl_ms, expires_at, pending, pending_ms in rows
    }


def find(db: Database, key: Key, now_ms: int) -> Reservation | None:
    return load(db, [key], now_ms).get(key)


def save(db: Database, changes: Mapping[Key, Reservation | None]) -> None:
    """Store which jobs hold each deduplication ID. A value of None releases the ID."""
    if rows := [_row(key, reservation) for key, reservation in changes.items() if reservation]:
        db.run_rows("put_reservations", rows)
    if released := [key for key, reservation in changes.items() if reservation is None]:
        db.run_rows("delete_reservations", released)


def _row(key: Key, reservation: Reservation) -> Row:
    holder, pending = reservation.holder, reservation.pending
    return (
        *key, int(reservation.mode), holder.number, holder.created_ms, reservation.ttl_ms, reservation.expires_at_ms or None,
        *((pending.number, pending.created_ms) if pending else (None, None)),
    )  # fmt: skip
