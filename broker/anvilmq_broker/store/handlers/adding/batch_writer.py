"""Validates batches without deduplication, and writes their rows with a few bulk statements."""

from collections import Counter

import msgspec

from anvilmq_broker.domain import events, rejections
from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import creation
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs, Earlier, MatchedBy, NewJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.queues import limits, receipt
from anvilmq_broker.store import protocol, sql
from anvilmq_broker.store.cache import LastResponse
from anvilmq_broker.store.handlers.adding import custom_ids, new_groups
from anvilmq_broker.store.handlers.adding.job_writer import (
    JobWriter,
    ReceiptKey,
    new_receipt,
    receipt_key,
)
from anvilmq_broker.store.handlers.adding.new_groups import NewGroups
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.rows import bookkeeping
from anvilmq_broker.store.rows.bookkeeping import Response
from anvilmq_broker.store.transaction import Transaction

_pack_response = msgspec.msgpack.Encoder().encode
_unpack_response = msgspec.msgpack.Decoder(AddedJobs).decode


class Siblings(msgspec.Struct):
    """The keys and custom IDs of the jobs that a command has accepted but not yet buffered."""

    receipts: dict[ReceiptKey, receipt.Receipt] = {}
    ids: dict[custom_ids.Key, custom_ids.Match] = {}

    def add(self, new: NewJob, number: int, now_ms: int) -> None:
        if new.key:
            self.receipts[receipt_key(new)] = new_receipt(new, number, now_ms)
        if new.custom_id:
            self.ids[new.queue, new.custom_id] = custom_ids.Match(JobRef(number, now_ms), 0)


def add_jobs(tx: Transaction, group: list[AddJobs]) -> list[Applied]:
    """Execute consecutive AddJobs commands. A rejected command writes nothing and uses no job
    numbers.
    """
    writer = AddJobsWriter(tx, new_groups.find(tx, group))
    writer.prefetch(group)
    applied = [writer.add(command) for command in group]
    writer.flush()
    return applied


