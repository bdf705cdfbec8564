"""Decides which worker receives the next job from which queue.

Workers grant credit, which is the number of jobs they are willing to receive. The least recently
served queue goes first. Within a queue, the worker pools that have credit are served round robin.
Queues without credit or without ready jobs cost nothing.

A slot is a worker's capacity for one job. Its handle is an integer that identifies the worker pool
it belongs to.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from anvilmq_broker.domain.messages.workers import HandlerLimits
from anvilmq_broker.domain.state import WaitReason
from anvilmq_broker.domain.timers import Timers
from anvilmq_broker.ipc.server import Peer
from anvilmq_broker.store import protocol
from anvilmq_broker.store.batch import SqlBatch

MAX_CREDIT: Final = 1_000
CLAIM_SLOTS: Final = 256
"""Maximum number of slots assigned in one pass. It matches the store's largest claim statement."""
MAX_CONSECUTIVE: Final = CLAIM_SLOTS // 2
"""Maximum number of consecutive slots of one pool, so that a pass offers several workers."""
MAX_STARTED: Final = 1_000
MAX_STARTED_BYTES: Final = 8 << 20


class QueueState:
    """The dispatch state of one queue.

    Attributes:
        ready_at: A lower bound on when the next job can be claimed, or None if the queue is empty.
            A value that is too early only costs one query, so it is safe to lower it before the
            commit.
        ring: The pools that may have credit, in round-robin order.
        pools: The pools that serve this queue, with or without credit.
        served: The sequence number of the last assignment from this queue.
    """

    __slots__ = ("name", "pools", "ready_at", "ring", "served")

    def __init__(self, name: str) -> None:
        self.name = name
        self.ready_at: int | None = None
        self.ring: dict[Pool, None] = {}
        self.pools: dict[Pool, None] = {}
        self.served = 0


class Pool:
    """A group of worker slots that serves a set of queues. It belongs to a session or a waiting
    ClaimJobs call.

    Attributes:
        prefetch: How much of the credit is for jobs that would have to wait for a slot.
        had_handover: Whether its last credit went to a job that another worker had returned.
    """

    __slots__ = (
        "concurrency", "consecutive", "credit", "had_handover", "id", "paused", "peer", "prefetch", "queue_states", "queues", "slot",
    )  # fmt: skip

    def __init__(self, id: int, peer: Peer, queues: list[str], slot: protocol.Slot) -> None:
        self.id = id
        self.peer = peer
        self.queues = queues
        self.slot = slot
        self.concurrency = 0
        self.credit = 0
        self.prefetch = 0
        self.consecutive = 0
        self.paused = False
        self.had_handover = False
        self.queue_states: list[QueueState] = []


