"""Long-polling calls: ClaimJobs waits for a job to become ready, and WaitJob for one to finish."""

from collections.abc import Iterable
from typing import Final

from anvilmq_broker.domain.messages.attempts import Claim
from anvilmq_broker.domain.messages.jobs import WaitJob
from anvilmq_broker.domain.timers import Timers
from anvilmq_broker.engine.workers.dispatch import Dispatcher, Pool
from anvilmq_broker.ipc.server import Peer
from anvilmq_broker.store import protocol

CallKey = tuple[int, int]
"""Identifies a call by its peer ID and call number."""
GENERATED_ID_PREFIX: Final = "~"
"""Prefix of the claim IDs that the engine generates when the client does not supply one."""
MAX_CALLERS: Final = 10
"""Maximum number of calls that wait with one claim ID. Each gets its own copy of the response."""
_ALL: Final = 1 << 30


def is_repeatable(claim_id: str) -> bool:
    """Return whether the client chose this claim ID, and so can retry to get the same jobs."""
    return claim_id != "" and not claim_id.startswith(GENERATED_ID_PREFIX)


class WaitingClaim:
    """A ClaimJobs request that is waiting for a job. The dispatcher treats it as a temporary pool.

    `callers` holds the pending calls that share its claim ID. They all receive the same response.
    """

    __slots__ = ("callers", "claim", "pool")

    def __init__(self, claim: Claim, pool: Pool) -> None:
        self.claim = claim
        self.pool = pool
        self.callers: dict[CallKey, Peer] = {}


class WaitingClaims:
    """All waiting claims, indexed by call, slot handle and claim ID."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        self._by_handle: dict[int, WaitingClaim] = {}
        self._by_call: dict[CallKey, WaitingClaim] = {}
        self._displaced: list[tuple[Peer, int]] = []
        self._by_claim: dict[tuple[str, str], WaitingClaim] = {}
        self._deadlines: Timers[CallKey] = Timers()

    def __len__(self) -> int:
        return len(self._by_call)

    def __contains__(self, key: CallKey) -> bool:
        return key in self._by_call

    def open(self, peer: Peer, call: int, claim: Claim, slot: protocol.Slot, now_ms: float) -> None:
        """Start waiting for jobs, or join the waiting claim that has the same ID."""
        name, key = (claim.worker.worker_id, claim.claim_id), (peer.id, call)
        waiting = self._by_claim.get(name)
        if waiting is None:
            waiting = self._by_claim[name] = WaitingClaim(claim, Pool(0, peer, claim.queues, slot))
            self._by_handle[slot.handle] = waiting
            self._dispatcher.open(waiting.pool)
            self._dispatcher.add_credit(waiting.pool, claim.max_jobs)
        waiting.callers[key] = peer
        if len(waiting.callers) > MAX_CALLERS:
            # End the oldest call as if it had timed out. Its client has most likely given up on it.
            oldest = next(iter(waiting.callers))
            self._displaced.append((waiting.callers[oldest], oldest[1]))
            self.forget(oldest)
        self._by_call[key] = waiting
        self._deadlines.set(key, now_ms + claim.wait_ms)

    def end(self, waiting: WaitingClaim) -> None:
        """Remove a claim and discard its credit."""
        for key in waiting.callers:
            self._by_call.pop(key, None)
            self._deadlines.drop(key)
        self._by_handle.pop(waiting.pool.slot.handle, None)
        self._by_claim.pop((waiting.claim.worker.worker_id, waiting.claim.claim_id), None)
        self._dispatcher.close(waiting.pool)

    def by_handle(self, handle: int) -> WaitingClaim | None:
        """Return the waiting claim with this `Slot.handle`, if any."""
        return self._by_handle.get(handle)

    def forget(self, key: CallKey) -> None:
        """Remove a waiting call. Unknown calls are ignored."""
        waiting = self._by_call.pop(key, None)
        if waiting is None:
            return
        self._deadlines.drop(key)
        del waiting.callers[key]
        if not waiting.callers:
            self.end(waiting)
        else:
            # Move the pool to the gateway of a remaining caller. Otherwise, congestion on the
            # removed call's gateway would pause deliveries to the other callers.
            waiting.pool.peer = next(iter(waiting.callers.values()))

    def drop_peer(self, peer: Peer) -> None:
        """Remove all waiting calls of a disconnected gateway."""
        for key in [key for key in self._by_call if key[0] == peer.id]:
            self.forget(key)

    def next_ms(self) -> float | None:
        """Return the earliest deadline on the monotonic clock."""
        return self._deadlines.next_ms()

    def pop_overdue(self, now_ms: float) -> list[tuple[Peer, int]]:
        """Remove and return the timed-out calls. Others with the same claim ID keep waiting."""
        overdue = [
            (self._by_call[key].callers[key], key) for key in self._deadlines.pop_due(now_ms, _ALL)
        ]
        for _, key in overdue:
            self.forget(key)
        displaced, self._displaced = self._displaced, []
        return displaced + [(peer, call) for peer, (_, call) in overdue]


class Watch:
    """A pending WaitJob call."""

    __slots__ = ("call", "peer", "query")

    def __init__(self, peer: Peer, call: int, query: WaitJob) -> None:
        self.peer = peer
        self.call = call
        self.query = query


class Watches:
    """All pending WaitJob calls, indexed by job and by call."""

    def __init__(self) -> None:
        self._by_job: dict[int, dict[CallKey, Watch]] = {}
        self._by_call: dict[CallKey, Watch] = {}
        self._deadlines: Timers[CallKey] = Timers()

    def __len__(self) -> int:
        return len(self._by_call)

    def __contains__(self, key: CallKey) -> bool:
        return key in self._by_call

    def open(self, watch: Watch, now_ms: float) -> None:
        """Register a call and start its timeout."""
        key = watch.peer.id, watch.call
        self._by_call[key] = watch
        self._by_job.setdefault(watch.query.ref.number, {})[key] = watch
        self._deadlines.set(key, now_ms + watch.query.wait_ms)

    def is_watched(self, number: int) -> bool:
        """Return whether any call is waiting for this job to finish."""
        return number in self._by_job

    def forget(self, key: CallKey) -> None:
        """Remove a waiting call. Unknown calls are ignored."""
        watch = self._by_call.pop(key, None)
        if watch is not None:
            self._deadlines.drop(key)
            of_job = self._by_job[watch.query.ref.number]
            del of_job[key]
            if not of_job:
                del self._by_job[watch.query.ref.number]

    def drop_peer(self, peer: Peer) -> None:
        """Remove all waiting calls of a disconnected gateway."""
        self._forget_all([key for key in self._by_call if key[0] == peer.id])

    def next_ms(self) -> float | None:
        """Return the earliest deadline on the monotonic clock."""
        return self._deadlines.next_ms()

    def pop_ended(self, number: int) -> list[Watch]:
        """Remove and return the calls that are waiting for a job."""
        watches = list(self._by_job.get(number, {}).values())
        self._forget_all([(watch.peer.id, watch.call) for watch in watches])
        return watches

    def pop_overdue(self, now_ms: float) -> list[Watch]:
        """Remove and return the calls that have timed out."""
        watches = [self._by_call[key] for key in self._deadlines.pop_due(now_ms, _ALL)]
        self._forget_all([(watch.peer.id, watch.call) for watch in watches])
        return watches

    def _forget_all(self, keys: Iterable[CallKey]) -> None:
        for key in keys:
            self.forget(key)
