"""Claims ready jobs in priority order and marks them active."""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from operator import attrgetter
from typing import Final

from anvilmq_broker.domain import events
from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.jobs import policies
from anvilmq_broker.domain.messages.attempts import Claim, Claimed, Delivery, LeaseOptions
from anvilmq_broker.domain.messages.common import Node
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol, ready_queue, schema, sql
from anvilmq_broker.store.cache import Queue, Running
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.handlers.changes import damage
from anvilmq_broker.store.handlers.durable import holds, resumption
from anvilmq_broker.store.handlers.groups import followers, gate
from anvilmq_broker.store.handlers.queues import limits
from anvilmq_broker.store.handlers.running import suspects
from anvilmq_broker.store.protocol import Applied, Contained, Slot
from anvilmq_broker.store.ready_queue import BEFORE_FIRST_PRIORITY, NEVER, UNKNOWN
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.sql import DeliveryRow
from anvilmq_broker.store.transaction import Transaction

MAX_CLAIMED_BYTES: Final = 8 << 20
"""Payload budget per batch. Once it is spent, each further claim starts only one job."""
_PAGE_SIZE: Final = 256
"""Rows fetched per statement. With inline payloads up to 32 KiB, a page fits the payload budget."""
_EXPIRED_DELAY_MS: Final = 1_000
_DAMAGED_DELAY_MS: Final = 60_000


def claim(
    tx: Transaction, queue: Queue, slots: Sequence[Slot], *, separately: bool
) -> list[protocol.Started]:
    """Start up to one job per slot, within the queue's limits.

    Slots remain unused if no more jobs are ready or the payload budget is spent.
    """
    if tx.cache.restore_held_at_ms:
        return []
    is_throttled = tx.is_throttled(queue)
    count = limits.allowance(tx, queue, len(slots)) if is_throttled else len(slots)
    if tx.staged.touched_groups:
        gate.refresh(tx)
    started = []
    if count and tx.ready_hint(queue) <= tx.now_ms:
        started = (
            _claim_separately(tx, queue, slots, count)
            if separately
            else _Scan(tx, queue, slots, count).run()
        )
    if is_throttled:
        limits.record_starts(tx, queue, len(started))
    return started


def _claim_separately(
    tx: Transaction, queue: Queue, slots: Sequence[Slot], count: int
) -> list[protocol.Started]:
    """Start one job at a time, and leave those that raise for the batch to fail (rule 8.5)."""
    started, free = list[protocol.Started](), list(slots)
    for _ in range(count):
        scan = _Scan(tx, queue, free, 1)
        if isinstance(result := tx.contain(scan.run), Exception):
            if (job := scan.last_read) is None:
                raise result
            tx.damaged.append(
                (
                    job.number,
                    Contained(damage.subject(job.created_ms, job.number, queue.name), result),
                )
            )
            # The job may be too damaged to be failed, and must not block its queue even then.
            sql.postpone_jobs(tx.db, [job.number], tx.now_ms + _DAMAGED_DELAY_MS)
            tx.set_next_ready_at(queue, UNKNOWN)
            continue
        started += result
        if not result or tx.claimed_bytes >= MAX_CLAIMED_BYTES:
            break
        free.remove(result[0].slot)
    return started


