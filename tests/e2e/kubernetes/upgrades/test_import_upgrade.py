"""CronJobs that version 0.2.0 imported keep running through an upgrade."""

import json

import pytest

from tests.e2e.kubernetes import pools, release, twins
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import chart, images, lifecycle
from tools.cluster.commands import run
from tools.cluster.kubectl import Kubectl

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive, pytest.mark.thorough]

HELM_FLAGS = (f"--namespace={chart.NAMESPACE}", "--wait")


@pytest.fixture
def released_chart(cluster, checkout):
    lifecycle.select_engine().load_into_node(release.reference("operator"))
    values = json.loads(run("helm", "get", "values", chart.RELEASE, HELM_FLAGS[0], "--output=json"))
    values["image"]["tag"] = values["brokerImage"]["tag"] = release.COMMIT
    del values["image"]["skipVersionCheck"]  # The released chart has no such value.
    try:
        run(
            "helm",
            "upgrade",
            chart.RELEASE,
            checkout / "charts/anvilmq",
            "--values=-",
            *HELM_FLAGS,
            stdin=json.dumps(values),
        )
        yield
    finally:
        chart.install()


@pytest.mark.timeout(1200)
def test_imported_namespace_keeps_running_and_can_be_imported_again(released_chart, kubectl):
    cronjobs = [
        twins.cronjob("long", "until [ -e /tmp/finish ]; do sleep 1; done"),
        twins.cronjob(
            "short", "echo old", spec={"suspend": False, "successfulJobsHistoryLimit": 50}
        ),
    ]
    old_cli = ("exec", "--stdin", chart.OPERATOR, "--", "anvilmq", "import", "cronjobs")
    kubectl(
        "apply", "-f", "-", stdin=Kubectl(chart.NAMESPACE)(*old_cli, stdin=json.dumps(cronjobs))
    )
    with pools.connected(kubectl) as app:

        def completed():
            return {
                job.id for job in app.ref("cronjob-short", "short").jobs_sync(states=["completed"])
            }

        def wait_for_another_run(description):
            before = completed()
            wait_until(lambda: completed() > before, description, 240)

        kubectl.wait(
            "--for=condition=Ready",
            "workerpool/cronjobs",
            "jobschedulers/long",
            "jobschedulers/short",
        )
        running = app.trigger_sync("long")
        wait_for_another_run("the released version runs the schedule")
        (pod,) = kubectl.list("pods", "twin=long")
        history = completed()

        chart.install()
        kubectl.wait(f"--for=jsonpath={{.status.image}}={images.IMAGE}", "broker/default")
        kubectl.wait_for_rollout("statefulset/anvilmq")
        wait_until(
            lambda: pools.stored(app, running).starts > 1, "the new runner adopts the pod", 240
        )
        wait_for_another_run("the schedule runs after the upgrade")
        stray = app.ref("cronjob-short", "long").add_sync(None)
        wait_until(
            lambda: any(
                "no handler" in item.error.message for item in pools.stored(app, stray).attempts
            ),
            "a release",
        )
        stray.cancel_sync()

        twins.Twins(kubectl, app, cronjobs).apply_imports()
        kubectl.wait_for_reason("workerpool/cronjobs", "Idle")
        wait_for_another_run("the schedule runs after the second import")
        kubectl.exec(f"pod/{pod['metadata']['name']}", "touch", "/tmp/finish")
        running.result_sync(timeout=pools.WAIT)
        assert [item["metadata"]["uid"] for item in kubectl.list("pods", "twin=long")] == [
            pod["metadata"]["uid"]
        ]
        assert (pools.stored(app, running).attempt, history <= completed()) == (1, True)
        assert not app.ref("cronjob-short", "short").jobs_sync(states=["failed"])
