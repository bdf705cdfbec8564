"""Creates jobs for adds, flows and scheduled runs, and writes their rows in bulk."""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgspec

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import creation, execution, lifecycle, policies
from anvilmq_broker.domain.jobs.job import FlowPosition, Job, Origin
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.attempts import ErrorInfo
from anvilmq_broker.domain.messages.common import JobRef, Node
from anvilmq_broker.domain.messages.flows import NewNode, RunSource
from anvilmq_broker.domain.queues import limits, receipt
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol, sql
from anvilmq_broker.store.handlers.adding import custom_ids, inserts
from anvilmq_broker.store.handlers.adding.new_groups import NewGroups
from anvilmq_broker.store.handlers.adding.shapes import Shape, options_of
from anvilmq_broker.store.handlers.changes import saving
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.rows import job_rows, letter_rows
from anvilmq_broker.store.transaction import Transaction

_ACTIVE: Final = int(State.ACTIVE)

ReceiptKey = tuple[str, str, str]


class Holder(msgspec.Struct, frozen=True, gc=False):
    """The state and flow of a job that holds an idempotency key."""

    state: int
    flow: JobRef | None


class Tree(NamedTuple):
    """The flow nodes of the jobs to create. `under` is the existing parent of the top-level nodes,
    if there is one.
    """

    nodes: Sequence[NewNode]
    positions: Sequence[FlowPosition]
    under: JobRef | None

    def node(self, index: int, first: JobRef) -> Node:
        """Describe a node for its worker. `first` is the job of the first node."""
        node, flow = self.nodes[index], self.positions[index].flow
        parent = (
            self.under if node.parent < 0 else JobRef(first.number + node.parent, first.created_ms)
        )
        return Node(flow) if parent is None else Node(flow, node.key, [parent], node.on_failure)


