"""A CronJob's pod depends on no volume, and outlives an orphaning deletion. So does the pod of its
import.
"""

import pytest

from tests.e2e.kubernetes import plugin, pools, twins
from tests.e2e.kubernetes.backups import BACKUP_CLAIM, LOCATION
from tests.e2e.kubernetes.resources import BROKER, CLAIM, POD
from tests.e2e.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]

SCRIPT = "trap 'exit 1' TERM; until [ -e /tmp/finish ]; do sleep 1; done"
NAMES = ("known", "unknown", "orphan")


def replace_volume(kubectl, restore_from):
    backup = {"restoreFrom": restore_from, "restoreHold": False}
    kubectl.patch(BROKER, {"spec": {"suspend": True, "backup": backup}})
    kubectl("delete", CLAIM)
    kubectl.patch(BROKER, {"spec": {"suspend": False}})
    kubectl.wait("--for=create", POD)
    kubectl.wait("--for=condition=Ready", POD, BROKER)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("restore_from", ["never", "latest"], ids=["new-volume", "restore"])
def test_running_pods_finish_after_the_brokers_data_is_replaced(kubectl, restore_from):
    cronjobs = [twins.cronjob(name, SCRIPT, spec={"concurrencyPolicy": "Forbid"}) for name in NAMES]
    kubectl.apply(BACKUP_CLAIM)
    with twins.running(kubectl, cronjobs, backup=LOCATION) as (pairs, app):

        def start(name):
            kubectl("create", "job", name, f"--from=cronjob/native-{name}")
            handle = app.trigger_sync(name)
            pairs.wait_for_pods(name, "Running")
            return handle

        known, orphan = start("known"), start("orphan")
        kubectl("delete", "cronjob/native-orphan", "jobscheduler/orphan", "--cascade=orphan")
        wait_until(lambda: orphan.state_sync() == "cancelled", "the orphan's job is cancelled")
        plugin.anvilmq(kubectl, "admin backup")
        start("unknown")
        pods = [f"pod/{pod['metadata']['name']}" for pod in kubectl.list("pods", "twin")]
        assert len(pods) == 2 * len(NAMES)

        replace_volume(kubectl, restore_from)
        wait_until(
            lambda: "StoreReplaced" in kubectl("events", "--for=jobscheduler/unknown"),
            "the Event",
            240,
        )
        wait_until(lambda: len(app.schedules_sync()) == 2, "the broker has the schedules")
        following = app.trigger_sync("unknown")
        wait_until(
            lambda: pools.stored(app, following).blocked.reason == "PodTerminating",
            "Forbid waits for the pod",
        )

        for pod in pods:
            kubectl.exec(pod, "touch", "/tmp/finish")
        kubectl.wait("--for=jsonpath={.status.phase}=Succeeded", *pods)
        wait_until(lambda: len(pairs.pods("unknown", twins.OURS)) == 2, "the next run starts")
        if restore_from == "latest":
            known.result_sync(timeout=pools.WAIT)
        assert (len(pairs.pods("known", twins.OURS)), pairs.overlaps("unknown")) == (1, (0, 0))
        kubectl("delete", "jobscheduler/unknown", "--cascade=foreground")
        assert not kubectl.list("pods", "anvilmq.io/scheduler=unknown")
