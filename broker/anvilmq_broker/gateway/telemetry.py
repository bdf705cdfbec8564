"""What the gateway counts, and what it logs of calls: the RPC metrics of one process."""

from __future__ import annotations

from typing import Final

from anvilmq_broker.gateway.status import NAMES
from anvilmq_broker.metrics import Counter, Gauge, Histogram, Snapshot


class Telemetry:
    """Counts the calls of one gateway. process: its number, the value of the label `process`."""

    def __init__(self, process: str) -> None:
        self._process: Final = process
        self._requests = Counter(
            "anvilmq_rpc_requests_total", "Finished RPCs, by gRPC status code.", "method", "code", "process"
        )
        self._seconds = Histogram("anvilmq_rpc_seconds", "Duration of unary RPCs.", "method", "process")
        self._streams = Gauge("anvilmq_rpc_streams", "Open streaming RPCs.", "method", "process")
        self._dropped = Counter(
            "anvilmq_reports_dropped_total", "Invalid progress and log reports dropped from streams.", "process"
        )
        self._flows_rejected = Counter(
            "anvilmq_flows_rejected_total", "Rejected AddFlow, AddFlowBulk and AddFlowMerge calls.", "reason"
        )
        self._lag = Histogram(
            "anvilmq_loop_lag_seconds", "Event loop lag, measured as the delay of a timer.", "process"
        )

    def ended(self, method: str, code: int, seconds: float | None) -> None:
        """A call has ended. seconds: None for a stream."""
        self._requests.add((method, NAMES.get(code, str(code)), self._process))
        if seconds is not None:
            self._seconds.observe(seconds, (method, self._process))

    def stream_opened(self, method: str) -> None:
        """A stream has begun."""
        self._streams.add((method, self._process))

    def stream_closed(self, method: str) -> None:
        """A stream has ended."""
        self._streams.add((method, self._process), -1.0)

    def report_dropped(self) -> None:
        """A progress or log part of a stream was not valid."""
        self._dropped.add((self._process,))

    def flow_rejected(self, reason: str) -> None:
        """A call that adds flows was refused."""
        self._flows_rejected.add((reason.lower(),))

    def lagged(self, seconds: float) -> None:
        """A timer of the loop came so late."""
        self._lag.observe(seconds, (self._process,))

    def snapshot(self) -> Snapshot:
        """What was counted so far."""
        counted = (self._requests, self._seconds, self._streams, self._dropped, self._flows_rejected, self._lag)
        return [metric.family() for metric in counted]
