"""Reads the schedulers that others run after, once for all of their dependents (rule 6.23)."""

from collections.abc import Iterable
from functools import cached_property

from anvilmq_broker.domain.schedules.tick_records import TickRecord
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import definition_scopes, scheduler_rows
from anvilmq_broker.store.rows.histories import History
from anvilmq_broker.store.rows.scheduler_rows import Stored


class Source(History):
    """The history of a scheduler that others run after. It also caches the records of ticks."""

    def __init__(self, db: Database, stored: Stored) -> None:
        super().__init__(db, stored)
        self._records: dict[int, TickRecord | None] = {}
        self._has_done_tick_after: dict[int, bool] = {}

    def records_at(self, times: Iterable[int]) -> list[TickRecord]:
        wanted = sorted(set(times))
        unread = [at_ms for at_ms in wanted if at_ms not in self._records]
        by_time = {record.tick_ms: record for record in super().records_at(unread)}
        for at_ms in unread:
            self._records[at_ms] = by_time.get(at_ms)
        return [record for at_ms in wanted if (record := self._records[at_ms]) is not None]

    def has_done_tick_after(self, at_ms: int) -> bool:
        if at_ms not in self._has_done_tick_after:
            rows = sql.done_tick_after(self.db, self.stored.number, at_ms)
            self._has_done_tick_after[at_ms] = bool(rows)
        return self._has_done_tick_after[at_ms]


class Sources:
    """Finds the sources of the named dependents. Do not use it after a source may have changed."""

    def __init__(self, db: Database, dependents: list[str]) -> None:
        self._db = db
        self._dependents = dependents
        self._by_name_and_scope: dict[tuple[str, str], Source | None] = {}

    def find(self, name: str, dependent: str) -> Source | None:
        """Return a scheduler, unless it is missing or outside the dependent's scope."""
        scope = self._author_scopes[dependent]
        if (name, scope) not in self._by_name_and_scope:
            self._by_name_and_scope[name, scope] = self._read(name, scope.split())
        return self._by_name_and_scope[name, scope]

    @cached_property
    def _author_scopes(self) -> dict[str, str]:
        return dict(sql.get_author_scopes(self._db, self._dependents))

    def _read(self, name: str, scope: list[str]) -> Source | None:
        stored = scheduler_rows.find(self._db, name)
        if stored is None or definition_scopes.check_scheduler(self._db, name, scope):
            return None
        return Source(self._db, stored)
