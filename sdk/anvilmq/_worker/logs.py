"""Worker logging. Log records never contain payloads."""

import logging

from anvilmq import context
from anvilmq._jobs.attempts import DONE, Attempt, AttemptResult, Cause
from anvilmq.outcomes import HandlerFailed
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire

_log = logging.getLogger("anvilmq.worker")


class JobFields(logging.Filter):
    """A logging filter that adds `job_id`, `job_name`, `queue` and `attempt` to records logged by a
    job handler.
    """

    def filter(self, record: logging.LogRecord) -> bool:
        try:
            job = context.current_job()
        except LookupError:
            return True
        fields = {
            "job_id": job.id,
            "job_name": job.name,
            "queue": job.queue,
            "attempt": job.attempt,
        }
        for name, value in fields.items():
            if not hasattr(record, name):
                setattr(record, name, value)
        return True


def handler_key(handler: logging.Handler) -> str:
    """Identify a logging handler across processes that have imported the same application."""
    target = getattr(handler, "baseFilename", None) or getattr(
        getattr(handler, "stream", None), "name", ""
    )
    return f"{type(handler).__name__} {handler.name} {type(handler.formatter).__name__} {target}"


def runs_application_code(handler: logging.Handler) -> bool:
    """Return whether a logging handler may need the original record, or the context in which it was
    logged.
    """
    parts = filter(None, (handler, handler.formatter, *handler.filters))
    return any(
        type(part).__module__.partition(".")[0] not in ("logging", "anvilmq") for part in parts
    )


class AttemptLog:
    """An observer that logs failed attempts and lost leases."""

    def ended(self, attempt: Attempt, ending: AttemptResult, run_s: float | None) -> None:
        if ending is DONE:
            return
        if attempt.cause is Cause.ATTEMPT_TIMEOUT and not ending.is_success:
            log_final_interrupt(attempt)
        if ending.settlement is None:
            _log.warning(
                "attempt_interrupted: %s: %s",
                attempt_name(attempt),
                attempt.cause,
                extra=attempt_fields(attempt),
            )
        elif ending.settlement.outcome == wire.SETTLE_OUTCOME_FAIL:
            log_failure(attempt, ending, ending.settlement.error, seen_by_middleware=True)


def log_failure(
    attempt: Attempt,
    ending: AttemptResult,
    error: types.JobError,
    *,
    seen_by_middleware: bool = False,
) -> None:
    """Log a failed attempt. Include the traceback only if the job will not be retried."""
    _log.log(
        logging.ERROR if ending.is_final else logging.WARNING,
        "attempt_failed: %s%s: %s: %s%s",
        attempt_name(attempt),
        ", will not be retried" if ending.is_final else "",
        error.type,
        error.message,
        # An exception in a child process reaches the worker only as text.
        f"\n{error.stack}" if ending.is_final and ending.error is None else "",
        exc_info=ending.error
        if ending.is_final and not isinstance(ending.error, HandlerFailed)
        else None,
        extra=attempt_fields(attempt)
        | {"err_type": error.type, "_seen_by_middleware": seen_by_middleware},
    )


def log_final_interrupt(attempt: Attempt, *, has_succeeded: bool = False) -> None:
    """Log once that the interrupt has failed the job permanently, if it has.

    Args:
        has_succeeded: Whether the handler's success came too late, so middleware saw no failure.
    """
    if not attempt.failed_by_interrupt or attempt.has_logged_interrupt:
        return
    attempt.has_logged_interrupt = True
    is_seen = attempt.cause is Cause.ATTEMPT_TIMEOUT and not has_succeeded
    _log.error(
        "attempt_failed: %s, will not be retried: %s: %s",
        attempt_name(attempt),
        attempt.cause,
        attempt.cause_text,
        extra=attempt_fields(attempt)
        | {"err_type": str(attempt.cause), "_seen_by_middleware": is_seen},
    )


def attempt_name(attempt: Attempt) -> str:
    delivery = attempt.delivery
    return f"job {attempt.job_id} ({delivery.queue}/{delivery.name}), attempt {delivery.attempt} of {delivery.max_attempts}"


def attempt_fields(attempt: Attempt) -> dict[str, object]:
    delivery = attempt.delivery
    return {
        "job_id": attempt.job_id,
        "job_name": delivery.name,
        "queue": delivery.queue,
        "attempt": delivery.attempt,
    }
