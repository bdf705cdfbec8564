"""Finds waiting approvals through their own index, so that other jobs and flows cost nothing."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import cache as cache_results
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import filters, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.approvals import Approval, ApprovalPage, ListApprovals, StepData
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.graphs import RunIf
from anvilmq_broker.domain.messages.jobs import JobRecord
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import graph_queries, records
from anvilmq_broker.store.rows import approval_rows, graph_rows
from anvilmq_broker.store.schema import MAX_JOB_NUMBER

MAX_STEPS: Final = 20
"""Maximum number of dependencies, and of dependents, that an approval shows."""
MAX_DATA_BYTES: Final = 64 << 10
_PAGE_BYTES: Final = 1 << 20
_MAX_WITH_DATA: Final = 50
_ROWS: Final = 200

Position = tuple[int, int]
"""The numbers of a flow and of its step."""


def list_approvals(cache: Cache, db: Database, query: ListApprovals) -> ApprovalPage | Rejection:
    """Return a page of approvals. With their data, a page ends after about 1 MiB."""
    first, last = (0, 0), (MAX_JOB_NUMBER, 0)
    if query.ref is not None:
        if (job := records.find_job(cache, db, query.ref)) is None or job.flow is None:
            return rejections.flow_not_found(query.ref)
        first = (job.flow.number, job.number)
        last = (job.flow.number, MAX_JOB_NUMBER if job.level == 1 else job.number + 1)
    positions, cursor = _select(cache, db, query, first, query.after or last)
    jobs = _with_ancestors(cache, db, {number for position in positions for number in position})
    items = cache_results(lambda loop: graph_rows.items(db, [loop])[loop])
    approvals, size = list[Approval](), 0
    for index, (flow, step) in enumerate(positions):
        if size > _PAGE_BYTES:
            return ApprovalPage(approvals, positions[index - 1])
        # A graph that a handler called can outlive the root, or belong to another queue.
        if (root := jobs.get(flow)) is None or not queue_scope.allowed(root.queue, query.allowed):
            node = jobs[step].node
            assert node is not None
            root = replace(
                jobs[step], number=flow, created_ms=node.flow.created_ms, name="flow", labels={}
            )
        approval = Approval(jobs[step], root, *_locate(jobs, step, items))
        approvals.append(
            _with_data(cache, db, approval, query.allowed) if query.include_data else approval
        )
        size += sum(
            len(other.data or b"") for other in (*approvals[-1].inputs, *approvals[-1].next_steps)
        )
    return ApprovalPage(approvals, cursor)


def waiting_roots(db: Database, before: int) -> Iterator[sql.FlowRootRow]:
    """Yield the root of each flow that has a waiting approval, newest first."""
    while rows := sql.waiting_approvals(db, before, 0, 0, 0, _ROWS):
        flows = {flow for flow, _, _, info in rows if approval_rows.is_approval(info)}
        roots = sql.flow_roots(db, sorted(flows)) if flows else []
        yield from sorted(roots, key=lambda root: root.root_id, reverse=True)
        before, *_ = rows[-1]


def count_by_queue(cache: Cache, db: Database, limit: int) -> Counter[str]:
    """Count the newest waiting approvals, up to `limit` in total."""
    rows = sql.waiting_approvals(db, MAX_JOB_NUMBER, 0, 0, 0, limit)
    return Counter(
        cache.queue_names[queue_id]
        for _, _, queue_id, info in rows
        if approval_rows.is_approval(info)
    )


def with_counts(db: Database, roots: list[JobRecord]) -> list[JobRecord]:
    """Return the roots of flows, each with its number of waiting approvals."""
    graphs = [root.number for root in roots if not root.finished_at_ms]
    rows = sql.flow_approvals(db, graphs) if graphs else []
    counts = Counter(flow for flow, info in rows if approval_rows.is_approval(info))
    return [
        replace(root, waiting_approvals=counts[root.number]) if root.number in counts else root
        for root in roots
    ]


def _select(
    cache: Cache, db: Database, query: ListApprovals, first: Position, position: Position
) -> tuple[list[Position], Position | None]:
    """Return the approvals from just below `position` down to `first`, and the cursor."""
    limit = min(query.limit, _MAX_WITH_DATA) if query.include_data else query.limit
    page = list[Position]()
    for _ in range(filters.MAX_SCANNED_ROWS // _ROWS):
        rows = sql.waiting_approvals(db, *position, *first, _ROWS)
        for flow, step, queue_id, info in rows:
            queue, position = cache.queue_names[queue_id], (flow, step)
            if (
                query.queue in ("", queue)
                and queue_scope.allowed(queue, query.allowed)
                and approval_rows.is_approval(info)
            ):
                if len(page) == limit:
                    return page, page[-1]
                page.append(position)
        if len(rows) < _ROWS:
            return page, None
    return page, position


def _with_ancestors(cache: Cache, db: Database, numbers: set[int]) -> dict[int, JobRecord]:
    jobs: dict[int, JobRecord] = {}
    while numbers:
        level = records.summaries(cache, db, sorted(numbers))
        jobs |= {job.number: job for job in level}
        parents = {parent.number for job in level if job.node for parent in job.node.parents}
        numbers = parents - jobs.keys()
    return jobs


def _locate(
    jobs: dict[int, JobRecord], number: int, items: Callable[[int], Sequence[msgspec.Raw]]
) -> tuple[str, str]:
    """Return the path of a step, and the start of the innermost item on that path."""
    keys, item = list[str](), b""
    while (node := jobs[number].node) and node.parents:
        keys.append(node.key)
        number = node.parents[0].number
        may_be_item = jobs[number].is_control_node and node.key.isdecimal() and len(keys) > 1
        if not item and may_be_item and int(node.key) < len(items(number)):
            item = bytes(items(number)[int(node.key)])[: graph_queries.ITEM_BYTES]
    return ".".join(reversed(keys)), item.decode(errors="ignore")


def _with_data(
    cache: Cache, db: Database, approval: Approval, allowed: list[str] | None
) -> Approval:
    def convert(row: sql.StepDataRow) -> StepData:
        is_shown = (
            queue_scope.allowed(cache.queue_names[row.queue_id], allowed)
            and (row.size or 0) <= MAX_DATA_BYTES
        )
        shown = (row.data or b"") if is_shown else None
        return StepData(
            row.name,
            JobRef(row.id, row.created_ms),
            State(row.state),
            shown,
            row.content_type or "",
        )

    inputs = sql.approval_inputs(db, approval.step.number, MAX_DATA_BYTES, MAX_STEPS + 1)
    dependents = sql.approval_dependents(db, approval.step.number, MAX_DATA_BYTES, MAX_STEPS + 1)
    # A step that runs only after a failure is not one that the approver lets through.
    following = [
        row for row in dependents if graph_rows.decode_info(row.info).run_if is not RunIf.FAILED
    ]
    return replace(
        approval,
        inputs=[convert(row) for row in inputs[:MAX_STEPS]],
        next_steps=[convert(row) for row in sorted(following, key=lambda row: row.id)[:MAX_STEPS]],
        truncated=max(len(inputs), len(dependents)) > MAX_STEPS,
    )