class _Scan:
    """Reads a queue's due jobs in claim order and starts them. Each stage handles one page of jobs,
    called the heads.
    """

    def __init__(self, tx: Transaction, queue: Queue, slots: Sequence[Slot], count: int) -> None:
        self._tx, self._queue = tx, queue
        self._wanted = count
        """How many more jobs may start."""
        self.last_read: DeliveryRow | None = None
        self._started: list[protocol.Started] = []
        self._free = slots
        """The unused slots. The heads take them in order."""
        self._above = BEFORE_FIRST_PRIORITY
        """The next page begins at the first priority after this one."""
        self._earliest = NEVER
        """The earliest ready time at the priorities that have been passed."""
        self._bytes = min(tx.claimed_bytes, MAX_CLAIMED_BYTES - 1)
        self._skipped = 0
        self._must_reread = False
        """Whether the priority of the last page may have more due jobs."""
        self._may_have_followers = self._skips_suspects = False
        self._has_old_workers = not all(map(attrgetter("supports_patches"), slots))

    def run(self) -> list[protocol.Started]:
        """Start the jobs, and update the queue's next ready time."""
        tx, queue = self._tx, self._queue
        tx.only_suspects_ready.discard(queue.name)
        while self._wanted and self._bytes < MAX_CLAIMED_BYTES and self._skipped < _PAGE_SIZE:
            if heads := self._next_heads():
                self.last_read = heads[-1]
                if self._postpone_early(heads):
                    continue
                heads = self._fill_page(heads)
                if self._postpone_expired(heads):
                    continue
                heads = self._within_budget(heads)
                self._prefer_other_workers(heads)
                heads = self._separate_suspects(heads)
                if self._hold_patched(heads):
                    continue
                self._start(heads)
                if self._must_reread:
                    continue
            if not self._advance(has_read_jobs=bool(heads)):
                tx.set_next_ready_at(queue, self._earliest)
                if self._skips_suspects:
                    tx.only_suspects_ready.add(queue.name)
                return self._started
        tx.set_next_ready_at(queue, UNKNOWN)
        return self._started

    @property
    def _page_size(self) -> int:
        return min(self._wanted, _PAGE_SIZE)

    def _next_heads(self) -> list[DeliveryRow]:
        read = suspects.heads_without_suspects if self._skips_suspects else _heads
        return read(self._tx, self._queue, self._above, self._page_size)

    def _postpone_early(self, heads: list[DeliveryRow]) -> bool:
        """Requeue the jobs that a longer ordering delay has yet to move. Return whether there were
        any.
        """
        if not (
            self._tx.staged.deferred.by_id
            and (early := gate.postpone_early_heads(self._tx, self._queue, heads))
        ):
            return False
        # Each postponed job uses up a slot, which bounds the work of this claim.
        self._wanted -= early
        return True

    def _fill_page(self, heads: list[DeliveryRow]) -> list[DeliveryRow]:
        """Extend a short page with the jobs that come next, where that saves statements."""
        tx, queue, size = self._tx, self._queue, self._page_size
        self._above, self._must_reread = heads[0].priority - 1, len(heads) == size
        if self._must_reread:
            return heads
        if self._may_have_followers:
            return heads + followers.find(tx, queue, heads, size - len(heads))
        if self._started and not (self._skips_suspects or tx.staged.deferred.by_id):
            # The jobs are spread over several priorities, so read the remaining ones together.
            heads += ready_queue.load(
                tx.db, _independent_jobs(tx, queue, self._above, size)[len(heads) :]
            )
            self._must_reread = len(heads) == size
        return heads

    def _postpone_expired(self, heads: list[DeliveryRow]) -> bool:
        """Postpone the expired jobs, which their timers are about to cancel. Return whether there
        were any.
        """
        now = self._tx.now_ms
        if expired := [
            head.number for head in heads if head.expires_at and job_rows.has_expired(head, now)
        ]:
            sql.postpone_jobs(self._tx.db, expired, now + _EXPIRED_DELAY_MS)
            self._skipped += len(expired)
        return bool(expired)

    def _within_budget(self, heads: list[DeliveryRow]) -> list[DeliveryRow]:
        """Return the jobs up to the one that spends the payload budget."""
        resumption.count_sizes(self._tx, heads)
        totals = list(accumulate([head.size for head in heads], initial=self._bytes))
        return heads[: bisect_left(totals, MAX_CLAIMED_BYTES)]

    def _prefer_other_workers(self, heads: list[DeliveryRow]) -> None:
        """Swap slots so that a job avoids the worker that gave it up, which may be broken or out of
        date (rule 1.3).
        """
        if not (
            avoided := {
                index: head.given_up_by for index, head in enumerate(heads) if head.given_up_by
            }
        ):
            return
        slots, unavoidable = list(self._free), set[str]()
        for index, worker_id in avoided.items():
            if slots[index].worker_id == worker_id and worker_id not in unavoidable:
                others = (
                    at
                    for at, slot in enumerate(slots)
                    if worker_id not in (slot.worker_id, avoided.get(at))
                )
                if (other := next(others, None)) is None:
                    unavoidable.add(worker_id)
                else:
                    slots[index], slots[other] = slots[other], slots[index]
        self._free = slots

    def _separate_suspects(self, heads: list[DeliveryRow]) -> list[DeliveryRow]:
        """Return the jobs before the first suspect that no worker can take (rule 1.14)."""
        if not any(head.stalled for head in heads):
            return heads
        count, self._free = suspects.assign(self._tx, self._queue, heads, self._free)
        if count < len(heads):
            self._skips_suspects = self._must_reread = True
        return heads[:count]

    def _hold_patched(self, heads: list[DeliveryRow]) -> bool:
        """Give patched jobs to the workers that support patches, and hold the rest. Return whether
        any were held.
        """
        if not (self._has_old_workers and any(head.flags & schema.DURABLE for head in heads)):
            return False
        free = list(self._free)
        if held := holds.assign(self._tx, heads, free):
            self._skipped += held
        else:
            self._free = free
        return bool(held)

    def _start(self, heads: list[DeliveryRow]) -> None:
        tx, size = self._tx, sum([head.size for head in heads])
        tx.claimed_bytes += size
        self._bytes += size
        _fetch_large_payloads(tx.db, heads)
        self._started += _start_jobs(tx, self._queue, heads, self._free)
        self._free = self._free[len(heads) :]
        self._wanted -= len(heads)
        self._must_reread |= self._bytes >= MAX_CLAIMED_BYTES
        group_ids = [head.group_id for head in heads if head.group_id]
        if group_ids and gate.record_starts(tx, self._queue, group_ids):
            # A group with spare concurrency has queued its next job, which can have any priority.
            self._above = BEFORE_FIRST_PRIORITY
            self._may_have_followers = self._must_reread = True

    def _advance(self, *, has_read_jobs: bool) -> bool:
        """Move to the next priority that may have a due job. Return False if there is none."""
        db, queue_id, now = self._tx.db, self._queue.id, self._tx.now_ms
        first = ready_queue.next_priority_head(db, queue_id, self._above)
        if first is None:
            return False
        if has_read_jobs and first.priority != self._above + 1 and first.ready_at <= now:
            return True
        due, later = ready_queue.find_next_due(db, queue_id, first.priority, now)
        self._earliest = min(self._earliest, first.ready_at, later)
        if due is not None:
            self._above = due - 1
        return due is not None


