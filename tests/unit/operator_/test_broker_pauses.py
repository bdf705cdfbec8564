"""Brokers: what is tried again without an edit, and ever more seldom."""

from __future__ import annotations

import asyncio

from anvilmq_operator.controllers import context
from tests.unit.operator_.bundle import Bundle
from tests.unit.operator_.test_brokers import a_broker, a_claim


async def test_a_class_that_does_not_grow_is_stalled_and_asked_once(bundle: Bundle) -> None:
    await refused_growth(bundle)
    assert bundle.reason("Broker", "default") == "Available"
    bundle.api.forget()
    await bundle.converge("Broker", "default")
    assert bundle.api.writes() == []
    assert bundle.reason("Broker", "default", "Stalled") == "ExpansionRefused"


async def test_a_class_that_has_learned_to_grow_is_noticed_without_an_edit(bundle: Bundle) -> None:
    await refused_growth(bundle, times=1)
    bundle.clock.advance(300_000 - 1)
    await bundle.converge("Broker", "default")
    assert asked_for(bundle) == "10Gi"
    bundle.clock.advance(1)
    await bundle.converge("Broker", "default")
    assert asked_for(bundle) == "20Gi"
    assert bundle.reason("Broker", "default", "Stalled") == "OK"


async def test_growth_that_stays_refused_is_tried_ever_more_seldom_and_changes_no_status(bundle: Bundle) -> None:
    await refused_growth(bundle)
    status = bundle.status("Broker", "default")
    tries = []
    for minute in range(5, 301, 5):
        bundle.clock.advance(5 * 60_000)
        bundle.api.forget()
        await bundle.converge("Broker", "default")
        if bundle.api.writes():
            assert bundle.api.writes() == ["PATCH PersistentVolumeClaim/data-anvilmq-0"]
            tries.append(minute)
    assert tries == [5, 15, 35, 75, 135, 195, 255]
    assert bundle.status("Broker", "default") == status


async def test_an_edit_of_the_broker_asks_for_growth_at_once(bundle: Bundle) -> None:
    await refused_growth(bundle, times=1)
    bundle.api.put("Broker", a_broker(storage={"size": "30Gi"}))
    await bundle.converge("Broker", "default")
    assert asked_for(bundle) == "30Gi"


async def test_a_broker_that_stays_silent_is_looked_at_ever_more_seldom_until_it_speaks(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.wire.is_cut = True
    await bundle.bring("Broker", "default")
    pauses = []
    for _ in range(6):
        pauses.append(next_look_s(bundle))
        await bundle.settle(within_s=pauses[-1] + 1)
    assert pauses == [5, 10, 20, 40, 60, 60]
    bundle.wire.is_cut = False
    await bundle.settle(within_s=61)
    assert context.broker_key("shop") not in bundle.waiting()
    bundle.wire.is_cut = True
    await bundle.bring("Broker", "default")
    assert next_look_s(bundle) == 5


def next_look_s(bundle: Bundle) -> int:
    """Seconds until the Broker is looked at again."""
    handle = bundle.ctx.queue._waiting[context.broker_key("shop")]
    return round(handle.when() - asyncio.get_running_loop().time())


async def refused_growth(bundle: Bundle, *, times: int = 999) -> None:
    """A Broker of 10Gi that is to have 20Gi, on a class that says no so many times."""
    await bundle.broker_ready()
    bundle.api.put("PersistentVolumeClaim", a_claim())
    bundle.api.put("Broker", a_broker(storage={"size": "20Gi"}))
    refusal = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize"
    bundle.api.fail(403, refusal, kind="PersistentVolumeClaim", method="PATCH", times=times)
    await bundle.converge("Broker", "default")
    assert bundle.reason("Broker", "default", "Stalled") == "ExpansionRefused"


def asked_for(bundle: Bundle) -> str:
    """The size that the claim asks for."""
    claim = bundle.api.get("PersistentVolumeClaim", "data-anvilmq-0")
    size: str = claim["spec"]["resources"]["requests"]["storage"]
    return size
