"""Reads and writes the settings, pauses and owners (`QueueControls`) in the `queues` table."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.queues import QueueControls, QueueSettings
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.domain.queues.sliding_window import Window
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows.job_rows import unpack_policy_patch
from anvilmq_broker.store.rows.scheduler_rows import decode_owner
from anvilmq_broker.store.schema import keys_of_queue

_unpack_starts = msgspec.msgpack.Decoder(tuple[Window, ...]).decode


def load_all(db: Database) -> Iterator[tuple[int, str, QueueControls]]:
    """Yield the ID, name and `QueueControls` of every queue."""
    for (
        queue_id, name, revision, max_active, rate_max, rate_window_ms, group_concurrency, group_rate_max,
        group_rate_window_ms, on_group_failure, ordering_delay_ms, defaults, max_completed, max_failed, max_jobs,
        paused_at, pause_reason, declared_pause_at, limited_until, owner, obliterated,
        dead_letter_queue, dead_letter_job, rate_strict, recent_starts, dead_letter_expired, is_released,
    ) in db.run("all_queues"):  # fmt: skip
        settings = QueueSettings(
            max_active, RateLimit(rate_max, rate_window_ms, bool(rate_strict)), group_concurrency,
            RateLimit(group_rate_max, group_rate_window_ms), on_group_failure, ordering_delay_ms,
            unpack_policy_patch(defaults) if defaults else PolicyPatch(), max_completed, max_failed, max_jobs,
            dead_letter_queue, dead_letter_job, bool(dead_letter_expired),
        )  # fmt: skip
        windows = _unpack_starts(recent_starts) if recent_starts else ()
        controls = QueueControls(
            settings, revision, decode_owner(owner) if owner else None, paused_at, pause_reason or "",
            declared_pause_at, limited_until or 0, bool(obliterated), windows, bool(is_released),
        )  # fmt: skip
        yield queue_id, name, controls


def save(db: Database, queue_id: int, controls: QueueControls) -> None:
    """Overwrite a queue's settings, pauses, rate limit state and owner."""
    settings, encode = controls.settings, msgspec.msgpack.encode
    rate, group_rate = settings.rate_limit, settings.group_rate_limit
    max_completed = -1 if settings.max_completed is None else settings.max_completed
    db.run(
        "save_queue", queue_id, controls.revision, settings.max_active, rate.max, rate.window_ms,
        settings.group_concurrency, group_rate.max, group_rate.window_ms, int(settings.on_group_failure),
        settings.ordering_delay_ms, encode(settings.defaults), max_completed, settings.max_failed,
        settings.max_jobs, controls.paused_at_ms, controls.pause_reason, controls.declared_pause_at_ms,
        controls.limited_until_ms,
        encode(controls.owner) if controls.owner else None, int(controls.obliterated),
        settings.dead_letter_queue, settings.dead_letter_job, int(rate.strict), _pack_starts(controls),
        int(settings.dead_letter_expired), int(controls.is_released),
    )  # fmt: skip


def save_rate_state(db: Database, queue_id: int, controls: QueueControls) -> None:
    """Store only the values that change when jobs start."""
    db.run("save_recent_starts", queue_id, _pack_starts(controls))


def delete_if_empty(db: Database, queue_ids: list[int]) -> list[int]:
    """Delete those of these queues that have no jobs, keys or groups, and return their IDs."""
    deleted = sorted(queue_id for (queue_id,) in db.run_each("delete_empty_queues", queue_ids))
    if deleted:
        keys = [key for queue_id in deleted for key in keys_of_queue(queue_id)]
        db.run_each("delete_counts_of_queues", keys)
        db.run_each("delete_group_counts_of_queues", keys)
    return deleted


def _pack_starts(controls: QueueControls) -> bytes | None:
    return msgspec.msgpack.encode(controls.recent_starts) if controls.recent_starts else None
