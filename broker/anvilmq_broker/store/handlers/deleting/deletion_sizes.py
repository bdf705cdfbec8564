"""Limits a deletion by the bytes that it writes and reads."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from anvilmq_broker.domain.queues import retention
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import MAX_TRANSACTION_BYTES
from anvilmq_broker.store.handlers.changes import letters
from anvilmq_broker.store.transaction import Transaction

_BYTES_PER_ROW: Final = 1 << 10
"""The estimate for a log line or a checkpoint. The largest ones change a page of 4 KiB each."""
_READS_PER_WRITE: Final = 4
"""The database frees a payload or a result without writing it, but has to read all of its pages."""
_MIN_STORED_BYTES: Final = 16 << 10
"""Smaller jobs are limited well enough by their number."""
_MAX_LOG_LINES: Final = retention.FIRST_LOG_LINES_KEPT + retention.LOG_LINES_KEPT


def count_fitting(tx: Transaction, numbers: Sequence[int], copied: Mapping[int, int]) -> int:
    """Return how many of these jobs, from the first, one transaction can delete.

    The first job always fits. `copied` has the sizes of the results that the caller will copy.
    """
    if len(numbers) <= 1:
        return len(numbers)
    sizes = Counter(copied)
    large_jobs = sql.large_jobs(tx.db, numbers, _MIN_STORED_BYTES)
    for number, stored_bytes, last_line, checkpoints in large_jobs:
        rows = min(last_line, _MAX_LOG_LINES) + checkpoints
        sizes[number] += rows * _BYTES_PER_ROW + stored_bytes // _READS_PER_WRITE
    for waiting in letters.waiting_for(tx, numbers):
        sizes[waiting.number] += waiting.size
    room = MAX_TRANSACTION_BYTES
    if sizes.total() > room:
        for index, number in enumerate(numbers):
            room -= sizes[number]
            if room < 0:
                return max(index, 1)
    return len(numbers)
