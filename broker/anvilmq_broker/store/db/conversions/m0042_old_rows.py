"""Completes the records of dead letters, and converts the token buckets of queues.

Each letter gets the chain of its failures, and the number of its failed job. Up to schema 15, only
its headers described that job. Up to schema 35, `failed_id` was missing.
"""

import math
from typing import Final

import msgspec

from anvilmq_broker.store.db.conversions import paging
from anvilmq_broker.store.db.protocol import Database

_INCOMPLETE_LETTERS: Final = """SELECT job_id, failed_job, headers, failed_id FROM job_bodies
    WHERE failed_job IS NOT NULL AND (failed_id IS NULL OR length(failed_job) = 0)
    AND job_id > ? ORDER BY job_id LIMIT ?"""
# A job that is neither failed (6) nor cancelled (7) has been retried. For a removed job, that is
# unknown.
_LINK: Final = """UPDATE job_bodies SET failed_id = ?, was_retried = (
        SELECT CASE WHEN state IN (6, 7) THEN 0 ELSE 1 END FROM jobs WHERE id = ?
    ) WHERE job_id = ?"""
_CROCKFORD_TO_PYTHON: Final = str.maketrans(
    "0123456789ABCDEFGHJKMNPQRSTVWXYZ", "0123456789ABCDEFGHIJKLMNOPQRSTUV"
)
_NUMBER_BITS: Final = 80
_MAX_NUMBER: Final = 1 << 53

_USED_BUCKETS: Final = """SELECT id, rate_max, rate_window_ms, rate_level, rate_at, recent_starts FROM queues
    WHERE rate_level > 0 AND rate_max > 0 AND rate_window_ms > 0 AND id > ? ORDER BY id LIMIT ?"""
_ENTRIES_PER_WINDOW: Final = 100


class _Failure(msgspec.Struct, array_like=True):
    """The first field of a chain's entry: the failed job's number and creation time."""

    ref: tuple[int, int]


def convert(db: Database) -> None:
    _convert_letters(db)
    _convert_buckets(db)


def _convert_buckets(db: Database) -> None:
    for queue_id, limit, window_ms, level, at_ms, stored in paging.rows(
        db, _USED_BUCKETS, page=100
    ):
        try:
            windows = msgspec.msgpack.decode(stored, type=list[object]) if stored else []
        except msgspec.DecodeError:
            continue
        windows.append([window_ms, _bucket_as_starts(limit, window_ms, level, at_ms)])
        db.execute(
            "UPDATE queues SET rate_level = 0, recent_starts = ? WHERE id = ?",
            msgspec.msgpack.encode(windows),
            queue_id,
        )


def _bucket_as_starts(limit: int, window_ms: int, level: int, at_ms: int) -> list[tuple[int, int]]:
    """Turn each missing token into a start that leaves the window when the token would return."""
    missing = math.ceil(level / window_ms)
    step = math.ceil(missing / _ENTRIES_PER_WINDOW)
    starts = []
    for returned in range(0, missing, step):
        jobs = min(step, missing - returned)
        returns_at_ms = at_ms + math.ceil((returned + jobs) * window_ms / limit)
        starts.append((returns_at_ms - window_ms, jobs))
    return starts


def _convert_letters(db: Database) -> None:
    for number, stored, headers, failed_id in paging.rows(db, _INCOMPLETE_LETTERS, page=100):
        chain = stored or _chain_from_headers(headers)
        if not stored:
            db.execute("UPDATE job_bodies SET failed_job = ? WHERE job_id = ?", chain, number)
        if chain is not None and failed_id is None:
            failed_number = _failed_number(chain)
            db.execute(_LINK, failed_number, failed_number, number)


def _chain_from_headers(packed: bytes | None) -> bytes | None:
    """Return an encoded chain, or None if the headers name no job, so that this is no letter."""
    try:
        headers = msgspec.msgpack.decode(packed or b"", type=dict[str, str])
        job_id = int(headers["anvilmq-failed-id"].translate(_CROCKFORD_TO_PYTHON), 32)
    except KeyError, ValueError, msgspec.DecodeError:
        return None
    created_ms, number = divmod(job_id, 1 << _NUMBER_BITS)
    if not (0 <= created_ms < _MAX_NUMBER and number < _MAX_NUMBER):
        return None
    options = [headers.get("anvilmq-failed-queue", ""), headers.get("anvilmq-failed-name", "")]
    # The job's other options are unknown. Like a job of a flow, it can be retried while it exists,
    # but cannot be added again.
    in_flow = True
    return msgspec.msgpack.encode([[[number, created_ms], options, in_flow]])


def _failed_number(chain: bytes) -> int:
    """Return the number of the job that failed last, or 0 if the chain is damaged."""
    try:
        number, _ = msgspec.msgpack.decode(chain, type=list[_Failure])[-1].ref
    except IndexError, msgspec.DecodeError:
        return 0
    return number
