"""Build the initial state of new jobs."""

from collections.abc import Sequence
from itertools import pairwise

from msgspec.structs import replace

from anvilmq_broker.domain.jobs.job import (
    FRONT_READY_AT,
    Context,
    FlowPosition,
    Gate,
    Job,
    Origin,
)
from anvilmq_broker.domain.messages.adding import History, NewJob
from anvilmq_broker.domain.messages.jobs import Policy
from anvilmq_broker.domain.state import State


def start_in_order(jobs: Sequence[NewJob]) -> bool:
    """Return whether a batch is already in priority order, so that its jobs can go straight to idle
    workers.

    Otherwise the whole batch must be queued first, so that the most urgent job starts first (rule
    1.3).
    """
    return all(
        later.priority >= earlier.priority and not later.lifo for earlier, later in pairwise(jobs)
    )


def create(
    new: NewJob, number: int, policy: Policy, context: Context, origin: Origin | None = None
) -> Job:
    """Create a waiting job, or a delayed job if it is due in the future (rule 1.3)."""
    now = context.now_ms
    run_at = max(new.run_at_ms, now + new.delay_ms)
    expires = new.expires_at_ms or (now + new.expires_after_ms if new.expires_after_ms else 0)
    job = Job(
        number=number,
        created_ms=now,
        queue=new.queue,
        name=new.name,
        state=State.DELAYED if run_at > now else State.WAITING,
        priority=new.priority,
        run_at_ms=run_at,
        ready_at_ms=None if new.group_id else FRONT_READY_AT if new.lifo else run_at,
        ready_seq=None if new.group_id else context.front() if new.lifo else number,
        policy=policy,
        expires_at_ms=expires,
        group_id=new.group_id,
        order_key=order_key(new, now),
        key=new.key,
        singleton=new.singleton,
        origin=origin,
        absolute_start=bool(new.run_at_ms),
        absolute_expiry=bool(new.expires_at_ms),
        deduplication=new.deduplication,
        custom_id=new.custom_id,
    )
    return job if new.history is None else _with_history(job, new.history)


def _with_history(job: Job, history: History) -> Job:
    """Count the attempts of a copied job (rule 1.21). A failed one stays out of the ready queue
    until it is failed.
    """
    starts = max(history.attempts, int(history.failure is not None))
    job = replace(job, attempt=starts, starts=starts, past_starts=starts)
    if history.failure is None:
        return job
    return replace(job, state=State.DELAYED, ready_at_ms=None, ready_seq=None, expires_at_ms=0)


def create_node(
    new: NewJob,
    number: int,
    policy: Policy,
    context: Context,
    position: FlowPosition,
    origin: Origin | None = None,
) -> Job:
    """Create a job in a flow. A job with children starts out waiting for them (rule 5.1)."""
    if not position.children:
        leaf = create(new, number, policy, context, origin)
        return replace(leaf, flow=position.flow, level=position.level, called=position.called)
    gate = Gate(new.delay_ms, new.expires_after_ms, new.lifo)
    return replace(
        create(replace(new, lifo=False), number, policy, context, origin),
        flow=position.flow,
        level=position.level,
        state=State.WAITING_CHILDREN,
        run_at_ms=max(new.run_at_ms, context.now_ms),
        ready_at_ms=None,
        ready_seq=None,
        expires_at_ms=new.expires_at_ms,
        pending=position.children,
        graph_flags=position.graph_flags,
        called=position.called,
        gate=None if gate == Gate() else gate,
    )


def order_key(new: NewJob, now_ms: int) -> int:
    """Return a job's position in its group, or 0 if it has no group (rule 3.1)."""
    if not new.group_id:
        return 0
    return now_ms if new.order_key is None else new.order_key
