"""Gives an attempt back the time that its calls spend waiting for an absent broker (rule 1.24).

Otherwise the wait would use up the time that the handler needs for the rest of its work. Times are
monotonic seconds.
"""

import math
from typing import Final

from anvilmq._jobs.attempts import Attempt
from anvilmq._transport.restarts import RECONNECT_S
from anvilmq._worker.leases import Lease, LeaseTable

SAMPLE_EVERY_S: Final = 0.25


class WaitingCalls:
    """Samples which attempts have a pending call, from the start of an outage until its end.

    Attributes:
        next_sample_at: When `sample` must be called next.
    """

    def __init__(self, leases: LeaseTable[Attempt]) -> None:
        self.next_sample_at = math.inf
        self._leases = leases
        self._sampled_at = 0.0

    def start(self, now: float) -> None:
        """Start sampling, unless it is in progress."""
        if self.next_sample_at == math.inf:
            self._sampled_at = now
            self.next_sample_at = now + SAMPLE_EVERY_S

    def sample(self, now: float) -> None:
        """Postpone each waiting attempt's limits by the time since the previous sample."""
        if self.next_sample_at == math.inf:
            return
        elapsed_s = now - self._sampled_at
        self._sampled_at = now
        self.next_sample_at = math.inf
        for lease in self._leases.held():
            attempt = lease.owner
            if lease.settling or now >= attempt.away_until + RECONNECT_S:
                continue
            self.next_sample_at = now + SAMPLE_EVERY_S
            if attempt.pending_calls:
                _postpone_limits(lease, elapsed_s, now)
                self._leases.next_at = min(self._leases.next_at, lease.expires_at + lease.waited_s)


def _postpone_limits(lease: Lease[Attempt], by_s: float, now: float) -> None:
    attempt = lease.owner
    # An unplanned outage may be a partition, in which extra time overlaps the next attempt. The job
    # of a group therefore gets none.
    if attempt.delivery.group_id and now >= attempt.restart_grace_until + RECONNECT_S:
        return
    if attempt.deadline_ms:
        lease.times_out_at += by_s
        attempt.deadline_ms += round(by_s * 1_000)
    # Time beyond the lease is only for a handler that continues after its call has given up.
    if attempt.delivery.group_id or now + SAMPLE_EVERY_S >= lease.expires_at:
        lease.waited_s = 0.0
    elif attempt.restart_grace_until <= now < attempt.gives_up_at:
        lease.waited_s += by_s
