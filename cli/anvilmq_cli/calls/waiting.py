"""Waits for a job to finish and follows its log, surviving broker restarts."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from anvilmq import errors
from anvilmq.admin import CALL_S
from anvilmq.management import job_reasons
from anvilmq_proto.v1.job_service_pb2 import ListJobLogsRequest, WaitJobRequest, WaitJobResponse
from anvilmq_proto.v1.types_pb2 import JOB_STATE_DELAYED, JOB_STATE_WAITING, JOB_VIEW_FULL

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from anvilmq.admin import Admin
    from anvilmq.rpc.connection import Clock
    from anvilmq_cli.calls.retrying import Retrier
    from anvilmq_proto.v1.types_pb2 import Job, JobLogLine

POLL_MS: Final = 5_000
LOG_POLL_MS: Final = 1_000
EXPLAIN_AFTER_MS: Final = 4_000
"""Delay before explaining why a job has not started. At 5 seconds, a job with no handler is
redelivered and would briefly look active.
"""
_PAGE_SIZE: Final = 1_000


class LogReader:
    """Reads a job's log incrementally.

    The last page is fetched repeatedly until it is full, skipping lines that were already returned.
    A page token marks a fixed position, so it stays valid when the broker drops old lines.
    """

    def __init__(self, admin: Admin, job_id: str) -> None:
        self._admin = admin
        self._request = ListJobLogsRequest(job_id=job_id, page_size=_PAGE_SIZE)
        self._seen = 0
        self.is_empty = True

    async def read(self) -> Sequence[JobLogLine]:
        """Return the lines added since the last call."""
        lines: list[JobLogLine] = []
        while True:
            page = await self._admin.list_job_logs(self._request)
            lines.extend(page.lines[self._seen :])
            self._seen = len(page.lines)
            self.is_empty &= not lines
            if not page.next_page_token:
                return lines
            self._request.page_token, self._seen = page.next_page_token, 0


class Waiter:
    """Waits for a job for up to `timeout_s` seconds, or indefinitely if that is None."""

    def __init__(
        self, admin: Admin, clock: Clock, retrier: Retrier, *, timeout_s: float | None
    ) -> None:
        self._admin = admin
        self._clock = clock
        self._retrier = retrier
        self._note_at: float | None = clock.monotonic() + EXPLAIN_AFTER_MS / 1_000
        self._blocked_reason = ""
        self._deadline = None if timeout_s is None else clock.monotonic() + timeout_s

    async def wait(self, job_id: str, on_poll: Callable[[], Awaitable[None]] | None = None) -> Job:
        """Wait for the job to finish and return it.

        `on_poll` is called every second and once after the job finishes. If the job does not start
        within a few seconds, the reason is reported once. So is each reason that blocks it while it
        runs.

        Raises:
            WaitTimeout: The timeout expired.
            JobNotFound: The job does not exist.
            Unavailable: The broker did not respond for a minute.
        """
        while True:
            request = WaitJobRequest(
                job_id=job_id,
                wait_ms=self._poll_ms(LOG_POLL_MS if on_poll else POLL_MS),
                view=JOB_VIEW_FULL,
            )
            response = await self._retrier.call(partial(self._poll, request), self._deadline)
            if on_poll is not None:
                await self._retrier.call(on_poll, self._deadline)
            if response.finished:
                return response.job
            if self._remaining_ms(self._deadline, POLL_MS) == 0:
                why = await job_reasons.fetch_explanation(self._admin, job_id, self._clock.now_ms())
                raise errors.WaitTimeout(
                    f"timed out waiting for job {job_id}{', which is still ' if why else ''}{why}"
                )
            if self._remaining_ms(self._note_at, POLL_MS) == 0:
                self._note_at = None
                await self._explain(response.job)
            self._report_blocked(response.job)

    async def _poll(self, request: WaitJobRequest) -> WaitJobResponse:
        # --timeout covers the whole wait, so each poll needs its own deadline.
        return await self._admin.wait_job(request, timeout_s=request.wait_ms / 1_000 + CALL_S)

    async def _explain(self, job: Job) -> None:
        # The attempt number is 0 until the job really starts, even if a worker received and
        # released it.
        if job.state in {JOB_STATE_WAITING, JOB_STATE_DELAYED} and not job.attempt:
            why = await job_reasons.fetch_explanation(self._admin, job.job_id, self._clock.now_ms())
            if why:
                self._retrier.note(f"job {job.job_id} is {why}")

    def _report_blocked(self, job: Job) -> None:
        if job.blocked.reason not in ("", self._blocked_reason):
            self._retrier.note(job_reasons.explain_blocked(job))
        self._blocked_reason = job.blocked.reason

    def _poll_ms(self, max_ms: int) -> int:
        return self._remaining_ms(self._deadline, self._remaining_ms(self._note_at, max_ms))

    def _remaining_ms(self, until: float | None, max_ms: int) -> int:
        if until is None:
            return max_ms
        return max(0, min(max_ms, round((until - self._clock.monotonic()) * 1_000)))
