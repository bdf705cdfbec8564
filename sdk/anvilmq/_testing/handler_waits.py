"""Decides which running handlers the test clock waits for, so that real I/O takes no simulated time."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from types import FrameType
from typing import Any, Final

from anvilmq._jobs.attempts import Attempt, Cause
from anvilmq._transport.clock import ManualClock
from anvilmq._worker import logs

_log = logging.getLogger("anvilmq.testing")

HANDLER_WAIT_S: Final = 5.0
"""Real time after which the clock moves on if no handler has finished."""


class HandlerWaits:
    """Tracks the attempts that one call of `advance` or `run_until_idle` has stopped waiting for."""

    def __init__(self) -> None:
        # An interrupt changes the cause, which gives the handler time to clean up.
        self._abandoned: set[tuple[Attempt, Cause | None]] = set()

    @property
    def timeout_s(self) -> float:
        return HANDLER_WAIT_S

    def select(self, attempts: Iterable[Attempt]) -> list[Attempt]:
        """Return the attempts that can finish without help from the test."""
        return [a for a in attempts if (a, a.cause) not in self._abandoned and not _depends_on_test(a)]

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
    return any(frame.f_code is ManualClock.sleep.__code__ for frame in _frames(attempt))


def _frames(attempt: Attempt) -> list[FrameType]:
    """Return the frames of an async handler, down to the coroutine that it is waiting in."""
    frames: list[FrameType] = []
    awaiting: Any = attempt.coroutine
    while (frame := getattr(awaiting, "cr_frame", None)) is not None:
        frames.append(frame)
        awaiting = awaiting.cr_await
    return frames


def _depends_on_test(attempt: Attempt) -> bool:
    """Return whether an async handler is waiting for the test's broker, in a long sleep or for its own asyncio.Event."""
    if attempt.replay is not None and attempt.replay.is_deciding:
        return False
    if waits_for_clock(attempt):
        return True
    frames = _frames(attempt)
    if len(frames) < 2:
        return False
    module, caller = (frame.f_globals.get("__name__", "") for frame in (frames[-1], frames[-2]))
    if module == "asyncio.tasks" and frames[-1].f_code.co_name == "sleep":
        return bool(frames[-1].f_locals["delay"] > HANDLER_WAIT_S)
    if module in ("asyncio.locks", "asyncio.queues"):
        # Network libraries use these primitives too, so only the handler's own module counts.
        return caller in (getattr(attempt.definition.fn, "__module__", None), "anvilmq.testing")
    return bool(module.startswith("anvilmq."))
