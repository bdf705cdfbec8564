"""Queries about flows in the libSQL store: bounded trees and keyset pages."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from anvilmq_broker.domain import commands, filters, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import job, view
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.libsql import records, rows
from anvilmq_broker.store.libsql.driver import Row
from anvilmq_broker.store.libsql.sql import Sql

if TYPE_CHECKING:
    from anvilmq_broker.store.libsql.store import LibsqlStore

_PAGE: Final = 100
_ROWS: Final = 500
_LAST: Final = (1 << 53) - 1


def answer(store: LibsqlStore, sql: Sql, query: commands.FlowQuery, now_ms: int) -> commands.Answer:
    """Answer one query."""
    match query:
        case commands.GetFlow():
            return _get(store, sql, query, now_ms)
        case commands.GetFlows():
            found = [it for ref in query.flows if (it := _summary(store, sql, ref, now_ms)) is not None]
            return commands.FlowsFound(found)
        case commands.GetChildren():
            return _children(store, sql, query)
        case commands.ListFlows():
            return _list(store, sql, query, now_ms)


def held_child(store: LibsqlStore, sql: Sql, it: job.Job) -> job.Job | None:
    """The first of the children that the job waits for; of those that have ended and block it, if there are any."""
    found = sql.run("held_ended_child", it.number) or sql.run("held_child", it.number)
    return records.find_job(store, sql, commands.JobRef(*found[0])) if found else None


def _get(store: LibsqlStore, sql: Sql, query: commands.GetFlow, now_ms: int) -> commands.FlowFound | Rejection:
    found = records.find_job(store, sql, query.ref)
    if found is None:
        return rejections.job_not_found(query.ref)
    if found.flow is None:
        return rejections.flow_not_found(query.ref)
    root = records.find_job(store, sql, found.flow) if query.from_root else None
    tree = flow.Tree(query, partial(_record, store, sql), partial(_numbers, sql))
    return commands.FlowFound(tree.build((root or found).number), _counts(sql, found.flow, now_ms)[0])


def _record(store: LibsqlStore, sql: Sql, number: int) -> commands.JobRecord:
    row = sql.run_each("get_jobs", [number])[0]
    found = rows.to_job(row, store.queue_names[row[2]])
    return view.record(found, view.Body(labels=records.labels_of(sql, found)), records.node_of(sql, found))


def _numbers(sql: Sql, number: int) -> list[int]:
    return [row[0] for row in sql.run("children_of", number)]


def _counts(sql: Sql, ref: commands.JobRef, now_ms: int) -> tuple[dict[int, int], int]:
    """Nodes by reported state; the first start of any of them, 0 = none."""
    found = [row[1:] for row in sql.run("flow_states", ref.number) if row[0] == ref.created_ms]
    counts = Counter(int(view.effective_state(State(state), run_at, now_ms)) for state, run_at, _ in found)
    return dict(counts), min((row[2] for row in found if row[2]), default=0)


def _summary(store: LibsqlStore, sql: Sql, ref: commands.JobRef, now_ms: int) -> commands.FlowSummary | None:
    root = records.find_job(store, sql, ref)
    if root is None or root.flow != ref:
        return None
    counts, started = _counts(sql, ref, now_ms)
    return commands.FlowSummary(_record(store, sql, ref.number), started, counts)


def _children(store: LibsqlStore, sql: Sql, query: commands.GetChildren) -> commands.ChildPage | Rejection:
    found = records.find_job(store, sql, query.ref)
    if found is None:
        return rejections.job_not_found(query.ref)
    return flow.fill_page(_each_child(store, sql, query), query.limit)


def _each_child(store: LibsqlStore, sql: Sql, query: commands.GetChildren) -> Iterator[commands.Child]:
    after = query.after
    while found := sql.run("children_page", query.ref.number, after, _PAGE):
        for key, number, created_ms in found:
            it = records.find_job(store, sql, commands.JobRef(number, created_ms))
            assert it is not None
            attempts = records.attempts_of(sql, it) if it.state in (State.FAILED, State.CANCELLED) else []
            yield view.child(key, it, records.body_of(sql, it), attempts)
        if len(found) < _PAGE:
            return
        after = found[-1][1]


class _Root(msgspec.Struct):
    """As much of a root as filters look at."""

    queue: str
    state: State
    run_at_ms: int


def _list(store: LibsqlStore, sql: Sql, query: commands.ListFlows, now_ms: int) -> commands.JobPage:
    page: list[commands.JobRecord] = []
    last = query.after
    for looked, (number, queue_id, state, run_at, template) in enumerate(_roots(sql, query)):
        if looked == filters.MAX_SCANNED_ROWS:
            return commands.JobPage(page, last)
        root = _Root(store.queue_names[queue_id], State(state), run_at)
        if filters.flow_matches(query, root, template, now_ms):
            if len(page) == query.limit:
                return commands.JobPage(page, page[-1].number)
            page.append(_record(store, sql, number))
        last = number
    return commands.JobPage(page, None)


def _roots(sql: Sql, query: commands.ListFlows) -> Iterator[Row]:
    before = _LAST if query.after is None else query.after
    while found := sql.run("newest_flows", before, _ROWS):
        yield from found
        if len(found) < _ROWS:
            return
        before = found[-1][0]
