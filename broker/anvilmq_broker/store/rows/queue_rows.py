"""Reads and writes the settings, pauses and owners (`QueueControls`) in the `queues` table."""

from collections.abc import Iterator

import msgspec

from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.queues import QueueControls, QueueSettings
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.domain.queues.sliding_window import Window
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows.job_rows import unpack_policy_patch
from anvilmq_broker.store.rows.scheduler_rows import decode_owner
from anvilmq_broker.store.schema import keys_of_queue

_unpack_starts = msgspec.msgpack.Decoder(tuple[Window, ...]).decode


def load_all(db: Database) -> Iterator[tuple[int, str, QueueControls]]:
    """Yield the ID, name and `QueueControls` of every queue."""
    for row in sql.all_queues(db):
        settings = QueueSettings(
            max_active=row.max_active,
            rate_limit=RateLimit(row.rate_max, row.rate_window_ms, bool(row.rate_strict)),
            group_concurrency=row.group_concurrency,
            group_rate_limit=RateLimit(row.group_rate_max, row.group_rate_window_ms),
            on_group_failure=row.group_failure_policy,
            ordering_delay_ms=row.ordering_delay_ms,
            defaults=unpack_policy_patch(row.defaults) if row.defaults else PolicyPatch(),
            max_completed=row.max_completed,
            max_failed=row.max_failed,
            max_jobs=row.max_jobs,
            dead_letter_queue=row.dead_letter_queue,
            dead_letter_job=row.dead_letter_job,
            dead_letter_expired=bool(row.dead_letter_expired),
        )
        windows = _unpack_starts(row.recent_starts) if row.recent_starts else ()
        controls = QueueControls(
            settings,
            row.revision,
            decode_owner(row.owner) if row.owner else None,
            row.paused_at,
            row.paused_reason or "",
            row.declared_pause_at,
            row.limited_until or 0,
            bool(row.obliterated),
            windows,
            bool(row.is_released),
        )
        yield row.id, row.name, controls


def save(db: Database, queue_id: int, controls: QueueControls) -> None:
    """Overwrite a queue's settings, pauses, rate limit state and owner."""
    settings, encode = controls.settings, msgspec.msgpack.encode
    rate, group_rate = settings.rate_limit, settings.group_rate_limit
    max_completed = -1 if settings.max_completed is None else settings.max_completed
    sql.save_queue(
        db,
        id=queue_id,
        revision=controls.revision,
        max_active=settings.max_active,
        rate_max=rate.max,
        rate_window_ms=rate.window_ms,
        group_concurrency=settings.group_concurrency,
        group_rate_max=group_rate.max,
        group_rate_window_ms=group_rate.window_ms,
        group_failure_policy=int(settings.on_group_failure),
        ordering_delay_ms=settings.ordering_delay_ms,
        defaults=encode(settings.defaults),
        max_completed=max_completed,
        max_failed=settings.max_failed,
        max_jobs=settings.max_jobs,
        paused_at=controls.paused_at_ms,
        paused_reason=controls.pause_reason,
        declared_pause_at=controls.declared_pause_at_ms,
        limited_until=controls.limited_until_ms,
        owner=encode(controls.owner) if controls.owner else None,
        obliterated=int(controls.obliterated),
        dead_letter_queue=settings.dead_letter_queue,
        dead_letter_job=settings.dead_letter_job,
        rate_strict=int(rate.strict),
        recent_starts=_pack_starts(controls),
        dead_letter_expired=int(settings.dead_letter_expired),
        is_released=int(controls.is_released),
    )


def save_rate_state(db: Database, queue_id: int, controls: QueueControls) -> None:
    """Store only the values that change when jobs start."""
    sql.save_recent_starts(db, queue_id, _pack_starts(controls))


def delete_if_empty(db: Database, queue_ids: list[int]) -> list[int]:
    """Delete those of these queues that have no jobs, keys or groups, and return their IDs."""
    deleted = sorted(queue_id for (queue_id,) in sql.delete_empty_queues(db, queue_ids))
    if deleted:
        keys = [key for queue_id in deleted for key in keys_of_queue(queue_id)]
        sql.delete_counts_of_queues(db, keys)
        sql.delete_group_counts_of_queues(db, keys)
    return deleted


def _pack_starts(controls: QueueControls) -> bytes | None:
    return msgspec.msgpack.encode(controls.recent_starts) if controls.recent_starts else None
