"""Buffers the rows of new jobs and writes them with a few bulk statements.

A plain job has default options. Plain jobs are grouped by kind, meaning queue, name and priority, so that shared values
are bound only once.
"""

from __future__ import annotations

from typing import Final

from anvilmq_broker.domain import events
from anvilmq_broker.domain.jobs import policies
from anvilmq_broker.domain.jobs.job import FlowPosition, Job
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import schema
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.transaction import Transaction

BYTES_PER_JOB: Final = 700
"""Estimated WAL bytes for a job's rows and index entries, excluding its payload."""
_SMALL_KIND: Final = 12
"""Jobs of one kind share a queue, name and priority. Kinds with at most this many jobs are inserted together."""
_WAITING: Final = int(State.WAITING)
_WAITING_CHILDREN: Final = int(State.WAITING_CHILDREN)
_ACTIVE: Final = int(State.ACTIVE)
_RECEIPT_TTL_MS: Final = policies.DEFAULT.receipt_ttl_ms
_LEVEL_BITS: Final = 32
_CHILDREN_BITS: Final = 40
"""Bit offsets within the packed value of `insert_nodes_of_a_kind`. A flow has at most 100 levels."""
_LENGTH_BITS: Final = 26
"""Bits that hold the payload length in the packed value of `insert_bodies`."""


class Kind:
    """Plain jobs that share a queue, name and priority.

    `started` maps each lease token to "<job number> <worker ID>", and `grouped` maps job numbers to
    "<order key> <group ID>". The event lists have the layout of `events.Run.jobs`.
    """

    __slots__ = ("added_events", "grouped", "name", "priority", "queue", "started", "started_events", "waiting")

    def __init__(self, queue: Queue, name: str, priority: int) -> None:
        self.queue, self.name, self.priority = queue, name, priority
        self.waiting: list[int] = []
        self.grouped: dict[int, str] = {}
        self.started: dict[str, str] = {}
        self.added_events: list[int] = []
        self.started_events: dict[str, list[int]] = {}

    @property
    def size(self) -> int:
        return len(self.waiting) + len(self.grouped) + len(self.started)


class NodeKind:
    """Unstarted flow jobs that have default options and share a queue, name and priority."""

    __slots__ = ("name", "nodes", "priority", "queue")

    def __init__(self, queue: Queue, name: str, priority: int) -> None:
        self.queue, self.name, self.priority = queue, name, priority
        self.nodes: list[tuple[int, FlowPosition]] = []


class Bodies:
    """Payloads with the same content type. `spans` maps each job number to a packed 1-based offset and length."""

    __slots__ = ("pieces", "spans", "start")

    def __init__(self) -> None:
        self.spans: dict[int, int] = {}
        self.pieces: list[bytes] = []
        self.start = 1

    def put(self, number: int, data: bytes) -> None:
        size = len(data)
        self.spans[number] = self.start << _LENGTH_BITS | size
        self.start += size
        self.pieces.append(data)


