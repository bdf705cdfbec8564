"""Applies `activeDeadlineSeconds`, which limits all the attempts of a job together."""

import math
from collections.abc import Callable
from typing import Final

from anvilmq.context import Job
from anvilmq.outcomes import HandlerFailed
from anvilmq_common.jobs import backoff_ms
from anvilmq_handlers.output import with_detail
from anvilmq_pods.notes import Notes
from anvilmq_proto.v1 import types_pb2

_EARLY_STOP_S: Final = 2
"""Kubernetes counts in whole seconds, so it can stop a Job slightly early."""


class Deadline:
    """The deadline of a job, as one attempt sees it. Its start is kept in the job's progress.

    Attributes:
        limit_s: The handler's limit, if it has one.
        at_s: The Unix time of the deadline, once it has been started.
    """

    def __init__(
        self, limit_s: int | None, job: Job, notes: Notes, wall_ms: Callable[[], int]
    ) -> None:
        self.limit_s = limit_s
        self.at_s: float | None = None
        self._job = job
        self._notes = notes
        self._wall_ms = wall_ms

    def resume(self, stored: types_pb2.Job) -> None:
        """Restore the deadline that an earlier attempt started, or reset it after a manual retry.

        `stored` is the broker's record of the job. Each manual retry changes its
        `starts_before_retry`. The job's progress keeps the last value seen, so a difference reveals
        a manual retry.
        """
        if self.limit_s is None:
            return
        progress = self._notes.progress
        was_retried_manually = progress.starts_before_retry != stored.starts_before_retry
        if was_retried_manually:
            progress.started_at_ms = 0  # The job gets its full time again.
            progress.starts_before_retry = stored.starts_before_retry
        if progress.started_at_ms:
            self.start()  # This counts from the saved start time.

    def start(self) -> None:
        """Set the deadline, counting from the saved start time, or from now if there is none.

        The runner calls this only once the first Kubernetes Job exists. Time spent waiting to
        create that Job, for example for a quota, therefore does not count toward the limit.
        """
        if self.limit_s is None or self.at_s is not None:
            return
        progress = self._notes.progress
        if not progress.started_at_ms:
            progress.started_at_ms = self._wall_ms()
        self._notes.save()
        self.at_s = progress.started_at_ms / 1_000 + self.limit_s

    def has_passed(self) -> bool:
        return self.at_s is not None and self.at_s <= self._now_s()

    def pod_timeout_s(self) -> int | None:
        """Return the seconds until this deadline or the attempt's timeout, whichever is first.

        Return None if there is neither.

        Raises:
            HandlerFailed: This deadline has already passed.
        """
        now_s = self._now_s()
        ends_s = []
        if self.at_s is not None:
            if self.at_s <= now_s:
                raise HandlerFailed("no time is left for another pod")
            ends_s.append(self.at_s)
        elif self.limit_s:
            # The deadline has not started yet, so the first pod gets the whole limit.
            ends_s.append(now_s + self.limit_s)
        attempt_times_out_at = self._job.deadline
        if attempt_times_out_at is not None:
            ends_s.append(attempt_times_out_at.timestamp())
        if not ends_s:
            return None
        return max(1, math.ceil(min(ends_s) - now_s))

    def exceeded(self, cause: str) -> HandlerFailed:
        """Return the error of a job that has reached its deadline."""
        summary = f"the job exceeded its deadline of {self.limit_s} seconds"
        return HandlerFailed(with_detail(summary, cause), permanent=True)

    def can_prevent_retry(self, error: HandlerFailed) -> bool:
        """Return whether the deadline has started and the error is retryable. See `final_error`."""
        return self.at_s is not None and not error.permanent

    def final_error(self, error: HandlerFailed, backoff: types_pb2.Backoff) -> HandlerFailed:
        """Return a retryable error unchanged if a retry can start in time, or else a permanent one.

        The deadline must have started, which callers check with `can_prevent_retry`.
        """
        assert self.at_s is not None
        # Kubernetes can stop a Job slightly early, so treat the last moments before the deadline as
        # already used.
        left_s = self.at_s - self._now_s() - _EARLY_STOP_S
        if self._shortest_delay_s(backoff) < left_s:
            return error
        if left_s <= 0:
            return self.exceeded(error.reason)
        summary = f"no retry fits into the deadline of {self.limit_s} seconds"
        return HandlerFailed(with_detail(summary, error.reason), permanent=True)

    def _shortest_delay_s(self, backoff: types_pb2.Backoff) -> float:
        """Return the shortest backoff that jitter allows before the next attempt.

        Return 0 for the last attempt, because no retry follows it. Otherwise `final_error` could
        report "no retry fits into the deadline" for a job that has simply run out of attempts.
        """
        if self._job.is_last:
            return 0
        is_exponential = backoff.kind != types_pb2.BACKOFF_KIND_FIXED
        delay_ms = backoff_ms(
            backoff.delay_ms, backoff.max_delay_ms, self._job.attempt, is_exponential=is_exponential
        )
        return delay_ms * (1 - backoff.jitter) / 1_000

    def _now_s(self) -> float:
        return self._wall_ms() / 1_000


def pod_ran_out_of_time(cause: str) -> HandlerFailed:
    """Return the error of an attempt whose pod was stopped after `Deadline.pod_timeout_s`."""
    return HandlerFailed(with_detail("the pod ran out of time", cause))
