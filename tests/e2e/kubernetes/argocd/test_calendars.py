"""Argo CD applies a payroll for the last business day, with holidays from a Kustomize patch."""

from datetime import date

import pytest
import yaml

from tests.e2e.kubernetes import plugin, pools, resources
from tests.support.rules import rule

pytestmark = [pytest.mark.argocd, pytest.mark.deployed, pytest.mark.thorough]

# Kustomize turns the unquoted dates of this patch into times.
HOLIDAYS = """\
apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata: {name: holidays}
spec:
  excludeDates: [12-24, 2024-03-29, 2140-12-30]
"""
KUSTOMIZATION = {
    "resources": ["manifests.yaml"],
    "patches": [
        {
            "path": "holidays.yaml",
            "target": {"kind": "JobScheduler", "labelSelector": "calendar=germany"},
        }
    ],
}


def payroll(name, **fields):
    spec = {
        "schedule": "0 18 L * *",
        "timeZone": "Europe/Berlin",
        "businessDay": -1,
        "flow": {"templateRef": {"name": "pay"}},
    }
    manifest = resources.resource("JobScheduler", name, spec | fields)
    manifest["metadata"]["labels"] = {"calendar": "germany"}
    return manifest


def template():
    day = {"name": "DAY", "value": "$(run.date)"}
    main = pools.container('echo "$DAY $ANVILMQ_JOB_TICK_DATE"', env=[day])
    job = {"pod": {"spec": {"containers": [main]}}, "resultFrom": "LastLineText"}
    return resources.resource("FlowTemplate", "pay", {"steps": [{"name": "pay", "job": job}]})


def commit(site, holidays):
    manifests = [
        resources.broker(),
        template(),
        payroll("past", suspend=True),
        payroll("future", startTime="2140-12-01T00:00:00Z"),
    ]
    (site.app.directory / "manifests.yaml").write_text(yaml.safe_dump_all(manifests))
    (site.app.directory / "holidays.yaml").write_text(holidays)
    (site.app.directory / "kustomization.yaml").write_text(yaml.safe_dump(KUSTOMIZATION))
    site.app.commit()


def wait_for_next_run(site, time):
    site.kubectl.wait("--for=create", "jobscheduler/future")
    condition = f"--for=jsonpath={{.status.nextScheduleTime}}={time}"
    site.kubectl.wait(condition, "jobscheduler/future", timeout=300)
    assert time in site.kubectl("get", "jobschedulers", "future")


@rule("6.21")
def test_payroll_follows_the_shared_holidays(site):
    commit(site, HOLIDAYS)
    # The last day of that month is a Saturday, and the Friday is a holiday.
    wait_for_next_run(site, "2140-12-29T17:00:00Z")
    assert "up to 30 December 2140" in site.kubectl("get", "jobschedulers", "future", "-o=wide")

    site.kubectl.wait("--for=condition=Ready", "flowtemplate/pay", "jobscheduler/past", timeout=300)
    with pools.connected(site.kubectl) as app:
        [run] = app.backfill_sync("past", date(2024, 3, 1), date(2024, 4, 1))
        assert run.state == "completed"
        payment = app.handle(plugin.jobs_of(app, run.id)["pay"].job_id)
        assert payment.result_sync(timeout=pools.WAIT) == "2024-03-28 2024-03-28"

    commit(site, HOLIDAYS.replace("2140-12-30", "2140-12-29/2140-12-30"))
    wait_for_next_run(site, "2140-12-28T17:00:00Z")
