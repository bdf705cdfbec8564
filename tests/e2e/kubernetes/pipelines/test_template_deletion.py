"""Deleting a FlowTemplate during a run also deletes its running pods, which must not count as a
tolerated failure.
"""

import pytest

from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.resources import resource, run
from tests.e2e.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]


@pytest.mark.parametrize("cascade", ["background", "foreground"])
def test_run_fails_although_its_running_step_is_optional(shared, cascade):
    spec = {"containers": [pools.container("exec sleep 900")], "terminationGracePeriodSeconds": 1}
    job = {"pod": {"spec": spec}, "maxAttempts": 1}
    steps = [
        {"name": "scan", "optional": True, "job": job},
        {"name": "deploy", "dependsOn": ["scan"], "signal": {}},
    ]
    template = resource(
        "FlowTemplate", cascade, {"steps": steps, "finally": [{"name": "destroy", "job": job}]}
    )
    shared.apply(template, run(cascade, templateRef={"name": cascade}))
    selector = f"anvilmq.io/queue=flowtemplate-{cascade}"
    wait_until(
        lambda: [pod["status"]["phase"] for pod in shared.list("pods", selector)] == ["Running"],
        "scan runs",
        240,
    )

    shared("delete", f"flowtemplate/{cascade}", f"--cascade={cascade}")

    shared.wait_for_reason(f"flowrun/{cascade}", "Failed", type="Succeeded")
    assert (
        "clean-up step 'destroy'" in shared.condition(f"flowrun/{cascade}", "Succeeded")["message"]
    )
    assert shared.get(f"flowrun/{cascade}")["status"]["steps"][1]["state"] == "Skipped"
    wait_until(
        lambda: "CleanupPrevented" in shared("events", f"--for=flowtemplate/{cascade}"),
        "the template has an Event",
    )
