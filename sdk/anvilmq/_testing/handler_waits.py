"""Decides which running handlers the test clock waits for, so that real I/O takes no simulated
time.
"""

import logging
from collections.abc import Iterable
from typing import Final

from anvilmq._durable.branches import await_frames
from anvilmq._jobs.attempts import Attempt, Cause
from anvilmq._transport.clock import ManualClock
from anvilmq._worker import logs

_log = logging.getLogger("anvilmq.testing")

HANDLER_WAIT_S: Final = 5.0
"""Real time after which the clock moves on if no handler has finished."""


class HandlerWaits:
    """Tracks the attempts that one call of `advance` or `run_until_idle` has stopped waiting
    for.
    """

    def __init__(self) -> None:
        # An interrupt changes the cause, which gives the handler time to clean up.
        self._abandoned: set[tuple[Attempt, Cause | None]] = set()

    @property
    def timeout_s(self) -> float:
        return HANDLER_WAIT_S

    def select(self, attempts: Iterable[Attempt]) -> list[Attempt]:
        """Return the attempts that can finish without help from the test."""
        return [
            a for a in attempts if (a, a.cause) not in self._abandoned and not _depends_on_test(a)
        ]

    def abandon(self, attempts: Iterable[Attempt]) -> None:
        for attempt in attempts:
            self._abandoned.add((attempt, attempt.cause))
            _log.warning(
                "handler_outlasted_wait: %s is still running after %g s of real time, so the test continues",
                logs.attempt_name(attempt),
                HANDLER_WAIT_S,
            )


def waits_for_clock(attempt: Attempt) -> bool:
    """Return whether an attempt sleeps in simulated time, as a stub with a duration does."""
    return any(
        frame.f_code is ManualClock.sleep.__code__ for frame in await_frames(attempt.coroutine)
    )


def _depends_on_test(attempt: Attempt) -> bool:
    """Return whether an async handler is unlikely to continue until the test acts.

    That is the case while it awaits the test's clock or broker, or its own asyncio event or queue.
    A long real sleep counts too, because it would outlast the time that the clock waits.
    """
    if attempt.replay is not None and attempt.replay.is_deciding:
        # A durable handler is being replayed from its saved steps. The SDK has paused one of its
        # tasks to keep them in order, and resumes it without the test.
        return False
    if waits_for_clock(attempt):
        return True
    frames = list(await_frames(attempt.coroutine))
    if len(frames) < 2:
        return False  # The handler is not inside another coroutine that would show what it awaits.
    innermost = frames[-1]
    module = innermost.f_globals.get("__name__", "")
    calling_module = frames[-2].f_globals.get("__name__", "")
    if module == "asyncio.tasks" and innermost.f_code.co_name == "sleep":
        return bool(innermost.f_locals["delay"] > HANDLER_WAIT_S)
    if module in ("asyncio.locks", "asyncio.queues"):
        # Network libraries wait on these primitives during real I/O. The wait depends on the test
        # only if it comes from the handler's own module, or from the test environment, which blocks
        # a handler to simulate a crash.
        return calling_module in (
            getattr(attempt.definition.fn, "__module__", None),
            "anvilmq.testing",
        )
    # A handler that is suspended inside the SDK or a local run is waiting for the test's broker.
    return bool(
        module.startswith(("anvilmq.", "anvilmq_handlers.", "anvilmq_local.", "anvilmq_pods."))
    )
