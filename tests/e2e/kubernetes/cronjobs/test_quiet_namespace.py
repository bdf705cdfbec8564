"""A nightly pod runs with the documented values and quota for quiet namespaces."""

from datetime import UTC, datetime, timedelta

import pytest

from tests.e2e.kubernetes import pools, resources
from tests.e2e.kubernetes.waiting import wait_until
from tests.support.quiet_namespaces import JOB_REQUESTS, QUOTA, VALUES
from tools.cluster import chart

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive, pytest.mark.thorough]

GREETING = "Good night \U0001f319"


@pytest.fixture(autouse=True)
def _quiet_values(cluster):
    with chart.upgraded(f"--values={VALUES}"):
        yield


def test_nightly_pod_runs_and_exactly_fills_the_documented_quota(kubectl):
    kubectl.apply(QUOTA)
    pod = {
        "spec": {
            "containers": [
                pools.container(f"echo {GREETING}; sleep 5", resources={"requests": JOB_REQUESTS})
            ]
        }
    }
    kubectl.apply(
        resources.scheduler(
            "nightly", schedule="0 2 29 2 *", timeZone="UTC", jobTemplate={"pod": pod}
        )
    )
    kubectl.wait("--for=condition=Ready", "jobscheduler/nightly")
    kubectl.wait("--for=condition=Ready", "workerpool/anvilmq-runner")

    due = datetime.now(UTC) + timedelta(seconds=70)
    kubectl.patch("jobscheduler/nightly", {"spec": {"schedule": f"{due.minute} {due.hour} * * *"}})
    quota = resources.reference(QUOTA)
    wait_until(
        lambda: kubectl.get(quota)["status"]["used"] == QUOTA["spec"]["hard"],
        "the pod fills the quota",
        120,
    )
    kubectl.wait_for_reason("jobscheduler/nightly", "RunSucceeded", "RunsHealthy")
    assert kubectl("logs", "--selector=anvilmq.io/scheduler=nightly").strip() == GREETING
    statuses = [
        status for pod in kubectl.list("pods") for status in pod["status"]["containerStatuses"]
    ]
    assert [status["restartCount"] for status in statuses] == [0, 0, 0]