class JobWriter:
    """Creates jobs and buffers their rows until `flush`."""

    def __init__(self, tx: Transaction) -> None:
        self._tx = tx
        self._shapes: dict[object, Shape] = {}
        self._numbers: list[int] = []
        self._jobs: list[NewJob] = []
        self._backoffs: list[bytes | None] = []
        self._counted = 0
        self._per_queue: dict[str, int] = {}
        self._edges: dict[int, dict[int, str]] = {}
        self._flows: list[sql.InsertFlowsInput] = []
        self._steps: list[sql.InsertGraphStepsInput] = []
        self._dependencies: list[tuple[int, int]] = []
        self._new_groups: dict[str, NewGroups] = {}
        self._receipts: dict[ReceiptKey, receipt.Receipt] = {}
        self._receipt_rows: dict[ReceiptKey, sql.PutReceiptsInput] = {}
        self._holders: dict[int, Holder] = {}
        self._custom_ids: dict[custom_ids.Key, custom_ids.Match] = {}
        self._copied_failures: dict[Shape, ErrorInfo] = {}
        self._take_slot: protocol.TakeSlot = tx.take_slot

    def check_capacity(self, queue: str, new: int = 0) -> Rejection | None:
        """Return a rejection if the queue cannot take another job besides `new` unbuffered ones."""
        limit = self._tx.size_limit(queue)
        return (
            limits.queue_full(queue, limit)
            if limit and self._unfinished(queue) + new >= limit
            else None
        )

    def add_run(self, new: NewJob, origin: Origin, effects: list[Effect]) -> JobRef:
        """Buffer a job created by a scheduler."""
        number = self._tx.staged.next_number
        self._create([new], effects, origin)
        return JobRef(number, self._tx.now_ms)

    def add_letters(self) -> list[Effect]:
        """Write the staged dead letters. No size limit applies, as a failure cannot be rejected."""
        staged, first = self._tx.staged, self._tx.staged.next_number
        letters, staged.letters = staged.letters, []
        jobs = [letter.job for letter in letters]
        effects: list[Effect] = [protocol.Added(new.queue, 1, source="dead_letter") for new in jobs]
        self._take_slot = protocol.no_slot
        self._create(jobs, effects)
        self.flush()
        chains = [
            (number, letter.chain, letter.was_retried)
            for number, letter in enumerate(letters, first)
        ]
        letter_rows.save_chains(self._tx.db, chains)
        return effects

    def prefetch_receipts(self, new_jobs: list[NewJob]) -> None:
        """Load the receipts for these jobs, and the jobs that hold their keys and custom IDs."""
        self._custom_ids |= custom_ids.load(self._tx, new_jobs)
        queue_names = {
            (queue.id, new.name, new.key): new.queue
            for new in new_jobs
            if new.key and (queue := self._tx.find_queue(new.queue))
        }
        if not queue_names:
            return
        for row in sql.get_receipts(self._tx.db, list(queue_names)):
            held = job_rows.to_receipt(row, queue_names[row.queue_id, row.name, row.key])
            if held.live(self._tx.now_ms):
                self._receipts[held.queue, row.name, row.key] = held
        holders = self._tx.load_many([held.number for held in self._receipts.values()])
        self._holders |= {job.number: Holder(job.state, job.flow) for job in holders}

    def flow_of_holder(self, held: receipt.Receipt) -> JobRef | None:
        """Return the flow of the job that holds a key, if that job exists and is in a flow."""
        holder = self._holders.get(held.number)
        return holder.flow if holder is not None else None

    def find_custom_id(self, new: NewJob) -> custom_ids.Match | None:
        """Return the job with the same custom ID, if this writer has loaded or created one."""
        return self._custom_ids.get((new.queue, new.custom_id))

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
        """Buffer a flow, or subtrees below the job `under`, and return the first node's number."""
        first, jobs = self._tx.staged.next_number, [node.job for node in nodes]
        self._take_slot = self._tx.take_slot if creation.start_in_order(jobs) else protocol.no_slot
        self._create(jobs, effects, origin, Tree(nodes, positions, under))
        top = under.number if under is not None else 0
        for number, node in enumerate(nodes, first):
            if parent := top if node.parent < 0 else first + node.parent:
                self._edges.setdefault(node.on_failure, {})[number] = f"{parent} {node.key}"
        return first

    def put_flow(self, root: int) -> None:
        """Buffer the row for a new flow that has no template. The columns that describe a
        template's run are NULL.
        """
        self._flows.append(
            sql.InsertFlowsInput(
                root_id=root,
                template=None,
                parameters=None,
                defaults=None,
                template_version=None,
                run_time_ms=None,
                time_zone=None,
                previous_time=None,
                previous_date=None,
            )
        )

    def put_run(self, root: int, source: RunSource) -> None:
        """Buffer the row for a new run of a template."""
        self._flows.append(
            sql.InsertFlowsInput(
                root_id=root,
                template=source.template,
                parameters=source.parameters_json or "{}",
                defaults=source.defaults_json or None,
                template_version=source.template_version or None,
                run_time_ms=source.run_time_ms,
                time_zone=source.time_zone,
                previous_time=source.previous_time or None,
                previous_date=source.previous_date or None,
            )
        )

    def put_graph(
        self, steps: list[sql.InsertGraphStepsInput], dependencies: list[tuple[int, int]]
    ) -> None:
        """Buffer the rows that define the steps of a new flow."""
        self._steps += steps
        self._dependencies += dependencies

    def flush(self) -> None:
        """Write the buffered rows. The writer cannot be used afterwards."""
        if not self._jobs:
            return
        tx, db = self._tx, self._tx.db
        inserts.write_jobs(db, [rows for shape in self._shapes.values() for rows in shape.finish()])
        inserts.write_bodies(db, self._numbers, self._jobs, self._backoffs)
        for groups in self._new_groups.values():
            groups.flush()
        for policy, edges in self._edges.items():
            sql.insert_edges(db, edges, int(policy))
        if self._flows:
            sql.insert_flows(db, self._flows)
        if self._steps:
            sql.insert_graph_steps(db, self._steps)
        if self._dependencies:
            sql.insert_graph_dependencies(db, self._dependencies)
        if self._receipt_rows:
            sql.put_receipts(db, list(self._receipt_rows.values()), tx.now_ms)
        if self._copied_failures:
            errors = {
                number: error
                for shape, error in self._copied_failures.items()
                for number in shape.numbers()
            }
            failures = [
                execution.fail_copy(job, errors[job.number], tx.context)
                for job in tx.load_many(list(errors))
            ]
            # The effects are dropped, because these jobs have no timers and did not fail in this
            # broker.
            saving.save_all(tx, failures, copied=True)

    def _unfinished(self, name: str) -> int:
        # Only queues with a size limit need these counts, so they are brought up to date here.
        for new in self._jobs[self._counted :]:
            self._per_queue[new.queue] = self._per_queue.get(new.queue, 0) + 1
        self._counted = len(self._jobs)
        queue = self._tx.find_queue(name)
        stored = self._tx.open_jobs(queue) if queue else 0
        return stored + self._per_queue.get(name, 0) + self._tx.staged.deferred.jobs.get(name, 0)

    def _create(
        self,
        jobs: list[NewJob],
        effects: list[Effect],
        origin: Origin | None = None,
        tree: Tree | None = None,
        adjust: Callable[[Job], Job] | None = None,
    ) -> bytes:
        """Give the jobs the next numbers, start or queue each one, and return their states.

        Jobs with the same options share a *shape*, which applies the creation rules once and
        buffers their rows. A job starts directly if a worker slot is free and no job is ahead of
        it. The result has one byte per job.

        Args:
            tree: Each job's position in its flow, if the jobs form one.
            adjust: Changes a job after the rules have created it. Such a job does not share its
                shape with earlier calls.
        """
        tx, take, states = self._tx, self._take_slot, bytearray()
        first = JobRef(tx.staged.next_number, tx.now_ms)
        tx.staged.next_number += len(jobs)
        self._numbers += range(first.number, tx.staged.next_number)
        self._jobs += jobs
        previous = position = place = None
        for index, new in enumerate(jobs):
            number = first.number + index
            if tree is not None:
                position = tree.positions[index]
                is_leaf = not position.children
                place = (position.flow.created_ms, is_leaf, position.graph_flags, position.called)
            key = (
                options_of(new),
                not new.group_id,
                not new.custom_id,
                place,
                origin is None,
                adjust,
            )
            # The variables set in this block carry over to the following jobs of the same shape.
            if key != previous:
                previous = key
                shape = self._shapes.get(key) or self._shapes.setdefault(
                    key, self._new_shape(new, number, origin, position, adjust)
                )
                job, queue = shape.job, shape.queue
                ready_at, is_due = job.ready_at_ms, job.state is State.WAITING
                expires_at_ms = job.expires_at_ms
                if expires_at_ms and lifecycle.has_expired(job.starts, expires_at_ms, tx.now_ms):
                    is_due = False
                # Call can_start_directly even for a delayed job. It loads the queue's next ready
                # time if necessary, which must happen before any rows are buffered for that queue.
                may_start = ready_at is not None and tx.can_start_directly(queue) and is_due
            if may_start:
                slot = take(new.queue)
            elif new.group_id and (groups := self._new_groups.get(new.queue)):
                slot = groups.take_slot(new.group_id, take if is_due else protocol.no_slot)
            else:
                slot = None
            if slot is not None:
                effects.append(
                    shape.start(
                        (number, new, position, origin), slot, tree and tree.node(index, first)
                    )
                )
                states.append(_ACTIVE)
            else:
                shape.enqueue((number, new, position, origin))
                states.append(State.FAILED if new.history and new.history.failure else job.state)
                if new.group_id:
                    # Touching the group also stops this queue's later jobs from starting directly,
                    # so that they cannot overtake this job.
                    tx.touch_group(queue.id, new.group_id, 1)
                elif ready_at is not None:
                    tx.mark_queued(queue, ready_at)
                    effects.append(protocol.Queued(new.queue, ready_at))
                    # The following jobs of this shape must wait behind this one, and need no
                    # `Queued` effect of their own.
                    ready_at, may_start = None, False
                if job.expires_at_ms:
                    effects.append(protocol.Expires(number, job.expires_at_ms))
            self._backoffs.append(shape.backoff)
            if new.key:
                self._hold_key(
                    new, number, queue.id, Holder(states[-1], position.flow if position else None)
                )
            if new.custom_id:
                self._custom_ids[new.queue, new.custom_id] = custom_ids.Match(
                    JobRef(number, tx.now_ms), states[-1]
                )
        return bytes(states)

    def _new_shape(
        self,
        new: NewJob,
        number: int,
        origin: Origin | None,
        position: FlowPosition | None,
        adjust: Callable[[Job], Job] | None,
    ) -> Shape:
        tx = self._tx
        queue = tx.get_or_create_queue(new.queue)
        policy = policies.merge(new.policy, queue.defaults)
        if position is None:
            job = creation.create(new, number, policy, tx.context, origin)
        else:
            job = creation.create_node(new, number, policy, tx.context, position, origin)
        shape = Shape(tx, queue, adjust(job) if adjust else job)
        if new.history and new.history.failure:
            self._copied_failures[shape] = new.history.failure
        return shape

    def _hold_key(self, new: NewJob, number: int, queue_id: int, holder: Holder) -> None:
        key = receipt_key(new)
        self._holders[number] = holder
        self._receipts[key] = new_receipt(new, number, self._tx.now_ms)
        self._receipt_rows[key] = sql.PutReceiptsInput(
            queue_id=queue_id,
            name=new.name,
            key=new.key,
            singleton=int(new.singleton),
            job_id=number,
            digest=new.digest,
        )


def receipt_key(new: NewJob) -> ReceiptKey:
    return new.queue, new.name, new.key


def new_receipt(new: NewJob, number: int, now_ms: int) -> receipt.Receipt:
    return receipt.Receipt(
        new.queue, new.name, new.key, new.singleton, number, now_ms, new.digest, now_ms
    )
