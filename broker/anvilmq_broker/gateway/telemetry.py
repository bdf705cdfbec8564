"""The gateway's Prometheus metrics."""

from typing import Final

from anvilmq_broker.gateway.status import NAMES
from anvilmq_broker.metrics import Counter, Gauge, Histogram, Snapshot, collect


class Telemetry:
    """Records the metrics of one gateway. `process` is the value of their `process` label."""

    def __init__(self, process: str) -> None:
        self.process: Final = process
        self._requests = Counter(
            "anvilmq_rpc_requests_total",
            "Finished RPCs, by gRPC status code.",
            "method",
            "code",
            "process",
        )
        self._seconds = Histogram(
            "anvilmq_rpc_seconds", "Duration of unary RPCs.", "method", "process"
        )
        self._streams = Gauge("anvilmq_rpc_streams", "Open streaming RPCs.", "method", "process")
        self._dropped = Counter(
            "anvilmq_reports_dropped_total",
            "Progress updates and log messages from workers that were dropped because they were invalid.",
            "process",
        )
        self._events = Counter(
            "anvilmq_events_sent_total", "Events sent to clients on WatchEvents streams.", "process"
        )
        self._gaps = Counter(
            "anvilmq_event_gaps_total",
            "Number of times that a client watching events missed some because they were no longer stored.",
            "process",
        )
        self._flows_rejected = Counter(
            "anvilmq_flows_rejected_total",
            "Rejected AddFlow, AddFlowBulk and AddFlowMerge calls.",
            "reason",
        )
        self._lag = Histogram(
            "anvilmq_loop_lag_seconds",
            "Event loop lag, measured as the delay of a timer.",
            "process",
        )
        for counter in (self._dropped, self._events, self._gaps):
            counter.add((process,), 0)

    def ended(self, method: str, code: int, seconds: float | None) -> None:
        """Record a finished call. `seconds` is None for a stream."""
        self._requests.add((method, NAMES.get(code, str(code)), self.process))
        if seconds is not None:
            self._seconds.observe(seconds, (method, self.process))

    def stream_opened(self, method: str) -> None:
        """Record that a stream was opened."""
        self._streams.add((method, self.process))

    def stream_closed(self, method: str) -> None:
        """Record that a stream was closed."""
        self._streams.add((method, self.process), -1.0)

    def report_dropped(self) -> None:
        """Record that an invalid progress or log report was dropped."""
        self._dropped.add((self.process,))

    def events_sent(self, count: int, *, gap: bool) -> None:
        """Record a response to an event watcher."""
        self._events.add((self.process,), count)
        self._gaps.add((self.process,), int(gap))

    def flow_rejected(self, reason: str) -> None:
        """Record that a request to add flows was rejected."""
        self._flows_rejected.add((reason.lower(),))

    def lagged(self, seconds: float) -> None:
        """Record a measurement of event loop lag."""
        self._lag.observe(seconds, (self.process,))

    def snapshot(self) -> Snapshot:
        """Return the current metrics."""
        return collect(self)
