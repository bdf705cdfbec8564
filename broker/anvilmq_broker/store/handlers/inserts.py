"""What a run of adds writes: gathered job by job, then written in few wide statements. Hot file: terse on purpose.

Plain jobs, which take every default, are told apart by kind (queue, name, priority): of each of them only what differs
from the others of its kind travels to the database.
"""

from __future__ import annotations

from typing import Final

from anvilmq_broker.domain import commands, events
from anvilmq_broker.domain.jobs import job, policies
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import schema
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.transaction import Transaction

BYTES_PER_JOB: Final = 700
"""What a job's rows and places in indexes add to the log, beside its payload."""
_FEW: Final = 12
"""Jobs of a kind that are not worth a statement of their own, when there is more than one kind."""
_WAITING: Final = int(State.WAITING)
_WAITING_CHILDREN: Final = int(State.WAITING_CHILDREN)
_ACTIVE: Final = int(State.ACTIVE)
_RECEIPT_TTL_MS: Final = policies.DEFAULT.receipt_ttl_ms
_LEVEL_BITS: Final = 32
_CHILDREN_BITS: Final = 40
"""Where they begin in the number that `insert_nodes_of_a_kind` takes; a flow has at most 100 levels."""
_PLACE_BITS: Final = 26
"""Of a payload's length, in the number that tells its place; the statement `insert_bodies` knows it too."""


class Kind:
    """Plain jobs of one queue, name and priority. started: "number worker" by token. *_events: as in events.Run."""

    __slots__ = ("added_events", "name", "priority", "queue", "started", "started_events", "waiting")

    def __init__(self, queue: Queue, name: str, priority: int) -> None:
        self.queue, self.name, self.priority = queue, name, priority
        self.waiting: list[int] = []
        self.started: dict[str, str] = {}
        self.added_events: list[int] = []
        self.started_events: dict[str, list[int]] = {}


class NodeKind:
    """Plain nodes of flows, of one queue, name and priority, that are not started. nodes: by number, and their places."""

    __slots__ = ("name", "nodes", "priority", "queue")

    def __init__(self, queue: Queue, name: str, priority: int) -> None:
        self.queue, self.name, self.priority = queue, name, priority
        self.nodes: list[tuple[int, job.FlowPosition]] = []


class Bodies:
    """Plain payloads of one content type. places: by job, where its piece starts (from 1) and how long it is."""

    __slots__ = ("pieces", "places", "start")

    def __init__(self) -> None:
        self.places: dict[int, int] = {}
        self.pieces: list[bytes] = []
        self.start = 1

    def put(self, number: int, data: bytes) -> None:
        """The payload of a job."""
        size = len(data)
        self.places[number] = self.start << _PLACE_BITS | size
        self.start += size
        self.pieces.append(data)


