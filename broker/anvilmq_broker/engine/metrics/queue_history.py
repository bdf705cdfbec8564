"""Keeps 24 hours of activity per queue in memory, for GetQueueMetrics.

The history samples cumulative counters before the first commit of each minute. It therefore adds no
work per job and needs no timer.
"""

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Sequence
from itertools import accumulate, islice
from operator import add, sub
from typing import Final

import msgspec

from anvilmq_broker.domain.messages.queues import GetQueueMetrics, QueueMetricPoint

BOUNDS_S: Final = tuple(0.001 * 1.4**step for step in range(72))
"""Bucket bounds from 1 ms to 275 days. A bucket's middle is within 20% of every duration in it."""
_MINUTE_MS: Final = 60_000
_DEFAULT_RANGE_MS: Final = 60 * _MINUTE_MS
_KEPT_MINUTES: Final = 24 * 60
_RECENT_MINUTES: Final = 5
_BUCKETS: Final = len(BOUNDS_S) + 1
_BACKLOG: Final = 4

Activity = list[int]
"""The numbers of added, completed and failed jobs, failed attempts and queued jobs, then the wait
and run time buckets.
"""

_IDLE: Final[Activity] = [0] * (5 + 2 * _BUCKETS)
_decode_minute = msgspec.msgpack.Decoder(tuple[int, Activity]).decode


class QueueHistory:
    """Records per-minute changes in `read_totals`, which gives each queue's total activity."""

    def __init__(self, read_totals: Callable[[], dict[str, Activity]]) -> None:
        self._read_totals = read_totals
        self._sampled: dict[str, Activity] = {}
        # Encoded minutes take a fifth of the memory of lists.
        self._minutes: dict[str, deque[bytes]] = {}
        self._first_minute_ms: int | None = None
        self._minute_ms = -1

    def advance(self, now_ms: int) -> None:
        """Store the current minute if it has ended. Call this at startup and before each commit."""
        minute_ms = now_ms - now_ms % _MINUTE_MS
        if minute_ms == self._minute_ms:
            return
        totals = self._read_totals()
        for queue, total in totals.items():
            if any(activity := self._since_sample(queue, total)):
                minutes = self._minutes.setdefault(queue, deque(maxlen=_KEPT_MINUTES))
                minutes.append(msgspec.msgpack.encode((self._minute_ms, activity)))
        self._sampled, self._minute_ms = totals, minute_ms
        if self._first_minute_ms is None or minute_ms < self._first_minute_ms:
            self._first_minute_ms = minute_ms

    def forget(self, queue: str) -> None:
        """Drop the history of a deleted queue."""
        self._sampled.pop(queue, None)
        self._minutes.pop(queue, None)

    def points(
        self, query: GetQueueMetrics, total: Activity | None, now_ms: int
    ) -> list[QueueMetricPoint]:
        """Return a point for each step that overlaps both the requested range and the recorded
        period, given the queue's cumulative activity if it has any.
        """
        step_ms, end_ms = query.step_ms, min(query.end_at_ms or now_ms + 1, now_ms + 1)
        oldest_ms = max(self._first_minute_ms or 0, now_ms - _KEPT_MINUTES * _MINUTE_MS)
        start_ms = max(query.start_at_ms or end_ms - _DEFAULT_RANGE_MS, oldest_ms)
        if start_ms >= end_ms:
            return []
        steps = dict.fromkeys(range(start_ms - start_ms % step_ms, end_ms, step_ms), _IDLE)
        total = total or _IDLE
        minutes = [
            *map(_decode_minute, self._minutes.get(query.queue, ())),
            self._current(query.queue, total),
        ]
        # Work back from the current backlog to the one before the first step.
        first_ms = min(steps)
        backlog = total[_BACKLOG] - sum(
            activity[_BACKLOG] for at_ms, activity in minutes if at_ms >= first_ms
        )
        for minute_ms, activity in minutes:
            if (at_ms := minute_ms - minute_ms % step_ms) in steps:
                steps[at_ms] = list(map(add, steps[at_ms], activity, strict=True))
        return [
            _point(at_ms, activity, backlog := backlog + activity[_BACKLOG])
            for at_ms, activity in steps.items()
        ]

    def recent(self, queue: str, total: Activity, now_ms: int) -> QueueMetricPoint:
        """Return the activity of the last few minutes, given the queue's cumulative activity."""
        start_ms, combined = now_ms - now_ms % _MINUTE_MS - _RECENT_MINUTES * _MINUTE_MS, _IDLE
        stored = map(
            _decode_minute, islice(reversed(self._minutes.get(queue, ())), _RECENT_MINUTES + 1)
        )
        for minute_ms, activity in (*stored, self._current(queue, total)):
            if minute_ms >= start_ms:
                combined = list(map(add, combined, activity, strict=True))
        return _point(start_ms, combined, total[_BACKLOG])

    def _current(self, queue: str, total: Activity) -> tuple[int, Activity]:
        return self._minute_ms, self._since_sample(queue, total)

    def _since_sample(self, queue: str, total: Activity) -> Activity:
        return list(map(sub, total, self._sampled.get(queue, _IDLE), strict=True))


def _point(at_ms: int, activity: Activity, backlog: int) -> QueueMetricPoint:
    if activity is _IDLE:
        return QueueMetricPoint(at_ms, 0, 0, 0, 0, 0, 0, backlog)
    added, completed, failed, failed_attempts, _, *buckets = activity
    wait_ms, run_ms = _p95_ms(buckets[:_BUCKETS]), _p95_ms(buckets[_BUCKETS:])
    return QueueMetricPoint(
        at_ms, added, completed, failed, wait_ms, run_ms, failed_attempts, backlog
    )


def _p95_ms(buckets: Sequence[int]) -> int:
    """Estimate the 95th percentile as the geometric middle of its bucket."""
    if not (rank := 0.95 * sum(buckets)):
        return 0
    return round(math.pow(1.4, bisect_left(list(accumulate(buckets)), rank) - 0.5))
