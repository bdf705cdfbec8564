"""Queries about flows."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Final

import msgspec

from anvilmq_broker.domain import filters, rejections
from anvilmq_broker.domain.commands import FlowQuery, QueryResult
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import view
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import (
    Child,
    ChildPage,
    FlowFound,
    FlowsFound,
    FlowSummary,
    FlowTree,
    GetChildren,
    GetFlow,
    GetFlows,
    ListFlows,
    RunSource,
)
from anvilmq_broker.domain.messages.jobs import JobPage
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import schema, sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import approval_queries, graph_queries, records, step_details
from anvilmq_broker.store.rows import definition_scopes, graph_rows, job_rows, run_sources

_PAGE: Final = 50
_ROWS: Final = 500
_PREVIEW_LENGTH: Final = 80


def execute(cache: Cache, db: Database, query: FlowQuery, now_ms: int) -> QueryResult:
    match query:
        case GetFlow():
            return _get(cache, db, query, now_ms)
        case GetFlows():
            return _summaries(cache, db, query, now_ms)
        case GetChildren():
            return _children(cache, db, query)
        case ListFlows():
            return _list(cache, db, query, now_ms)


def held_child(cache: Cache, db: Database, job: Job) -> Job | None:
    """Return the first child that the job is waiting for, preferring a failed child that blocks
    it.
    """
    rows = sql.blocking_child(db, job.number) or sql.held_child(db, job.number)
    return records.find_job(cache, db, JobRef(*rows[0])) if rows else None


def _get(cache: Cache, db: Database, query: GetFlow, now_ms: int) -> FlowFound | Rejection:
    """Return a job with its descendants, starting from its flow's root if the query asks for that.

    The result also counts the whole flow's jobs by state. Two cheaper forms omit those counts:
    `node_only` reads just the one job, and `subtree_only` reads just the job and its descendants.
    """
    job = records.find_job(cache, db, query.ref)
    if job is None:
        return rejections.job_not_found(query.ref)
    if job.flow is None:
        return rejections.flow_not_found(query.ref)
    root = records.find_job(cache, db, job.flow) if query.from_root else None
    # Start from the job itself if the query did not ask for the root, or if retention has deleted
    # the root.
    top = root or job
    source = RunSource()  # The run's template, parameters and time.
    if query.include_source:
        source = _run_sources(cache, db, {job.flow.number: job.queue}, query.allowed)[
            job.flow.number
        ]
    counts: dict[int, int] = {}
    if query.node_only:
        tree = _single_node(cache, db, top.number)
    elif query.subtree_only:
        tree = _subtree(cache, db, query, top.number)
    else:
        tree = _detailed_tree(cache, db, query, job.flow, top.number, now_ms)
        counts = _progress(db, [job.flow], now_ms)[job.flow].counts
    return FlowFound(
        tree,
        counts,
        source.template,
        source.parameters_json,
        source.defaults_json,
        source.template_version,
        source.run_time_ms,
        source.time_zone,
    )


def _single_node(cache: Cache, db: Database, number: int) -> FlowTree:
    """Return a tree with only this job, and its step information if it is a step of a graph."""
    (record,) = records.summaries(cache, db, [number])
    step_rows = sql.graph_step_info(db, record.number)
    if not step_rows:
        return FlowTree(record, step=None)
    _, encoded_info = step_rows[0]
    return FlowTree(record, step=graph_rows.decode_info(encoded_info))


def _detailed_tree(
    cache: Cache, db: Database, query: GetFlow, root: JobRef, top: int, now_ms: int
) -> FlowTree:
    """Return job number `top` and its descendants, with loop items, slot waits and step details.

    This reads the structure of the whole flow, which `root` identifies.
    """
    children: dict[int, list[tuple[int, str]]] = {}  # By parent, each child's number and queue.
    for child, parent, queue_id in sorted(sql.flow_edges(db, root.number)):
        children.setdefault(parent, []).append((child, cache.queue_names[queue_id]))
    infos = graph_rows.infos(db, root.number)
    steps = {number: info for number, (_, info) in infos.items()}
    tree = flow.build_tree(query, top, children, partial(records.summaries, cache, db), steps)
    if steps:
        tree = graph_queries.with_items(db, tree)
    if cache.run_slot_watches:  # If this is empty, no run is waiting for a concurrency slot.
        tree = graph_queries.with_slot_waits(cache, db, tree, query.allowed)
    return step_details.add_to(db, tree, now_ms)


def _subtree(cache: Cache, db: Database, query: GetFlow, top: int) -> FlowTree:
    """Read a job's descendants level by level, without reading the rest of its flow."""
    children: dict[int, list[tuple[int, str]]] = {}
    numbers = [top]
    level = [top]
    # `depth` includes the top job, so the last iteration reads one level more than is returned.
    # That extra level shows which of the deepest returned nodes have children.
    for _ in range(query.depth):
        for child, parent, queue_id in sorted(sql.subtree_edges(db, level)):
            children.setdefault(parent, []).append((child, cache.queue_names[queue_id]))
        level = [
            child for parent in level for child, _ in children.get(parent, ())[: query.max_children]
        ]
        if not level:
            break
        numbers += level
    steps = {
        number: graph_rows.decode_info(info) for number, info in sql.subtree_infos(db, numbers)
    }
    return flow.build_tree(query, top, children, partial(records.summaries, cache, db), steps)


