"""Decides what an exception from a handler or a step means for its next try.

In an exception group, the most serious member decides, so the order of the members does not matter:

1. An error that is never retried.
2. Any other error, or `Retry`. The longest requested delay applies.
3. `Release`. The longest delay applies.
4. `AwaitChildren`.
"""

from anvilmq._jobs.attempts import Attempt
from anvilmq.errors import BulkRejected
from anvilmq.outcomes import (
    AwaitChildren,
    CancelRequested,
    Fail,
    HandlerFailed,
    Release,
    Retry,
    Suspended,
)


def members(error: BaseException) -> list[BaseException]:
    """Return the errors in a group and its nested groups, or else the error itself.

    A branch that has only suspended or been cancelled has no error, so it is left out.
    """
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [
        member
        for inner in error.exceptions
        if not isinstance(inner, Suspended | CancelRequested)
        for member in members(inner)
    ]


def postponement(error: BaseException) -> Release | AwaitChildren | None:
    """Return the request to run again without using an attempt, or None if anything has failed."""
    errors = members(error)
    requests = [member for member in errors if isinstance(member, Release | AwaitChildren)]
    if not requests or len(requests) < len(errors):
        return None
    releases = [request for request in requests if isinstance(request, Release)]
    return max(releases, key=lambda release: release.delay_ms) if releases else requests[0]


def requested_delay_ms(error: BaseException) -> int | None:
    """Return the delay that replaces the backoff, if the error asks for one."""
    delays_ms = [
        member.after_ms
        for member in members(error)
        if isinstance(member, Retry | HandlerFailed) and member.after_ms is not None
    ]
    return max(delays_ms, default=None)


def is_non_retryable(
    attempt: Attempt, error: BaseException, groups: tuple[BaseException, ...] = ()
) -> bool:
    """Return whether the error ends a job or a step even if it has attempts left.

    Args:
        groups: The groups around the error. A list that names a group's class covers its members.
    """
    nesting = (*groups, error)
    if isinstance(error, BaseExceptionGroup):
        return any(
            is_non_retryable(attempt, inner, nesting)
            for inner in error.exceptions
            if not isinstance(inner, Suspended | CancelRequested)
        )
    if isinstance(error, HandlerFailed):
        return error.permanent
    if isinstance(error, Retry | Release | AwaitChildren):
        return False
    definition = attempt.definition
    permanent_types: tuple[type[BaseException], ...] = (Fail, *definition.no_retry_on)
    if error is attempt.codec_error or any(isinstance(one, permanent_types) for one in nesting):
        return True
    if error is attempt.payload_error:
        return False
    retried_types = definition.retry_on
    if isinstance(error, BulkRejected) and error.is_permanent:
        return BulkRejected not in (retried_types or ())
    return retried_types is not None and not any(isinstance(one, retried_types) for one in nesting)
