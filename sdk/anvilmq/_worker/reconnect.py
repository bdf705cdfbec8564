"""Decides whether and when a worker reconnects after losing its session."""

import logging
import re
from collections.abc import Callable
from typing import Final

from anvilmq import errors
from anvilmq._transport import retry

_log = logging.getLogger("anvilmq.session")

MAX_LOGGED_CAUSES: Final = 20
"""The limit for one outage, in case a proxy words each of its errors differently."""


class Reconnect:
    """Tracks the failures since the last successful connection."""

    def __init__(self, rng: Callable[[], float]) -> None:
        self.reconnects = 0
        """Total number of sessions that were lost or failed to open."""
        self._rng = rng
        self._broken_since: float | None = None
        self._starting_since: float | None = None
        self._auth_failures = 0
        self._opened_once = False
        self._logged_causes = set[tuple[int, str]]()

    def opened(self, now: float) -> None:
        """Reset the backoff after a session opens."""
        if self._broken_since is not None:
            _log.info("session_back: reconnected after %.1f s", now - self._broken_since)
        self._broken_since = None
        self._starting_since = None
        self._auth_failures = 0
        self._opened_once = True
        self._logged_causes.clear()

    def go_away_delay_s(self) -> float:
        """Return a random delay, so that workers asked to reconnect do not all do so at once."""
        return self._rng() * retry.MIN_WINDOW_S

    def delay_s(
        self,
        error: errors.CallError,
        now: float,
        deadline: float = 0.0,
        *,
        holds_jobs: bool = False,
    ) -> float:
        """Return the delay before reconnecting, or raise `error` if it is fatal.

        The delays shrink as `deadline` approaches. Behind a proxy, nothing ends a delay when the
        broker returns, so a long one could outlast the deadline although the broker is back.
        They also stay short while the worker holds a lease or a result, whatever the error.
        """
        if self._is_fatal(error):
            raise error
        if self._broken_since is None:
            self._broken_since = now
        self._log_new_cause(error)
        self.reconnects += 1
        if isinstance(error, errors.Unauthenticated):
            self._auth_failures += 1
        if error.reason == "NOT_READY":
            # The connection is open, so nothing ends the delay when the broker becomes ready.
            if self._starting_since is None:
                self._starting_since = now
            scale_s = now - self._starting_since
        else:
            self._starting_since = None
            scale_s = now - self._broken_since
        if now < deadline:
            scale_s = min(scale_s, deadline - now)
        if holds_jobs:
            scale_s = min(scale_s, retry.UNAVAILABLE_WINDOW_S / retry.OUTAGE_FRACTION)
        return retry.delay_s(scale_s, self._rng(), error)

    def _log_new_cause(self, error: errors.CallError) -> None:
        """Log each cause once per outage. A refused connection can give way to a TLS error."""
        # Durations, ports and addresses vary between occurrences of one cause.
        cause = (error.code, re.sub(r"\d+", "", str(error)))
        if cause not in self._logged_causes and len(self._logged_causes) < MAX_LOGGED_CAUSES:
            self._logged_causes.add(cause)
            _log.warning("session_broken: %s", error, extra={"reason": error.reason})

    def _is_fatal(self, error: errors.CallError) -> bool:
        """Return whether reconnecting cannot help.

        Once the worker has connected, it retries authentication and authorization errors, because a
        token rotation may be in progress. Before that, they are fatal, except that a rejected token
        gets one retry with the reloaded token file. It also retries an UNIMPLEMENTED that has no
        reason, which comes from a proxy that has lost its route.
        """
        if isinstance(error, errors.Unauthenticated):
            return not self._opened_once and self._auth_failures > 0
        if isinstance(error, errors.PermissionDenied):
            return not self._opened_once
        if isinstance(error, errors.Unimplemented):
            return not self._opened_once or bool(error.reason)
        return isinstance(error, errors.InvalidArgument)
