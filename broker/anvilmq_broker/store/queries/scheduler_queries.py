"""Queries about schedulers, and about the Kubernetes resources that own schedulers, templates and
queues.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from operator import attrgetter, itemgetter
from typing import Any, Final

from msgspec.structs import replace

from anvilmq_broker.domain import filters, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import view
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import JobRecord
from anvilmq_broker.domain.messages.owners import (
    DefinitionPage,
    DefinitionRecord,
    LastRun,
    ListDefinitions,
    Owner,
)
from anvilmq_broker.domain.messages.schedulers import (
    GetScheduler,
    ListSchedulers,
    SchedulerFound,
    SchedulerPage,
    SchedulerRecord,
)
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.schedules import definitions
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.domain.state import DefinitionType, State
from anvilmq_broker.store import schema
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database, Row
from anvilmq_broker.store.queries import name_scans, records
from anvilmq_broker.store.rows import (
    definition_scopes,
    dependencies,
    scheduler_results,
    scheduler_rows,
)

PAGE_BYTES: Final = 3 << 20
"""Maximum size of the stored specs on a page. A larger scheduler gets a page to itself."""
_ROWS: Final = 500
_RECENT_RUNS: Final = 20

Cursor = tuple[str, str, str, int, str]
"""The owner's kind, namespace and name, followed by the definition's type and name."""


def get_scheduler(
    cache: Cache, db: Database, query: GetScheduler, now_ms: int
) -> SchedulerFound | Rejection:
    if (rejection := definition_scopes.check_scheduler(db, query.name, query.allowed)) is not None:
        return rejection
    stored = scheduler_rows.find(db, query.name)
    if stored is None:
        return rejections.scheduler_not_found(query.name)
    runs = (
        _recent_runs(cache, db, stored.number, stored.definition.last_run)
        if query.include_recent_runs
        else []
    )
    visible = [run for run in runs if queue_scope.allowed(run.queue, query.allowed)]
    (scheduler,) = _with_undone(db, [record(db, stored.definition, now_ms)])
    dependents = []
    if query.include_dependents:
        dependents = dependencies.dependents(db, query.name, query.allowed)
    return SchedulerFound(scheduler, visible, dependents=dependents)


def _recent_runs(
    cache: Cache, db: Database, scheduler_id: int, last_run: JobRef | None
) -> list[JobRecord]:
    return records.summaries(
        cache, db, recent_run_numbers(db, scheduler_id, last_run)[:_RECENT_RUNS]
    )


def recent_run_numbers(db: Database, scheduler_id: int, last_run: JobRef | None) -> list[int]:
    """Return the runs of a scheduler's latest ticks and manual triggers, newest first."""
    numbers = {last_run.number} if last_run else set()
    for statement in ("recent_ticks", "recent_triggers"):
        numbers.update(
            number for (number,) in db.run(statement, scheduler_id, _RECENT_RUNS) if number
        )
    return sorted(numbers, reverse=True)


def record(db: Database, definition: Scheduler, now_ms: int) -> SchedulerRecord:
    """Return a scheduler together with the state and results of its runs."""
    scheduler = definitions.record(definition, last_state(db, definition, now_ms))
    return _with_health(db, [scheduler], now_ms)[0]


def _with_health[Record: (SchedulerRecord, DefinitionRecord)](
    db: Database, records: list[Record], now_ms: int
) -> list[Record]:
    names = [
        item.name
        if isinstance(item, SchedulerRecord) or item.type == DefinitionType.SCHEDULER
        else ""
        for item in records
    ]
    health = scheduler_results.load(db, names, now_ms)
    return [
        replace(item, health=health.get(name, item.health))
        for name, item in zip(names, records, strict=True)
    ]


def _with_undone(db: Database, records: list[SchedulerRecord]) -> list[SchedulerRecord]:
    undone = scheduler_results.load_undone(db, {one.name: one.spec for one in records})
    return [
        replace(one, health=replace(one.health, undone=undone[one.name]))
        if one.name in undone
        else one
        for one in records
    ]


def last_state(db: Database, definition: Scheduler, now_ms: int) -> int:
    """Return the reported state of the scheduler's last run, or 0 if that run does not exist."""
    rows = (
        db.run("job_state", definition.last_run.number, definition.last_run.created_ms)
        if definition.last_run
        else []
    )
    if not rows:
        return 0
    ((state, run_at),) = rows
    return int(view.effective_state(State(state), run_at, now_ms))


def list_schedulers(db: Database, query: ListSchedulers, now_ms: int) -> SchedulerPage:
    if query.ticks_only:
        return _list_ticks(db, query, now_ms)
    names, cursor = _select_names(db, query)
    rows = db.run_rows("get_listed_schedulers", [(name,) for name in names]) if names else []
    page = []
    for state, run_at, *columns in rows:
        reported = view.effective_state(State(state), run_at, now_ms) if state else 0
        stored = scheduler_rows.to_stored(tuple(columns))
        page.append(definitions.record(stored.definition, int(reported)))
    page.sort(key=attrgetter("name"))
    return SchedulerPage(_with_undone(db, _with_health(db, page, now_ms)), cursor)


