"""Exceptions that a handler raises to control what happens to its job."""

from anvilmq import durations
from anvilmq.durations import Duration


class Suspended(BaseException):
    """Stops a handler that must wait for a sleep, a signal or a call.

    The handler later runs again from the top.

    It is not an `Exception`, so `except Exception` does not catch it. Let it propagate.
    """


class CancelRequested(BaseException):
    """Raised by the current step or wait of a cancelled job.

    It is raised only if the handler has called `Job.compensate_on_cancel`.

    It is not an `Exception`, so `except Exception` does not catch it. Undo the work in steps, and
    let it propagate.
    """


class Outcome(Exception):
    """Base class for handler outcomes.

    Args:
        reason: A message to store with the attempt.
    """

    def __init__(self, reason: str = "") -> None:
        super().__init__(reason)
        self.reason = reason


class Retry(Outcome):
    """Fail this attempt and retry after a specific delay, if the job has attempts left.

    Args:
        reason: A message to store with the attempt.
        after: The delay to use instead of the job's backoff, from 0 to 7 days.

    Raises:
        TypeError: `after` is neither a string nor a timedelta.
        ValueError: `after` is not a valid duration.
    """

    def __init__(self, reason: str = "", *, after: Duration) -> None:
        super().__init__(reason)
        self.after_ms = durations.parse_ms(after)


class Fail(Outcome):
    """Fail the job permanently, even if it has attempts left."""


class HandlerFailed(Outcome):
    """Fail this attempt because another program failed. No Python traceback is recorded.

    Args:
        reason: What went wrong, such as an exit code or an HTTP status.
        permanent: Whether to fail the job even if it has attempts left.
        after_ms: The delay to use instead of the job's backoff.
    """

    def __init__(
        self, reason: str, *, permanent: bool = False, after_ms: int | None = None
    ) -> None:
        super().__init__(reason)
        self.permanent = permanent
        self.after_ms = after_ms


class HandlerRemoved(HandlerFailed):
    """Fail a step that can never run.

    If that ends its job, its flow fails even if the step is optional.
    """


class CannotRunLocally(HandlerRemoved):
    """Fail a step of a local run or a test whose setup is wrong, as with a missing image."""


class Release(Outcome):
    """Return the job to its queue without using an attempt.

    The job goes ahead of other jobs with the same priority. Its `max_starts` limits how often it
    can be released, except while `rate_limit_for` has stopped its queue or group.

    Args:
        reason: A message to store with the attempt.
        delay: How long to wait before the job can run again.
    """

    def __init__(self, reason: str = "", *, delay: Duration | None = None) -> None:
        super().__init__(reason)
        self.delay_ms = 0 if delay is None else durations.parse_ms(delay)


class AwaitChildren(Outcome):
    """Suspend the job until its children have finished, without using an attempt.

    Raise this after `Job.add_children`. The handler later runs again from the beginning and can
    read the results with `Job.children`. If the children have already finished, it runs again
    immediately, up to `max_starts` times.
    """
