"""Git commits change the hour of a nightly pod, and programs start runs beside it under Forbid."""

import base64
import time
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import httpx
import pytest

from tests.e2e.kubernetes import plugin, pools, resources
from tests.e2e.kubernetes.http_api import DASHBOARD, forwarded_api
from tests.e2e.kubernetes.waiting import wait_until
from tests.support.broker_process import free_ports
from tests.support.rules import rule

pytestmark = [pytest.mark.argocd, pytest.mark.deployed, pytest.mark.thorough]

NIGHTLY = "jobscheduler/nightly"
WAIT_S = 300


def zone_at_noon():
    """Return a time zone in which the date does not change during the test."""
    return ZoneInfo(f"Etc/GMT{datetime.now(UTC).hour - 12:+d}")


def commit(site, script, at):
    """Commit a scheduler for the time of day of `at`, and wait until the broker has it."""
    cron = f"{at.second} {at.minute} {at.hour} * * *"
    job = {"pod": {"spec": {"containers": [pools.container(script)]}}, "resultFrom": "LastLineText"}
    spec = {
        "schedule": cron,
        "timeZone": at.tzinfo.key,
        "concurrencyPolicy": "Forbid",
        "jobTemplate": job,
    }
    broker = resources.broker(dashboard={"enabled": True, "api": True})
    site.commit(broker, resources.resource("JobScheduler", "nightly", spec))

    def is_applied():
        scheduler = site.kubectl.get(NIGHTLY)
        observed = scheduler.get("status", {}).get("observedGeneration")
        is_current = observed == scheduler["metadata"]["generation"]
        return is_current and scheduler["spec"]["schedule"] == cron

    site.kubectl.wait("--for=create", NIGHTLY)
    wait_until(is_applied, f"the schedule is {cron}", WAIT_S)
    site.kubectl.wait("--for=condition=Ready", NIGHTLY, timeout=WAIT_S)


def sleep_past(at):
    time.sleep(max((at - datetime.now(UTC)).total_seconds(), 0) + 2)


def runs(kubectl):
    return plugin.anvilmq(kubectl, "job list --scheduler nightly -o name").split()


@rule("6.19")
@pytest.mark.timeout(900)
def test_each_date_runs_once_when_commits_move_the_hour(site):
    script = 'echo "$ANVILMQ_JOB_TICK_DATE after $ANVILMQ_JOB_PREVIOUS_TICK_DATE"'
    zone = zone_at_noon()
    tonight = datetime.now(zone).replace(hour=22, minute=0, second=0)
    today = tonight.date()
    commit(site, script, tonight)

    earlier = datetime.now(zone) + timedelta(seconds=5)
    sleep_past(earlier)
    assert runs(site.kubectl) == []
    commit(site, script, earlier)
    [run] = wait_until(lambda: runs(site.kubectl), "today's late run has started", WAIT_S)
    with pools.connected(site.kubectl) as app:
        result = app.handle(run).result_sync(timeout=pools.WAIT)
    assert result == f"{today} after {today - timedelta(days=1)}"

    later = datetime.now(zone).replace(microsecond=0) + timedelta(seconds=45)
    commit(site, script, later)
    sleep_past(later)
    with pools.connected(site.kubectl) as app:
        [scheduler] = app.schedules_sync()
        assert scheduler.next_tick_at == later + timedelta(days=1)
        ticks = app.ticks_sync("nightly")
    assert [(tick.tick_at.date(), tick.outcome) for tick in ticks] == [(today, "completed")]
    assert runs(site.kubectl) == [run]


@rule("6.18")
@pytest.mark.timeout(900)
def test_webhook_and_annotation_start_runs_that_the_cli_refuses(site):
    kubectl = site.kubectl
    commit(site, "sleep 600", datetime.now(zone_at_noon()).replace(hour=22))
    plugin.anvilmq(kubectl, "schedule run nightly")
    assert "use --force" in plugin.run(kubectl, "schedule run nightly --timeout 60s", code=4)

    kubectl("annotate", NIGHTLY, f"anvilmq.io/trigger={kubectl.get(NIGHTLY)['metadata']['uid']}/1")
    wait_until(lambda: len(runs(kubectl)) == 2, "the annotation has started a run", WAIT_S)

    token = base64.b64decode(kubectl.get(resources.ADMIN)["data"]["token"]).decode()
    kubectl.wait("--for=create", f"deployment/{DASHBOARD}")
    (port,) = free_ports(1)
    with forwarded_api(kubectl, port):
        url = f"http://127.0.0.1:{port}/api/v1/schedulers/nightly/runs"
        headers = {"Authorization": f"Bearer {token}"}
        httpx.post(url, headers=headers, trust_env=False, timeout=60).raise_for_status()
    assert len(runs(kubectl)) == 3