class Dispatcher:
    """Tracks worker credit and matches it to queues that have ready jobs."""

    def __init__(self, has_rate_limit: Callable[[Iterable[str]], bool]) -> None:
        self._has_rate_limit = has_rate_limit
        self._queues: dict[str, QueueState] = {}
        self._ready: dict[QueueState, None] = {}
        self._later: Timers[str] = Timers()
        self._by_handle: dict[int, Pool] = {}
        self._handler_limits: dict[int, dict[tuple[str, str], HandlerLimits]] = {}
        self._congested: dict[Pool, None] = {}
        self._sequence = 0
        self._now_ms = 0
        self.suspended: set[WaitReason] = set()
        """While this has a reason, no jobs are assigned, and workers keep their credit."""
        self.taken: dict[int, int] = {}
        """The number of slots reserved in this batch that have no job yet, by slot handle."""

    def open(self, pool: Pool, handlers: Sequence[HandlerLimits] = ()) -> None:
        """Register a pool. It starts with no credit."""
        self._by_handle[pool.slot.handle] = pool
        if handlers:
            self._handler_limits[pool.slot.handle] = {
                (limits.queue, limits.name): limits for limits in handlers
            }
        for queue in dict.fromkeys(pool.queues):
            state = self._queue_state(queue)
            state.pools[pool] = None
            pool.queue_states.append(state)

    def close(self, pool: Pool) -> None:
        """Remove a pool and discard its credit. Unknown pools are ignored."""
        if self._by_handle.pop(pool.slot.handle, None) is None:
            return
        pool.credit = 0
        self._congested.pop(pool, None)
        self._handler_limits.pop(pool.slot.handle, None)
        for state in pool.queue_states:
            del state.pools[pool]
            state.ring.pop(pool, None)

    def find(self, handle: int) -> Pool | None:
        """Return the open worker pool with this `Slot.handle`, if any."""
        return self._by_handle.get(handle)

    def add_credit(self, pool: Pool, jobs: int) -> None:
        """Allow more jobs to be sent to the pool."""
        pool.credit = min(MAX_CREDIT, pool.credit + jobs)
        if pool.credit and pool.slot.handle in self._by_handle:
            for state in sorted(pool.queue_states, key=_served):
                if pool not in state.ring:
                    state.ring[pool] = None
                    if state.ready_at is not None:
                        self._watch(state)

    def serve_next(self, pool: Pool, queue: str) -> None:
        """Let the queue go before all others once, and offer its next job to this pool."""
        state = self._queues[queue]
        state.served = -1
        state.ring = {pool: None} | state.ring
        # `has_work` adds a queue that becomes ready behind those that already are.
        self._ready = {state: None} | self._ready

    def revoke_credit(self, pool: Pool) -> None:
        """Discard the pool's credit, so that it receives no jobs until it grants more."""
        pool.credit = 0

    def pause(self, pool: Pool) -> None:
        """Stop sending jobs to the pool, but keep its credit."""
        pool.paused = True

    def resume(self, pool: Pool) -> None:
        """Start sending jobs to a paused pool again."""
        if pool.paused:
            pool.paused = False
            self.add_credit(pool, 0)

    def pools(self, queue: str) -> Collection[Pool]:
        """Return the pools that serve the queue, regardless of credit."""
        state = self._queues.get(queue)
        return () if state is None else state.pools

    def in_serving_order(self, queues: Iterable[str]) -> list[str]:
        """Return the queues, starting with the least recently served."""
        states = self._queues
        return sorted(queues, key=lambda queue: states[queue].served if queue in states else 0)

    def mark_served(self, queue: str) -> None:
        """Record that a ClaimJobs call took a job from the queue without waiting."""
        self._sequence += 1
        self._queue_state(queue).served = self._sequence

    def queued(self, queue: str, ready_at_ms: int) -> None:
        """Record that the queue has a job that can be claimed from `ready_at_ms` onwards."""
        state = self._queues.get(queue) or self._queue_state(queue)
        if state.ready_at is None or ready_at_ms < state.ready_at:
            state.ready_at = ready_at_ms
            if state.ring:
                self._watch(state)

    def restore(self, queue: str, ready_at_ms: int | None) -> None:
        """Set the queue's ready time from the store at startup."""
        self._queue_state(queue).ready_at = ready_at_ms

    def invalidate_hints(self) -> None:
        """Assume that every queue may have ready jobs. This is needed after a rollback or a
        backward clock step.
        """
        for state in self._queues.values():
            state.ready_at = 0
            if state.ring:
                self._watch(state)

    def take_slot(self, queue: str) -> protocol.Slot | None:
        """Reserve a slot so that a new job can start without being queued.

        Return None if no pool has credit, or if the next pool should serve one of its other queues
        first.
        """
        state = self._queues.get(queue)
        if (
            state is None
            or not state.ring  # The pools that may have credit, in round-robin order.
            or self.suspended
            or (pool := self._next_pool(state)) is None
        ):
            return None
        # Do not let the new job overtake another of this pool's queues that has ready jobs and was
        # served less recently. The first test skips the search if no queue has jobs.
        if (self._ready or self._later) and any(
            self._goes_before(other, state) for other in pool.queue_states
        ):
            return None
        self._serve(state, pool)
        slot, taken = pool.slot, self.taken
        handle = slot.handle
        # Count the slot as reserved until a job starts in it.
        taken[handle] = taken.get(handle, 0) + 1
        return slot

    def release_unused(self) -> None:
        """Return the credit that was reserved for jobs that the store then rejected."""
        if self.taken:
            for handle, count in self.taken.items():
                if count:
                    self.release(handle, count)
            self.taken.clear()

    def release(self, handle: int, count: int = 1) -> None:
        """Return the credit for unused slots to their pool."""
        pool = self._by_handle.get(handle)
        if pool is not None:
            self.add_credit(pool, count)

    def has_work(self, now_ms: int) -> bool:
        """Return whether any queue may have both ready jobs and credit, without a store query."""
        self._now_ms = now_ms
        if self._congested:
            self._recover()
        if self._later:
            due = [self._queues[queue] for queue in self._later.pop_due(now_ms, 1 << 30)]
            self._ready |= dict.fromkeys(sorted(due, key=_served))
        ready = self._ready
        for state in [state for state in ready if self._next_pool(state) is None]:
            del ready[state]
        return bool(ready) and not self.suspended

    def next_ms(self) -> float | None:
        """Return the earliest time at which a queue with credit will have a ready job."""
        return self._later.next_ms()

    def dispatch(
        self,
        batch: SqlBatch,
        now_ms: int,
        in_time: Callable[[], bool],
        effects: list[protocol.Effect],
    ) -> None:
        """Claim jobs for the pools that have credit, up to the limits of one batch.

        Started jobs are appended to `effects` as they are claimed, so the caller can undo them if a
        later claim raises.
        """
        jobs = size = 0
        while (
            jobs < MAX_STARTED and size < MAX_STARTED_BYTES and in_time() and self.has_work(now_ms)
        ):
            plan = self._plan()  # The slots reserved for each queue. This consumes credit.
            try:
                while plan and size < MAX_STARTED_BYTES:
                    state, slots = next(iter(plan.items()))
                    started = batch.claim(state.name, slots)
                    del plan[state]
                    effects += started
                    jobs += len(started)
                    for item in started:
                        size += len(item.delivery.data) + item.delivery.checkpoint_bytes
                    if len(started) < len(slots):
                        # The queue ran out of ready jobs. Give back the unused credit, and restore
                        # the round-robin position of the pools that received nothing.
                        self._exhaust(
                            batch, state, _unused(slots, started), now_ms, progressed=bool(started)
                        )
                        if len(state.ring) > 1:
                            self._rotate(state, slots, started)
            finally:
                # Give back the credit reserved for queues that were not reached.
                for slots in plan.values():
                    self._return(slots)

    def apply_handler_limits(self, batch: SqlBatch, effects: list[protocol.Effect]) -> None:
        """Update the batch's started jobs whose limits differ from their handler's (rule 1.15)."""
        if not self._handler_limits:
            return
        differing = {}
        for index, effect in enumerate(effects):
            if type(effect) is protocol.Started and (
                handlers := self._handler_limits.get(effect.slot.handle)
            ):
                delivery = effect.delivery
                limits = handlers.get((delivery.queue, delivery.name))
                if limits is not None and (
                    limits.max_attempts not in (None, delivery.max_attempts)
                    or limits.attempt_timeout_ms not in (None, delivery.attempt_timeout_ms)
                ):
                    differing[index] = effect, limits
        if differing:
            updated = batch.apply_handler_limits(list(differing.values()))
            for index, started in zip(differing, updated, strict=False):
                effects[index] = started
            effects += updated[len(differing) :]

    def _plan(self) -> dict[QueueState, list[protocol.Slot]]:
        plan: dict[QueueState, list[protocol.Slot]] = {}
        remaining, ready = CLAIM_SLOTS, self._ready
        while remaining and ready:
            state = next(iter(ready))
            del ready[state]
            pool = self._next_pool(state)
            if pool is None:
                continue
            # Move this queue to the back so that the others are served first.
            ready[state] = None
            self._serve(state, pool)
            plan.setdefault(state, []).append(pool.slot)
            remaining -= 1
        return plan

    def _exhaust(
        self,
        batch: SqlBatch,
        state: QueueState,
        unused: list[protocol.Slot],
        now_ms: int,
        *,
        progressed: bool,
    ) -> None:
        self._ready.pop(state, None)
        state.ready_at = batch.next_ready_at(state.name)
        if state.ready_at is not None and state.ready_at <= now_ms and not progressed:
            # The store returned no jobs although some are ready. Retrying within this batch could
            # loop forever.
            state.ready_at = now_ms + 1
        self._return(unused)
        if state.ready_at is not None and state.ring:
            self._watch(state)

    def _rotate(
        self, state: QueueState, offered: list[protocol.Slot], started: list[protocol.Started]
    ) -> None:
        """Correct a queue's round-robin order after only some of the offered slots received a job.

        Reserving a slot moves its pool toward the back of `state.ring`, an ordered set. This moves
        all of the offered pools to the front, and then only those that received a job to the back.
        """
        pools = map(self._by_handle.get, dict.fromkeys([slot.handle for slot in offered]))
        offered_pools = {pool: None for pool in pools if pool is not None and pool in state.ring}
        ring = state.ring = offered_pools | state.ring
        for pool in map(self._by_handle.get, dict.fromkeys([item.slot.handle for item in started])):
            if pool is not None and pool in ring:
                pool.consecutive = 0
                ring[pool] = ring.pop(pool)

    def _return(self, unused: list[protocol.Slot]) -> None:
        for handle, count in Counter([slot.handle for slot in unused]).items():
            self.release(handle, count)

    def _goes_before(self, other: QueueState, state: QueueState) -> bool:
        """Return whether `other` may have ready jobs and was served less recently."""
        return (
            other.served < state.served
            and other.ready_at is not None
            and other.ready_at <= self._now_ms
        )

    def _next_pool(self, state: QueueState) -> Pool | None:
        """Return the next pool that can receive a job. Pools that cannot are removed from the
        round-robin order.
        """
        ring = state.ring
        while ring:
            pool = next(iter(ring))
            # A prefetched job would start later than a rate limit has counted it (rule 4.2).
            has_credit = pool.credit > pool.prefetch or (
                pool.credit and not self._has_rate_limit(pool.queues)
            )
            if has_credit and not pool.paused and not pool.peer.congested:
                return pool
            del ring[pool]
            if has_credit and not pool.paused:
                self._congested[pool] = None
        return None

    def _serve(self, state: QueueState, pool: Pool) -> None:
        """Consume one credit, and usually move the pool to the back of the round-robin order.

        The exception is a pool with more credit than slots, which is prefetching short jobs. It
        stays in front until it has received one job per slot, so that those jobs share one network
        message. A message for each job would cost more than running the job.
        """
        self._sequence += 1
        state.served = self._sequence
        pool.credit -= 1
        pool.consecutive += 1
        if (
            pool.credit > pool.concurrency
            and pool.consecutive < pool.concurrency
            and pool.consecutive < MAX_CONSECUTIVE
        ):
            return
        pool.consecutive = 0
        del state.ring[pool]
        if pool.credit:
            state.ring[pool] = None

    def _recover(self) -> None:
        for pool in [pool for pool in self._congested if not pool.peer.congested]:
            del self._congested[pool]
            self.add_credit(pool, 0)

    def _watch(self, state: QueueState) -> None:
        """Schedule a check of the queue at its `ready_at` time.

        A queue that is ready now also gets a timer, because `has_work` sorts the queues that are
        due. If it skipped that, it would take every free slot from its pools' other queues.
        """
        assert state.ready_at is not None
        self._later.set(state.name, state.ready_at)

    def _queue_state(self, queue: str) -> QueueState:
        state = self._queues.get(queue)
        if state is None:
            state = self._queues[queue] = QueueState(queue)
        return state


def _unused(slots: list[protocol.Slot], started: list[protocol.Started]) -> list[protocol.Slot]:
    unused = slots.copy()
    for item in started:
        unused.remove(item.slot)
    return unused


def _served(state: QueueState) -> int:
    return state.served
