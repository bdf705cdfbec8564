"""Events: once for each change of state, on the object it is about, and never a flood."""

from __future__ import annotations

import pytest
from structlog.testing import capture_logs

from anvilmq_operator import model
from anvilmq_operator.clients import events
from tests.unit.operator_.bundle import Bundle, a_scheduler


def resource() -> model.Resource:
    body = {"metadata": {"name": "nightly", "namespace": "shop", "uid": "u", "generation": 1}, "spec": {}}
    return model.resource(model.JOB_SCHEDULER, body)


def about(bundle: Bundle, reason: str) -> list[str]:
    """Kinds of the objects that events of that reason are about."""
    found = [item for (kind, _, _), item in bundle.api.objects.items() if kind == "Event"]
    return [each["involvedObject"]["kind"] for each in found if each["reason"] == reason]


async def test_definitions_that_wait_for_their_broker_say_so_in_their_status_alone(bundle: Bundle) -> None:
    bundle.api.put("Broker", {"metadata": {"name": "default"}, "spec": {}})
    await bundle.converge("Broker", "default")
    for number in range(5):
        bundle.api.put("JobScheduler", a_scheduler(f"s{number}"))
        await bundle.converge("JobScheduler", f"s{number}")
        assert bundle.reason("JobScheduler", f"s{number}") == "BrokerNotReady"
    assert bundle.api.events() == []


async def test_a_broker_that_was_ready_and_is_not_any_more_is_one_event(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("JobScheduler", a_scheduler())
    await bundle.converge("JobScheduler", "nightly")
    bundle.pod_ready(ready=False)
    for _ in range(3):
        await bundle.bring("StatefulSet", "anvilmq")
        await bundle.settle()
    assert bundle.reason("Broker", "default") != "Available"
    assert about(bundle, "BrokerUnavailable") == ["Broker"]


async def test_a_broker_that_is_suspended_is_no_trouble(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("Broker", {"metadata": {"name": "default"}, "spec": {"suspend": True}})
    await bundle.converge("Broker", "default")
    assert bundle.reason("Broker", "default") == "Suspended"
    assert about(bundle, "BrokerUnavailable") == []


async def test_a_flood_is_cut_off_and_what_comes_later_is_posted_again(bundle: Bundle) -> None:
    for _ in range(events.BURST + 50):
        await bundle.ctx.events.post(resource(), "Applied", "it is")
    assert len(bundle.api.events()) == events.BURST
    bundle.clock.advance(2_000)
    for _ in range(50):
        await bundle.ctx.events.post(resource(), "Applied", "it is")
    assert len(bundle.api.events()) == events.BURST + 2 * events.PER_S


@pytest.mark.parametrize("code", [403, 404, 500])
async def test_an_event_that_cannot_be_posted_is_no_trouble(bundle: Bundle, code: int) -> None:
    bundle.api.fail(code, "no", kind="Event", method="POST")
    await bundle.ctx.events.post(resource(), "Applied", "it is")
    assert bundle.api.events() == []


async def test_an_event_that_a_namespace_does_not_take_any_more_leaves_no_line(bundle: Bundle) -> None:
    bundle.api.fail(403, cause="NamespaceTerminating", kind="Event", method="POST")
    with capture_logs() as lines:
        await bundle.ctx.events.post(resource(), "Applied", "it is")
    assert lines == []
