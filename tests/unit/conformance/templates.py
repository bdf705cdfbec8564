"""Builds, stores and schedules flow templates."""

from typing import Any

from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.schedulers import (
    FireDue,
    FlowTarget,
    GetScheduler,
    SchedulerRecord,
    SchedulerSpec,
    UpsertScheduler,
)
from anvilmq_broker.domain.messages.templates import (
    TemplateSpec,
    UpsertTemplate,
)
from tests.support.store_driver import StoreDriver
from tests.support.trees import flat, node

DAY = Parameter("day")
COUNT = Parameter("count", 2, "7")
HOUR = 3_600_000


def spec(*roots: Any, parameters: tuple[Parameter, ...] = (DAY, COUNT)) -> TemplateSpec:
    """Build a template. By default its root and one child use the day and count parameters."""
    child = node("load", data=b'{"day":"$(params.day)","n":"$(params.count)","in":"$(run.id)"}')
    tree = roots[0] if roots else node("root", child, labels={"day": "$(params.day)"})
    return TemplateSpec(flat(tree), list(parameters))


def upsert(store: StoreDriver, content: TemplateSpec, **options: Any) -> Any:
    return store.send(UpsertTemplate("nightly", content, **options))


def define(
    store: StoreDriver, parameters_json: str = '{"day":"$(run.date)"}', **fields: Any
) -> Any:
    """Create a scheduler that runs the template every hour."""
    target = FlowTarget("nightly", parameters_json)
    content = SchedulerSpec(every_ms=HOUR, flow=target, **fields)
    return store.send(UpsertScheduler("hourly", content))


def tick(store: StoreDriver) -> SchedulerRecord:
    """Fire the next tick and return the updated scheduler."""
    record = store.query(GetScheduler("hourly")).scheduler
    store.clock.advance(record.next_tick_at_ms - store.now_ms)
    store.send(FireDue([record.uid], 0))
    scheduler = store.query(GetScheduler("hourly")).scheduler
    assert isinstance(scheduler, SchedulerRecord)
    return scheduler
