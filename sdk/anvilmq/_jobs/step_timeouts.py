"""Tells a sync step's function that its try has timed out.

Nothing stops that function's thread. An exception that is raised from another thread arrives when
a blocking call returns, which is just after its side effect and before that effect is recorded.
"""

from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final


@dataclass
class TimedTry:
    """A try that runs in a thread of its own.

    Attributes:
        has_seen_timeout: Whether the function has asked the job, and so may have returned early.
    """

    has_timed_out: bool = False
    has_seen_timeout: bool = False


CURRENT: Final[ContextVar[tuple[TimedTry, ...]]] = ContextVar("anvilmq_timed_tries", default=())
"""The tries around the running code. There are several in nested steps."""


def notice_timeout() -> bool:
    """Return whether a try around the running code has timed out, and record that it knows."""
    tries = CURRENT.get()
    if not tries or not any(timed_try.has_timed_out for timed_try in tries):
        return False
    for timed_try in tries:
        timed_try.has_seen_timeout = True
    return True
