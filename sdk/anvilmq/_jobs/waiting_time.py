"""Measures how long an attempt's calls have waited for an absent broker (rule 1.24)."""

from collections.abc import Callable

from anvilmq._transport import restarts, threads


class WaitingTime:
    """Counts the time in which any call was pending, if an outage overlapped it.

    Its methods are thread-safe.

    Args:
        away_until: Returns when the latest outage ends or ended, or 0 if there has been none.
    """

    def __init__(self, monotonic: Callable[[], float], away_until: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._away_until = away_until
        self._began_at: dict[object, float] = {}
        self._counted_until = 0.0
        self._total_s = 0.0

    def set_pending(self, call: object, *, is_pending: bool) -> None:
        with threads.process_lock():
            if is_pending:
                self._began_at[call] = self._monotonic()
            else:
                self._count()
                self._began_at.pop(call, None)

    @property
    def is_waiting(self) -> bool:
        return bool(self._began_at) and self._monotonic() < self._excused_until()

    def total_s(self) -> float:
        with threads.process_lock():
            self._count()
            return self._total_s

    def _excused_until(self) -> float:
        away_until = self._away_until()
        return away_until + restarts.RECONNECT_S if away_until else 0.0

    def _count(self) -> None:
        if not self._began_at:
            return
        start = max(next(iter(self._began_at.values())), self._counted_until)
        end = min(self._monotonic(), self._excused_until())
        if end > start:
            self._total_s += end - start
            self._counted_until = end
