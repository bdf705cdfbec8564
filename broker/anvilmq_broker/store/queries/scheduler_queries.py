"""Queries about recurring definitions in the libSQL store: keyset pages, every walk bounded."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from operator import itemgetter
from typing import Final

from anvilmq_broker.domain import commands, filters, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import template
from anvilmq_broker.domain.jobs import view
from anvilmq_broker.domain.schedules import definitions
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import schema
from anvilmq_broker.store.db.protocol import Database, Row
from anvilmq_broker.store.rows import scheduler_rows

PAGE_BYTES: Final = 3 << 20
"""Data or parameters of one page; one larger definition goes alone."""
_ROWS: Final = 500

Place = tuple[str, str, str, int, str]
"""Owner's kind, namespace, name; definition's type and name."""


def get_scheduler(db: Database, query: commands.GetScheduler, now_ms: int) -> commands.SchedulerFound | Rejection:
    """Answer GetScheduler."""
    stored = scheduler_rows.find(db, query.name)
    if stored is None:
        return rejections.scheduler_not_found(query.name)
    return commands.SchedulerFound(definitions.record(stored.it, last_state(db, stored.it, now_ms)))


def last_state(db: Database, it: Scheduler, now_ms: int) -> int:
    """Reported state of the definition's last run, 0 when there is none or it is gone."""
    found = db.run("job_state", it.last_run.number, it.last_run.created_ms) if it.last_run else []
    if not found:
        return 0
    ((state, run_at),) = found
    return int(view.effective_state(State(state), run_at, now_ms))


def list_schedulers(db: Database, query: commands.ListSchedulers, now_ms: int) -> commands.SchedulerPage:
    """Answer ListSchedulers."""
    page: list[commands.SchedulerRecord] = []
    last, size = query.after, 0
    for looked, (name, queue, of) in enumerate(_names(db, query)):
        if looked == filters.MAX_SCANNED_ROWS:
            return commands.SchedulerPage(page, last)
        if filters.definition_matches(query, name, queue or "", of or ""):
            stored = scheduler_rows.find(db, name)
            assert stored is not None
            size += definitions.listed_size(stored.it.spec)
            if page and (len(page) == query.limit or size > PAGE_BYTES):
                return commands.SchedulerPage(page, last)
            page.append(definitions.record(stored.it, last_state(db, stored.it, now_ms)))
        last = name
    return commands.SchedulerPage(page)


def _names(db: Database, query: commands.ListSchedulers) -> Iterator[Row]:
    after, below = query.after, query.name_prefix + schema.MAX_TEXT
    while found := db.run("list_scheduler_names", after, query.name_prefix, below, _ROWS):
        yield from found
        if len(found) < _ROWS:
            return
        after, *_ = found[-1]


def list_definitions(db: Database, query: commands.ListDefinitions) -> commands.DefinitionPage:
    """Answer ListDefinitions."""
    page: list[commands.DefinitionRecord] = []
    last: Place = ("", "", "", 0, "")
    found = heapq.merge(
        _owned(db, query, "list_owned", definitions.SCHEDULER_TYPE),
        _owned(db, query, "list_owned_templates", template.TEMPLATE_TYPE),
        key=itemgetter(0),
    )
    for looked, (place, (packed_owner, *row)) in enumerate(found):
        if len(page) == query.limit or looked == filters.MAX_SCANNED_ROWS:
            return commands.DefinitionPage(page, last)
        owner = scheduler_rows.decode_owner(packed_owner)
        if filters.owner_matches(query, owner):
            page.append(_owned_record(place, row, owner))
        last = place
    return commands.DefinitionPage(page)


def _owned(db: Database, query: commands.ListDefinitions, name: str, type_: int) -> Iterator[tuple[Place, Row]]:
    """Definitions of one type with an owner from the place of the page on; with a kind, and with a namespace of it,
    those alone."""
    place = _place_of(query, type_)
    while found := db.run(name, *place, _ROWS):
        for kind, namespace, owner_name, definition, *details in found:
            if query.kind and (kind != query.kind or (query.namespace and namespace > query.namespace)):
                return
            yield (kind, namespace, owner_name, type_, definition), tuple(details)
        if len(found) < _ROWS:
            return
        place = (kind, namespace, owner_name, definition)


def _place_of(query: commands.ListDefinitions, type_: int) -> tuple[str, str, str, str]:
    first = (query.kind, query.namespace if query.kind else "", "", "")
    if query.after is None:
        return first
    kind, namespace, owner, after_type, name = query.after
    if after_type != type_:
        # Behind all that this owner has of the type, or before it.
        name = schema.MAX_TEXT if after_type > type_ else ""
    return max(first, (kind, namespace, owner, name))


def _owned_record(place: Place, row: Sequence[Any], owner: commands.Owner) -> commands.DefinitionRecord:
    *_, type_, name = place
    if type_ == template.TEMPLATE_TYPE:
        return commands.DefinitionRecord(template.TEMPLATE_TYPE, name, owner)
    next_tick, last_tick, run, run_created_ms, reason, message, is_flow = row
    return commands.DefinitionRecord(
        definitions.SCHEDULER_TYPE,
        name,
        owner,
        next_tick or 0,
        last_tick or 0,
        None if run is None else commands.JobRef(run, run_created_ms),
        reason or "",
        message or "",
        bool(is_flow),
    )
