"""Events: once for each change of state, on the object it is about, and never a flood."""

from __future__ import annotations

import pytest
from structlog.testing import capture_logs

from anvilmq_operator import model
from anvilmq_operator.clients import events
from tests.unit.operator_.harness import Harness, make_scheduler


def resource() -> model.Resource:
    body = {"metadata": {"name": "nightly", "namespace": "shop", "uid": "u", "generation": 1}, "spec": {}}
    return model.resource(model.JOB_SCHEDULER, body)


def about(harness: Harness, reason: str) -> list[str]:
    """Kinds of the objects that events of that reason are about."""
    result = [item for (kind, _, _), item in harness.api.objects.items() if kind == "Event"]
    return [item["involvedObject"]["kind"] for item in result if item["reason"] == reason]


async def test_definitions_that_wait_for_their_broker_say_so_in_their_status_alone(harness: Harness) -> None:
    harness.api.put("Broker", {"metadata": {"name": "default"}, "spec": {}})
    await harness.converge("Broker", "default")
    for number in range(5):
        harness.api.put("JobScheduler", make_scheduler(f"s{number}"))
        await harness.converge("JobScheduler", f"s{number}")
        assert harness.reason("JobScheduler", f"s{number}") == "BrokerNotReady"
    assert harness.api.events() == []


async def test_a_broker_that_was_ready_and_is_not_any_more_is_one_event(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    harness.pod_ready(ready=False)
    for _ in range(3):
        await harness.deliver("StatefulSet", "anvilmq")
        await harness.settle()
    assert harness.reason("Broker", "default") != "Available"
    assert about(harness, "BrokerUnavailable") == ["Broker"]


async def test_a_broker_that_is_suspended_is_no_trouble(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("Broker", {"metadata": {"name": "default"}, "spec": {"suspend": True}})
    await harness.converge("Broker", "default")
    assert harness.reason("Broker", "default") == "Suspended"
    assert about(harness, "BrokerUnavailable") == []


async def test_a_flood_is_cut_off_and_what_comes_later_is_posted_again(harness: Harness) -> None:
    for _ in range(events.BURST + 50):
        await harness.ctx.events.post(resource(), "Applied", "it is")
    assert len(harness.api.events()) == events.BURST
    harness.clock.advance(2_000)
    for _ in range(50):
        await harness.ctx.events.post(resource(), "Applied", "it is")
    assert len(harness.api.events()) == events.BURST + 2 * events.PER_S


@pytest.mark.parametrize("code", [403, 404, 500])
async def test_an_event_that_cannot_be_posted_is_no_trouble(harness: Harness, code: int) -> None:
    harness.api.fail(code, "no", kind="Event", method="POST")
    await harness.ctx.events.post(resource(), "Applied", "it is")
    assert harness.api.events() == []


async def test_an_event_that_a_namespace_does_not_take_any_more_leaves_no_line(harness: Harness) -> None:
    harness.api.fail(403, cause="NamespaceTerminating", kind="Event", method="POST")
    with capture_logs() as lines:
        await harness.ctx.events.post(resource(), "Applied", "it is")
    assert lines == []
