"""When a worker tries again after its session broke, and when that is of no use. Pure."""

from __future__ import annotations

import logging
from collections.abc import Callable

from anvilmq import errors
from anvilmq._transport import retry

_log = logging.getLogger("anvilmq.session")


class Reconnect:
    """The tries since the session was last open. chance: in [0, 1)."""

    def __init__(self, chance: Callable[[], float]) -> None:
        self.reconnects = 0
        """Sessions that broke or could not be opened, ever."""
        self._chance = chance
        self._broken_since: float | None = None
        self._refused_tokens = 0
        self._opened_once = False

    def opened(self, now: float) -> None:
        """A session is open. Told in one line when one was broken. now: monotonic seconds."""
        if self._broken_since is not None:
            _log.info("session_back: after %.1f s", now - self._broken_since)
        self._broken_since, self._refused_tokens, self._opened_once = None, 0, True

    def moved_s(self) -> float:
        """Seconds to wait after `go_away`: many workers are told at once, and should not all come at once."""
        return self._chance() * retry.FIRST_S

    def delay_s(self, error: errors.CallError, now: float) -> float:
        """Seconds to wait after this failure, as `_retry` says. Raises it when trying again cannot help."""
        if self._is_final(error):
            raise error
        if self._broken_since is None:
            self._broken_since = now
            _log.warning("session_broken: %s", error, extra={"reason": error.reason})
        self.reconnects += 1
        if isinstance(error, errors.Unauthenticated):
            self._refused_tokens += 1
        return retry.delay_s(now - self._broken_since, self._chance(), error)

    def _is_final(self, error: errors.CallError) -> bool:
        """A token or right that was good once may be so again; one that never was is to be told, not tried for ever.

        The transport has read the token file again when it says Unauthenticated, so the second time counts.
        """
        if isinstance(error, errors.Unauthenticated):
            return not self._opened_once and self._refused_tokens > 0
        if isinstance(error, errors.PermissionDenied):
            return not self._opened_once
        return isinstance(error, (errors.Unimplemented, errors.InvalidArgument))
