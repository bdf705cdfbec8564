"""Posting and rate limiting of Kubernetes Events."""

import pytest
from structlog.testing import capture_logs

from anvilmq_operator import model
from anvilmq_operator.clients import events
from tests.unit.operator_.harness import OperatorHarness, make_scheduler


def resource() -> model.Resource:
    body = {
        "metadata": {"name": "nightly", "namespace": "shop", "uid": "u", "generation": 1},
        "spec": {},
    }
    return model.resource(model.JOB_SCHEDULER, body)


def involved_kinds(harness: OperatorHarness, reason: str) -> list[str]:
    """Return the involved object's kind for each Event with this reason."""
    result = [item for (kind, _, _), item in harness.api.objects.items() if kind == "Event"]
    return [item["involvedObject"]["kind"] for item in result if item["reason"] == reason]


async def test_waiting_definitions_post_no_events(harness: OperatorHarness) -> None:
    await harness.apply("Broker", {"metadata": {"name": "default"}, "spec": {}})
    for number in range(5):
        await harness.apply("JobScheduler", make_scheduler(f"s{number}"))
        assert harness.reason("JobScheduler", f"s{number}") == "BrokerNotReady"
    assert harness.api.events() == []


async def test_broker_outage_posts_one_event(scheduled) -> None:
    scheduled.pod_ready(ready=False)
    for _ in range(3):
        await scheduled.deliver("StatefulSet", "anvilmq")
        await scheduled.settle()
    assert scheduled.reason("Broker", "default") != "Available"
    assert involved_kinds(scheduled, "BrokerUnavailable") == ["Broker"]


async def test_suspending_a_broker_posts_no_warning(ready: OperatorHarness) -> None:
    await ready.apply("Broker", {"metadata": {"name": "default"}, "spec": {"suspend": True}})
    assert ready.reason("Broker", "default") == "Suspended"
    assert involved_kinds(ready, "BrokerUnavailable") == []


async def test_events_are_rate_limited(harness: OperatorHarness) -> None:
    for _ in range(events.BURST + 50):
        await harness.ctx.events.post(resource(), "Applied", "example message")
    assert len(harness.api.events()) == events.BURST
    harness.clock.advance(2_000)
    for _ in range(50):
        await harness.ctx.events.post(resource(), "Applied", "example message")
    assert len(harness.api.events()) == events.BURST + 2 * events.PER_S


@pytest.mark.parametrize("code", [403, 404, 500])
async def test_failure_to_post_an_event_is_ignored(harness: OperatorHarness, code: int) -> None:
    harness.api.fail(code, "no", kind="Event", method="POST")
    await harness.ctx.events.post(resource(), "Applied", "example message")
    assert harness.api.events() == []


async def test_event_dropped_in_a_terminating_namespace_is_not_logged(
    harness: OperatorHarness,
) -> None:
    harness.api.fail(403, cause="NamespaceTerminating", kind="Event", method="POST")
    with capture_logs() as lines:
        await harness.ctx.events.post(resource(), "Applied", "example message")
    assert lines == []
