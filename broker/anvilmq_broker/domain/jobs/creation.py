"""A job's hot state and every decision about it: pure functions from (job, what happened, moment) to a Change.

The stores load a Job, ask here, and save the Change; what a rule means stands once, in this file.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from msgspec.structs import replace

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.jobs.job import (
    FRONT_READY_AT,
    Context,
    FlowPosition,
    Gate,
    Job,
    Origin,
)
from anvilmq_broker.domain.state import State


def start_in_order(news: Sequence[commands.NewJob]) -> bool:
    """Whether jobs that are added together may take idle workers as they come [1.3].

    If one belongs before an earlier one, all of them join the line, and the claim that follows finds the first.
    """
    return all(later.priority >= earlier.priority and not later.lifo for earlier, later in pairwise(news))


def create(
    new: commands.NewJob, number: int, policy: commands.Policy, moment: Context, origin: Origin | None = None
) -> Job:
    """The job that an add, or a definition, makes: waiting, or delayed until its own due time [1.3]."""
    now = moment.now_ms
    run_at = max(new.run_at_ms, now + new.delay_ms)
    expires = new.expires_at_ms or (now + new.expires_after_ms if new.expires_after_ms else 0)
    return Job(
        number=number,
        created_ms=now,
        queue=new.queue,
        name=new.name,
        state=State.DELAYED if run_at > now else State.WAITING,
        priority=new.priority,
        run_at_ms=run_at,
        ready_at_ms=FRONT_READY_AT if new.lifo else run_at,
        ready_seq=moment.front() if new.lifo else number,
        policy=policy,
        expires_at_ms=expires,
        key=new.key,
        singleton=new.singleton,
        origin=origin,
        dated=bool(new.run_at_ms or new.expires_at_ms),
    )


def create_node(
    new: commands.NewJob,
    number: int,
    policy: commands.Policy,
    moment: Context,
    place: FlowPosition,
    origin: Origin | None = None,
) -> Job:
    """The job of a flow: as by itself when it has no children, else it waits for them [5.1]."""
    if not place.children:
        alone = create(new, number, policy, moment, origin)
        return replace(alone, flow=place.flow, level=place.level)
    now = moment.now_ms
    gate = Gate(new.delay_ms, new.expires_after_ms, new.lifo)
    return Job(
        number=number,
        created_ms=now,
        queue=new.queue,
        name=new.name,
        state=State.WAITING_CHILDREN,
        priority=new.priority,
        run_at_ms=max(new.run_at_ms, now),
        ready_at_ms=None,
        ready_seq=None,
        policy=policy,
        expires_at_ms=new.expires_at_ms,
        key=new.key,
        singleton=new.singleton,
        origin=origin,
        flow=place.flow,
        level=place.level,
        pending=place.children,
        gate=None if gate == Gate() else gate,
        dated=bool(new.run_at_ms or new.expires_at_ms),
    )