def _heads(tx: Transaction, queue: Queue, above: int, limit: int) -> list[DeliveryRow]:
    return sql.claim_heads(tx.db, queue.id, above, tx.now_ms, limit)


def _independent_jobs(tx: Transaction, queue: Queue, above: int, limit: int) -> list[int]:
    """List the next due jobs in claim order, up to the first that can affect later starts."""
    numbers, concurrency = [], tx.controls(queue).settings.group_concurrency
    rows = sql.first_queued_jobs(tx.db, queue.id, above, concurrency, limit)
    for number, ready_at, is_independent in rows:
        if ready_at <= tx.now_ms:
            if not is_independent:
                break
            numbers.append(number)
    return numbers


def _fetch_large_payloads(db: Database, rows: list[DeliveryRow]) -> None:
    if missing := {row.number: row for row in rows if row.data is None}:
        for number, data in sql.get_payloads(db, list(missing)):
            missing[number].data = data


def claim_for_caller(tx: Transaction, command: Claim) -> Applied:
    """Claim up to `max_jobs` for a caller without a worker session, trying its queues in order."""
    if command.claim_id and (held := _held(tx, command)):
        return Applied(Claimed(held), [])
    slot = Slot(
        command.worker.worker_id,
        command.claim_id,
        leases=command.leases,
        supports_patches=command.worker.supports_patches,
    )
    started: list[protocol.Started] = []
    for name in command.queues:
        size = sum([len(one.delivery.data) + one.delivery.checkpoint_bytes for one in started])
        queue = tx.find_queue(name)
        if queue is not None and len(started) < command.max_jobs and size < MAX_CLAIMED_BYTES:
            started += claim(
                tx, queue, [slot] * (command.max_jobs - len(started)), separately=tx.is_isolating
            )
    return Applied(Claimed([item.delivery for item in started]), list(started))


