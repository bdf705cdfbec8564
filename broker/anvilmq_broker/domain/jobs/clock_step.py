"""What a wall clock that was set back far means for the moments that jobs wait for. Pure, as all of the domain.

Broker and machine may have begun with a wrong date. A delay that was counted from it must not last until that date.
"""

from __future__ import annotations

from msgspec.structs import replace

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.state import State


def follow(it: Job, since_ms: int, command: commands.FollowClock, now_ms: int) -> Job:
    """The job after the step; itself when nothing of it hangs on the time before.

    since_ms: what its delay was counted from at the latest: the end of its last attempt, or when it was made if there
    was none, or the end of a child. What was counted before the clock ran ahead is right again, and a time of day that
    was given stays what it is. The delay after an attempt is never one. What has ended ended as much earlier: it must
    not be kept until that date, as the newest of its queue.
    """
    back = command.back_ms
    if it.terminal:
        return replace(it, finished_at_ms=it.finished_at_ms - back) if it.finished_at_ms > now_ms else it
    if since_ms <= now_ms or (it.dated and not it.starts):
        return it
    if it.state in (State.DELAYED, State.WAITING_CHILDREN) and it.run_at_ms > now_ms:
        ready_at = None if it.ready_at_ms is None else it.ready_at_ms - back
        it = replace(it, run_at_ms=it.run_at_ms - back, ready_at_ms=ready_at)
    if it.expires_at_ms > now_ms and not it.starts:
        it = replace(it, expires_at_ms=it.expires_at_ms - back)
    return it
