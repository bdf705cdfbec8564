"""Finds the completed jobs that exceed a queue's limit in bytes (rule 1.12).

This serves databases whose free space the broker cannot see. Completing a job does not read its
size, so pruning passes measure the jobs afterwards, each once and in the order of their completion.
The sizes are added up in blocks. Once the later blocks reach the limit by themselves, the jobs of
the oldest block exceed it. Nothing is subtracted for a job that is deleted in the meantime, so the
rule is that a job goes when the limit's worth of later jobs have completed.

The sizes are not stored. After a restart, a queue is measured again from its oldest job, which can
only delay a deletion.
"""

from collections import deque
from typing import Final

import msgspec

from anvilmq_broker.domain.queues import retention

_BLOCKS: Final = 64
"""The number of blocks that make up the limit. A queue can exceed the limit by one block."""
_JOBS_BETWEEN_MEASUREMENTS: Final = 10

Position = tuple[int, int]
"""A job's finish time and number."""


class _Block(msgspec.Struct):
    size: int
    last: Position


class HistorySize:
    """The measured sizes of one queue's completed jobs.

    Attributes:
        measured: The last job that has been measured.
        expired: The last job that exceeds the limit.
        unmeasured_jobs: An estimate of the jobs that have completed since the last measurement.
    """

    def __init__(self) -> None:
        self.measured: Position = (0, 0)
        self.expired: Position = (0, 0)
        self.unmeasured_jobs = 0
        self._blocks: deque[_Block] = deque()
        self._total = 0

    @property
    def is_due(self) -> bool:
        return self.unmeasured_jobs >= _JOBS_BETWEEN_MEASUREMENTS

    def add(self, position: Position, size: int) -> None:
        """Record the size of the next job."""
        blocks = self._blocks
        if not blocks or blocks[-1].size >= retention.MAX_HISTORY_BYTES // _BLOCKS:
            blocks.append(_Block(0, position))
        blocks[-1].size += size
        blocks[-1].last = position
        self.measured = position
        self._total += size
        while self._total - blocks[0].size >= retention.MAX_HISTORY_BYTES:
            oldest = blocks.popleft()
            self._total -= oldest.size
            self.expired = oldest.last
