"""Extends the history checker with group order, exclusion, pauses and limits.

A client cannot see when the broker started a job, only that it happened between the request and the
response. A violation is therefore reported only if it holds for every instant in that interval.
"""

import dataclasses
import math
from bisect import bisect_right
from itertools import accumulate

from tests.support.history import History

WHOLE_QUEUE = ""
"""Used in place of a group ID for a pause or limit that applies to every job."""
_CLOCK_RESOLUTION_S = 0.002


@dataclasses.dataclass(frozen=True)
class Lease:
    """One attempt, as seen by its worker.

    Attributes:
        position: The job's index within its group, counting from 0.
        released_s: When the worker first tried to end the attempt.
        final: Whether the attempt finished the job.
    """

    group: str
    position: int
    requested_s: float
    received_s: float
    released_s: float
    final: bool = True


@dataclasses.dataclass(frozen=True)
class Pause:
    """The time from the acknowledgement of a pause or halt until the request to resume."""

    group: str
    from_s: float
    until_s: float


@dataclasses.dataclass(frozen=True)
class Limits:
    """The limit on active jobs, and an optional rate limit of `starts` per `window_s`."""

    concurrency: int = 1
    starts: int = 0
    window_s: float = 1.0


@dataclasses.dataclass
class GroupHistory(History):
    """The history of one queue. `limits` must have an entry for each group."""

    limits: dict[str, Limits] = dataclasses.field(default_factory=dict)
    leases: list[Lease] = dataclasses.field(default_factory=list)
    pauses: list[Pause] = dataclasses.field(default_factory=list)

    def violations(self):
        violations = super().violations()
        for group, limits in self.limits.items():
            leases = [lease for lease in self.leases if group in (WHOLE_QUEUE, lease.group)]
            leases.sort(key=lambda lease: lease.received_s)
            violations += _over_concurrency(group, leases, limits.concurrency)
            violations += _started_while_paused(
                leases, [pause for pause in self.pauses if pause.group == group]
            )
            if limits.starts:
                violations += _over_rate(leases, limits)
            if group != WHOLE_QUEUE:
                violations += _out_of_order(leases, limits.concurrency)
        return violations


def _over_concurrency(group, leases, concurrency):
    changes = sorted(
        change for lease in leases for change in ((lease.received_s, 1), (lease.released_s, -1))
    )
    if (peak := max(accumulate(change for _, change in changes), default=0)) > concurrency:
        yield f"exclusion: {group or 'the queue'} had {peak} active jobs, but allows {concurrency}"


def _started_while_paused(leases, pauses):
    received = [lease.received_s for lease in leases]
    for pause in pauses:
        for lease in leases[
            bisect_right(received, pause.from_s) : bisect_right(received, pause.until_s)
        ]:
            if lease.requested_s >= pause.from_s:
                yield f"pause: {lease} started during {pause}"


def _over_rate(leases, limits):
    """Check every run of consecutive starts that is up to 20 times the size of the bucket."""
    for first in range(len(leases)):
        since_s = math.inf
        for count, lease in enumerate(leases[first : first + 20 * limits.starts], 1):
            since_s = min(since_s, lease.requested_s)
            elapsed_s = lease.received_s - since_s + _CLOCK_RESOLUTION_S
            if count > limits.starts * (1 + elapsed_s / limits.window_s):
                yield f"rate: {count} jobs started in the {elapsed_s:.3f} s up to {lease}"
                return


def _out_of_order(leases, concurrency):
    """When a job starts, every earlier job must have finished or be occupying one of the group's
    other slots.
    """
    finished = {lease.position: lease.released_s for lease in leases if lease.final}
    requested = {lease.position: lease.requested_s for lease in reversed(leases)}
    unfinished, seen = [], 0
    for lease in leases:
        unfinished += range(seen, lease.position)
        seen = max(seen, lease.position)
        unfinished = [job for job in unfinished if finished.get(job, math.inf) > lease.received_s]
        earlier = [job for job in unfinished if job < lease.position]
        if len(earlier) >= concurrency or any(
            requested.get(job, math.inf) > lease.received_s for job in earlier
        ):
            yield f"order: {lease} overtook jobs {earlier[:5]}"
