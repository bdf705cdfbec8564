"""Creates jobs for adds, flows and scheduled runs, and writes their rows with a few bulk statements."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from anvilmq_broker.domain import events
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import creation, execution, policies, view
from anvilmq_broker.domain.jobs.job import FlowPosition, Job, Origin
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.attempts import Delivery
from anvilmq_broker.domain.messages.common import JobRef, Node
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.queues import limits, receipt
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol, schema
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.handlers.adding.inserts import Inserts
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.transaction import Transaction

MAX_ATTEMPTS: Final = policies.DEFAULT.max_attempts
LEASE_MS: Final = policies.DEFAULT.lease_ms

ReceiptKey = tuple[str, str, str]


class JobWriter:
    """Creates jobs and buffers their rows until `flush`."""

    def __init__(self, tx: Transaction) -> None:
        self._tx = tx
        self._inserts = Inserts(tx)
        self._receipts: dict[ReceiptKey, receipt.Receipt] = {}
        self._receipt_rows: dict[ReceiptKey, Row] = {}
        self._holders: dict[int, Job] = {}
        self._queued: set[str] = set()
        self._take_slot: protocol.TakeSlot = tx.take_slot

    def check_capacity(self, queue: str, new: int = 0) -> Rejection | None:
        """Return a rejection if the queue cannot take another job in addition to `new` jobs not yet buffered."""
        limit = self._tx.size_limit(queue)
        return limits.queue_full(queue, limit) if limit and self._unfinished(queue) + new >= limit else None

    def add_run(self, new: NewJob, origin: Origin, effects: list[Effect]) -> JobRef:
        """Buffer a job created by a scheduler."""
        number = self._tx.staged.next_number
        self._create(new, number, effects, origin)
        self._tx.staged.next_number += 1
        return JobRef(number, self._tx.now_ms)

    def prefetch_receipts(self, new_jobs: list[NewJob]) -> None:
        """Load the receipts for these jobs and the jobs that hold them, with one statement each."""
        queue_names = {
            (queue.id, new.name, new.key): new.queue
            for new in new_jobs
            if new.key and (queue := self._tx.find_queue(new.queue))
        }
        if not queue_names:
            return
        for queue_id, name, key, *rest in self._tx.db.run_rows("get_receipts", list(queue_names)):
            held = job_rows.to_receipt(rest, queue_names[queue_id, name, key], name, key)
            if held.live(self._tx.now_ms):
                self._receipts[held.queue, name, key] = held
        holders = self._tx.load_many([held.number for held in self._receipts.values()])
        self._holders |= {job.number: job for job in holders}

    def flow_of_holder(self, held: receipt.Receipt) -> JobRef | None:
        """Return the flow of the job that holds a key, if that job still exists and is in a flow."""
        holder = self._holders.get(held.number)
        return holder.flow if holder is not None else None

    def find_receipt(self, new: NewJob) -> receipt.Receipt | None:
        """Return the live receipt for the job's key, if this writer has loaded or created one."""
        return self._receipts.get(receipt_key(new))

    def add_tree(
        self,
        nodes: Sequence[NewNode],
        positions: Sequence[FlowPosition],
        effects: list[Effect],
        origin: Origin | None = None,
        under: JobRef | None = None,
    ) -> int:
        """Buffer a flow, or subtrees below the job `under`, and return the number of the first node."""
        tx, inserts, queued = self._tx, self._inserts, self._queued
        first, now = tx.staged.next_number, tx.now_ms
        tx.staged.next_number += len(nodes)
        queued.clear()
        self._take_slot = tx.take_slot if creation.start_in_order([one.job for one in nodes]) else protocol.no_slot
        top, kind = under.number if under is not None else 0, None
        content_type, put_body = "", inserts.bodies("").put
        for number, (node, position) in enumerate(zip(nodes, positions, strict=True), first):
            new = node.job
            parent = top if node.parent < 0 else first + node.parent
            if parent:
                inserts.put_edge(parent, number, node.key, node.on_failure)
            queue, name, priority = new.queue, new.name, new.priority
            if kind is None or queue != kind.queue.name or name != kind.name or priority != kind.priority:
                kind = inserts.node_kind(tx.get_or_create_queue(queue), name, priority)
            if origin is not None or _has_options(new) or kind.queue.defaults is not None:
                parent_ref = under if node.parent < 0 else JobRef(parent, now)
                self._create(
                    new, number, effects, origin, position=position, node=_node_info(node, position, parent_ref)
                )
                continue
            may_start = not position.children and queue not in queued and tx.can_start_directly(kind.queue)
            if may_start and (slot := self._take_slot(queue)) is not None:
                parent_ref = under if node.parent < 0 else JobRef(parent, now)
                self._start_node(new, number, effects, slot, position, _node_info(node, position, parent_ref))
                continue
            kind.nodes.append((number, position))
            if new.content_type != content_type:
                content_type = new.content_type
                put_body = inserts.bodies(content_type).put
            put_body(number, new.data)
            if not position.children and queue not in queued:
                queued.add(queue)
                tx.mark_queued(kind.queue, now)
                effects.append(protocol.Queued(queue, now))
        return first

    def put_flow(self, root: int, template: str = "") -> None:
        """Buffer the row for a new flow."""
        self._inserts.put_flow(root, template)

    def flush(self) -> None:
        """Write all buffered rows."""
        self._inserts.flush()
        if self._receipt_rows:
            self._tx.db.run_rows("put_receipts", list(self._receipt_rows.values()), self._tx.now_ms)
            self._receipt_rows.clear()

    def _unfinished(self, name: str) -> int:
        queue = self._tx.find_queue(name)
        created = self._tx.open_jobs(queue) + self._inserts.open_jobs(queue) if queue else 0
        return created + self._tx.staged.steps.jobs.get(name, 0)

    def _start_node(
        self,
        new: NewJob,
        number: int,
        effects: list[Effect],
        slot: protocol.Slot,
        position: FlowPosition,
        node: Node,
    ) -> None:
        """Start a flow job that has default options and no children directly on an idle worker."""
        if slot.claim_id:
            self._create(new, number, effects, slot=slot, position=position, node=node)
            return
        tx, now, token = self._tx, self._tx.now_ms, self._tx.rng.token()
        queue = tx.get_or_create_queue(new.queue)
        self._inserts.put_started_node(number, new, queue, position, token, slot.worker_id)
        tx.staged.started[token] = (number, now, queue, new.name, 1, slot.worker_id, now, schema.NODE, "", "")
        delivery = Delivery(
            number, now, token, queue.name, new.name, new.data, new.content_type, 1, MAX_ATTEMPTS, LEASE_MS, 0, None, None,
            new.priority, node=node,
        )  # fmt: skip
        effects.append(protocol.Started(slot, delivery, 0, now))

    def _create(
        self,
        new: NewJob,
        number: int,
        effects: list[Effect],
        origin: Origin | None = None,
        slot: protocol.Slot | None = None,
        position: FlowPosition | None = None,
        node: Node | None = None,
        adjust: Callable[[Job], Job] | None = None,
    ) -> int:
        """Buffer a job with any options and return its state.

        `slot` is a worker slot that is already reserved. `adjust` can modify the job before it is buffered.
        """
        tx = self._tx
        queue = tx.get_or_create_queue(new.queue)
        policy = policies.merge(new.policy, queue.defaults)
        if position is None:
            job = creation.create(new, number, policy, tx.context, origin)
        else:
            job = creation.create_node(new, number, policy, tx.context, position, origin)
        if adjust is not None:
            job = adjust(job)
        due = job.run_at_ms if job.state is State.DELAYED else 0
        tx.log.add(events.Kind.ADDED, job.queue, job.name, job.state, 0, number, job.created_ms, 0, due_at_ms=due)
        if job.group_id:
            # Marking the group as changed also keeps this job from starting immediately, which could overtake an
            # earlier job of the group that is still buffered.
            tx.touch_group(queue.id, job.group_id, 1)
        # Call can_start_directly even for a delayed job. It loads the queue's next ready time from the database if
        # necessary, which must happen before any rows are buffered for that queue.
        if slot is None and tx.can_start_directly(queue) and job.state is State.WAITING:
            slot = self._take_slot(new.queue)
        if slot is not None:
            before, token = job, tx.rng.token()
            job = execution.start(job, token, slot.worker_id, slot.claim_id, tx.now_ms)
            tx.log.add(
                events.Kind.STARTED, job.queue, job.name, job.state, before.state, number, job.created_ms,
                job.attempt, job.worker_id,
            )  # fmt: skip
            tx.track_attempt(job, queue)
            effects.append(
                protocol.Started(
                    slot,
                    view.delivery(job, view.Body(new.data, new.content_type, new.headers, new.labels), node),
                    job.timeout_at_ms,
                    job.run_at_ms,
                )
            )
        else:
            if job.ready_at_ms is not None:
                tx.mark_queued(queue, job.ready_at_ms)
                effects.append(protocol.Queued(new.queue, job.ready_at_ms))
            if job.expires_at_ms:
                effects.append(protocol.Expires(number, job.created_ms, job.expires_at_ms))
        tx.count(queue.id, job.state, 1)
        self._inserts.put(job, new, queue)
        if new.key:
            self._holders[number] = job
            self._receipts[receipt_key(new)] = new_receipt(new, number, job.created_ms)
            self._receipt_rows[receipt_key(new)] = (
                queue.id, new.name, new.key, int(new.singleton), number, new.digest
            )  # fmt: skip
        return int(job.state)


def _has_options(new: NewJob) -> object:
    """Return a true value if the job sets an option that the fast insert path does not support."""
    return new.group_id or has_options_besides_group(new)


def has_options_besides_group(new: NewJob) -> object:
    return (
        new.key or new.delay_ms or new.run_at_ms or new.lifo or new.policy is not None or new.headers or new.labels
        or new.expires_at_ms or new.expires_after_ms
    )  # fmt: skip


def _node_info(node: NewNode, position: FlowPosition, parent_ref: JobRef | None) -> Node:
    if parent_ref is None:
        return Node(position.flow)
    return Node(position.flow, node.key, [parent_ref], node.on_failure)


def receipt_key(new: NewJob) -> ReceiptKey:
    return new.queue, new.name, new.key


def new_receipt(new: NewJob, number: int, now_ms: int) -> receipt.Receipt:
    return receipt.Receipt(new.queue, new.name, new.key, new.singleton, number, now_ms, new.digest, now_ms)
