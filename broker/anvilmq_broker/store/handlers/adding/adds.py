"""Executes AddJobs commands, with deduplication (rule 2.3) if any of their jobs asks for it."""

from collections import ChainMap, Counter, defaultdict
from collections.abc import Callable
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Constraint, Rejection
from anvilmq_broker.domain.jobs import policies
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs, Earlier, MatchedBy, NewJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.deduplication import (
    Deduplication,
    Mode,
    Reservation,
)
from anvilmq_broker.domain.queues import deduplication
from anvilmq_broker.domain.queues.receipt import Receipt
from anvilmq_broker.store import protocol, sql
from anvilmq_broker.store.handlers.adding import batch_writer
from anvilmq_broker.store.handlers.deleting import removals
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.rows import reservation_rows
from anvilmq_broker.store.rows.reservation_rows import Key
from anvilmq_broker.store.transaction import Transaction

_deduplication_of: Final = attrgetter("deduplication")


def add_jobs(tx: Transaction, group: list[AddJobs]) -> list[Applied]:
    """Execute consecutive AddJobs commands in order."""
    results: list[Applied] = []
    runs = groupby(group, lambda command: any(map(_deduplication_of, command.jobs)))
    for deduplicates, run in runs:
        batches = list(run)
        results += _add_batches(tx, batches) if deduplicates else batch_writer.add_jobs(tx, batches)
    return results


def add_in_sequence(tx: Transaction, command: AddJobs) -> Applied:
    """Write a batch that violated a constraint one job at a time, so that it has the outcome of
    separate adds.

    An item can then reuse the custom ID of a job that an earlier item replaced.
    """
    run = partial(_add_items, tx, command)
    result = tx.undo_if_rejected(run) if command.atomic else run()
    return Applied(result, []) if isinstance(result, Rejection) else result


def _add_items(tx: Transaction, command: AddJobs) -> Applied | Rejection:
    first, states = tx.staged.next_number, b""
    earlier: list[Earlier] = []
    rejected: list[Rejection] = []
    replaced: dict[int, JobRef] = {}
    effects: list[Effect] = []
    for index, new in enumerate(command.jobs):
        item = AddJobs([new])
        try:
            outcome, more = tx.attempt(partial(_add_batches, tx, [item]))[0]
        except Constraint as error:
            outcome, more = rejections.constraint_violated(error.name), []
        if isinstance(outcome, Rejection):
            rejected.append(replace(outcome, index=index))
            if command.atomic:
                return rejected[0]
            continue
        assert isinstance(outcome, AddedJobs)
        earlier += [replace(entry, index=index) for entry in outcome.earlier]
        if outcome.replaced:
            replaced[index] = outcome.replaced[0]
        states += outcome.states
        effects += more
    assert tx.staged.next_number == first + len(states), (
        "the jobs of a batch have consecutive numbers"
    )
    response = AddedJobs(first, tx.now_ms, earlier, rejected, replaced=replaced or None)
    if command.producer_id:
        batch_writer.store_response(tx, command.producer_id, command.seq, response)
    return Applied(replace(response, states=states), effects)


class _Snapshot:
    """The stored reservations that some commands need, and the jobs that hold them."""

    def __init__(self, tx: Transaction, batches: list[AddJobs]) -> None:
        keys = {
            (queue.id, dedup_id)
            for batch in batches
            for name, dedup_id in _ids(batch)
            if (queue := tx.find_queue(name))
        }
        self.reservations = reservation_rows.load(tx.db, sorted(keys), tx.now_ms)
        numbers = [
            ref.number
            for stored in self.reservations.values()
            for ref in (stored.holder, stored.pending)
            if ref
        ]
        self.jobs = {job.number: job for job in tx.load_many(numbers)}


def _ids(command: AddJobs) -> set[tuple[str, str]]:
    return {(new.queue, new.deduplication.id) for new in command.jobs if new.deduplication}


def _add_batches(tx: Transaction, batches: list[AddJobs]) -> list[Applied]:
    snapshot = _Snapshot(tx, batches)
    return [_add_batch(tx, batch, snapshot) for batch in batches]


def _add_batch(tx: Transaction, command: AddJobs, snapshot: _Snapshot) -> Applied:
    run = _DeduplicatingWriter(tx, command, snapshot).run
    can_reject = tx.has_size_limit(command.jobs) or any(new.key for new in command.jobs)
    result = tx.undo_if_rejected(run) if command.atomic and can_reject else run()
    return Applied(result, []) if isinstance(result, Rejection) else result


