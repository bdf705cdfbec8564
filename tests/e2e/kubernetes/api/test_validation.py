"""Valid and invalid examples for each validation rule in the CRDs."""

import json

import pytest

from tests.e2e.kubernetes.api.invalid_resources import INVALID
from tests.e2e.kubernetes.api.valid_resources import (
    VALID,
    postgres,
)
from tests.e2e.kubernetes.resources import (
    broker,
    queue,
    reference,
    run,
    scheduler,
)
from tools.cluster.kubectl import Kubectl, Object

ON_POSTGRES, ON_VOLUME = ({"status": {"store": store}} for store in ("Postgres", "Volume"))


UPDATES: dict[str, tuple[Object, Object, str]] = {
    "a volume grows": (broker(storage={"size": "1Gi"}), broker(storage={"size": "1100Mi"}), ""),
    "a volume shrinks": (
        broker(storage={"size": "1Gi"}),
        broker(storage={"size": "1000Mi"}),
        "cannot shrink",
    ),
    "a class is changed": (
        broker(storage={"size": "1Gi", "storageClassName": "a"}),
        broker(storage={"size": "1Gi", "storageClassName": "b"}),
        "spec.storage",
    ),
    "an access mode is changed": (
        broker(storage={"size": "1Gi", "accessMode": "ReadWriteOnce"}),
        broker(storage={"size": "1Gi", "accessMode": "ReadWriteOncePod"}),
        "spec.storage",
    ),
    "a size is added": (broker(), broker(storage={"size": "20Gi"}), ""),
    "a size is removed": (broker(storage={"size": "20Gi"}), broker(), ""),
    "a class is removed": (
        broker(storage={"size": "1Gi", "storageClassName": "a"}),
        broker(storage={"size": "1Gi"}),
        "storageClassName cannot be changed",
    ),
    "storage with a class is removed": (
        broker(storage={"storageClassName": "a"}),
        broker(),
        "cannot be removed",
    ),
    "storage with an access mode is removed": (
        broker(storage={"accessMode": "ReadWriteOnce"}),
        broker(),
        "cannot be removed",
    ),
    "every field except storage is removed": (
        broker(suspend=True, storage={"size": "1Gi"}),
        broker(storage={"size": "1Gi"}),
        "",
    ),
    "PostgreSQL is added without a migration": (
        broker(),
        broker(storage=postgres()),
        "set migrateFromVolume",
    ),
    "PostgreSQL is added with a migration": (
        broker(),
        broker(storage=postgres(migrateFromVolume=True)),
        "",
    ),
    "PostgreSQL is added and already has the data": (
        broker() | ON_POSTGRES,
        broker(storage=postgres()),
        "",
    ),
    "PostgreSQL is removed with the data": (
        broker(storage=postgres()) | ON_POSTGRES,
        broker(),
        "set migrateToVolume",
    ),
    "PostgreSQL is removed without the data": (
        broker(storage=postgres()) | ON_VOLUME,
        broker(),
        "",
    ),
    "a schema is changed": (
        broker(storage=postgres()),
        broker(storage=postgres(schema="b")),
        "cannot be changed",
    ),
    "a class is chosen for a new volume": (
        broker(storage=postgres()) | ON_POSTGRES,
        broker(storage=postgres(migrateToVolume=True) | {"storageClassName": "a"}),
        "",
    ),
    "a queue's limit is changed": (queue(queueName="a"), queue(queueName="a", maxActive=2), ""),
    "a queueName is changed": (queue(queueName="a"), queue(queueName="b"), "create another Queue"),
    "the current queueName is added": (queue(), queue(queueName="example"), ""),
    "a queueName is added": (queue(), queue(queueName="b"), "create another Queue"),
    "a schedule is changed": (scheduler(), scheduler(schedule="@hourly"), ""),
    "a run is applied again": (
        run(params={"a": None, "b": {"c": None}}),
        run(params={"a": None, "b": {"c": None}}),
        "",
    ),
    "a run's parameter is changed": (
        run(params={"a": 1}),
        run(params={"a": 2}),
        "create another one",
    ),
    "a run's parameter is renamed": (
        run(params={"a": {"x": 1}}),
        run(params={"b": {"x": 1}}),
        "create another one",
    ),
    "a key inside a run's parameter is renamed": (
        run(params={"a": {"x": 1}}),
        run(params={"a": {"y": 1}}),
        "create another one",
    ),
    "a run's template is changed": (
        run(),
        run(templateRef={"name": "other"}),
        "create another one",
    ),
}


@pytest.mark.parametrize("case", VALID)
def test_valid_resource_is_accepted(case: str, shared: Kubectl) -> None:
    shared(
        "create", "--dry-run=server", "--validate=strict", "-f", "-", stdin=json.dumps(VALID[case])
    )


@pytest.mark.parametrize("case", INVALID)
def test_invalid_resource_is_rejected_with_the_field_or_a_remedy(
    case: str, shared: Kubectl
) -> None:
    manifest, error = INVALID[case]
    result = shared.run(
        "create", "--dry-run=server", "--validate=strict", "-f", "-", stdin=json.dumps(manifest)
    )
    assert result.returncode != 0, "the API server accepted the object"
    assert error in result.stderr


@pytest.mark.parametrize("case", UPDATES)
def test_update_is_accepted_or_rejected_with_a_remedy(case: str, shared: Kubectl) -> None:
    before, after, error = UPDATES[case]
    shared("apply", "--server-side", "--force-conflicts", "-f", "-", stdin=json.dumps(before))
    try:
        if "status" in before:
            shared.patch(reference(before), {"status": before["status"]}, "--subresource=status")
        result = shared.run(
            "apply", "--server-side", "--dry-run=server", "-f", "-", stdin=json.dumps(after)
        )
        assert (result.returncode != 0) == bool(error), result
        assert error in result.stderr
    finally:
        shared("delete", before["kind"], before["metadata"]["name"])
