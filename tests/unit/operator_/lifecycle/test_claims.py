"""A broker never starts on a volume claim that is about to disappear."""

from tests.unit.operator_.builders import make_claim


async def test_broker_waits_for_the_deletion_of_an_unbound_claim(harness):
    claim = make_claim() | {"status": {"phase": "Pending"}}
    claim["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    harness.api.put("PersistentVolumeClaim", claim)
    await harness.set_broker()
    assert not harness.api.has("StatefulSet", "anvilmq")

    harness.api.drop("PersistentVolumeClaim", "data-anvilmq-0")
    await harness.converge("Broker", "default")
    assert harness.api.has("StatefulSet", "anvilmq")
