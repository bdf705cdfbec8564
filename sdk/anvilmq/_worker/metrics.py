"""Prometheus metrics for a worker.

Run times are counted here, because a prometheus-client observation costs ten times as much. The
library is imported only to serve a scrape.
"""

import threading
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate
from typing import Any, Final

from anvilmq._jobs.attempts import Attempt, AttemptResult
from anvilmq.outbox import Relay

BUCKETS_S: Final = (
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 900.0, 3600.0,
)  # fmt: skip

MetricReader = Callable[[], float]


class _Histogram:
    def __init__(self) -> None:
        self.counts = [0] * (len(BUCKETS_S) + 1)
        self.sum_s = 0.0


class Metrics:
    """An attempt observer and Prometheus collector.

    Each constructor argument is a function that returns the current value of a metric.
    """

    def __init__(
        self,
        *,
        loop_stalls: MetricReader,
        reconnects: MetricReader,
        leases_lost: MetricReader,
        adds_pending: MetricReader,
        hung_handlers: MetricReader = int,
        outbox: RelayMetrics | None = None,
    ) -> None:
        self._counters = {
            "worker_loop_stalls": (
                "Number of times the handler event loop was blocked for at least 5 seconds.",
                loop_stalls,
            ),
            "worker_reconnects": (
                "Number of broker sessions that were lost or failed to open.",
                reconnects,
            ),
            "worker_leases_lost": (
                "Number of times a job's lease was lost before its outcome was recorded.",
                leases_lost,
            ),
        }
        self._outbox = outbox or RelayMetrics((), int)
        self._adds_pending = adds_pending
        self._hung_handlers = hung_handlers
        self._lock = threading.Lock()
        self._runs: dict[str, _Histogram] = {}

    def ended(self, attempt: Attempt, ending: AttemptResult, run_s: float | None) -> None:
        if run_s is None:
            return
        queue = attempt.delivery.queue
        bucket = bisect_left(BUCKETS_S, run_s)
        with self._lock:
            runs = self._runs.get(queue)
            if runs is None:
                runs = self._runs[queue] = _Histogram()
            runs.counts[bucket] += 1
            runs.sum_s += run_s

    def text(self) -> bytes:
        """Render all metrics in the Prometheus text format."""
        return _render(self, self._outbox)

    def collect(self) -> Iterator[Any]:
        from prometheus_client.core import (
            CounterMetricFamily,
            GaugeMetricFamily,
            HistogramMetricFamily,
        )

        runs = HistogramMetricFamily(
            "anvilmq_worker_run_seconds", "Handler run time in seconds.", labels=["queue"]
        )
        with self._lock:
            for queue, histogram in self._runs.items():
                buckets = list(
                    zip((*map(str, BUCKETS_S), "+Inf"), accumulate(histogram.counts), strict=True)
                )
                runs.add_metric([queue], buckets, histogram.sum_s)
        yield runs
        for name, (description, read) in self._counters.items():
            yield CounterMetricFamily(f"anvilmq_{name}", description, value=read())
        yield GaugeMetricFamily(
            "anvilmq_worker_hung_handlers",
            "Number of handlers that are still running after a timeout or a lost lease.",
            self._hung_handlers(),
        )
        yield GaugeMetricFamily(
            "anvilmq_worker_adds_pending",
            "Number of added jobs that the broker has not yet acknowledged.",
            self._adds_pending(),
        )


class RelayMetrics:
    """A Prometheus collector for an app's outbox relays. The gauges exist only if there is a
    relay.
    """

    def __init__(self, relays: Sequence[Relay], now_ms: Callable[[], int]) -> None:
        self._relays = relays
        self._now_ms = now_ms

    def text(self) -> bytes:
        return _render(self)

    def collect(self) -> Iterator[Any]:
        from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

        yield CounterMetricFamily(
            "anvilmq_worker_outbox_failures",
            "Number of failed outbox polls and rejected outbox rows.",
            value=sum(relay.failures for relay in self._relays),
        )
        backlogs, now_ms = [relay.backlog for relay in self._relays], self._now_ms()
        oldest_at_ms = min(
            (backlog.oldest_at_ms for backlog in backlogs if backlog.oldest_at_ms), default=now_ms
        )
        for name, description, value in (
            ("rows", "Number of rows in the outbox.", sum(backlog.rows for backlog in backlogs)),
            (
                "postponed_rows",
                "Number of outbox rows that were rejected, or that wait behind a rejected row.",
                sum(backlog.postponed_rows for backlog in backlogs),
            ),
            (
                "oldest_row_age_seconds",
                "Age of the oldest row in the outbox.",
                max(0, now_ms - oldest_at_ms) / 1_000,
            ),
        ):
            yield GaugeMetricFamily(
                f"anvilmq_outbox_{name}", description, value if backlogs else None
            )


def _render(*collectors: Any) -> bytes:
    from prometheus_client import CollectorRegistry, generate_latest

    registry = CollectorRegistry()
    for collector in collectors:
        registry.register(collector)
    return generate_latest(registry)
