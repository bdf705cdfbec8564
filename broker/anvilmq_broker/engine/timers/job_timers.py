"""Finds the jobs that expire or stop being parked, without keeping a timer for each."""

from typing import Final

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.store.protocol import JobTimer, TimerKind
from anvilmq_broker.store.store import SqlStore

_BEGINNING: Final = JobTimer(0, 0)
_END_MS: Final = (1 << 53) - 1


class JobTimers:
    """A position in one of the store's indexes of job timers.

    Every timer before the position has fired. The position moves past a timer even if its job stays
    in the index, as a damaged job does, so that no job can hold up the others.
    """

    def __init__(self, store: SqlStore, kind: TimerKind) -> None:
        self._store = store
        self._kind = kind
        self._position: JobTimer | None = _BEGINNING
        self.due: list[JobRef] = []
        """The jobs that `read_due` has found and `take_due` has yet to return."""

    def next_ms(self) -> int | None:
        """Return a time that is no later than the next timer, or None if there is none."""
        if self.due:
            return 0
        return None if self._position is None else self._position.at_ms

    def add(self, at_ms: int, number: int) -> None:
        """Note a timer that has been committed."""
        if self._position is None or (at_ms, number) < self._position:
            self._position = JobTimer(at_ms, number)

    def rewind(self) -> None:
        """Read the index from its beginning again."""
        self._position = _BEGINNING

    def read_due(self, now_ms: int, limit: int) -> None:
        """Read up to `limit` due timers.

        Call this between transactions, because a rollback could undo what a read inside one saw.
        """
        position = self._position
        if self.due or position is None or position.at_ms > now_ms:
            return
        timers = self._store.job_timers(self._kind, position, now_ms, limit + 1)
        self.due = [JobRef(timer.number, timer.created_ms) for timer in timers[:limit]]
        following = timers[limit:] or self._store.job_timers(
            self._kind, JobTimer(now_ms + 1, 0), _END_MS, 1
        )
        self._position = following[0] if following else None

    def take_due(self) -> list[JobRef]:
        due, self.due = self.due, []
        return due
