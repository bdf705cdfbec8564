"""Drift detection between desired manifests and live objects."""

from typing import Any

import pytest

from anvilmq_manifests import quantities
from anvilmq_operator.plan import drift

DESIRED: dict[str, Any] = {
    "metadata": {"labels": {"a": "1"}},
    "spec": {
        "replicas": 1,
        "containers": [{"name": "broker", "image": "x:1", "env": [{"name": "A", "value": "1"}]}],
        "resources": {"requests": {"cpu": "1", "memory": "1024Mi"}},
        "tolerations": [],
    },
}


def live(**changes: Any) -> dict[str, Any]:
    """Build a live object with server defaults, other managers' fields and differently formatted
    quantities.
    """
    result: dict[str, Any] = {
        "metadata": {"labels": {"a": "1", "theirs": "2"}, "uid": "u"},
        "spec": {
            "replicas": 1,
            "containers": [
                {"name": "sidecar"},
                {
                    "name": "broker",
                    "image": "x:1",
                    "env": [{"name": "A", "value": "1"}],
                    "imagePullPolicy": "Always",
                },
            ],
            "resources": {"requests": {"cpu": "1000m", "memory": "1Gi"}},
            "dnsPolicy": "ClusterFirst",
        },
        "status": {"x": 1},
    }
    result["spec"] |= changes
    return result


def test_defaults_and_unmanaged_fields_are_not_drift() -> None:
    assert not drift.differs(DESIRED, live())


@pytest.mark.parametrize(
    "changes",
    [
        {"replicas": 0},
        {"containers": []},
        {"containers": [{"name": "broker", "image": "x:2", "env": [{"name": "A", "value": "1"}]}]},
        {"containers": [{"name": "broker", "image": "x:1", "env": []}]},
        {"resources": {"requests": {"cpu": "2", "memory": "1Gi"}}},
        {"tolerations": [{"key": "x"}]},
    ],
)
def test_changed_managed_field_is_drift(changes: dict[str, Any]) -> None:
    assert drift.differs(DESIRED, live(**changes))


def owned(
    fields: dict[str, Any], manager: str = "anvilmq-operator", subresource: str = ""
) -> dict[str, Any]:
    result = live()
    entry = {
        "manager": manager,
        "operation": "Apply",
        "fieldsV1": fields,
        "subresource": subresource,
    }
    result["metadata"]["managedFields"] = [entry]
    return result


def test_obsolete_managed_field_is_drift() -> None:
    container: dict[str, Any] = {
        'k:{"name":"broker"}': {".": {}, "f:env": {'k:{"name":"B"}': {".": {}, "f:value": {}}}}
    }
    assert drift.differs(DESIRED, owned({"f:spec": {"f:containers": container}}))
    assert drift.differs(DESIRED, owned({"f:metadata": {"f:annotations": {"f:x": {}}}}))
    assert drift.differs(
        {**DESIRED, "list": ["a"]}, owned({"f:list": {'v:"b"': {}}}) | {"list": ["a"]}
    )


def test_current_fields_and_other_managers_are_not_drift() -> None:
    container: dict[str, Any] = {
        'k:{"name":"broker"}': {".": {}, "f:env": {'k:{"name":"A"}': {".": {}, "f:value": {}}}}
    }
    assert not drift.differs(
        DESIRED, owned({"f:spec": {"f:containers": container, "f:replicas": {}}})
    )
    gone: dict[str, Any] = {"f:metadata": {"f:annotations": {"f:x": {}}}}
    assert not drift.differs(DESIRED, owned(gone, manager="kubectl"))
    assert not drift.differs(DESIRED, owned(gone, subresource="status"))


@pytest.mark.parametrize(
    ("text", "number"),
    [("10Gi", 10 * 2**30), ("1.5Gi", 3 * 2**29), ("500m", 0.5), ("7", 7), ("1k", 1000)],
)
def test_quantities_are_parsed(text: str, number: float) -> None:
    assert quantities.parse(text) == number


@pytest.mark.parametrize("text", ["", "10GiB", "-1", "ten"])
def test_invalid_quantity_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="quantity"):
        quantities.parse(text)


def test_empty_string_that_the_api_server_omits_is_not_drift() -> None:
    desired = {"env": [{"name": "A", "value": ""}]}
    assert not drift.differs(desired, {"env": [{"name": "A"}]})
    assert drift.differs(desired, {"env": [{"name": "A", "value": "1"}]})
