"""Brokers: what is tried again without an edit, and ever more seldom."""

from __future__ import annotations

import asyncio

from anvilmq_operator.controllers import context
from tests.unit.operator_.harness import Harness
from tests.unit.operator_.test_brokers import make_broker, make_claim


async def test_a_class_that_does_not_grow_is_stalled_and_asked_once(harness: Harness) -> None:
    await reject_expansion(harness)
    assert harness.reason("Broker", "default") == "Available"
    harness.api.forget()
    await harness.converge("Broker", "default")
    assert harness.api.writes() == []
    assert harness.reason("Broker", "default", "Stalled") == "ExpansionRefused"


async def test_a_class_that_has_learned_to_grow_is_noticed_without_an_edit(harness: Harness) -> None:
    await reject_expansion(harness, times=1)
    harness.clock.advance(300_000 - 1)
    await harness.converge("Broker", "default")
    assert requested_size(harness) == "10Gi"
    harness.clock.advance(1)
    await harness.converge("Broker", "default")
    assert requested_size(harness) == "20Gi"
    assert harness.reason("Broker", "default", "Stalled") == "OK"


async def test_growth_that_stays_refused_is_tried_ever_more_seldom_and_changes_no_status(harness: Harness) -> None:
    await reject_expansion(harness)
    status = harness.status("Broker", "default")
    tries = []
    for minute in range(5, 301, 5):
        harness.clock.advance(5 * 60_000)
        harness.api.forget()
        await harness.converge("Broker", "default")
        if harness.api.writes():
            assert harness.api.writes() == ["PATCH PersistentVolumeClaim/data-anvilmq-0"]
            tries.append(minute)
    assert tries == [5, 15, 35, 75, 135, 195, 255]
    assert harness.status("Broker", "default") == status


async def test_an_edit_of_the_broker_asks_for_growth_at_once(harness: Harness) -> None:
    await reject_expansion(harness, times=1)
    harness.api.put("Broker", make_broker(storage={"size": "30Gi"}))
    await harness.converge("Broker", "default")
    assert requested_size(harness) == "30Gi"


async def test_a_broker_that_stays_silent_is_looked_at_ever_more_seldom_until_it_speaks(harness: Harness) -> None:
    await harness.broker_ready()
    harness.link.is_down = True
    await harness.deliver("Broker", "default")
    pauses = []
    for _ in range(6):
        pauses.append(next_check_s(harness))
        await harness.settle(within_s=pauses[-1] + 1)
    assert pauses == [5, 10, 20, 40, 60, 60]
    harness.link.is_down = False
    await harness.settle(within_s=61)
    assert context.broker_key("shop") not in harness.waiting()
    harness.link.is_down = True
    await harness.deliver("Broker", "default")
    assert next_check_s(harness) == 5


def next_check_s(harness: Harness) -> int:
    """Seconds until the Broker is looked at again."""
    handle = harness.ctx.queue._waiting[context.broker_key("shop")]
    return round(handle.when() - asyncio.get_running_loop().time())


async def reject_expansion(harness: Harness, *, times: int = 999) -> None:
    """A Broker of 10Gi that is to have 20Gi, on a class that says no so many times."""
    await harness.broker_ready()
    harness.api.put("PersistentVolumeClaim", make_claim())
    harness.api.put("Broker", make_broker(storage={"size": "20Gi"}))
    rejection = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize"
    harness.api.fail(403, rejection, kind="PersistentVolumeClaim", method="PATCH", times=times)
    await harness.converge("Broker", "default")
    assert harness.reason("Broker", "default", "Stalled") == "ExpansionRefused"


def requested_size(harness: Harness) -> str:
    """The size that the claim asks for."""
    claim = harness.api.get("PersistentVolumeClaim", "data-anvilmq-0")
    size: str = claim["spec"]["resources"]["requests"]["storage"]
    return size