class Inserts:
    """The rows of a run of adds, and the events that tell of them."""

    def __init__(self, tx: Transaction) -> None:
        self._tx = tx
        self._kinds: dict[tuple[str, str, int], Kind] = {}
        self._bodies: dict[str, Bodies] = {}
        self._waiting: list[Row] = []
        self._runs: list[Row] = []
        self._full: list[Row] = []
        self._full_bodies: list[Row] = []
        self._plain_nodes: list[Row] = []
        self._node_kinds: dict[tuple[str, str, int], NodeKind] = {}
        self._nodes: list[Row] = []
        self._edges: dict[int, dict[int, str]] = {}
        self._flows: list[Row] = []

    def kind(self, queue: Queue, name: str, priority: int) -> Kind:
        """Where plain jobs of that kind are put."""
        found = self._kinds.get((queue.name, name, priority))
        if found is None:
            found = self._kinds[queue.name, name, priority] = Kind(queue, name, priority)
        return found

    def bodies(self, content_type: str) -> Bodies:
        """Where plain payloads of that type are put."""
        found = self._bodies.get(content_type)
        if found is None:
            found = self._bodies[content_type] = Bodies()
        return found

    def open_jobs(self, queue: Queue) -> int:
        """Plain jobs of the queue in here, which are not counted yet."""
        nodes = sum(len(kind.nodes) for kind in self._node_kinds.values() if kind.queue.id == queue.id)
        return nodes + sum(
            len(kind.waiting) + len(kind.started) for kind in self._kinds.values() if kind.queue.id == queue.id
        )

    def put(self, made: job.Job, new: commands.NewJob, queue: Queue) -> None:
        """Any job; its events and its count are the caller's."""
        if made.flow is not None:
            self._put_node(made, queue)
        elif not job_rows.is_plain(made):
            self._full.append(job_rows.full_row(made, queue.id))
        elif made.origin is not None:
            self._runs.append((*job_rows.plain_row(made, queue.id), *job_rows.origin_columns(made)))
        else:
            self._waiting.append(job_rows.plain_row(made, queue.id))
        if new.key or new.headers or new.labels or made.policy.backoff is not policies.DEFAULT.backoff:
            self._full_bodies.append(job_rows.full_body(made, new))
            self._tx.staged.bytes += len(new.data)
        else:
            self.bodies(new.content_type).put(made.number, new.data)
        self._tx.staged.bytes += BYTES_PER_JOB

    def put_edge(self, parent: int, child: int, key: str, policy: int) -> None:
        """A dependency of a job that is put here, too, under its only parent."""
        self._edges.setdefault(int(policy), {})[child] = f"{parent} {key}"

    def node_kind(self, queue: Queue, name: str, priority: int) -> NodeKind:
        """Where plain nodes of that kind are put that are not started."""
        found = self._node_kinds.get((queue.name, name, priority))
        if found is None:
            found = self._node_kinds[queue.name, name, priority] = NodeKind(queue, name, priority)
        return found

    def put_started_node(
        self, number: int, new: commands.NewJob, queue: Queue, place: job.FlowPosition, token: str, worker_id: str
    ) -> None:
        """A plain node that met an idle worker, its events and its count with it."""
        log, told = self._tx.log, (number, self._tx.now_ms)
        log.add_run(events.Kind.ADDED, queue.name, new.name, State.WAITING, 0, [*told, 0])
        log.add_run(events.Kind.STARTED, queue.name, new.name, State.ACTIVE, State.WAITING, [*told, 1], worker_id)
        self._plain_nodes.append(
            _plain_node((number, queue.id, new.name, _ACTIVE, new.priority), place, token, worker_id)
        )
        self._tx.count(queue.id, _ACTIVE, 1)
        self.bodies(new.content_type).put(number, new.data)
        self._tx.staged.bytes += BYTES_PER_JOB

    def put_flow(self, root: int, template: str) -> None:
        """A new flow."""
        self._flows.append((root, template or None))

    def _put_node(self, made: job.Job, queue: Queue) -> None:
        if job_rows.is_plain_node(made):
            self._plain_nodes.append(job_rows.plain_node_row(made, queue.id))
        else:
            self._nodes.append(job_rows.node_row(made, queue.id))

    def flush(self) -> None:
        """Write all of it."""
        db, now = self._tx.db, self._tx.now_ms
        for kind in self._kinds.values():
            self._tell(kind)
        self._flush_kinds()
        if self._waiting:
            db.run_rows("insert_waiting_jobs", self._waiting, now)
        if self._runs:
            db.run_rows("insert_runs", self._runs, now)
        if self._full:
            db.run_rows("insert_jobs", self._full, now)
        if self._flows or self._edges:
            self._flush_nodes()
        for content_type, bodies in self._bodies.items():
            self._tx.staged.bytes += bodies.start
            # Never empty: a substr of an empty blob is NULL, one of no bytes of any other blob is an empty blob.
            data = b"".join(bodies.pieces) or b"\0"
            db.run_pairs("insert_bodies", bodies.places, content_type or None, data)
        if self._full_bodies:
            db.run_rows("insert_full_bodies", self._full_bodies)
        for written in (self._kinds, self._bodies, self._waiting, self._runs, self._full, self._full_bodies):
            written.clear()

    def _flush_nodes(self) -> None:
        db, now = self._tx.db, self._tx.now_ms
        for kind in self._node_kinds.values():
            if kind.nodes:
                self._flush_node_kind(kind)
        for statement, found in (("insert_plain_nodes", self._plain_nodes), ("insert_nodes", self._nodes)):
            if found:
                db.run_rows(statement, found, now)
        for policy, edges in self._edges.items():
            db.run_pairs("insert_edges", edges, policy)
        if self._flows:
            db.run_rows("insert_flows", self._flows)
        for written in (self._plain_nodes, self._nodes, self._edges, self._flows):
            written.clear()

    def _flush_node_kind(self, kind: NodeKind) -> None:
        tx, now, queue, nodes = self._tx, self._tx.now_ms, kind.queue, kind.nodes
        leaves = [number for number, place in nodes if not place.children]
        parents = [number for number, place in nodes if place.children]
        for state, numbers in ((State.WAITING, leaves), (State.WAITING_CHILDREN, parents)):
            if numbers:
                told = [field for number in numbers for field in (number, now, 0)]
                tx.log.add_run(events.Kind.ADDED, queue.name, kind.name, state, 0, told)
                tx.count(queue.id, state, len(numbers))
        tx.staged.bytes += BYTES_PER_JOB * len(nodes)
        # Those of a merge come into a flow that is older than they.
        if len(nodes) > _FEW and all(place.flow.created_ms == now for _, place in nodes):
            places = {
                number: number - it.flow.number | it.level << _LEVEL_BITS | it.children << _CHILDREN_BITS
                for number, it in nodes
            }
            tx.db.run_pairs("insert_nodes_of_a_kind", places, now, queue.id, kind.name, kind.priority)
        else:
            self._plain_nodes += [
                _plain_node(
                    (number, queue.id, kind.name, _WAITING_CHILDREN if it.children else _WAITING, kind.priority), it
                )
                for number, it in nodes
            ]
        kind.nodes = []

    def _tell(self, kind: Kind) -> None:
        tx, log, queue, name = self._tx, self._tx.log, kind.queue, kind.name
        log.add_run(events.Kind.ADDED, queue.name, name, State.WAITING, 0, kind.added_events)
        for worker_id, told in kind.started_events.items():
            log.add_run(events.Kind.STARTED, queue.name, name, State.ACTIVE, State.WAITING, told, worker_id)
        tx.count(queue.id, State.WAITING, len(kind.waiting))
        tx.count(queue.id, State.ACTIVE, len(kind.started))
        tx.staged.bytes += BYTES_PER_JOB * (len(kind.waiting) + len(kind.started))

    def _flush_kinds(self) -> None:
        db, now, only_one = self._tx.db, self._tx.now_ms, len(self._kinds) == 1
        started: list[Row] = []
        for kind in self._kinds.values():
            its = (kind.queue.id, kind.name, kind.priority)
            if kind.waiting and (only_one or len(kind.waiting) > _FEW):
                db.run_each("insert_waiting_jobs_of_a_kind", kind.waiting, now, *its)
            else:
                self._waiting += [(number, kind.queue.id, kind.name, _WAITING, kind.priority, now, now, number) for number in kind.waiting]
            if kind.started and (only_one or len(kind.started) > _FEW):
                db.run_pairs("insert_started_jobs_of_a_kind", kind.started, now, *its)
            else:
                for token, place in kind.started.items():
                    number, _, worker_id = place.partition(" ")
                    started.append((int(number), *its, token, worker_id))
        if started:
            db.run_rows("insert_started_jobs", started, now)


def _plain_node(its: Row, place: job.FlowPosition, token: str | None = None, worker_id: str | None = None) -> Row:
    """A row of `insert_plain_nodes`. its: number, queue, name, state, priority."""
    flow = place.flow
    return (
        *its, schema.NODE, flow.number, flow.created_ms, place.level, place.children, _RECEIPT_TTL_MS, token, worker_id,
    )  # fmt: skip
