"""A pool runs the pods of imported CronJobs unchanged."""

import pytest

from tests.e2e.kubernetes.api.test_import import import_samples
from tests.e2e.kubernetes.resources import broker
from tests.e2e.kubernetes.test_plugin import anvilmq, run

pytestmark = pytest.mark.deployed


def test_imported_cronjob_runs_with_its_init_container_sidecar_and_volume(kubectl):
    kubectl.apply(broker())
    kubectl("apply", "-f", "-", stdin=import_samples(kubectl.namespace, "--suspend"))
    kubectl.wait("--for=condition=Ready", "workerpool/cronjobs", "jobscheduler/export")

    job_id = run(kubectl, "schedule backfill export --from 2025-03-30 --to 2025-03-31 --yes -o name --timeout 200s")
    assert "hello world, $(GREETING) and prepared" in anvilmq(kubectl, f"job logs {job_id}")
