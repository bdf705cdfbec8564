"""Queries about schedulers, and about the Kubernetes resources that own schedulers, templates and
queues.
"""

import heapq
from collections.abc import Iterator
from operator import attrgetter, itemgetter
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import filters, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import view
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import JobRecord
from anvilmq_broker.domain.messages.owners import (
    DefinitionPage,
    DefinitionRecord,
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
from anvilmq_broker.store import schema, sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import name_scans, records
from anvilmq_broker.store.rows import (
    definition_scopes,
    dependencies,
    job_rows,
    scheduler_results,
    scheduler_rows,
    template_results,
)
from anvilmq_broker.store.rows.scheduler_rows import OwnedRow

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
    for statement in (sql.recent_ticks, sql.recent_triggers):
        numbers.update(number for (number,) in statement(db, scheduler_id, _RECENT_RUNS) if number)
    return sorted(numbers, reverse=True)


def record(db: Database, definition: Scheduler, now_ms: int) -> SchedulerRecord:
    """Return a scheduler together with the state and results of its runs."""
    scheduler = definitions.record(definition, last_state(db, definition, now_ms))
    return with_health(db, [scheduler], now_ms)[0]


def with_health[Record: (SchedulerRecord, DefinitionRecord)](
    db: Database, records: list[Record], now_ms: int
) -> list[Record]:
    """Add the results of their runs to those records that describe schedulers."""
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
        sql.job_state(db, definition.last_run.number, definition.last_run.created_ms)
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
    rows = sql.get_listed_schedulers(db, [(name,) for name in names]) if names else []
    page = []
    for row in rows:
        reported = _last_run_state(row, now_ms)
        stored = scheduler_rows.to_stored(row)
        page.append(definitions.record(stored.definition, reported))
    page.sort(key=attrgetter("name"))
    return SchedulerPage(_with_undone(db, with_health(db, page, now_ms)), cursor)


def _last_run_state(row: sql.ListedSchedulerRow | sql.SchedulerTickRow, now_ms: int) -> int:
    """Return the reported state of a listed scheduler's last run, or 0 if that does not exist."""
    if row.last_run_state is None or row.last_run_due_at is None:
        return 0
    return int(view.effective_state(State(row.last_run_state), row.last_run_due_at, now_ms))


def _select_names(db: Database, query: ListSchedulers) -> tuple[list[str], str]:
    """Return the names on a page, and the name after which the next page starts, if any."""
    names: list[str] = []
    last = query.after
    size = 0
    rows = name_scans.scan(db, sql.list_scheduler_names, query.after, query.name_prefix, _ROWS)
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
    rows = sql.list_scheduler_ticks(db, query.after, _ROWS)
    ticks = [
        (
            row.name,
            row.next_tick_ms or 0,
            _last_run_state(row, now_ms) == State.WAITING,
        )
        for row in rows
        if filters.definition_matches(query, row.name, row.queue or "", row.template or "")
    ]
    return SchedulerPage([], rows[-1].name if len(rows) == _ROWS else "", ticks)


def list_definitions(
    cache: Cache, db: Database, query: ListDefinitions, now_ms: int
) -> DefinitionPage:
    """Return a page of the schedulers, templates and queues that have an owner, ordered by
    owner.
    """
    page: list[DefinitionRecord] = []
    last: Cursor = ("", "", "", 0, "")
    rows = heapq.merge(
        _owned(db, query, sql.list_owned, DefinitionType.SCHEDULER),
        _owned(db, query, sql.list_owned_templates, DefinitionType.TEMPLATE),
        _owned_queues(cache, query),
        key=itemgetter(0),
    )
    for scanned, (cursor, owner, row) in enumerate(rows):
        if len(page) == query.limit or scanned == filters.MAX_SCANNED_ROWS:
            return DefinitionPage(with_health(db, page, now_ms), last)
        *_, kind, name = cursor
        is_match = filters.owner_matches(query, owner)
        if is_match and not definition_scopes.check_definition(db, kind, name, query.allowed):
            page.append(_owned_record(cursor, row, owner))
        last = cursor
    return DefinitionPage(with_health(db, page, now_ms))


def _owned(
    db: Database, query: ListDefinitions, statement: scheduler_rows.ListOwned, type_: int
) -> Iterator[tuple[Cursor, Owner, OwnedRow | None]]:
    """Yield each scheduler or template that a Kubernetes resource owns, with its cursor.

    `statement` lists the definitions of `type_`, ordered by their owner's kind, namespace and name.
    The scan starts at the query's cursor, and stops once it passes the requested kind or namespace.
    """
    cursor = _start_cursor(query, type_)
    while rows := statement(db, *cursor, _ROWS):
        for row in rows:
            if query.kind and row.owner_kind != query.kind:
                return
            if query.kind and query.namespace and row.owner_namespace > query.namespace:
                return
            position = (row.owner_kind, row.owner_namespace, row.owner_name, type_, row.name)
            yield position, scheduler_rows.decode_owner(row.owner), row
        if len(rows) < _ROWS:
            return
        cursor = (row.owner_kind, row.owner_namespace, row.owner_name, row.name)


def _owned_queues(
    cache: Cache, query: ListDefinitions
) -> list[tuple[Cursor, Owner, OwnedRow | None]]:
    owners = {
        (owner.kind, owner.namespace, owner.name, int(DefinitionType.QUEUE), name): owner
        for name, queue in cache.queues.items()
        if (owner := queue.controls.owner) and filters.owner_matches(query, owner)
    }
    return [
        (cursor, owners[cursor], None)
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


def _owned_record(cursor: Cursor, row: OwnedRow | None, owner: Owner) -> DefinitionRecord:
    *_, type_, name = cursor
    if row is None:
        return DefinitionRecord(DefinitionType(type_), name, owner)
    if isinstance(row, sql.OwnedTemplateRow):
        last_run = template_results.to_last_run(row)
        return DefinitionRecord(DefinitionType.TEMPLATE, name, owner, last_template_run=last_run)
    return DefinitionRecord(
        DefinitionType.SCHEDULER,
        name,
        owner,
        row.next_tick_ms or 0,
        row.last_tick or 0,
        job_rows.to_ref(row.last_job_id, row.last_job_created_ms),
        row.problem_reason or "",
        row.problem_message or "",
        bool(row.last_is_flow),
    )
