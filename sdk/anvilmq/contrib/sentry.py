"""Trace jobs and report their failures with Sentry."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

import sentry_sdk

from anvilmq._jobs.attempts import Cause
from anvilmq._worker import settlements
from anvilmq.context import Job
from anvilmq.middleware import Enqueue, Middleware
from anvilmq_proto.v1.worker_service_pb2 import SETTLE_OUTCOME_FAIL

if TYPE_CHECKING:
    from sentry_sdk.types import Event, Hint

__all__ = ["SentryMiddleware"]

_TRACE_MEMBER: Final = "anvilmq-sentry-trace="
"""The trace travels in `baggage`, because that header may differ when an idempotency key is reused.
"""
_MAX_BAGGAGE_CHARS: Final = 2 << 10
_OPERATION: Final = "queue.process"
_UNSAMPLED: Final = {"sentry-trace": f"{'1' * 32}-{'1' * 16}-0"}


class SentryMiddleware(Middleware):
    """Reports exceptions, timeouts and crashes to Sentry.

    Each attempt gets its own Sentry scope, and a span in the producer's trace.

    Add it before other middleware, so that it also sees their exceptions.

    Args:
        every_attempt: Also report attempts that will be retried. By default, only permanent
            failures are reported.
    """

    def __init__(self, *, every_attempt: bool = False) -> None:
        self._every_attempt = every_attempt
        sentry_sdk.get_global_scope().add_event_processor(_drop_duplicate_log)

    @contextlib.contextmanager
    def enqueue(self, call: Enqueue) -> Iterator[None]:
        if trace := sentry_sdk.get_traceparent():
            baggage = sentry_sdk.get_baggage() or ""
            members = [
                _TRACE_MEMBER + trace,
                *(baggage.split(",") if len(baggage) < _MAX_BAGGAGE_CHARS else ()),
            ]
            call.add_baggage(",".join(members))
        yield

    @contextlib.contextmanager
    def attempt(self, job: Job) -> Iterator[None]:
        raised = None
        with _scope_for(job):
            try:
                yield
            except BaseException as error:  # noqa: BLE001 - raised below, so that a release does not fail the span
                raised = error
            if self._report(job, raised) and (span := sentry_sdk.get_current_span()) is not None:
                _mark_failed(span)
        if raised is not None:
            raise raised

    @contextlib.contextmanager
    def outbox_poll(self) -> Iterator[None]:
        with sentry_sdk.isolation_scope(), _trace(_UNSAMPLED, "anvilmq outbox", {}):
            yield

    def attempt_killed(self, job: Job, error: Exception) -> None:
        with _scope_for(job):
            sentry_sdk.set_extra("stack", "".join(getattr(error, "__notes__", ())))
            if job.cause is not None:
                self._report(job, error)
            elif job.is_last or self._every_attempt:
                sentry_sdk.capture_exception(error)

    def flush(self) -> None:
        sentry_sdk.flush()

    def _report(self, job: Job, error: BaseException | None) -> bool:
        """Capture the attempt's failure if it should be reported, and return whether there was
        one.
        """
        attempt = job._attempt  # noqa: SLF001
        if error is None and attempt.may_succeed_late:
            return False
        if attempt.cause is Cause.ATTEMPT_TIMEOUT:
            timeout = TimeoutError(f"{job.queue}/{job.name} took longer than its attempt_timeout")
            error, is_final = (
                timeout.with_traceback(getattr(error, "__traceback__", None)),
                job.is_last,
            )
        elif error is None:
            return False
        else:
            ending = settlements.from_exception(attempt, error)
            if ending.settlement is None or ending.settlement.outcome != SETTLE_OUTCOME_FAIL:
                return False
            is_final = ending.is_final
        if is_final or self._every_attempt:
            sentry_sdk.capture_exception(error)
        return True


@contextlib.contextmanager
def _scope_for(job: Job) -> Iterator[None]:
    with sentry_sdk.isolation_scope() as scope:
        scope.clear_breadcrumbs()
        scope.set_transaction_name(job.name)
        scope.set_tags(
            {"anvilmq.queue": job.queue, "anvilmq.job": job.name, "anvilmq.job_id": job.id}
        )
        details = ("id", "attempt", "max_attempts", "group_id", "flow_id", "scheduler")
        scope.set_context(
            "anvilmq",
            {name: value for name in details if (value := getattr(job, name)) is not None},
        )
        attributes = {
            "messaging.system": "anvilmq",
            "messaging.destination.name": job.queue,
            "messaging.message.id": job.id,
        }
        with _trace({} if job.scheduler else _trace_headers(job), job.name, attributes):
            yield


def _trace_headers(job: Job) -> dict[str, str]:
    members = job.headers.get("baggage", "").split(",")
    traces = [
        member.removeprefix(_TRACE_MEMBER) for member in members if member.startswith(_TRACE_MEMBER)
    ]
    baggage = ",".join(member for member in members if member.startswith("sentry-"))
    return {"sentry-trace": traces[0], "baggage": baggage} if traces else {}


@contextlib.contextmanager
def _trace(headers: Mapping[str, str], name: str, attributes: Mapping[str, str]) -> Iterator[None]:
    """Open a root span that continues the trace in the headers, or starts a new trace if there is
    none.
    """
    sdk: Any = sentry_sdk
    sdk.get_isolation_scope().set_new_propagation_context()
    if hasattr(sdk, "start_transaction"):  # Version 3 replaced transactions with spans.
        transaction = sdk.continue_trace(dict(headers), op=_OPERATION, name=name, source="task")
        with sdk.start_transaction(
            transaction, **({"sampled": False} if headers is _UNSAMPLED else {})
        ):
            for key, value in attributes.items():
                transaction.set_data(key, value)
            yield
    else:
        sdk.continue_trace(dict(headers))
        with sdk.start_span(
            name=name, attributes={"sentry.op": _OPERATION, **attributes}, parent_span=None
        ):
            yield


def _mark_failed(span: Any) -> None:
    if hasattr(span, "set_status"):
        span.set_status("internal_error")
    else:
        span.status = "error"


def _drop_duplicate_log(event: Event, hint: Hint) -> Event | None:
    """Keep Sentry's logging integration from reporting a failure that the middleware reports with
    its scope.
    """
    return None if getattr(hint.get("log_record"), "_seen_by_middleware", False) else event
