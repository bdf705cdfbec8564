"""Rate limiting of the progress and log reports on a worker stream.

Each attempt may send ten reports per second. Further reports are merged, keeping the latest
progress and log lines, and are forwarded when the next one-second window starts.
"""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from anvilmq_broker.domain.commands import Outcome
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.attempts import Interrupt, Report, Settlement
from anvilmq_broker.domain.messages.common import LeaseRef
from anvilmq_broker.domain.queues.retention import LOG_LINES_KEPT
from anvilmq_broker.domain.state import InterruptCause
from anvilmq_broker.gateway.context import Context, Handle

MAX_PER_WINDOW: Final = 10
_WINDOW_S: Final = 1.0


class _Attempt:
    """The reports of one attempt in the current window."""

    __slots__ = ("buffered", "count")

    def __init__(self) -> None:
        self.count = 0
        self.buffered: Report | None = None


class Reports:
    """Forwards one session's reports, and calls `on_lease_lost` for one with an invalid lease."""

    def __init__(self, context: Context, on_lease_lost: Callable[[Interrupt], None]) -> None:
        self._context = context
        self._on_lease_lost = on_lease_lost
        self._attempts: dict[str, _Attempt] = {}
        self._timer: Handle | None = None
        self._sending: set[asyncio.Future[Outcome]] = set()

    def put(self, report: Report) -> None:
        """Forward a report, or buffer it until the next window if the attempt is over its limit."""
        attempt = self._attempts.setdefault(report.lease.token, _Attempt())
        attempt.count += 1
        if attempt.count <= MAX_PER_WINDOW:
            self._send(report)
        else:
            attempt.buffered = _merge(attempt.buffered, report)
        if self._timer is None:
            self._timer = self._context.timers.call_later(_WINDOW_S, self._next_window)

    def settling(self, items: Iterable[Settlement]) -> None:
        """Flush the buffered reports of these attempts. The engine would reject them after the
        settlement.
        """
        if self._attempts:
            for item in items:
                attempt = self._attempts.pop(item.token, None)
                if attempt is not None and attempt.buffered is not None:
                    self._send(attempt.buffered)

    async def wait(self) -> None:
        """Wait for the engine to process the reports that have been forwarded."""
        if self._sending:
            await asyncio.wait(self._sending)

    async def close(self) -> None:
        """Flush all buffered reports and wait for the engine to process them."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for attempt in self._attempts.values():
            if attempt.buffered is not None:
                self._send(attempt.buffered)
        self._attempts.clear()
        await asyncio.gather(*self._sending, return_exceptions=True)

    def _next_window(self) -> None:
        self._timer = None
        waiting = [
            attempt.buffered for attempt in self._attempts.values() if attempt.buffered is not None
        ]
        self._attempts.clear()
        for report in waiting:
            self.put(report)

    def _send(self, report: Report) -> None:
        if not self._context.ready:
            # The session is about to end with NOT_READY.
            return
        sent = self._context.broker.ask(report)
        self._sending.add(sent)
        sent.add_done_callback(partial(self._sent, report.lease))

    def _sent(self, lease: LeaseRef, sent: asyncio.Future[Outcome]) -> None:
        self._sending.discard(sent)
        if sent.cancelled() or sent.exception() is not None:
            return
        outcome = sent.result()
        if isinstance(outcome, Rejection) and outcome.reason == "LEASE_LOST":
            self._on_lease_lost(
                Interrupt(lease.number, lease.created_ms, lease.token, InterruptCause.LEASE_LOST)
            )


def _merge(buffered: Report | None, report: Report) -> Report:
    if buffered is None:
        return report
    progress = report.progress_json if report.progress_json is not None else buffered.progress_json
    keep = (
        report.keep_lines
        if report.keep_lines is not None
        else None
        if report.lines
        else buffered.keep_lines
    )
    lines = [*buffered.lines, *report.lines][-LOG_LINES_KEPT:]
    return Report(report.lease, progress, lines, keep, blocked=report.blocked or buffered.blocked)