class Inserts:
    """The buffered rows and events of new jobs."""

    def __init__(self, tx: Transaction) -> None:
        self._tx = tx
        self._kinds: dict[tuple[str, str, int], Kind] = {}
        self._bodies: dict[str, Bodies] = {}
        self._waiting: list[Row] = []
        self._grouped: list[Row] = []
        self._runs: list[Row] = []
        self._full: list[Row] = []
        self._full_bodies: list[Row] = []
        self._plain_nodes: list[Row] = []
        self._node_kinds: dict[tuple[str, str, int], NodeKind] = {}
        self._nodes: list[Row] = []
        self._edges: dict[int, dict[int, str]] = {}
        self._flows: list[Row] = []

    def kind(self, queue: Queue, name: str, priority: int) -> Kind:
        """Return the buffer for jobs with default options and this queue, name and priority."""
        buffer = self._kinds.get((queue.name, name, priority))
        if buffer is None:
            buffer = self._kinds[queue.name, name, priority] = Kind(queue, name, priority)
        return buffer

    def bodies(self, content_type: str) -> Bodies:
        """Return the buffer for payloads of this content type."""
        buffer = self._bodies.get(content_type)
        if buffer is None:
            buffer = self._bodies[content_type] = Bodies()
        return buffer

    def open_jobs(self, queue: Queue) -> int:
        """Return the number of buffered jobs that the queue's counts do not include yet."""
        nodes = sum(len(kind.nodes) for kind in self._node_kinds.values() if kind.queue.id == queue.id)
        return nodes + sum(kind.size for kind in self._kinds.values() if kind.queue.id == queue.id)

    def put(self, job: Job, new: NewJob, queue: Queue) -> None:
        """Buffer a job with any options. The caller records its events and updates the counts."""
        if job.flow is not None:
            self._put_node(job, queue)
        elif not job_rows.is_plain(job) or (job.group_id and job.origin is not None):
            self._full.append(job_rows.full_row(job, queue.id))
        elif job.group_id:
            self._grouped.append(job_rows.grouped_row(job, queue.id))
        elif job.origin is not None:
            self._runs.append((*job_rows.plain_row(job, queue.id), *job_rows.origin_columns(job)))
        else:
            self._waiting.append(job_rows.plain_row(job, queue.id))
        if new.key or new.headers or new.labels or job.policy.backoff is not policies.DEFAULT.backoff:
            self._full_bodies.append(job_rows.full_body(job, new))
            self._tx.staged.bytes += len(new.data)
        else:
            self.bodies(new.content_type).put(job.number, new.data)
        self._tx.staged.bytes += BYTES_PER_JOB

    def put_edge(self, parent: int, child: int, key: str, policy: int) -> None:
        """Buffer the edge from a new job to its parent."""
        self._edges.setdefault(int(policy), {})[child] = f"{parent} {key}"

    def node_kind(self, queue: Queue, name: str, priority: int) -> NodeKind:
        """Return the buffer for flow jobs with default options and this queue, name and priority."""
        buffer = self._node_kinds.get((queue.name, name, priority))
        if buffer is None:
            buffer = self._node_kinds[queue.name, name, priority] = NodeKind(queue, name, priority)
        return buffer

    def put_started_node(
        self, number: int, new: NewJob, queue: Queue, position: FlowPosition, token: str, worker_id: str
    ) -> None:
        """Buffer a flow job that has default options and starts immediately, and record its events and count."""
        log, event_fields = self._tx.log, (number, self._tx.now_ms)
        log.add_run(events.Kind.ADDED, queue.name, new.name, State.WAITING, 0, [*event_fields, 0])
        log.add_run(
            events.Kind.STARTED, queue.name, new.name, State.ACTIVE, State.WAITING, [*event_fields, 1], worker_id
        )
        self._plain_nodes.append(
            _plain_node((number, queue.id, new.name, _ACTIVE, new.priority), position, token, worker_id)
        )
        self._tx.count(queue.id, _ACTIVE, 1)
        self.bodies(new.content_type).put(number, new.data)
        self._tx.staged.bytes += BYTES_PER_JOB

    def put_flow(self, root: int, template: str) -> None:
        self._flows.append((root, template or None))

    def _put_node(self, job: Job, queue: Queue) -> None:
        if job_rows.is_plain_node(job):
            self._plain_nodes.append(job_rows.plain_node_row(job, queue.id))
        else:
            self._nodes.append(job_rows.node_row(job, queue.id))

    def flush(self) -> None:
        """Write all buffered rows."""
        db, now = self._tx.db, self._tx.now_ms
        for kind in self._kinds.values():
            self._record_events(kind)
        self._flush_kinds()
        if self._waiting:
            db.run_rows("insert_waiting_jobs", self._waiting, now)
        if self._grouped:
            db.run_rows("insert_grouped_jobs", self._grouped, now)
            self._grouped.clear()
        if self._runs:
            db.run_rows("insert_runs", self._runs, now)
        if self._full:
            db.run_rows("insert_jobs", self._full, now)
        if self._flows or self._edges:
            self._flush_nodes()
        for content_type, bodies in self._bodies.items():
            if not bodies.spans:
                continue
            self._tx.staged.bytes += bodies.start
            # substr() returns NULL for an empty blob, so always bind at least one byte.
            data = b"".join(bodies.pieces) or b"\0"
            db.run_pairs("insert_bodies", bodies.spans, content_type or None, data)
        if self._full_bodies:
            db.run_rows("insert_full_bodies", self._full_bodies)
        for written in (self._kinds, self._bodies, self._waiting, self._runs, self._full, self._full_bodies):
            written.clear()

    def _flush_nodes(self) -> None:
        db, now = self._tx.db, self._tx.now_ms
        for kind in self._node_kinds.values():
            if kind.nodes:
                self._flush_node_kind(kind)
        for statement, rows in (("insert_plain_nodes", self._plain_nodes), ("insert_nodes", self._nodes)):
            if rows:
                db.run_rows(statement, rows, now)
        for policy, edges in self._edges.items():
            db.run_pairs("insert_edges", edges, policy)
        if self._flows:
            db.run_rows("insert_flows", self._flows)
        for written in (self._plain_nodes, self._nodes, self._edges, self._flows):
            written.clear()

    def _flush_node_kind(self, kind: NodeKind) -> None:
        tx, now, queue, nodes = self._tx, self._tx.now_ms, kind.queue, kind.nodes
        leaves = [number for number, position in nodes if not position.children]
        parents = [number for number, position in nodes if position.children]
        for state, numbers in ((State.WAITING, leaves), (State.WAITING_CHILDREN, parents)):
            if numbers:
                event_fields = [field for number in numbers for field in (number, now, 0)]
                tx.log.add_run(events.Kind.ADDED, queue.name, kind.name, state, 0, event_fields)
                tx.count(queue.id, state, len(numbers))
        tx.staged.bytes += BYTES_PER_JOB * len(nodes)
        # The bulk insert assumes that the flow is being created now, so it cannot add nodes to an older flow.
        if len(nodes) > _SMALL_KIND and all(position.flow.created_ms == now for _, position in nodes):
            packed = {
                number: number - node.flow.number | node.level << _LEVEL_BITS | node.children << _CHILDREN_BITS
                for number, node in nodes
            }
            tx.db.run_pairs("insert_nodes_of_a_kind", packed, now, queue.id, kind.name, kind.priority)
        else:
            self._plain_nodes += [
                _plain_node(
                    (number, queue.id, kind.name, _WAITING_CHILDREN if node.children else _WAITING, kind.priority), node
                )
                for number, node in nodes
            ]
        kind.nodes = []

    def _record_events(self, kind: Kind) -> None:
        tx, log, queue, name = self._tx, self._tx.log, kind.queue, kind.name
        log.add_run(events.Kind.ADDED, queue.name, name, State.WAITING, 0, kind.added_events)
        for worker_id, event_fields in kind.started_events.items():
            log.add_run(events.Kind.STARTED, queue.name, name, State.ACTIVE, State.WAITING, event_fields, worker_id)
        tx.count(queue.id, State.WAITING, len(kind.waiting) + len(kind.grouped))
        tx.count(queue.id, State.ACTIVE, len(kind.started))
        tx.staged.bytes += BYTES_PER_JOB * kind.size

    def _flush_kinds(self) -> None:
        db, now, only_one = self._tx.db, self._tx.now_ms, len(self._kinds) == 1
        started: list[Row] = []
        for kind in self._kinds.values():
            columns = (kind.queue.id, kind.name, kind.priority)
            if kind.waiting and (only_one or len(kind.waiting) > _SMALL_KIND):
                db.run_each("insert_waiting_jobs_of_a_kind", kind.waiting, now, *columns)
            else:
                self._waiting += [
                    (number, kind.queue.id, kind.name, _WAITING, kind.priority, now, now, number)
                    for number in kind.waiting
                ]
            if kind.grouped and (only_one or len(kind.grouped) > _SMALL_KIND):
                db.run_pairs("insert_grouped_jobs_of_a_kind", kind.grouped, now, *columns)
            else:
                for job_number, packed in kind.grouped.items():
                    order_key, _, group_id = packed.partition(" ")
                    self._grouped.append(
                        (job_number, kind.queue.id, kind.name, _WAITING, kind.priority, now, group_id, int(order_key))
                    )
            if kind.started and (only_one or len(kind.started) > _SMALL_KIND):
                db.run_pairs("insert_started_jobs_of_a_kind", kind.started, now, *columns)
            else:
                for token, packed in kind.started.items():
                    number, _, worker_id = packed.partition(" ")
                    started.append((int(number), *columns, token, worker_id))
        if started:
            db.run_rows("insert_started_jobs", started, now)


def _plain_node(columns: Row, position: FlowPosition, token: str | None = None, worker_id: str | None = None) -> Row:
    """Build a row for `insert_plain_nodes`. `columns` holds the number, queue ID, name, state and priority."""
    flow = position.flow
    return (
        *columns, schema.NODE, flow.number, flow.created_ms, position.level, position.children, _RECEIPT_TTL_MS, token, worker_id,
    )  # fmt: skip
