"""Schedules the deletion of rows whose retention period has passed (rule 1.12).

The store reports when its next row expires, so an idle engine does not need to poll. Rows are then
deleted in short passes. Each job that the engine adds or settles earns the next pass one row, and
a full pass that has been earned does not wait. Pruning therefore keeps up with any load, however
long a pass takes. The store limits a pass by its bytes.
"""

from collections.abc import Callable
from typing import Final

from anvilmq_broker.clock import Clock
from anvilmq_broker.domain.messages.maintenance import Prune, Pruned

FIRST_CHECK_MS: Final = 10_000
"""Delay between startup and the first check for expired rows."""
PAUSE_MS: Final = 10
"""Delay between consecutive passes."""
RECHECK_MS: Final = 250
"""Delay before checking again after a pass that caught up, or a write that may have created an
earlier expiry.
"""
EMPTY_PASS_DELAY_MS: Final = 60_000
"""Delay after a pass that deleted nothing."""
MIN_ROWS: Final = 200
MAX_ROWS: Final = 1_000
"""Maximum number of rows of each kind to delete in one pass."""


class Pruner:
    """Decides when to prune and how many rows to delete. The loop runs the resulting command."""

    def __init__(self, clock: Clock, prune_at_ms: Callable[[], int | None]) -> None:
        self._clock = clock
        self._prune_at_ms = prune_at_ms
        self._has_more_rows = False
        self._earned_rows = 0
        self._next_ms: float | None = clock.monotonic_ms() + FIRST_CHECK_MS
        self._next_expiry_ms: int | None = None

    def next_ms(self) -> float | None:
        """Return the monotonic time of the next pass or check, or None if neither is needed before
        `next_expiry_ms`.
        """
        return self._next_ms

    @property
    def next_expiry_ms(self) -> int | None:
        """The Unix time in milliseconds at which the next row expires, if known."""
        return self._next_expiry_ms

    def earn(self, jobs: int) -> None:
        """Record that a batch has added or settled this many jobs."""
        self._earned_rows += jobs

    def due(self, now_ms: int, *, free_space: bool = False) -> Prune | None:
        """Return a Prune command if a pass is due. Report its outcome with `pruned`.

        Args:
            now_ms: The current broker time.
            free_space: Whether history must be deleted now, before the batch's adds are checked
                against free space.
        """
        if free_space:
            self._earned_rows = 0
            return Prune(MAX_ROWS, free_space=True)
        if self._has_more_rows and self._earned_rows >= MAX_ROWS:
            self._wait(0)
        if self._next_expiry_ms is not None and self._next_expiry_ms <= now_ms:
            # The earliest row has expired, so make the next check due now.
            self._next_expiry_ms = None
            self._wait(0)
        # `_next_ms` is the monotonic time of the next check, or None if none is scheduled.
        if self._next_ms is None or self._clock.monotonic_ms() < self._next_ms:
            return None
        if not self._has_more_rows:
            # The last pass left nothing behind, so ask the store when its next row expires.
            expiry_ms = self._prune_at_ms()
            if expiry_ms is None or expiry_ms > now_ms:
                self._earned_rows = 0
                self._next_ms = None
                self._next_expiry_ms = expiry_ms
                return None
        self._has_more_rows = False
        # Assume that the pass deletes nothing. Otherwise, `pruned` shortens this delay.
        self._wait(EMPTY_PASS_DELAY_MS)
        return Prune(self._spend_rows())

    def pruned(self, outcome: Pruned) -> None:
        """Record the outcome of a pass and schedule the next one."""
        self._has_more_rows = outcome.more
        if not outcome.more:
            self._earned_rows = 0
        if outcome != Pruned():
            # If the pass left nothing behind, wait longer, so that rows accumulate. A pass runs
            # several statements however little it finds, and a queue that keeps a fixed number of
            # finished jobs always has a few to delete.
            self._wait(PAUSE_MS if outcome.more else RECHECK_MS)

    def wrote(self) -> None:
        """Schedule a check for expired rows after a commit."""
        if self._next_ms is None:
            self._wait(RECHECK_MS)

    def _spend_rows(self) -> int:
        limit = min(max(self._earned_rows, MIN_ROWS), MAX_ROWS)
        self._earned_rows = max(0, self._earned_rows - limit)
        return limit

    def _wait(self, ms: int) -> None:
        self._next_ms = self._clock.monotonic_ms() + ms