class AddJobsWriter(JobWriter):
    """Executes AddJobs commands, storing each producer's last response so a retry adds nothing."""

    def __init__(self, tx: Transaction, groups: dict[str, NewGroups] | None = None) -> None:
        super().__init__(tx)
        self._new_groups = groups or {}
        self._duplicates: list[tuple[NewJob, Earlier]] = []
        self._responses: dict[str, LastResponse] = {}
        self._new_responses: dict[str, LastResponse] = {}
        self._keyed = False

    def prefetch(self, group: list[AddJobs]) -> None:
        """Load the producer responses, receipts and custom IDs that the commands need, with one
        statement each.
        """
        db = self._tx.db
        producer_ids = {command.producer_id for command in group if command.producer_id}
        uncached = [name for name in producer_ids if self._tx.cached_response(name) is None]
        if uncached:
            # The gateway appends an identity tag to each producer ID. Also look up the ID without
            # it, to find responses stored before authentication was enabled.
            names = sorted({*uncached, *map(unscoped, uncached)})
            for producer, seq, response in sql.get_producers(db, names):
                self._responses[producer] = (seq, _unpack_response(response))
        keyed = [new for command in group for new in command.jobs if new.key or new.custom_id]
        self._keyed = bool(keyed)
        if keyed:
            self.prefetch_receipts(keyed)

    def add(self, command: AddJobs) -> Applied:
        """Validate one command and buffer its jobs."""
        if command.producer_id and (stored := self._replayed_response(command)) is not None:
            return Applied(stored, [])
        decided = self._classify(command)
        if isinstance(decided, Rejection):
            return Applied(decided, [])
        new_jobs, earlier, rejected = decided
        first = self._tx.staged.next_number
        effects: list[Effect] = []
        self._take_slot = (
            self._tx.take_slot if creation.start_in_order(new_jobs) else protocol.no_slot
        )
        states = self._create(new_jobs, effects)
        if earlier:
            earlier = [_with_state(entry, first, states) for entry in earlier]
        response = AddedJobs(first, self._tx.now_ms, earlier, rejected)
        if command.producer_id:
            self._responses[command.producer_id] = self._new_responses[command.producer_id] = (
                command.seq,
                response,
            )
        self._record_added(new_jobs, earlier, command, effects)
        return Applied(msgspec.structs.replace(response, states=states), effects)

    def find_existing(
        self, index: int, new: NewJob, siblings: Siblings
    ) -> Earlier | Rejection | None:
        """Return the job that has this idempotency key or else this custom ID, or reject a misused
        key.

        Call this before deduplication and the size limit, so that a retried call cannot replace a
        newer job, extend a debounce window, or fail because its own job filled the queue.
        """
        # `siblings` has the earlier jobs of the same command, which are not stored yet.
        if new.key:
            key_receipt = siblings.receipts.get(receipt_key(new)) or self.find_receipt(new)
            if key_receipt:
                ref = receipt.deduplicate(key_receipt, new)
                if isinstance(ref, Rejection):  # The key was used for a different request.
                    return ref
                return Earlier(index, ref, self._state_of(ref), MatchedBy.RECEIPT)
        if new.custom_id:
            match = siblings.ids.get((new.queue, new.custom_id)) or self.find_custom_id(new)
            if match:
                return Earlier(index, match.ref, match.state, MatchedBy.CUSTOM_ID)
        return None

    def flush(self) -> None:
        """Write all buffered rows."""
        super().flush()
        # A duplicate can match a job of this writer, whose ADDED event must come first.
        for new, entry in self._duplicates:
            self._tx.log.add(
                events.Kind.DUPLICATE, new.queue, new.name, entry.state, 0, entry.ref.number, entry.ref.created_ms, 0,
                matched_by=entry.matched_by,
            )  # fmt: skip
        for name, (seq, response) in self._new_responses.items():
            store_response(self._tx, name, seq, response)

    def _replayed_response(self, command: AddJobs) -> AddedJobs | Rejection | None:
        producer = command.producer_id
        known = self._responses.get(producer) or self._tx.cached_response(producer)
        # Fall back to a response that was stored under the producer ID without its identity tag
        # (see `client_ids`).
        known = known or self._responses.get(unscoped(producer))
        if known is None:
            return None
        seq, response = known
        if command.seq > seq:
            return None
        if command.seq == seq:
            return response
        return rejections.sequence_stale(command.producer_id, command.seq, seq)

    def _classify(
        self, command: AddJobs
    ) -> tuple[list[NewJob], list[Earlier], list[Rejection]] | Rejection:
        if not self._keyed and not self._tx.has_size_limit(command.jobs):
            return command.jobs, [], []
        new_jobs: list[NewJob] = []
        earlier: list[Earlier] = []
        rejected: list[Rejection] = []
        siblings = Siblings()
        capacity: dict[str, int] = {}
        for index, new in enumerate(command.jobs):
            decision = self.find_existing(index, new, siblings) or self._reserve_capacity(
                new.queue, capacity
            )
            if decision is None:
                siblings.add(new, self._tx.staged.next_number + len(new_jobs), self._tx.now_ms)
                new_jobs.append(new)
            elif isinstance(decision, Earlier):
                earlier.append(decision)
            else:
                rejected.append(msgspec.structs.replace(decision, index=index))
                if command.atomic:
                    return rejected[0]
        return new_jobs, earlier, rejected

    def _reserve_capacity(self, queue: str, capacity: dict[str, int]) -> Rejection | None:
        limit = self._tx.size_limit(queue)
        if not limit:
            return None
        if queue not in capacity:
            capacity[queue] = limit - self._unfinished(queue)
        capacity[queue] -= 1
        return limits.queue_full(queue, limit) if capacity[queue] < 0 else None

    def _state_of(self, ref: JobRef) -> int:
        holder = self._holders.get(ref.number)
        return int(holder.state) if holder is not None else 0

    def _record_added(
        self,
        new_jobs: list[NewJob],
        earlier: list[Earlier],
        command: AddJobs,
        effects: list[Effect],
    ) -> None:
        queues = [new.queue for new in new_jobs]
        if not earlier and len(set(queues)) == 1:
            effects.append(protocol.Added(queues[0], len(queues), 0))
            return
        created = Counter(queues)
        duplicates: dict[str, int] = {}
        for entry in earlier:
            new = command.jobs[entry.index]
            duplicates[new.queue] = duplicates.get(new.queue, 0) + 1
            self._duplicates.append((new, entry))
        effects += [
            protocol.Added(queue, created[queue], duplicates.get(queue, 0))
            for queue in {**created, **duplicates}
        ]


def store_response(tx: Transaction, producer: str, seq: int, response: AddedJobs) -> None:
    """Store a producer's latest response, so that a retry of the request adds nothing."""
    staged, stored = tx.staged, Response(seq, _pack_response(response), tx.now_ms)
    if response.earlier or response.rejected or response.replaced:
        # Such a response can be large, so it is not cached, and a retry must find it in its table.
        bookkeeping.put_producers(tx.db, {producer: stored})
        staged.responses.pop(producer, None)
        staged.producers[producer] = None
        staged.must_fold |= producer in tx.cache.unfolded.producers
    else:
        staged.producers[producer], staged.responses[producer] = (seq, response), stored


def _with_state(entry: Earlier, first: int, states: bytes) -> Earlier:
    """Fill in the state of a duplicate whose original was created by the same command."""
    if entry.ref.number < first:
        return entry
    return msgspec.structs.replace(entry, state=states[entry.ref.number - first])
