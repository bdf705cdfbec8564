"""Retries and backoff for rejected volume expansions and unresponsive brokers."""

from anvilmq_operator.model import broker_key
from tests.unit.operator_.builders import make_broker, make_claim
from tests.unit.operator_.harness import OperatorHarness
from tests.unit.operator_.timers import next_check_s


async def test_rejected_expansion_stalls_and_is_not_retried_immediately(
    harness: OperatorHarness,
) -> None:
    await reject_expansion(harness)
    assert harness.reason("Broker", "default") == "Available"
    harness.api.forget()
    await harness.converge("Broker", "default")
    assert harness.api.writes() == []
    assert harness.reason("Broker", "default", "Stalled") == "ExpansionRefused"


async def test_expansion_is_retried_without_an_edit(harness: OperatorHarness) -> None:
    await reject_expansion(harness, times=1)
    harness.clock.advance(300_000 - 1)
    await harness.converge("Broker", "default")
    assert requested_size(harness) == "10Gi"
    harness.clock.advance(1)
    await harness.converge("Broker", "default")
    assert requested_size(harness) == "20Gi"
    assert harness.reason("Broker", "default", "Stalled") == "OK"


async def test_rejected_expansion_backs_off_without_changing_the_status(
    harness: OperatorHarness,
) -> None:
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


async def test_editing_the_broker_retries_expansion_immediately(harness: OperatorHarness) -> None:
    await reject_expansion(harness, times=1)
    await harness.apply("Broker", make_broker(storage={"size": "30Gi"}))
    assert requested_size(harness) == "30Gi"


async def test_checks_of_an_unresponsive_broker_back_off_and_reset_on_recovery(
    ready: OperatorHarness,
) -> None:
    ready.link.is_down = True
    await ready.deliver("Broker", "default")
    pauses = []
    for _ in range(6):
        pauses.append(next_check_s(ready))
        await ready.settle(within_s=pauses[-1] + 1)
    assert pauses == [5, 10, 20, 40, 60, 60]
    ready.link.is_down = False
    await ready.settle(within_s=61)
    assert broker_key("shop") not in ready.waiting()
    ready.link.is_down = True
    await ready.deliver("Broker", "default")
    assert next_check_s(ready) == 5


async def reject_expansion(harness: OperatorHarness, *, times: int = 999) -> None:
    """Request an expansion from 10Gi to 20Gi, which the API server rejects this many times."""
    await harness.broker_ready()
    harness.api.put("PersistentVolumeClaim", make_claim())
    harness.api.put("Broker", make_broker(storage={"size": "20Gi"}))
    rejection = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize"
    harness.api.fail(403, rejection, kind="PersistentVolumeClaim", method="PATCH", times=times)
    await harness.converge("Broker", "default")
    assert harness.reason("Broker", "default", "Stalled") == "ExpansionRefused"


def requested_size(harness: OperatorHarness) -> str:
    claim = harness.api.get("PersistentVolumeClaim", "data-anvilmq-0")
    size: str = claim["spec"]["resources"]["requests"]["storage"]
    return size