def _run_sources(
    cache: Cache, db: Database, queues: Mapping[int, str], allowed: list[str] | None
) -> defaultdict[int, RunSource]:
    """Return the template, parameters and time that each run started with.

    `queues` has one queue of each flow, by the number of its root. A source is empty if the flow
    has no template. It is also empty if the caller lacks access to any queue of the flow or its
    template, because the parameters may hold data for that queue's jobs.
    """
    visible = defaultdict[int, RunSource](RunSource)
    for root, source in run_sources.load(db, list(queues)).items():
        # `allowed` is None if the caller may access all queues. The flow's queues then need no
        # check, so skip the query that lists them.
        edges = sql.flow_edges(db, root) if allowed is not None else []
        used = {queues[root], *(cache.queue_names[queue_id] for _, _, queue_id in edges)}
        if queue_scope.check_queues(sorted(used), allowed) is not None:
            continue
        if definition_scopes.check_template(db, source.template, allowed) is None:
            visible[root] = source
    return visible


class _Progress(msgspec.Struct):
    """A flow's number of nodes per reported state, and its earliest start time or 0."""

    counts: dict[int, int] = {}
    started_at_ms: int = 0


def _progress(db: Database, refs: list[JobRef], now_ms: int) -> dict[JobRef, _Progress]:
    by_flow: dict[JobRef, _Progress] = defaultdict(_Progress)
    rows = sql.flow_states(db, sorted({ref.number for ref in refs})) if refs else []
    # Most nodes of a large flow are alike, so handle each distinct one once.
    distinct = Counter(
        (row.flow_id, row.flow_created_ms, row.state, row.due_at, row.started_at) for row in rows
    )
    for (number, created_ms, stored_state, run_at, started_at), nodes in distinct.items():
        progress = by_flow[JobRef(number, created_ms)]
        state = int(view.effective_state(State(stored_state), run_at, now_ms))
        progress.counts[state] = progress.counts.get(state, 0) + nodes
        if started_at:
            progress.started_at_ms = min(started_at, progress.started_at_ms or started_at)
    return by_flow


def _summaries(cache: Cache, db: Database, query: GetFlows, now_ms: int) -> FlowsFound:
    """Return a summary of each requested flow, in order. Flows that no longer exist are left
    out.
    """
    progress = _progress(db, query.flows, now_ms)
    loaded = records.summaries(cache, db, [ref.number for ref in progress])
    loaded = graph_queries.roots_with_slot_waits(cache, db, loaded, query.allowed)
    roots = {root.number: root for root in approval_queries.with_counts(db, loaded)}
    queues = {root.number: root.queue for root in loaded} if query.include_source else {}
    sources = _run_sources(cache, db, queues, query.allowed)

    def summarize(ref: JobRef) -> FlowSummary:
        root = roots[ref.number]
        source = sources[ref.number]
        return FlowSummary(
            root,
            progress[ref].started_at_ms,
            progress[ref].counts,
            source.template,
            _previews(source.parameters_json),
            _previews(source.defaults_json),
            source.template_version,
            source.run_time_ms,
            source.time_zone,
        )

    return FlowsFound(
        [summarize(ref) for ref in query.flows if ref in progress and ref.number in roots]
    )


