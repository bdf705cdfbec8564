"""Run the Argo CD health checks in Lua 5.1 against sample resources."""

from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from tests.unit.argocd.health_checks import DIRECTORY, health

KINDS: Final = sorted(path.name for path in DIRECTORY.iterdir())


def observed(conditions: list[dict[str, str]]) -> dict[str, Any]:
    """Return a resource whose status describes its current generation."""
    return {
        "metadata": {"generation": 1},
        "status": {"observedGeneration": 1, "conditions": conditions},
    }


def cases() -> list[Any]:
    """Load the kind, expected health and input path of every case in the health_test.yaml files."""
    result = []
    for kind in KINDS:
        for case in yaml.safe_load((DIRECTORY / kind / "health_test.yaml").read_text())["tests"]:
            path = DIRECTORY / kind / case["inputPath"]
            result.append(pytest.param(kind, case["healthStatus"], path, id=f"{kind}-{path.stem}"))
    return result


@pytest.mark.parametrize(("kind", "expected", "path"), cases())
def test_sample_resource_has_expected_health(
    kind: str, expected: dict[str, str], path: Path
) -> None:
    resource = yaml.safe_load(path.read_text())
    assert resource["kind"] == kind
    assert health(kind, resource) == expected


@pytest.mark.parametrize("kind", KINDS)
def test_unobserved_generation_is_progressing(kind: str) -> None:
    unseen: dict[str, Any] = {"metadata": {"generation": 2}}
    for status in (None, {}, {"observedGeneration": 1, "conditions": []}):
        status_report = health(kind, {**unseen, **({} if status is None else {"status": status})})
        assert status_report["status"] == "Progressing"


CONDITIONS: Final = {
    ("FlowRun", "Succeeded", "True"): "Healthy",
    ("FlowRun", "Succeeded", "False"): "Degraded",
    ("FlowRun", "Succeeded", "Unknown"): "Progressing",
    **{
        (kind, "Ready", "True"): "Healthy"
        for kind in ("Broker", "JobScheduler", "FlowTemplate", "Queue")
    },
    **{
        (kind, "Stalled", "True"): "Degraded"
        for kind in ("Broker", "JobScheduler", "FlowTemplate", "Queue")
    },
    **{
        (kind, "Reconciling", "True"): "Progressing"
        for kind in ("Broker", "JobScheduler", "FlowTemplate", "Queue")
    },
    # Any other result would block the sync indefinitely.
    **{
        (kind, "Suspended", "True"): "Healthy"
        for kind in ("Broker", "JobScheduler", "FlowTemplate", "Queue")
    },
}


@pytest.mark.parametrize(("kind", "type_", "status"), CONDITIONS)
def test_each_condition_maps_to_a_health_status(kind: str, type_: str, status: str) -> None:
    condition = {"type": type_, "status": status, "reason": "Any", "message": "why"}
    assert health(kind, observed([condition]))["status"] == CONDITIONS[kind, type_, status]


@pytest.mark.parametrize(
    ("reason", "status", "expected"),
    [
        ("RollingOut", "True", "Progressing"),
        ("Migrating", "True", "Progressing"),
        ("DeadlineExceeded", "False", "Degraded"),
    ],
)
def test_ready_broker_is_not_healthy_until_its_change_completes(
    reason: str, status: str, expected: str
) -> None:
    conditions = [
        {"type": "Ready", "status": "True"},
        {"type": "Reconciling", "status": status, "reason": reason},
    ]
    assert health("Broker", observed(conditions))["status"] == expected


def test_the_kinds_with_a_ready_condition_share_one_script() -> None:
    scripts = {(DIRECTORY / kind / "health.lua").resolve() for kind in KINDS if kind != "FlowRun"}
    assert len(scripts) == 1


@pytest.mark.parametrize("other", ["Ready", "Suspended"])
def test_resource_that_the_operator_cannot_apply_is_not_healthy(other: str) -> None:
    conditions = [
        {"type": other, "status": "True"},
        {"type": "Reconciling", "status": "True", "reason": "Retrying"},
    ]
    assert health("Broker", observed(conditions))["status"] == "Progressing"


def test_scheduler_whose_runs_fail_is_healthy_and_shows_the_problem() -> None:
    resource = yaml.safe_load((DIRECTORY / "JobScheduler/testdata/ready.yaml").read_text())
    resource["status"]["problem"] = "the last run failed: exit code 3"
    assert health("JobScheduler", resource) == {
        "status": "Healthy",
        "message": "the last run failed: exit code 3",
    }