class _DeduplicatingWriter(batch_writer.AddJobsWriter):
    """Deduplicates the jobs of one command in order, and then writes them with a fixed number of
    statements.
    """

    def __init__(self, tx: Transaction, command: AddJobs, snapshot: _Snapshot) -> None:
        super().__init__(tx)
        # A later item can replace an earlier one, so no job starts until the dispatcher runs in
        # this transaction.
        self._take_slot = protocol.no_slot
        self._command = command
        self._snapshot = snapshot
        self._changed: dict[Key, Reservation] = {}
        self._known = ChainMap({}, snapshot.jobs)
        self._duplicate_receipts: list[sql.PutDuplicateReceiptsInput] = []
        self._states = bytearray()
        self._earlier: list[Earlier] = []
        self._replaced: dict[int, JobRef] = {}
        self._counts: dict[str, Counter[str]] = defaultdict(Counter)
        self._effects: list[Effect] = []

    def run(self) -> Applied | Rejection:
        command, first = self._command, self._tx.staged.next_number
        self.prefetch([command])
        if command.producer_id and (stored := self._replayed_response(command)) is not None:
            return Applied(stored, [])
        rejected = []
        for index, new in enumerate(command.jobs):
            if (rejection := self._add_item(index, new)) is not None:
                rejected.append(replace(rejection, index=index))
                if command.atomic:
                    return rejected[0]
        response = AddedJobs(
            first, self._tx.now_ms, self._earlier, rejected, replaced=self._replaced or None
        )
        if command.producer_id:
            self._new_responses[command.producer_id] = (command.seq, response)
        self._write()
        return Applied(replace(response, states=bytes(self._states)), self._effects)

    def _add_item(self, index: int, new: NewJob) -> Rejection | None:
        # Each job is buffered as soon as it is accepted, so there are no siblings.
        existing = self.find_existing(index, new, batch_writer.Siblings())
        if isinstance(existing, Rejection):
            return existing
        if existing is not None:
            self._drop(new, existing)
            return None
        if new.deduplication is not None:
            return self._deduplicate(index, new, new.deduplication)
        if (full := self._check_size(new)) is None:
            self._create_one(new)
        return full

    def _deduplicate(self, index: int, new: NewJob, option: Deduplication) -> Rejection | None:
        tx = self._tx
        key, ref = (
            (tx.get_or_create_queue(new.queue).id, option.id),
            JobRef(tx.staged.next_number, tx.now_ms),
        )
        current = self._changed.get(key) or self._snapshot.reservations.get(key)
        holder = self._known.get(current.holder.number) if current else None
        decision = deduplication.decide(option, ref, current, holder, tx.now_ms)
        reservation = decision.reservation
        if decision.duplicate:
            self._drop(
                new,
                Earlier(
                    index,
                    reservation.holder,
                    holder.state if holder else 0,
                    MatchedBy.DEDUPLICATION,
                ),
            )
            if new.key and not new.singleton:
                self._put_receipt(new, reservation.holder, holder)
        else:
            if decision.replaces is not None:
                self._replace(index, self._known[decision.replaces.number])
            elif (full := self._check_size(new)) is not None:
                return full
            if option.mode is Mode.DEBOUNCE and not (new.delay_ms or new.run_at_ms):
                new = replace(new, delay_ms=option.ttl_ms)
            self._create_one(new, partial(self._remember, successor=reservation.pending == ref))
        if reservation is not current:
            self._changed[key] = reservation
        return None

    def _state_of(self, ref: JobRef) -> int:
        job = self._known.get(ref.number)
        return job.state if job else super()._state_of(ref)

    def _check_size(self, new: NewJob) -> Rejection | None:
        # Replaced jobs are deleted at the end, so the queue's counts still include them.
        return self.check_capacity(new.queue, -self._counts[new.queue]["replaced"])

    def _create_one(self, new: NewJob, adjust: Callable[[Job], Job] | None = None) -> None:
        self._counts[new.queue]["added"] += 1
        self._states += self._create([new], self._effects, adjust=adjust)

    def _remember(self, job: Job, *, successor: bool) -> Job:
        job = self._known[job.number] = deduplication.make_successor(job) if successor else job
        return job

    def _drop(self, new: NewJob, entry: Earlier) -> None:
        self._earlier.append(entry)
        counter = "deduplicated" if entry.matched_by is MatchedBy.DEDUPLICATION else "existing"
        self._counts[new.queue][counter] += 1
        self._duplicates.append((new, entry))

    def _replace(self, index: int, job: Job) -> None:
        self._replaced[index] = job.ref
        self._counts[job.queue]["replaced"] += 1
        self._custom_ids.pop((job.queue, job.custom_id), None)
        receipt = self._receipts.get(key := (job.queue, job.name, job.key))
        if receipt is not None and receipt.singleton and receipt.number == job.number:
            del self._receipts[key]

    def _put_receipt(self, new: NewJob, ref: JobRef, holder: Job | None) -> None:
        """Store a dropped duplicate's idempotency key, so that a retry creates no job once
        deduplication has ended.
        """
        queue, now = self._tx.get_or_create_queue(new.queue), self._tx.now_ms
        # When a job finishes, it sets the expiry time of its own idempotency key only. Any other
        # key that refers to the job needs an expiry time now.
        is_own = holder and not holder.terminal and (holder.name, holder.key) == (new.name, new.key)
        expires_at = (
            None if is_own else now + policies.merge(new.policy, queue.defaults).receipt_ttl_ms
        )
        key = (new.queue, new.name, new.key)
        self._receipts[key] = Receipt(
            *key, False, ref.number, ref.created_ms, new.digest, now, expires_at or 0
        )
        self._duplicate_receipts.append(
            sql.PutDuplicateReceiptsInput(
                queue_id=queue.id,
                name=new.name,
                key=new.key,
                job_id=ref.number,
                job_created_ms=ref.created_ms,
                expires_at=expires_at,
                digest=new.digest,
            )
        )

    def _write(self) -> None:
        tx = self._tx
        self.flush()
        if self._duplicate_receipts:
            sql.put_duplicate_receipts(tx.db, self._duplicate_receipts, tx.now_ms)
        reservation_rows.save(tx.db, self._changed)
        self._effects += removals.delete_all(
            tx, [self._known[ref.number] for ref in self._replaced.values()]
        )
        # The command can no longer be rejected, so the commands that follow it may see its changes.
        self._snapshot.reservations |= self._changed
        self._snapshot.jobs |= self._known.maps[0]
        for ref in self._replaced.values():
            del self._snapshot.jobs[ref.number]
        self._effects += [
            protocol.Added(
                queue,
                count["added"],
                count["existing"],
                "api",
                count["deduplicated"],
                count["replaced"],
            )
            for queue, count in self._counts.items()
        ]
