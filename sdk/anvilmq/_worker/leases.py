"""Tracks when a worker's leases expire and need renewal. All times are monotonic seconds.

Most jobs finish long before their lease needs renewal, so the table is not sorted. It keeps a lower
bound on the next due time and scans all leases when that time arrives.
"""

import math

import msgspec

RENEW_AT = 1 / 3
"""Fraction of the lease duration after which the lease is renewed."""

MARGIN = 0.1
"""Fraction of a new lease that is assumed to have elapsed before the delivery arrived."""

SLACK = 1 / 12
"""Fraction of the lease duration by which a renewal can be sent early to join a batch."""


class Lease[Owner](msgspec.Struct, eq=False):
    """The exclusive right to run one attempt.

    Attributes:
        times_out_at: When the attempt timeout expires, or infinity if there is none.
        settling: Whether the job's outcome is being reported. Such a lease is neither renewed nor
            expired locally.
        waives_restart_grace: Whether a planned restart of the broker leaves the lease as it is.
        waited_s: How long the handler's calls have waited for the broker since the last renewal.
            The handler may run for that long after `expires_at`.
    """

    job_id: str
    token: str
    lease_s: float
    owner: Owner
    expires_at: float
    renew_at: float
    times_out_at: float
    settling: bool = False
    waives_restart_grace: bool = False
    waited_s: float = 0.0


class Due[Owner](msgspec.Struct, frozen=True):
    """Leases that need action. Expired and timed-out leases have already been removed from the
    table.
    """

    renew: list[Lease[Owner]]
    expired: list[Lease[Owner]]
    timed_out: list[Lease[Owner]]


class LeaseTable[Owner]:
    """A worker's leases, indexed by token."""

    def __init__(self) -> None:
        self.next_at = math.inf
        """No lease needs action before this time."""
        self._leases: dict[str, Lease[Owner]] = {}
        self._renewals: dict[int, tuple[float, list[Lease[Owner]]]] = {}

    def __len__(self) -> int:
        return len(self._leases)

    def add(
        self, job_id: str, token: str, lease_ms: int, timeout_ms: int, owner: Owner, now: float
    ) -> Lease[Owner]:
        """Track a lease received at `now`. A `timeout_ms` of 0 means no attempt timeout."""
        lease_s = lease_ms / 1000
        renew_at = now + lease_s * RENEW_AT
        times_out_at = now + timeout_ms / 1000 if timeout_ms else math.inf
        # This runs for every job, so it avoids the cost of keyword arguments and min().
        lease = Lease(
            job_id, token, lease_s, owner, now + lease_s * (1 - MARGIN), renew_at, times_out_at
        )
        self._leases[token] = lease
        if renew_at < self.next_at:
            self.next_at = renew_at
        if times_out_at < self.next_at:
            self.next_at = times_out_at
        return lease

    def find(self, token: str) -> Lease[Owner] | None:
        return self._leases.get(token)

    def settle(self, token: str) -> Lease[Owner] | None:
        """Mark that the job's outcome is being reported. Return None if the lease is unknown or
        already marked.
        """
        lease = self._leases.get(token)
        if lease is None or lease.settling:
            return None
        lease.settling = True
        return lease

    def drop(self, token: str) -> Lease[Owner] | None:
        return self._leases.pop(token, None)

    def held(self) -> list[Lease[Owner]]:
        """Return all leases, even those of finished attempts. The broker reclaims any that a new
        session omits.
        """
        return list(self._leases.values())

    def due(self, now: float, *, connected: bool) -> Due[Owner]:
        """Remove expired leases and, if connected, select the leases to renew."""
        due: Due[Owner] = Due(renew=[], expired=[], timed_out=[])
        if now < self.next_at:
            return due
        for lease in self._leases.values():
            if lease.settling:
                continue
            if now >= lease.expires_at + lease.waited_s:
                due.expired.append(lease)
            elif now >= lease.times_out_at:
                due.timed_out.append(lease)
            elif connected and now >= lease.renew_at - lease.lease_s * SLACK:
                due.renew.append(lease)
        for lease in (*due.expired, *due.timed_out):
            del self._leases[lease.token]
        for lease in due.renew:
            # This also schedules a retry in case the renewal is not acknowledged.
            lease.renew_at = now + lease.lease_s * RENEW_AT
        self.next_at = self._soonest(connected=connected)
        return due

    def renewing(self, seq: int, leases: list[Lease[Owner]], now: float) -> None:
        """Record that renewal `seq` was sent at `now`."""
        self._renewals[seq] = (now, leases)

    def renewed(self, seq: int, lost: set[str]) -> None:
        """Extend the leases in renewal `seq`, except for the `lost` tokens."""
        sent_at, leases = self._renewals.pop(seq, (0.0, []))
        for lease in leases:
            if lease.token not in lost:
                # The broker extends the lease from a later time than `sent_at`, so this estimate is
                # safe.
                lease.expires_at = max(lease.expires_at, sent_at + lease.lease_s)
                lease.waited_s = 0.0

    def disconnected(self) -> None:
        """Discard unacknowledged renewals."""
        self._renewals.clear()

    def connected(self, now: float) -> None:
        """Make every lease due for renewal, because none was renewed while disconnected."""
        for lease in self._leases.values():
            lease.renew_at = now
        self.next_at = min(self.next_at, now) if self._leases else self.next_at

    def begin_restart_grace(self, until: float, now: float) -> list[Lease[Owner]]:
        """Keep the valid leases until at least this time, and return them."""
        kept = [
            lease
            for lease in self._leases.values()
            if (lease.settling or now < lease.expires_at) and not lease.waives_restart_grace
        ]
        for lease in kept:
            lease.expires_at = max(lease.expires_at, until)
        return kept

    def end_restart_grace(self, open_sent_at: float, now: float) -> None:
        """Give the leases their ordinary duration again, because a new session has opened."""
        for lease in self._leases.values():
            if lease.expires_at == math.inf:
                continue  # Only the broker ends this lease.
            # The broker renewed the lease when the session opened. It also honours the period
            # until the next renewal, which has not been sent yet. That saves a short lease if the
            # session was slow to open.
            still_granted_until = min(lease.expires_at, now + lease.lease_s)
            lease.expires_at = max(open_sent_at + lease.lease_s, still_granted_until)

    def _soonest(self, *, connected: bool) -> float:
        soonest = math.inf
        for lease in self._leases.values():
            if not lease.settling:
                ends_at = lease.expires_at + lease.waited_s
                nearest = min(lease.renew_at, ends_at) if connected else ends_at
                soonest = min(soonest, nearest, lease.times_out_at)
        return soonest
