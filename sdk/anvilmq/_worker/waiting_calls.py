"""Gives an attempt back the time that its calls spend waiting for an absent broker (rule 1.24).

Otherwise the wait would use up the time that the handler needs for the rest of its work. Times are
monotonic seconds.
"""

from __future__ import annotations

import math
from typing import Final

from anvilmq._jobs.attempts import Attempt
from anvilmq._transport.restarts import RECONNECT_S
from anvilmq._worker.leases import Lease, LeaseTable
from anvilmq._worker.step_saves import StepSaves

SAMPLE_EVERY_S: Final = 0.25


class WaitingCalls:
    """Samples which attempts have a pending call, from the start of an outage until its end.

    Attributes:
        next_sample_at: When `sample` must be called next.
    """

    def __init__(self, leases: LeaseTable[Attempt], steps: StepSaves) -> None:
        self.next_sample_at = math.inf
        self._leases = leases
        self._steps = steps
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
        saving_tokens = self._steps.waiting_tokens()
        for lease in self._leases.held():
            attempt = lease.owner
            if lease.settling or now >= attempt.away_until + RECONNECT_S:
                continue
            self.next_sample_at = now + SAMPLE_EVERY_S
            if attempt.pending_calls:
                _postpone_limits(lease, elapsed_s, now, is_saving=lease.token in saving_tokens)


def _postpone_limits(lease: Lease[Attempt], by_s: float, now: float, *, is_saving: bool) -> None:
    attempt = lease.owner
    if attempt.deadline_ms:
        lease.times_out_at += by_s
        attempt.deadline_ms += round(by_s * 1_000)
    if is_saving:
        return  # A save never gives up, so a longer lease could only overlap the next attempt.
    # Calls give up before the lease would expire, so this adds less than the lease's duration.
    if attempt.restart_grace_until <= now < attempt.gives_up_at:
        lease.waited_s += by_s