def _held(tx: Transaction, command: Claim) -> list[Delivery]:
    """Return the jobs still leased to an earlier request with the same claim ID (rule 1.4)."""
    worker_id = command.worker.worker_id
    held = _held_by(tx, worker_id, command.claim_id)
    if held or unscoped(worker_id) == worker_id:
        return held
    # Fall back to the worker ID without its identity tag (see `client_ids`). Return only the jobs
    # in the requested queues, which the gateway has authorized.
    held = _held_by(tx, unscoped(worker_id), command.claim_id)
    return [delivery for delivery in held if delivery.queue in command.queues]


def _held_by(tx: Transaction, worker_id: str, claim_id: str) -> list[Delivery]:
    rows = sql.held_by_claim(tx.db, worker_id, claim_id)
    nodes = _nodes_of(tx, rows)
    checkpoints = resumption.load(tx, rows)
    deliveries = [
        job_rows.to_delivery(row, row.token, tx.queue_name(row.queue_id), nodes.get(row.number))
        for row in rows
    ]
    return [
        resumption.attach(delivery, checkpoints.get(delivery.number)) for delivery in deliveries
    ]


def _nodes_of(tx: Transaction, rows: Sequence[DeliveryRow]) -> dict[int, Node]:
    numbers = [row.number for row in rows if row.flags & schema.NODE]
    return job_rows.to_nodes(sql.nodes_of(tx.db, numbers)) if numbers else {}


def _longer_lease_ms(options: LeaseOptions) -> int | None:
    """Return a worker's lease if the job's own could end before it after a restart (rule 1.19)."""
    if options.lease_ms is not None and options.lease_ms > policies.DEFAULT.lease_ms:
        return options.lease_ms
    return None


def _start_jobs(
    tx: Transaction, queue: Queue, heads: list[DeliveryRow], slots: Sequence[Slot]
) -> list[protocol.Started]:
    if not heads:
        return []
    new_token, now, running = tx.rng.token, tx.now_ms, tx.staged.started
    by_claim: dict[tuple[str, int | None], dict[str, str]] = {}
    started_events: dict[tuple[str, int, str], list[int]] = {}
    started: list[protocol.Started] = []
    nodes, checkpoints = _nodes_of(tx, heads), resumption.load(tx, heads)
    for row, slot in zip(heads, slots, strict=False):
        row.attempt += 1
        row.starts += 1
        number, token, worker_id, timeout = (
            row.number,
            new_token(),
            slot.worker_id,
            row.attempt_timeout_ms,
        )
        worker_lease_ms = _longer_lease_ms(slot.leases) if slot.leases else None
        by_claim.setdefault((slot.claim_id, worker_lease_ms), {})[token] = f"{number} {worker_id}"
        delivery = job_rows.to_delivery(
            row, token, queue.name, nodes.get(number) if nodes else None
        )
        if checkpoints:
            delivery = resumption.attach(
                delivery, checkpoints.get(number), with_patches=slot.supports_patches
            )
        started.append(
            protocol.Started(slot, delivery, now + timeout if timeout else 0, row.run_at)
        )
        if not row.flags & schema.NO_BULK_COMPLETION and not row.scheduler:
            running[token] = Running(
                number,
                row.created_ms,
                queue,
                row.name,
                row.attempt,
                worker_id,
                now,
                row.flags,
                row.idempotency_key or "",
                row.group_id or "",
            )
        started_events.setdefault((row.name, row.state, worker_id), []).extend(
            (number, row.created_ms, row.attempt)
        )
    for (claim_id, worker_lease_ms), leases in by_claim.items():
        sql.start_jobs(tx.db, leases, now, claim_id or None, worker_lease_ms, expect=len(leases))
    for (name, before, worker_id), jobs in started_events.items():
        tx.log.add_run(events.Kind.STARTED, queue.name, name, State.ACTIVE, before, jobs, worker_id)
        tx.count(queue.id, before, -(len(jobs) // 3))
    tx.count(queue.id, State.ACTIVE, len(started))
    return started
