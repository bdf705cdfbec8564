"""Remembers the workers that poll with ClaimJobs, and therefore have no session.

Such a worker serves the queues of a claim for a minute after it last claimed, renewed or settled
their jobs, and for as long as it holds one of those jobs (rule 1.25). Nothing here is stored.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from anvilmq_broker.clock import Clock
from anvilmq_broker.domain.messages.attempts import Claim, WorkerIdentity
from anvilmq_broker.domain.messages.workers import Pool, WorkerRecord
from anvilmq_broker.engine.workers.leases import Leases
from anvilmq_broker.store import protocol

RECENT_MS: Final = 60_000
"""How long a worker that holds no job is counted after its last call."""
NEXT_CLAIM_MS: Final = 5_000
"""How long a worker has to claim again after the longest possible wait."""
MAX_ENTRIES: Final = 20_000
"""The number of (queue, worker) pairs above which workers that hold no job are forgotten early."""


class _Poll(msgspec.Struct, gc=False):
    """A worker's latest call for some queues. Only `recent_until_ms` is on the monotonic clock."""

    worker: WorkerIdentity
    queues: list[str]
    first_at_ms: int
    last_at_ms: int
    recent_until_ms: float


class Pollers:
    """The workers without a session, by queue."""

    def __init__(self, leases: Leases, clock: Clock) -> None:
        self._leases = leases
        self._clock = clock
        self._by_queue: dict[str, dict[str, _Poll]] = {}
        self._reviews: OrderedDict[tuple[str, str], float] = OrderedDict()
        """When to check whether each (queue, worker ID) pair can be forgotten, earliest first."""

    def __len__(self) -> int:
        return len(self._reviews)

    def claimed(self, claim: Claim) -> None:
        """Record a ClaimJobs call."""
        self._record(claim.worker, claim.queues, max(RECENT_MS, claim.wait_ms + NEXT_CLAIM_MS))

    def reported(self, tokens: Iterable[str]) -> None:
        """Record a unary call that renews or settles these leases.

        This keeps a worker counted between the end of a long job and its next claim.
        """
        leases = map(self._leases.find, tokens)
        holders = {
            (lease.queue, lease.worker_id): None for lease in leases if lease and lease.claim_id
        }
        for queue, worker_id in holders:
            poll = self._find(queue, worker_id)
            if poll is not None:
                self._record(poll.worker, poll.queues, RECENT_MS)

    def restore(self, held: protocol.HeldLease) -> None:
        """Count the holder of a stored lease. Its other details return with its next claim."""
        if held.claim_id:
            now_ms = self._clock.monotonic_ms()
            worker = WorkerIdentity(held.worker_id)
            poll = _Poll(worker, [held.queue], held.started_at_ms, held.started_at_ms, now_ms)
            self._add(held.queue, poll, now_ms)

    def serving(self, queue: str) -> Iterator[str]:
        """Yield the ID of each worker that serves the queue."""
        now_ms = self._clock.monotonic_ms()
        self._forget_absent(now_ms)
        for worker_id, poll in self._by_queue.get(queue, {}).items():
            if self._is_present(poll, now_ms):
                yield worker_id

    def by_queue(self) -> Iterator[tuple[str, str]]:
        """Yield a (queue, worker ID) pair for each queue of each worker."""
        for queue, poll in self._present():
            yield queue, poll.worker.worker_id

    def records(self) -> dict[str, WorkerRecord]:
        """Describe each worker, by ID."""
        by_worker: dict[str, dict[str, _Poll]] = {}
        for queue, poll in self._present():
            by_worker.setdefault(poll.worker.worker_id, {})[queue] = poll
        return {worker_id: self._describe(polls) for worker_id, polls in by_worker.items()}

    def _describe(self, polls: dict[str, _Poll]) -> WorkerRecord:
        latest = max(polls.values(), key=lambda poll: poll.last_at_ms)
        return WorkerRecord(
            latest.worker,
            [Pool(1, sorted(polls))],
            running=self._leases.count_held_by(latest.worker.worker_id),
            open_credit=0,
            connected_at_ms=min(poll.first_at_ms for poll in polls.values()),
            last_seen_at_ms=latest.last_at_ms,
            draining=False,
            session=False,
        )

    def _present(self) -> Iterator[tuple[str, _Poll]]:
        now_ms = self._clock.monotonic_ms()
        self._forget_absent(now_ms)
        for queue, polls in self._by_queue.items():
            for poll in polls.values():
                if self._is_present(poll, now_ms):
                    yield queue, poll

    def _record(self, worker: WorkerIdentity, queues: list[str], recent_ms: int) -> None:
        now_ms = self._clock.monotonic_ms()
        wall_ms = self._clock.wall_ms()
        self._forget_absent(now_ms)
        poll = _Poll(worker, queues, wall_ms, wall_ms, now_ms + recent_ms)
        for queue in queues:
            earlier = self._find(queue, worker.worker_id)
            if earlier is not None:
                poll.first_at_ms = min(poll.first_at_ms, earlier.first_at_ms)
            self._add(queue, poll, now_ms)
            # Two tries for each new entry outpace the growth, even though some entries are spared.
            for _ in range(2):
                if len(self._reviews) > MAX_ENTRIES:
                    self._evict_oldest(now_ms)

    def _find(self, queue: str, worker_id: str) -> _Poll | None:
        return self._by_queue.get(queue, {}).get(worker_id)

    def _add(self, queue: str, poll: _Poll, now_ms: float) -> None:
        """Store an entry, and put it last in the order of reviews."""
        worker_id = poll.worker.worker_id
        self._by_queue.setdefault(queue, {})[worker_id] = poll
        self._reviews[queue, worker_id] = now_ms + RECENT_MS
        self._reviews.move_to_end((queue, worker_id))

    def _remove(self, queue: str, worker_id: str) -> None:
        del self._reviews[queue, worker_id]
        del self._by_queue[queue][worker_id]
        if not self._by_queue[queue]:
            del self._by_queue[queue]

    def _forget_absent(self, now_ms: float) -> None:
        while self._reviews:
            (queue, worker_id), review_at_ms = next(iter(self._reviews.items()))
            if review_at_ms >= now_ms:
                return
            poll = self._by_queue[queue][worker_id]
            if self._is_present(poll, now_ms):
                self._add(queue, poll, now_ms)
            else:
                self._remove(queue, worker_id)

    def _evict_oldest(self, now_ms: float) -> None:
        queue, worker_id = next(iter(self._reviews))
        polls = self._by_queue[queue]
        # A flood of worker IDs on one queue must not make another queue appear to have no worker.
        # A flood of queue names ends this protection, because it would have no bound.
        is_only_worker = len(polls) == 1 and len(self._by_queue) <= MAX_ENTRIES // 2
        if is_only_worker or self._holds_job(polls[worker_id]):
            self._add(queue, polls[worker_id], now_ms)
        else:
            self._remove(queue, worker_id)

    def _is_present(self, poll: _Poll, now_ms: float) -> bool:
        return now_ms <= poll.recent_until_ms or self._holds_job(poll)

    def _holds_job(self, poll: _Poll) -> bool:
        leases = self._leases.held_by(poll.worker.worker_id)
        return any(lease.claim_id and lease.queue in poll.queues for lease in leases)
