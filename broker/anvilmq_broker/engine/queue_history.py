"""Keeps 24 hours of activity per queue in memory, for GetQueueMetrics.

The history samples the Prometheus counters before the first commit of each minute. It therefore adds no work per job
and needs no timer.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from operator import add, sub
from typing import Final

import msgspec

from anvilmq_broker import metrics
from anvilmq_broker.domain.messages.queues import GetQueueMetrics, QueueMetricPoint

_MINUTE_MS: Final = 60_000
_DEFAULT_RANGE_MS: Final = 60 * _MINUTE_MS
_KEPT_MINUTES: Final = 24 * 60
_BUCKETS: Final = len(metrics.SECONDS) + 1

Activity = list[int]
"""The number of added, completed and failed jobs, followed by the wait time buckets and the run time buckets."""

_IDLE: Final[Activity] = [0] * (3 + 2 * _BUCKETS)
_decode_minute = msgspec.msgpack.Decoder(tuple[int, Activity]).decode


class QueueHistory:
    """Records per-minute changes in `read_totals`, which returns the cumulative activity of each queue."""

    def __init__(self, read_totals: Callable[[], dict[str, Activity]]) -> None:
        self._read_totals = read_totals
        self._sampled: dict[str, Activity] = {}
        # Encoded minutes take a fifth of the memory of lists.
        self._minutes: dict[str, deque[bytes]] = {}
        self._first_minute_ms: int | None = None
        self._minute_ms = -1

    def advance(self, now_ms: int) -> None:
        """Store the current minute if it has ended. Call this at startup and before updating the counters."""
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

    def points(self, query: GetQueueMetrics, now_ms: int) -> list[QueueMetricPoint]:
        """Return a point for each step that overlaps both the requested range and the recorded period."""
        step_ms, end_ms = query.step_ms, min(query.end_at_ms or now_ms + 1, now_ms + 1)
        oldest_ms = max(self._first_minute_ms or 0, now_ms - _KEPT_MINUTES * _MINUTE_MS)
        start_ms = max(query.start_at_ms or end_ms - _DEFAULT_RANGE_MS, oldest_ms)
        if start_ms >= end_ms:
            return []
        steps = dict.fromkeys(range(start_ms - start_ms % step_ms, end_ms, step_ms), _IDLE)
        current = (self._minute_ms, self._since_sample(query.queue, self._read_totals().get(query.queue, _IDLE)))
        for minute_ms, activity in (*map(_decode_minute, self._minutes.get(query.queue, ())), current):
            if (at_ms := minute_ms - minute_ms % step_ms) in steps:
                steps[at_ms] = list(map(add, steps[at_ms], activity))
        return [
            QueueMetricPoint(at_ms, added, completed, failed, _p95_ms(buckets[:_BUCKETS]), _p95_ms(buckets[_BUCKETS:]))
            for at_ms, (added, completed, failed, *buckets) in steps.items()
        ]

    def _since_sample(self, queue: str, total: Activity) -> Activity:
        return list(map(sub, total, self._sampled.get(queue, _IDLE)))


def _p95_ms(buckets: Sequence[int]) -> int:
    """Estimate the 95th percentile by interpolating within its bucket."""
    rank, lower = 0.95 * sum(buckets), 0.0
    if not rank:
        return 0
    for count, upper in zip(buckets, metrics.SECONDS, strict=False):
        if count >= rank:
            return round(1_000 * (lower + (upper - lower) * rank / count))
        rank, lower = rank - count, upper
    return round(1_000 * lower)