def _previews(object_json: str) -> dict[str, str]:
    values = msgspec.json.decode(object_json or "{}", type=dict[str, msgspec.Raw])
    return {name: _preview(value) for name, value in values.items()}


def _preview(value: msgspec.Raw) -> str:
    text = " ".join(bytes(value)[: 8 * _PREVIEW_LENGTH].decode(errors="ignore").splitlines())
    return text if len(text) <= _PREVIEW_LENGTH else f"{text[:_PREVIEW_LENGTH]}…"


def _children(cache: Cache, db: Database, query: GetChildren) -> ChildPage | Rejection:
    parent = records.find_job(cache, db, query.ref)
    if parent is None:
        return rejections.job_not_found(query.ref)
    return flow.fill_page(_each_child(cache, db, query), query.limit)


def _each_child(cache: Cache, db: Database, query: GetChildren) -> Iterator[Child]:
    after = query.after
    while rows := sql.children_page(db, query.ref.number, after, _PAGE):
        for row in rows:
            yield Child(
                key=row.key,
                ref=JobRef(row.id, row.created_ms),
                queue=cache.queue_names[row.queue_id],
                name=row.name,
                state=State(row.state),
                value=row.data or b"",
                value_content_type=row.content_type or "",
                finish_reason=row.finish_reason or 0,
                finish_message=row.finish_message or "",
                error=job_rows.to_error(row),
                custom_id=row.custom_id or "",
            )
        if len(rows) < _PAGE:
            return
        after = rows[-1].id


class _Root(msgspec.Struct):
    """The fields of a root job that list filters need."""

    queue: str
    state: State
    run_at_ms: int


def _list(cache: Cache, db: Database, query: ListFlows, now_ms: int) -> JobPage:
    """Return one page of the roots of matching flows, with their waits for slots and their approval
    counts.
    """
    numbers, cursor = _select_roots(cache, db, query, now_ms)
    roots = graph_queries.roots_with_slot_waits(
        cache, db, records.summaries(cache, db, numbers), query.allowed
    )
    return JobPage(approval_queries.with_counts(db, roots), cursor)


def _select_roots(
    cache: Cache, db: Database, query: ListFlows, now_ms: int
) -> tuple[list[int], int | None]:
    """Return the job numbers of one page of matching flows' roots, and the next page's cursor.

    The cursor is None on the last page. A page also ends after MAX_SCANNED_ROWS rows.
    """
    page: list[int] = []
    last_scanned = query.after
    rows = _roots(db, query)
    for scanned, row in enumerate(rows):
        if scanned == filters.MAX_SCANNED_ROWS:
            return page, last_scanned
        root = _Root(cache.queue_names[row.queue_id], State(row.state), row.due_at)
        is_too_old = row.created_ms <= query.created_after_ms
        is_too_new = bool(query.created_before_ms) and row.created_ms >= query.created_before_ms
        is_in_range = not is_too_old and not is_too_new
        if is_in_range and filters.flow_matches(query, root, row.template, now_ms):
            if len(page) == query.limit:
                return page, page[-1]
            page.append(row.root_id)
        last_scanned = row.root_id
    return page, None


def _roots(db: Database, query: ListFlows) -> Iterator[sql.FlowRootRow]:
    before = schema.MAX_JOB_NUMBER if query.after is None else query.after
    if query.awaiting_approval:
        yield from approval_queries.waiting_roots(db, before)
        return
    while rows := (
        sql.newest_flows_of_template(db, before, _ROWS, query.template)
        if query.template
        else sql.newest_flows(db, before, _ROWS)
    ):
        yield from rows
        if len(rows) < _ROWS:
            return
        before = rows[-1].root_id
