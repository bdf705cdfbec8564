"""AddJobs in the libSQL store: everything is decided first, then written in few wide statements.

Hot file: terse on purpose. Plain jobs (default options, no key) are by far the most.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

import msgspec

from anvilmq_broker.domain import commands, events, rejections
from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import creation, execution, job, policies, view
from anvilmq_broker.domain.queues import limits, receipt
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol, schema
from anvilmq_broker.store.cache import Answered
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.handlers.inserts import Inserts, Kind
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.transaction import Transaction

_pack_answer = msgspec.msgpack.Encoder().encode
_unpack_answer = msgspec.msgpack.Decoder(commands.AddedJobs).decode
MAX_ATTEMPTS: Final = policies.DEFAULT.max_attempts
LEASE_MS: Final = policies.DEFAULT.lease_ms
_WAITING: Final = int(State.WAITING)
_ACTIVE: Final = int(State.ACTIVE)

ReceiptKey = tuple[str, str, str]


def add_jobs(tx: Transaction, group: list[commands.AddJobs]) -> list[Applied]:
    """Carry out a run of AddJobs; a refusal decided here has written and used up nothing."""
    writer = Writer(tx)
    writer.look_up(group)
    applied = [writer.add(command) for command in group]
    writer.flush()
    return applied


class Writer:
    """Carries out the commands of a run, or makes the jobs of ticks; their rows are gathered and written at its end."""

    def __init__(self, tx: Transaction) -> None:
        self._tx = tx
        self._inserts = Inserts(tx)
        self._receipts: dict[ReceiptKey, receipt.Receipt] = {}
        self._receipt_rows: dict[ReceiptKey, Row] = {}
        self._answered: dict[str, Answered] = {}
        self._new_answers: dict[str, Answered] = {}
        self._made: dict[int, int] = {}
        self._keyed = False
        self._queued: set[str] = set()
        self._take_slot: protocol.TakeSlot = tx.take_slot

    def look_up(self, group: list[commands.AddJobs]) -> None:
        """Read in one statement each the producers and the receipts that the run names."""
        db = self._tx.db
        named = {command.producer_id for command in group if command.producer_id}
        if unknown := [name for name in named if self._tx.known_producer(name) is None]:
            for producer, seq, answer in db.run_each("get_producers", sorted({*unknown, *map(unscoped, unknown)})):
                self._answered[producer] = (seq, _unpack_answer(answer))
        keyed = [new for command in group for new in command.jobs if new.key]
        self._keyed = bool(keyed)
        if keyed:
            self.look_up_keys(keyed)

    def add(self, command: commands.AddJobs) -> Applied:
        """Decide one command and collect its rows."""
        if command.producer_id and (kept := self._kept_answer(command)) is not None:
            return Applied(kept, [])
        decided = self._decide(command)
        if isinstance(decided, Rejection):
            return Applied(decided, [])
        news, earlier, refused = decided
        first = self._tx.staged.next_number
        effects: list[Effect] = []
        self._take_slot = self._tx.take_slot if creation.start_in_order(news) else protocol.no_slot
        states = self._make_all(news, first, effects)
        self._tx.staged.next_number += len(news)
        if earlier:
            earlier = [_with_state(entry, first, states) for entry in earlier]
        answer = commands.AddedJobs(first, self._tx.now_ms, earlier, refused)
        if command.producer_id:
            self._answered[command.producer_id] = self._new_answers[command.producer_id] = (command.seq, answer)
        self._tell_added(news, earlier, command, effects)
        return Applied(msgspec.structs.replace(answer, states=states), effects)

    def find_no_room(self, queue: str, new: int = 0) -> Rejection | None:
        """The refusal of one more job in the queue, if it is full. new: those about to be made."""
        most = self._tx.limits.max_queue_jobs
        found = self._tx.find_queue(queue) if most else None
        there = self._tx.open_jobs(found) + self._inserts.open_jobs(found) if found else 0
        return limits.queue_full(queue, most) if most and there + new >= most else None

    def add_run(self, new: commands.NewJob, origin: job.Origin, effects: list[Effect]) -> commands.JobRef:
        """Collect the job of a tick or a trigger."""
        number = self._tx.staged.next_number
        self._make(new, number, effects, origin)
        self._tx.staged.next_number += 1
        return commands.JobRef(number, self._tx.now_ms)

    def look_up_keys(self, news: list[commands.NewJob]) -> None:
        """Read the receipts of these jobs in one statement."""
        places = {
            (queue.id, new.name, new.key): new.queue
            for new in news
            if new.key and (queue := self._tx.find_queue(new.queue))
        }
        if not places:
            return
        for queue_id, name, key, *rest in self._tx.db.run_rows("get_receipts", list(places)):
            held = job_rows.to_receipt(rest, places[queue_id, name, key], name, key)
            if held.live(self._tx.now_ms):
                self._receipts[held.queue, name, key] = held

    def forget_keys(self) -> None:
        """Jobs that are written may end now: what their keys stand for has to be looked up again."""
        self._receipts.clear()

    def find_receipt(self, new: commands.NewJob) -> receipt.Receipt | None:
        """The live receipt of the job's key, looked up before or made here."""
        return self._receipts.get(_key(new))

    def add_tree(
        self,
        nodes: Sequence[commands.NewNode],
        places: Sequence[job.FlowPosition],
        effects: list[Effect],
        origin: job.Origin | None = None,
        under: commands.JobRef | None = None,
    ) -> int:
        """Collect the nodes of a tree, or of subtrees under a job; the number of the first.

        A node that takes every default goes a shorter way to the same end, as in `_make_all`.
        """
        tx, inserts, queued = self._tx, self._inserts, self._queued
        first, now = tx.staged.next_number, tx.now_ms
        tx.staged.next_number += len(nodes)
        queued.clear()
        self._take_slot = tx.take_slot if creation.start_in_order([it.job for it in nodes]) else protocol.no_slot
        top, kind = under.number if under is not None else 0, None
        content_type, put_body = "", inserts.bodies("").put
        for number, (node, place) in enumerate(zip(nodes, places, strict=True), first):
            new = node.job
            parent = top if node.parent < 0 else first + node.parent
            if parent:
                inserts.put_edge(parent, number, node.key, node.on_failure)
            queue, name, priority = new.queue, new.name, new.priority
            if kind is None or queue != kind.queue.name or name != kind.name or priority != kind.priority:
                kind = inserts.node_kind(tx.get_or_make_queue(queue), name, priority)
            if origin is not None or _asks_for_something(new) or kind.queue.defaults is not None:
                above = under if node.parent < 0 else commands.JobRef(parent, now)
                self._make(new, number, effects, origin, place=place, node=_shown(node, place, above))
                continue
            may_start = not place.children and queue not in queued and tx.line_is_clear(kind.queue)
            if may_start and (slot := self._take_slot(queue)) is not None:
                above = under if node.parent < 0 else commands.JobRef(parent, now)
                self._start_node(new, number, effects, slot, place, _shown(node, place, above))
                continue
            kind.nodes.append((number, place))
            if new.content_type != content_type:
                content_type = new.content_type
                put_body = inserts.bodies(content_type).put
            put_body(number, new.data)
            if not place.children and queue not in queued:
                queued.add(queue)
                tx.joined_line(kind.queue, now)
                effects.append(protocol.Queued(queue, now))
        return first

    def put_flow(self, root: int, template: str = "") -> None:
        """Collect the row of a new flow."""
        self._inserts.put_flow(root, template)

    def flush(self) -> None:
        """Write what was gathered."""
        db, now = self._tx.db, self._tx.now_ms
        self._inserts.flush()
        if self._receipt_rows:
            db.run_rows("put_receipts", list(self._receipt_rows.values()), now)
        if self._new_answers:
            kept = [(name, seq, _pack_answer(answer)) for name, (seq, answer) in self._new_answers.items()]
            db.run_rows("put_producers", kept, now)
            self._tx.staged.producers |= {
                # A long answer is not worth its room in memory.
                name: None if answer.earlier or answer.refused else (seq, answer)
                for name, (seq, answer) in self._new_answers.items()
            }
        self._receipt_rows.clear()
        self._new_answers.clear()

    def _kept_answer(self, command: commands.AddJobs) -> commands.AddedJobs | Rejection | None:
        producer = command.producer_id
        known = self._answered.get(producer) or self._tx.known_producer(producer)
        # Fall back to a response that was stored without an identity.
        known = known or self._answered.get(unscoped(producer))
        if known is None:
            return None
        seq, answer = known
        if command.seq > seq:
            return None
        if command.seq == seq:
            return answer
        return rejections.sequence_stale(command.producer_id, command.seq, seq)

    def _decide(
        self, command: commands.AddJobs
    ) -> tuple[list[commands.NewJob], list[commands.Earlier], list[Rejection]] | Rejection:
        if not self._keyed and not self._tx.limits.max_queue_jobs:
            return command.jobs, [], []
        news: list[commands.NewJob] = []
        earlier: list[commands.Earlier] = []
        refused: list[Rejection] = []
        siblings: dict[ReceiptKey, receipt.Receipt] = {}
        room: dict[str, int] = {}
        for index, new in enumerate(command.jobs):
            verdict = self._meet(new, siblings) if new.key else None
            if verdict is None:
                verdict = self._find_no_room(new.queue, room)
            if verdict is None:
                if new.key:
                    number = self._tx.staged.next_number + len(news)
                    siblings[_key(new)] = _receipt_of(new, number, self._tx.now_ms)
                news.append(new)
            elif isinstance(verdict, Rejection):
                verdict = msgspec.structs.replace(verdict, index=index)
                if command.atomic:
                    return verdict
                refused.append(verdict)
            else:
                earlier.append(commands.Earlier(index, verdict, self._state_of(verdict)))
        return news, earlier, refused

    def _find_no_room(self, queue: str, room: dict[str, int]) -> Rejection | None:
        most = self._tx.limits.max_queue_jobs
        if not most:
            return None
        if queue not in room:
            found = self._tx.find_queue(queue)
            room[queue] = most - (self._tx.open_jobs(found) + self._inserts.open_jobs(found) if found else 0)
        room[queue] -= 1
        return limits.queue_full(queue, most) if room[queue] < 0 else None

    def _meet(
        self, new: commands.NewJob, siblings: dict[ReceiptKey, receipt.Receipt]
    ) -> commands.JobRef | Rejection | None:
        """The earlier job that the key belongs to, the refusal, or None when the key is free."""
        held = siblings.get(_key(new)) or self._receipts.get(_key(new))
        return receipt.deduplicate(held, new) if held is not None else None

    def _state_of(self, ref: commands.JobRef) -> int:
        if (made := self._made.get(ref.number)) is not None:
            return made
        found = self._tx.load(ref)
        return int(found.state) if found else 0

    def _make_all(self, news: list[commands.NewJob], first: int, effects: list[Effect]) -> bytes:
        """The jobs of a command, from number `first` on; their states.

        A job that takes every default goes a shorter way to the same end: domain/job.py's `create` and `start` written
        out for the default policy.
        """
        tx, inserts = self._tx, self._inserts
        now, take, token_of, began = tx.now_ms, self._take_slot, tx.rng.token, tx.staged.started
        states = bytearray()
        kind: Kind | None = None
        content_type, put_body = "", inserts.bodies("").put
        may_start = told = False
        for number, new in enumerate(news, first):
            queue, name, priority = new.queue, new.name, new.priority
            if _asks_for_something(new):
                states.append(self._make(new, number, effects))
                kind = None
                continue
            if kind is None or queue != kind.queue.name or name != kind.name or priority != kind.priority:
                found = tx.get_or_make_queue(queue)
                if found.defaults is not None:
                    states.append(self._make(new, number, effects))
                    kind = None
                    continue
                kind, may_start, told = inserts.kind(found, name, priority), tx.line_is_clear(found), False
            slot = take(queue) if may_start else None
            if slot is None:
                may_start = False
                if not told:
                    told = True
                    tx.joined_line(kind.queue, now)
                    effects.append(protocol.Queued(queue, now))
                kind.waiting.append(number)
                states.append(_WAITING)
            elif slot.claim_id:
                states.append(self._make(new, number, effects, slot=slot))
                continue
            else:
                token, worker_id = token_of(), slot.worker_id
                kind.started[token] = f"{number} {worker_id}"
                events_of = kind.started_events.get(worker_id)
                if events_of is None:
                    events_of = kind.started_events[worker_id] = []
                events_of += (number, now, 1)
                began[token] = (number, now, kind.queue, name, 1, worker_id, now, 0, "")
                delivery = commands.Delivery(
                    number, now, token, queue, name, new.data, new.content_type, 1, MAX_ATTEMPTS, LEASE_MS, 0, None, None,
                    priority,
                )  # fmt: skip
                effects.append(protocol.Started(slot, delivery, 0, now))
                states.append(_ACTIVE)
            kind.added_events += (number, now, 0)
            if new.content_type != content_type:
                content_type = new.content_type
                put_body = inserts.bodies(content_type).put
            put_body(number, new.data)
        return bytes(states)

    def _start_node(
        self,
        new: commands.NewJob,
        number: int,
        effects: list[Effect],
        slot: protocol.Slot,
        place: job.FlowPosition,
        node: commands.Node,
    ) -> None:
        """A leaf that takes every default meets an idle worker."""
        if slot.claim_id:
            self._make(new, number, effects, slot=slot, place=place, node=node)
            return
        tx, now, token = self._tx, self._tx.now_ms, self._tx.rng.token()
        queue = tx.get_or_make_queue(new.queue)
        self._inserts.put_started_node(number, new, queue, place, token, slot.worker_id)
        tx.staged.started[token] = (number, now, queue, new.name, 1, slot.worker_id, now, schema.NODE, "")
        delivery = commands.Delivery(
            number, now, token, queue.name, new.name, new.data, new.content_type, 1, MAX_ATTEMPTS, LEASE_MS, 0, None, None,
            new.priority, node=node,
        )  # fmt: skip
        effects.append(protocol.Started(slot, delivery, 0, now))

    def _make(
        self,
        new: commands.NewJob,
        number: int,
        effects: list[Effect],
        origin: job.Origin | None = None,
        slot: protocol.Slot | None = None,
        place: job.FlowPosition | None = None,
        node: commands.Node | None = None,
    ) -> int:
        """A job of any shape. slot: taken for it already. place, node: of one in a flow, which has no children yet."""
        tx = self._tx
        queue = tx.get_or_make_queue(new.queue)
        policy = policies.merge(new.policy, queue.defaults)
        if place is None:
            made = creation.create(new, number, policy, tx.context, origin)
        else:
            made = creation.create_node(new, number, policy, tx.context, place, origin)
        due = made.run_at_ms if made.state is State.DELAYED else 0
        tx.log.add(events.Kind.ADDED, made.queue, made.name, made.state, 0, number, made.created_ms, 0, due_at_ms=due)
        # Asked of a delayed job too: a line in doubt is read now, when nothing is gathered for it that its rows do not have.
        if slot is None and tx.line_is_clear(queue) and made.state is State.WAITING:
            slot = self._take_slot(new.queue)
        if slot is not None:
            before, token = made, tx.rng.token()
            made = execution.start(made, token, slot.worker_id, slot.claim_id, tx.now_ms)
            tx.log.add(
                events.Kind.STARTED, made.queue, made.name, made.state, before.state, number, made.created_ms,
                made.attempt, made.worker_id,
            )  # fmt: skip
            tx.began(made, queue)
            effects.append(
                protocol.Started(
                    slot,
                    view.delivery(made, view.Body(new.data, new.content_type, new.headers, new.labels), node),
                    made.timeout_at_ms,
                    made.run_at_ms,
                )
            )
        else:
            if made.ready_at_ms is not None:
                tx.joined_line(queue, made.ready_at_ms)
                effects.append(protocol.Queued(new.queue, made.ready_at_ms))
            if made.expires_at_ms:
                effects.append(protocol.Expires(number, made.created_ms, made.expires_at_ms))
        tx.count(queue.id, made.state, 1)
        self._inserts.put(made, new, queue)
        if new.key:
            self._made[number] = int(made.state)
            self._receipts[_key(new)] = _receipt_of(new, number, made.created_ms)
            self._receipt_rows[_key(new)] = (
                queue.id, new.name, new.key, int(new.singleton), number, new.digest
            )  # fmt: skip
        return int(made.state)

    def _tell_added(
        self,
        news: list[commands.NewJob],
        earlier: list[commands.Earlier],
        command: commands.AddJobs,
        effects: list[Effect],
    ) -> None:
        made = Counter([new.queue for new in news])
        met: dict[str, int] = {}
        for entry in earlier:
            new = command.jobs[entry.index]
            met[new.queue] = met.get(new.queue, 0) + 1
            self._tx.log.add(
                events.Kind.DUPLICATE, new.queue, new.name, entry.state, 0, entry.ref.number, entry.ref.created_ms, 0,
                matched_by=entry.matched_by,
            )  # fmt: skip
        effects += [protocol.Added(queue, made[queue], met.get(queue, 0)) for queue in {**made, **met}]


def _asks_for_something(new: commands.NewJob) -> object:
    """Whether the job does not take every default; a true value or a false one."""
    return (
        new.key or new.delay_ms or new.run_at_ms or new.lifo or new.policy is not None or new.headers or new.labels
        or new.expires_at_ms or new.expires_after_ms or new.group_id
    )  # fmt: skip


def _shown(node: commands.NewNode, place: job.FlowPosition, above: commands.JobRef | None) -> commands.Node:
    """A new node's place in its flow, as its worker is told."""
    if above is None:
        return commands.Node(place.flow)
    return commands.Node(place.flow, node.key, [above], node.on_failure)


def _key(new: commands.NewJob) -> ReceiptKey:
    return new.queue, new.name, new.key


def _with_state(entry: commands.Earlier, first: int, states: bytes) -> commands.Earlier:
    """An item that met a sibling of its own command: the sibling's state is known only now."""
    if entry.ref.number < first:
        return entry
    return msgspec.structs.replace(entry, state=states[entry.ref.number - first])


def _receipt_of(new: commands.NewJob, number: int, now_ms: int) -> receipt.Receipt:
    return receipt.Receipt(new.queue, new.name, new.key, new.singleton, number, now_ms, new.digest, now_ms)
