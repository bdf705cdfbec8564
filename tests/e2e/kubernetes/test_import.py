"""The pods of imported CronJobs run unchanged."""

from itertools import pairwise

import pytest

from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.api.imported import import_samples
from tests.e2e.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]


def test_imported_cronjob_runs_with_its_init_container_sidecar_and_volume_and_never_overlaps(
    kubectl,
):
    kubectl("apply", "-f", "-", stdin=import_samples(kubectl.namespace))
    with pools.connected(kubectl) as app:
        kubectl.wait("--for=condition=Ready", "jobscheduler/export")
        # A run takes several seconds, so `concurrencyPolicy: Forbid` has to skip ticks.
        kubectl.patch("jobscheduler/export", {"spec": {"schedule": "* * * * * *"}})
        export = app.ref("cronjob-export", "export")
        wait_until(
            lambda: len(export.jobs_sync(states=["completed"])) >= 2,
            "two runs have completed",
            timeout=240,
        )
        kubectl.patch("jobscheduler/export", {"spec": {"suspend": True}})
        completed = export.jobs_sync(states=["completed"], oldest_first=True)
        runs = [pools.stored(app, job) for job in completed]
        for job in completed:
            assert "[main] hello world, $(GREETING) and prepared" in pools.log(app, job)
    assert {run.attempt for run in runs} == {1}
    for earlier, later in pairwise(runs):
        assert later.created_at_ms >= earlier.finished_at_ms