def _select_names(db: Database, query: ListSchedulers) -> tuple[list[str], str]:
    """Return the names on a page, and the name after which the next page starts, if any."""
    names: list[str] = []
    last = query.after
    size = 0
    rows = name_scans.scan(db, "list_scheduler_names", query.after, query.name_prefix, _ROWS)
    for scanned, (name, queue, template_name, spec_bytes) in enumerate(rows):
        if scanned == filters.MAX_SCANNED_ROWS:
            return names, last
        if filters.definition_matches(query, name, queue or "", template_name or ""):
            size += spec_bytes
            if names and (len(names) == query.limit or size > PAGE_BYTES):
                return names, last
            names.append(name)
        last = name
    return names, ""


def _list_ticks(db: Database, query: ListSchedulers, now_ms: int) -> SchedulerPage:
    rows = db.run("list_scheduler_ticks", query.after, _ROWS)
    ticks = [
        (
            name,
            tick_ms or 0,
            bool(state) and view.effective_state(State(state), run_at, now_ms) == State.WAITING,
        )
        for name, queue, template_name, tick_ms, state, run_at in rows
        if filters.definition_matches(query, name, queue or "", template_name or "")
    ]
    return SchedulerPage([], rows[-1][0] if len(rows) == _ROWS else "", ticks)


def list_definitions(
    cache: Cache, db: Database, query: ListDefinitions, now_ms: int
) -> DefinitionPage:
    """Return a page of the schedulers, templates and queues that have an owner, ordered by
    owner.
    """
    page: list[DefinitionRecord] = []
    last: Cursor = ("", "", "", 0, "")
    rows = heapq.merge(
        _owned(db, query, "list_owned", DefinitionType.SCHEDULER),
        _owned(db, query, "list_owned_templates", DefinitionType.TEMPLATE),
        _owned_queues(cache, query),
        key=itemgetter(0),
    )
    for scanned, (cursor, (owner, *row)) in enumerate(rows):
        if len(page) == query.limit or scanned == filters.MAX_SCANNED_ROWS:
            return DefinitionPage(_with_health(db, page, now_ms), last)
        *_, kind, name = cursor
        is_match = filters.owner_matches(query, owner)
        if is_match and not definition_scopes.check_definition(db, kind, name, query.allowed):
            page.append(_owned_record(cursor, row, owner))
        last = cursor
    return DefinitionPage(_with_health(db, page, now_ms))


def _owned(
    db: Database, query: ListDefinitions, statement: str, type_: int
) -> Iterator[tuple[Cursor, Row]]:
    """Yield a cursor and a row for each scheduler or template that a Kubernetes resource owns.

    `statement` lists the definitions of `type_`, ordered by their owner's kind, namespace and name.
    The scan starts at the query's cursor, and stops once it passes the requested kind or namespace.
    """
    cursor = _start_cursor(query, type_)
    while rows := db.run(statement, *cursor, _ROWS):
        for kind, namespace, owner_name, definition_name, encoded_owner, *details in rows:
            if query.kind and kind != query.kind:
                return
            if query.kind and query.namespace and namespace > query.namespace:
                return
            yield (
                (kind, namespace, owner_name, type_, definition_name),
                (scheduler_rows.decode_owner(encoded_owner), *details),
            )
        if len(rows) < _ROWS:
            return
        cursor = (kind, namespace, owner_name, definition_name)


def _owned_queues(cache: Cache, query: ListDefinitions) -> list[tuple[Cursor, Row]]:
    owners = {
        (owner.kind, owner.namespace, owner.name, int(DefinitionType.QUEUE), name): owner
        for name, queue in cache.queues.items()
        if (owner := queue.controls.owner) and filters.owner_matches(query, owner)
    }
    return [
        (cursor, (owners[cursor],))
        for cursor in sorted(owners)
        if query.after is None or cursor > query.after
    ]


def _start_cursor(query: ListDefinitions, type_: int) -> tuple[str, str, str, str]:
    first = (query.kind, query.namespace if query.kind else "", "", "")
    if query.after is None:
        return first
    kind, namespace, owner, after_type, name = query.after
    if after_type != type_:
        # The cursor is on another type, so either skip or include all of this owner's definitions
        # of this type.
        name = schema.MAX_TEXT if after_type > type_ else ""
    return max(first, (kind, namespace, owner, name))


def _owned_record(cursor: Cursor, row: Sequence[Any], owner: Owner) -> DefinitionRecord:
    *_, type_, name = cursor
    if type_ != DefinitionType.SCHEDULER:
        return DefinitionRecord(
            DefinitionType(type_),
            name,
            owner,
            last_template_run=LastRun(*row) if any(row) else None,
        )
    next_tick, last_tick, run, run_created_ms, reason, message, is_flow = row
    return DefinitionRecord(
        DefinitionType.SCHEDULER,
        name,
        owner,
        next_tick or 0,
        last_tick or 0,
        None if run is None else JobRef(run, run_created_ms),
        reason or "",
        message or "",
        bool(is_flow),
    )
