"""Helpers that create and fire schedulers without a store."""

from datetime import datetime
from typing import Any

from msgspec.structs import replace

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec
from anvilmq_broker.domain.schedules import scheduler
from anvilmq_broker.domain.schedules.scheduler import Scheduler

RUN = JobRef(7, 1_000)


def at(text: str) -> int:
    """Convert an ISO time to Unix milliseconds. A short "01T02:00" is in June 2027, in UTC."""
    timestamp = text if text.count("-") > 1 else f"2027-06-{text}"
    moment = datetime.fromisoformat(timestamp)
    return int(
        (moment if moment.tzinfo else datetime.fromisoformat(f"{timestamp}+00:00")).timestamp()
        * 1000
    )


NOON = at("01T12:00")


def spec(cron: str = "", **fields: Any) -> SchedulerSpec:
    """Build a spec that runs daily at 02:00 by default."""
    if "every_ms" not in fields:
        fields["cron"] = cron or "0 2 * * *"
    return SchedulerSpec(**fields)


def new_scheduler(
    cron: str = "", now_ms: int = NOON, suspended: bool = False, **fields: Any
) -> Scheduler:
    content = spec(cron, **fields)
    new = Scheduler(
        uid="3f9c",
        name="nightly",
        spec=content,
        content_hash=scheduler.content_hash(content, suspended),
        created_ms=now_ms,
        updated_ms=now_ms,
        anchor_ms=now_ms,
        suspended=suspended,
    )
    return scheduler.anchored(new, now_ms)


def fire(
    definition: Scheduler, now_ms: int, serving_since_ms: int = 0
) -> tuple[list[int], Scheduler]:
    """Fire all due ticks as the store would. Return the ticks and the updated scheduler."""
    plan = scheduler.plan(definition, now_ms, serving_since_ms)
    after = plan.after
    for tick in plan.ticks:
        after = scheduler.fired(after, tick, RUN)
    return plan.ticks, after


def with_run_count(definition: Scheduler, run_count: int) -> Scheduler:
    return replace(definition, run_count=run_count)
