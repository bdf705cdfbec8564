"""Follows the list of one broker's problems, for the notices about work that has no resource."""

import math
from collections.abc import Iterable
from typing import Final

from anvilmq_monitoring.notices.ledger import Ledger, Record, Report
from anvilmq_monitoring.problems import snapshot
from anvilmq_operator.clients.rpc import Brokers
from anvilmq_operator.clock import Clock
from anvilmq_operator.plan.notices import coverage
from anvilmq_operator.plan.notices.notice_subjects import Reading
from anvilmq_operator.settings import Settings
from anvilmq_proto.v1.types_pb2 import Job

MAX_SAVED_RECORDS: Final = 500
"""The limit of a Broker's `status.notice.problems`."""
IDLE_INTERVALS: Final = 5
"""A broker without work or problems is read only once in this many notice intervals."""


class ProblemWatch:
    """Reads a namespace's broker periodically, and keeps the ledger of its problems.

    Attributes:
        templates: The namespace's FlowTemplates. Deleted ones stay, because their failures have
            been reported.
        stuck_jobs: The jobs for which a FlowRun or a FlowTemplate is reported as stuck.
    """

    def __init__(self, settings: Settings, clock: Clock, records: Iterable[Record]) -> None:
        self._clock = clock
        self._interval_ms = settings.notice_interval_seconds * 1_000
        self._ledger = Ledger(
            records, settings.notice_settle_seconds * 1_000, settings.notice_repeat_seconds * 1_000
        )
        self._next_read_ms = -math.inf
        self.templates: set[str] = set()
        self.stuck_jobs: list[Job] = []

    @property
    def records(self) -> tuple[Record, ...]:
        """The value for the Broker's status."""
        return self._ledger.records[:MAX_SAVED_RECORDS]

    async def refresh(self, brokers: Brokers, namespace: str) -> bool:
        """Read the broker if that is due, and return whether it was. Raises AnvilError or
        KubeError.
        """
        started_ms = self._clock.monotonic_ms()
        if started_ms < self._next_read_ms:
            return False
        self._next_read_ms = started_ms + self._interval_ms
        state = await brokers.run(namespace, "ListQueues", snapshot.read)
        problems = coverage.problems_of(state, self.templates, self.stuck_jobs)
        self._ledger.observe(problems, self._clock.wall_ms())
        if self._ledger.is_idle and not _has_work(state):
            self._next_read_ms = started_ms + IDLE_INTERVALS * self._interval_ms
        return True

    def interrupt(self) -> None:
        """Forget the latest list, because the broker cannot be read."""
        self._ledger.interrupt()

    def due(self, broker: Reading) -> list[Report]:
        """Return the changes to send now."""
        now_ms = self._clock.wall_ms()
        reports = self._ledger.due(now_ms)
        announced = [report for report in reports if coverage.is_in_broker_status(report, broker)]
        self._ledger.record(announced, now_ms)
        return [report for report in reports if report not in announced]

    def record(self, reports: list[Report]) -> None:
        """Record that a notice with these changes has been sent."""
        self._ledger.record(reports, self._clock.wall_ms())
        self._ledger.count_notice(self._clock.wall_ms())


def _has_work(state: snapshot.Snapshot) -> bool:
    """Return whether a job is running, or was added or completed in the last five minutes."""
    return any(
        queue.counts.active or queue.recent.added or queue.recent.completed
        for queue in state.queues
    )
