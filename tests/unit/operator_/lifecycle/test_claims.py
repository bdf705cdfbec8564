"""A Broker neither starts on a disappearing volume claim, nor replaces one that has data."""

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


async def test_claim_with_data_is_not_replaced_for_another_access_mode(harness):
    harness.api.put("PersistentVolumeClaim", make_claim())
    await harness.set_broker(storage={"accessMode": "ReadWriteOncePod"})
    assert harness.reason("Broker", "default", "Stalled") == "StorageClassMismatch"
    assert harness.api.has("PersistentVolumeClaim", "data-anvilmq-0")
