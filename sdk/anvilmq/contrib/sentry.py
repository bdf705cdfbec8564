"""Report failed jobs to Sentry."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

import sentry_sdk

from anvilmq._jobs.attempts import Cause
from anvilmq._worker import settlements
from anvilmq.context import Job
from anvilmq.middleware import Middleware
from anvilmq_proto.v1.worker_service_pb2 import SETTLE_OUTCOME_FAIL

if TYPE_CHECKING:
    from sentry_sdk.types import Event, Hint

__all__ = ["SentryMiddleware"]


class SentryMiddleware(Middleware):
    """Gives each attempt its own Sentry scope, and reports exceptions, timeouts and crashes.

    Add it before other middleware, so that it also sees their exceptions.

    Args:
        every_attempt: Also report attempts that will be retried. By default, only permanent failures are reported.
    """

    def __init__(self, *, every_attempt: bool = False) -> None:
        self._every_attempt = every_attempt
        sentry_sdk.get_global_scope().add_event_processor(_drop_duplicate_log)

    @contextlib.contextmanager
    def attempt(self, job: Job) -> Iterator[None]:
        with _scope_for(job):
            try:
                yield
            except BaseException as error:
                self._report(job, error)
                raise
            self._report(job, None)

    def attempt_killed(self, job: Job, error: Exception) -> None:
        with _scope_for(job):
            sentry_sdk.set_extra("stack", "".join(getattr(error, "__notes__", ())))
            if job.cause is not None:
                self._report(job, error)
            elif job.is_last or self._every_attempt:
                sentry_sdk.capture_exception(error)

    def flush(self) -> None:
        sentry_sdk.flush()

    def _report(self, job: Job, error: BaseException | None) -> None:
        if job.cause is Cause.ATTEMPT_TIMEOUT:
            timeout = TimeoutError(f"{job.queue}/{job.name} took longer than its attempt_timeout")
            error, is_final = timeout.with_traceback(getattr(error, "__traceback__", None)), job.is_last
        elif error is None:
            return
        else:
            ending = settlements.from_exception(job._attempt, error)  # noqa: SLF001
            if ending.settlement is None or ending.settlement.outcome != SETTLE_OUTCOME_FAIL:
                return
            is_final = ending.is_final
        if is_final or self._every_attempt:
            sentry_sdk.capture_exception(error)


@contextlib.contextmanager
def _scope_for(job: Job) -> Iterator[None]:
    with sentry_sdk.isolation_scope() as scope:
        scope.clear_breadcrumbs()
        scope.set_transaction_name(job.name)
        scope.set_tags({"anvilmq.queue": job.queue, "anvilmq.job": job.name, "anvilmq.job_id": job.id})
        details = ("id", "attempt", "max_attempts", "group_id", "flow_id", "scheduler")
        scope.set_context("anvilmq", {name: value for name in details if (value := getattr(job, name)) is not None})
        yield


def _drop_duplicate_log(event: Event, hint: Hint) -> Event | None:
    """Keep Sentry's logging integration from reporting a failure that the middleware reports with its scope."""
    return None if getattr(hint.get("log_record"), "_seen_by_middleware", False) else event
