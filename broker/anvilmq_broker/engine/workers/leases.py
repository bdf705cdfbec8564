"""Tracks which worker holds each running job and when its lease expires or its attempt times out.

Leases are grouped by expiry time into 100 ms buckets, so an expiry is detected within 100 ms (rule
1.5). A renewal only updates the expiry time in memory. When a bucket becomes due, its renewed
leases move to later buckets.

All times are on the monotonic clock, so changing the date does not affect them.
"""

import math
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from anvilmq_broker.clock import Clock
from anvilmq_broker.domain.jobs import policies
from anvilmq_broker.domain.messages.attempts import LeaseOptions
from anvilmq_broker.domain.messages.common import JobRef, LeaseRef
from anvilmq_broker.domain.timers import Timers
from anvilmq_broker.store import protocol

BUCKET_MS: Final = 100
REPORT_MS: Final = 5_000
"""How long a worker has to reconnect and resend a result after losing its connection, not counting
its backoff.
"""
MAX_RECONNECT_MS: Final = 20_000
"""The longest time that a client takes to notice a lost node, and also its longest backoff."""


class Lease(msgspec.Struct, eq=False, gc=False):
    """A worker's exclusive right to run one attempt of a job.

    Attributes:
        claim_id: The ID of the ClaimJobs call, or an empty string if the job was delivered to a
            session.
        expires_ms: The expiry time on the monotonic clock.
        awaited: Whether other jobs may be waiting for this one to finish.
        name: The job's name. It is empty if an earlier engine started the attempt.
        cancel: The cancellation reason, if cancellation was requested.
        overdue_ms: When the attempt exceeds its timeout. After an outage, the engine waits longer
            than this for a result.
        max_stalled: The stall limit that the worker declared, if any.
        is_stopping: Whether the attempt has timed out, and only waits for its handler to stop.
        blocks_group: Whether such an attempt's job is in a group, so that renewals extend the wait.
        restart_grace_ms: The grace period that an earlier engine stored for this lease, until the
            worker renews it in a session (rule 1.24). Nothing shortens the lease while this is set.
        waives_restart_grace: Whether the worker has asked for no such period.
        deferred_timeout_ms: The attempt's timeout, if it begins again when that period ends.
    """

    token: str
    number: int
    created_ms: int
    queue: str
    worker_id: str
    claim_id: str
    lease_ms: int
    expires_ms: float = 0.0
    bucket: int = 0
    awaited: bool = True
    name: str = ""
    cancel: str | None = None
    overdue_ms: float = math.inf
    max_stalled: int | None = None
    is_stopping: bool = False
    blocks_group: bool = False
    restart_grace_ms: int = 0
    waives_restart_grace: bool = False
    deferred_timeout_ms: int = 0

    def adopt(self, options: LeaseOptions) -> None:
        """Apply the worker's options (rule 1.19). The store decides if the stall limit applies."""
        self.max_stalled = options.max_stalled
        if options.lease_ms is not None and self.lease_ms == policies.DEFAULT.lease_ms:
            if not self.restart_grace_ms:
                self.expires_ms += options.lease_ms - self.lease_ms
            self.lease_ms = options.lease_ms

    @property
    def ref(self) -> LeaseRef:
        """The reference that identifies this lease in commands."""
        return LeaseRef(self.number, self.created_ms, self.token)


