"""Combines the metrics of several queues into bar charts."""

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from anvilmq_dashboard.presentation import formats
from anvilmq_proto.v1.queue_service_pb2 import QueueMetricPoint


class Window(NamedTuple):
    """A time range that is divided into `steps` bars."""

    steps: int
    step_ms: int

    def times(self, now_ms: int) -> range:
        """Return the start time of each bar. The last bar is still in progress."""
        last = now_ms - now_ms % self.step_ms
        return range(last - (self.steps - 1) * self.step_ms, last + 1, self.step_ms)


WINDOWS: Final = {
    "15m": Window(15, 60_000),
    "1h": Window(60, 60_000),
    "6h": Window(72, 300_000),
    "24h": Window(72, 1_200_000),
}


class Chart(NamedTuple):
    title: str
    tone: str
    headline: int
    caption: str
    bars: dict[int, int]
    format_value: Callable[[int], str] = "{:,}".format


def build(points: Iterable[QueueMetricPoint], times: range) -> list[Chart]:
    by_time = defaultdict(list)
    for point in points:
        by_time[point.at_ms].append(point)
    completed = {at: sum(point.completed for point in by_time[at]) for at in times}
    failed = {at: sum(point.failed_attempts for point in by_time[at]) for at in times}
    backlog = {at: sum(point.backlog for point in by_time[at]) for at in times}
    # Percentiles cannot be added, so each bar shows the slowest queue.
    waits = {at: max((point.wait_p95_ms for point in by_time[at]), default=0) for at in times}
    permanent = sum(point.failed for points in by_time.values() for point in points)
    return [
        Chart("Throughput", "completed", sum(completed.values()), "completed", completed),
        Chart(
            "Failed attempts",
            "failed",
            sum(failed.values()),
            f"and {formats.plural(permanent, 'failed job')}",
            failed,
        ),
        Chart("Backlog", "waiting", backlog[times[-1]], "waiting or delayed", backlog),
        Chart("Wait time", "active", max(waits.values()), "highest p95", waits, formats.duration),
    ]
