"""Notices that worker sessions or adds keep failing with internal errors.

Such a broker does no work, although it passes its probes and answers other calls.
"""

from collections import deque
from typing import Final

from anvilmq_broker.clock import Clock
from anvilmq_broker.metrics import Gauge, Snapshot

FAILURES: Final = 5
CRASHES: Final = 3
"""A crash of the engine ends every session and add, although their clients only get NOT_READY."""
WINDOW_MS: Final = 300_000
START_MS: Final = 30_000
"""A call whose handler has not started by then has failed inside gRPC or an interceptor."""
_KINDS: Final = {
    "WorkerService/Work": "sessions",
    "JobService/AddJob": "adds",
    "JobService/AddJobBulk": "adds",
    "JobService/AddJobStream": "adds",
    "FlowService/AddFlow": "adds",
    "FlowService/AddFlowBulk": "adds",
    "FlowService/AddFlowMerge": "adds",
}


class InternalErrors:
    """The latest internal errors of one gateway. Methods are named by their labels."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._failures_ms = {kind: deque[float](maxlen=FAILURES) for kind in _KINDS.values()}
        self._unstarted_ms: dict[str, deque[float]] = {method: deque() for method in _KINDS}
        self._crashes_ms = deque[float](maxlen=CRASHES)

    def dispatched(self, method: str) -> None:
        """Record that gRPC has looked up the handler of a call."""
        if (unstarted_ms := self._unstarted_ms.get(method)) is not None:
            if unstarted_ms:
                self._count_unstarted(method)
            if len(unstarted_ms) < FAILURES:
                unstarted_ms.append(self._clock.monotonic_ms())

    def started(self, method: str) -> None:
        """Record that a handler has started, which proves that calls can reach it."""
        if unstarted_ms := self._unstarted_ms.get(method):
            unstarted_ms.clear()

    def failed(self, method: str) -> None:
        if kind := _KINDS.get(method):
            self._failures_ms[kind].append(self._clock.monotonic_ms())

    def engine_crashed(self) -> None:
        self._crashes_ms.append(self._clock.monotonic_ms())

    def failing(self) -> list[str]:
        """Return "sessions", "adds", both or neither."""
        for method in _KINDS:
            self._count_unstarted(method)
        since_ms = self._clock.monotonic_ms() - WINDOW_MS
        if len(self._crashes_ms) == CRASHES and min(self._crashes_ms) > since_ms:
            return list(self._failures_ms)
        return [
            kind
            for kind, times_ms in self._failures_ms.items()
            if len(times_ms) == FAILURES and min(times_ms) > since_ms
        ]

    def snapshot(self, process: str) -> Snapshot:
        gauge = Gauge(
            "anvilmq_calls_failing",
            "1 if five calls have failed with internal errors, or the engine has crashed three times, in the last five minutes. The calls are `sessions` or `adds`.",
            "calls",
            "process",
        )
        failing = self.failing()
        for kind in self._failures_ms:
            gauge.set(kind in failing, (kind, process))
        return [gauge.family()]

    def _count_unstarted(self, method: str) -> None:
        unstarted_ms = self._unstarted_ms[method]
        overdue_ms = self._clock.monotonic_ms() - START_MS
        while unstarted_ms and unstarted_ms[0] <= overdue_ms:
            self._failures_ms[_KINDS[method]].append(unstarted_ms.popleft())