class Leases:
    """All current leases, indexed by token, job, worker and expiry time."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._by_token: dict[str, Lease] = {}
        self._by_job: dict[int, Lease] = {}
        self._by_worker: dict[str, dict[str, Lease]] = {}
        self._buckets: dict[int, dict[str, Lease]] = {}
        self._next_bucket: int | None = None
        self._timeouts: Timers[str] = Timers()
        self._suspended_at_ms: float | None = None
        """When the current outage began. Nothing expires or times out while this is set."""
        self._is_frozen = False

    def __len__(self) -> int:
        return len(self._by_token)

    def __iter__(self) -> Iterator[Lease]:
        return iter(self._by_token.values())

    def find(self, token: str) -> Lease | None:
        """Return the current lease with this token, if any."""
        return self._by_token.get(token)

    def of_job(self, ref: JobRef) -> Lease | None:
        """Return the job's current lease, if any."""
        lease = self._by_job.get(ref.number)
        if lease is None or lease.created_ms != ref.created_ms:
            return None
        return lease

    def held_by(self, worker_id: str) -> Iterable[Lease]:
        """Return the leases that a worker holds."""
        held = self._by_worker.get(worker_id)
        return list(held.values()) if held else ()

    def count_held_by(self, worker_id: str) -> int:
        """Return the number of leases that a worker holds."""
        held = self._by_worker.get(worker_id)
        return len(held) if held else 0

    def expires_at_ms(self, number: int) -> int:
        """Return the Unix time at which the job's lease expires, or 0 if it has no lease."""
        lease = self._by_job.get(number)
        return (
            int(lease.expires_ms + self._clock.wall_ms() - self._clock.monotonic_ms())
            if lease
            else 0
        )

    def is_in_restart_grace(self, number: int) -> bool:
        """Return whether a restart grace period extends the job's lease."""
        lease = self._by_job.get(number)
        return lease is not None and lease.restart_grace_ms > 0

    def start(self, starts: Iterable[protocol.Started], now_ms: float) -> None:
        """Create a lease for each attempt that has just started."""
        by_token, by_worker, buckets = self._by_token, self._by_worker, self._buckets
        by_job = self._by_job
        for effect in starts:
            slot, delivery = effect.slot, effect.delivery
            token, worker_id, lease_ms = delivery.token, slot.worker_id, delivery.lease_ms
            expires = now_ms + lease_ms
            # Round up, as `_watch` does.
            number = -int(-expires // BUCKET_MS)
            lease = Lease(
                token, delivery.number, delivery.created_ms, delivery.queue, worker_id, slot.claim_id, lease_ms, expires,
                number, delivery.node is not None or delivery.group_id != "", delivery.name,
            )  # fmt: skip
            if slot.leases is not None:
                lease.adopt(slot.leases)
                number = lease.bucket = -int(-lease.expires_ms // BUCKET_MS)
                # The delivery has not been sent yet, and nothing else uses it.
                msgspec.structs.force_setattr(delivery, "lease_ms", lease.lease_ms)
            by_token[token] = by_job[lease.number] = lease
            held = by_worker.get(worker_id)
            if held is None:
                held = by_worker[worker_id] = {}
            held[token] = lease
            bucket = buckets.get(number)
            if bucket is None:
                bucket = self._open_bucket(number)
            bucket[token] = lease

    def set_timeout(self, token: str, at_ms: float) -> None:
        """Limit the duration of the attempt that holds this lease."""
        self._by_token[token].overdue_ms = at_ms
        self._timeouts.set(token, at_ms)

    def await_stop(self, lease: Lease, until_ms: float) -> None:
        """Keep the lease of a timed-out attempt until `until_ms`, so that its handler can stop."""
        lease.is_stopping = True
        lease.expires_ms = until_ms
        self.set_timeout(lease.token, until_ms)

    def restore(
        self, held: protocol.HeldLease, now_ms: float, wall_ms: int, restart_grace_ms: int = 0
    ) -> None:
        """Restore a lease at startup, with its full duration and its full timeout (rule 1.5).

        Args:
            held: The stored lease.
            now_ms: When the previous engine last wrote, on this engine's monotonic clock.
            wall_ms: The same moment as a Unix time.
            restart_grace_ms: The lease's stored grace period. `resume` adds the length of the
                outage, so the whole period remains when workers can connect again.
        """
        lease = Lease(
            held.token,
            held.number,
            held.created_ms,
            held.queue,
            held.worker_id,
            held.claim_id,
            held.lease_ms,
            restart_grace_ms=restart_grace_ms,
        )
        lease.adopt(LeaseOptions(lease_ms=held.worker_lease_ms))
        if held.cancel_requested:
            lease.cancel = ""
        self._add(lease, now_ms)
        if held.timeout_at_ms:
            # The wall clock may have been changed since the attempt began, so it must not shorten
            # the wait.
            timeout_ms = held.timeout_at_ms - held.started_at_ms
            wait_ms = max(timeout_ms, MAX_RECONNECT_MS + REPORT_MS)
            has_timed_out = timeout_ms <= 1  # See `recovery._restore_attempt`.
            if restart_grace_ms and not has_timed_out:
                # Until its worker reconnects, the handler may be waiting, which does not count.
                lease.deferred_timeout_ms = timeout_ms
                wait_ms += restart_grace_ms
            self._timeouts.set(held.token, now_ms + wait_ms)
            lease.overdue_ms = now_ms + min(timeout_ms, held.timeout_at_ms - wall_ms)

    def renew(self, ref: LeaseRef, worker_id: str, now_ms: float) -> Lease | None:
        """Extend a lease to its full duration and return it, or return None if it has been lost.

        A valid token presented by a different worker transfers the lease to that worker.
        """
        lease = self._by_token.get(ref.token)
        if lease is None or lease.number != ref.number:
            return None
        if lease.is_stopping:
            # The attempt has timed out, and only `await_stop` extends its handler's time to stop.
            return lease
        if lease.restart_grace_ms:
            lease.expires_ms = max(lease.expires_ms, now_ms + lease.lease_ms)
        else:
            lease.expires_ms = now_ms + lease.lease_ms
        if worker_id and worker_id != lease.worker_id:
            self._forget_worker(lease)
            lease.worker_id = worker_id
            self._by_worker.setdefault(worker_id, {})[lease.token] = lease
        return lease

    def end_restart_graces(self, refs: Iterable[LeaseRef], now_ms: float) -> list[str]:
        """Restore these leases' ordinary duration. Return the tokens of those that had a period."""
        tokens = []
        for ref in refs:
            lease = self._by_token.get(ref.token)
            if lease is None or lease.number != ref.number or not lease.restart_grace_ms:
                continue
            tokens.append(lease.token)
            lease.restart_grace_ms = 0
            if lease.is_stopping:
                continue
            if lease.deferred_timeout_ms:
                self._timeouts.set(lease.token, now_ms + lease.deferred_timeout_ms + REPORT_MS)
            # The lease may now expire before its bucket is due.
            self._buckets.get(lease.bucket, {}).pop(lease.token, None)
            lease.expires_ms = now_ms + lease.lease_ms
            self._watch(lease)
        return tokens

    def end(self, token: str) -> Lease | None:
        """Remove and return the lease with this token, if any."""
        lease = self._by_token.get(token)
        self.end_all((token,))
        return lease

    def end_all(self, tokens: Iterable[str]) -> None:
        """Remove the leases with these tokens. Unknown tokens are ignored."""
        by_token, by_worker, buckets = self._by_token, self._by_worker, self._buckets
        by_job, timeouts = self._by_job, self._timeouts
        for token in tokens:
            lease = by_token.pop(token, None)
            if lease is not None:
                if timeouts.deadlines:
                    timeouts.drop(token)
                if by_job.get(lease.number) is lease:
                    del by_job[lease.number]
                bucket = buckets.get(lease.bucket)
                if bucket is not None:
                    bucket.pop(token, None)
                held = by_worker.get(lease.worker_id)
                if held is not None:
                    held.pop(token, None)
                    if not held:
                        del by_worker[lease.worker_id]

    def postpone(self, by_ms: float) -> None:
        """Extend every lease and timeout to make up for an outage that just ended (rule 1.5)."""
        # Clients wait for up to half the length of an outage before they try again.
        reconnected_ms = self._clock.monotonic_ms() + min(by_ms / 2, MAX_RECONNECT_MS)
        for lease in self._by_token.values():
            lease.expires_ms = max(
                lease.expires_ms + by_ms, reconnected_ms + min(lease.lease_ms, REPORT_MS)
            )
        for token, (at_ms, _) in list(self._timeouts.deadlines.items()):
            self._timeouts.set(token, max(at_ms + by_ms, reconnected_ms + REPORT_MS))

    def await_reports(self, leases: Iterable[Lease]) -> None:
        """Keep these attempts from timing out before their workers can resend their results."""
        until_ms, deadlines = self._clock.monotonic_ms() + REPORT_MS, self._timeouts.deadlines
        for lease in leases:
            if lease.token in deadlines and deadlines[lease.token][0] < until_ms:
                self._timeouts.set(lease.token, until_ms)

    def suspend(self, since_ms: float) -> None:
        """Stop expiring leases and attempts, because no worker can reach the engine."""
        if self._suspended_at_ms is None:
            self._suspended_at_ms = since_ms

    def freeze(self) -> None:
        """Suspend expiry for the rest of this engine's life, as its workers are about to leave."""
        self._is_frozen = True
        self.suspend(self._clock.monotonic_ms())

    def resume(self) -> None:
        """End any suspension, and give every lease its full duration (rule 1.5)."""
        if self._suspended_at_ms is not None and not self._is_frozen:
            now_ms = self._clock.monotonic_ms()
            self.postpone(now_ms - self._suspended_at_ms)
            self._suspended_at_ms = None
            for lease in self._by_token.values():
                lease.expires_ms = max(lease.expires_ms, now_ms + lease.lease_ms)

    def next_ms(self) -> float | None:
        """Return the time of the next check for expired leases and timeouts."""
        if self._suspended_at_ms is not None:
            return None
        timeout_ms = self._timeouts.next_ms()
        if self._next_bucket is None:
            return timeout_ms
        return min(self._next_bucket * BUCKET_MS, math.inf if timeout_ms is None else timeout_ms)

    def pop_expired(self, now_ms: float, limit: int) -> list[Lease]:
        """Return up to `limit` expired leases. Each is returned once, and the caller ends it."""
        expired: list[Lease] = []
        if self._suspended_at_ms is not None:
            return expired
        while (
            self._next_bucket is not None
            and self._next_bucket * BUCKET_MS <= now_ms
            and len(expired) < limit
        ):
            bucket = self._buckets[self._next_bucket]
            while bucket and len(expired) < limit:
                _, lease = bucket.popitem()
                if lease.expires_ms > now_ms:
                    self._watch(lease)
                else:
                    expired.append(lease)
            if not bucket:
                del self._buckets[self._next_bucket]
                self._next_bucket = min(self._buckets, default=None)
        return expired

    def pop_timed_out(self, now_ms: float, limit: int) -> list[Lease]:
        """Like `pop_expired`, but for the attempts that have timed out."""
        if not self._timeouts.deadlines or self._suspended_at_ms is not None:
            return []
        return [self._by_token[token] for token in self._timeouts.pop_due(now_ms, limit)]

    def _add(self, lease: Lease, now_ms: float) -> None:
        lease.expires_ms = now_ms + max(lease.lease_ms, lease.restart_grace_ms)
        self._by_token[lease.token] = self._by_job[lease.number] = lease
        by_worker = self._by_worker.get(lease.worker_id)
        if by_worker is None:
            by_worker = self._by_worker[lease.worker_id] = {}
        by_worker[lease.token] = lease
        self._watch(lease)

    def _watch(self, lease: Lease) -> None:
        # Round up so that a bucket becomes due only after every expiry time in it has passed.
        number = -int(-lease.expires_ms // BUCKET_MS)
        lease.bucket = number
        bucket = self._buckets.get(number)
        if bucket is None:
            bucket = self._open_bucket(number)
        bucket[lease.token] = lease

    def _open_bucket(self, number: int) -> dict[str, Lease]:
        bucket: dict[str, Lease] = {}
        self._buckets[number] = bucket
        if self._next_bucket is None or number < self._next_bucket:
            self._next_bucket = number
        return bucket

    def _forget_worker(self, lease: Lease) -> None:
        held = self._by_worker.get(lease.worker_id)
        if held is not None:
            held.pop(lease.token, None)
            if not held:
                del self._by_worker[lease.worker_id]
