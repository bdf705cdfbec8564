"""Manage a team's resources through Git, with the example Application and the documented sync
waves.
"""

import copy

import pytest
import yaml

from tests.e2e.kubernetes import pools, resources
from tests.e2e.kubernetes.argocd.application import EXAMPLES, Application
from tests.e2e.kubernetes.example_flow import (
    CODE,
    blocked_thumbnails,
    completed_jobs,
    wait_for_progress,
)
from tests.e2e.kubernetes.resources import reference
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import examples

pytestmark = [pytest.mark.argocd, pytest.mark.deployed]

WAVES = {
    "Broker": -1,
    "ConfigMap": 2,
    "Deployment": 2,
    "Queue": 2,
    "FlowTemplate": 2,
    "JobScheduler": 3,
    "FlowRun": 4,
}
WAVES["WorkerPool"] = WAVES["Deployment"]
BASE = [
    resources.broker(),
    *examples.worker(CODE.read_text(), "catalogue,files,images"),
    *examples.load("queue.yaml"),
    *examples.load("flowtemplate.yaml"),
]
SCHEDULER = "jobscheduler/example"
HOOK = "flowrun/import-after-sync"


@pytest.fixture(scope="module")
def app(argocd, kubectl, tmp_path_factory):
    application = Application(
        argocd, "shop-jobs", tmp_path_factory.mktemp("shop"), kubectl.namespace
    )
    # The default of five retries would make a failed sync take minutes.
    application.spec["syncPolicy"]["retry"] = {"limit": 1, "backoff": {"duration": "1s"}}
    sync(application)
    yield application
    application.delete()


def commit(app, *additional):
    """Replace the repository's contents with the base manifests and these additional ones."""
    manifests = copy.deepcopy([*BASE, *additional])
    for manifest in manifests:
        manifest["metadata"].setdefault(
            "annotations", {"argocd.argoproj.io/sync-wave": str(WAVES[manifest["kind"]])}
        )
    (app.directory / "manifests.yaml").write_text(yaml.safe_dump_all(manifests))
    app.commit()


def sync(app, *additional):
    commit(app, *additional)
    app.wait_for("Synced", "Healthy")


def schedules_in_broker(kubectl):
    return kubectl("exec", examples.WORKER, "--", "anvilmq", "schedule", "list", "-o", "json")


def flow_ids(kubectl):
    return set(
        kubectl(
            "exec",
            examples.WORKER,
            "--",
            "anvilmq",
            "flow",
            "list",
            "--queue=catalogue",
            "-o",
            "name",
        ).split()
    )


def load_hook():
    return yaml.safe_load((EXAMPLES / "postsync-flowrun.yaml").read_text())


def test_examples_become_healthy_and_do_not_drift(app, kubectl):
    schedulers = [*examples.load("scheduler.yaml"), *examples.load("scheduler-flow.yaml")]
    schedulers.append(resources.scheduler(suspend=True))
    job = {"pod": {"spec": {"containers": [pools.container("true")]}}}
    schedulers += [resources.scheduler(name, jobTemplate=job) for name in ("backup", "cleanup")]
    pool = pools.pool("tasks", handlers=[pools.pod_handler("work", pools.container("true"))])
    sync(app, *schedulers, pool)
    assert app.last_sync()["phase"] == "Succeeded"
    assert {
        kubectl.get(reference(manifest))["metadata"]["generation"]
        for manifest in (*schedulers, pool)
    } == {1}

    app.refresh()

    statuses = app.resources()
    assert set(statuses) == {reference(manifest) for manifest in (*BASE, *schedulers, pool)}
    assert {status["status"] for status in statuses.values()} == {"Synced"}
    assert {
        status["health"]["status"] for status in statuses.values() if status["kind"] != "ConfigMap"
    } == {"Healthy"}


def test_edit_and_prune_reach_the_broker(app, kubectl):
    for schedule in ("1 2 * * *", "3 4 * * *"):
        sync(app, resources.scheduler(schedule=schedule))
        assert schedule in schedules_in_broker(kubectl)

    sync(app)

    assert app.sync_results()[SCHEDULER]["status"] == "Pruned"
    assert not kubectl.exists(SCHEDULER)
    wait_until(
        lambda: "3 4 * * *" not in schedules_in_broker(kubectl),
        "the broker has removed the schedule",
    )


@pytest.mark.thorough
def test_invalid_schedule_is_degraded_until_it_is_corrected(app, kubectl):
    commit(app, resources.scheduler(schedule="0 24 * * *"))

    app.wait_for("Synced", "Degraded")
    stalled = kubectl.condition(SCHEDULER, "Stalled")
    assert stalled["reason"] == "InvalidSchedule"
    assert app.resources()[SCHEDULER]["health"] == {
        "status": "Degraded",
        "message": stalled["message"],
    }

    sync(app, resources.scheduler(schedule="0 23 * * *"))
    assert "0 23 * * *" in schedules_in_broker(kubectl)


@pytest.mark.thorough
def test_flow_run_with_a_ttl_runs_once_under_self_healing(app, kubectl, monkeypatch):
    monkeypatch.setitem(app.spec["syncPolicy"]["automated"], "selfHeal", value=True)
    params = {"bucket": "s3://drop", "day": "once"}
    run = resources.run(
        templateRef={"name": "import-catalogue"}, params=params, ttlSecondsAfterFinished=5
    )
    sync(app, run)
    finished = kubectl.get(reference(run))
    wait_until(lambda: "TTLIgnored" in kubectl("get", "events"), "the TTL has expired")

    # Delete another resource to prove that self-healing is active after the TTL has expired.
    kubectl("delete", "queue/mail")
    wait_until(lambda: kubectl.exists("queue/mail"), "Argo CD has recreated the Queue")
    app.wait_for("Synced", "Healthy")

    current = kubectl.get(reference(run))
    assert current["metadata"]["uid"] == finished["metadata"]["uid"]
    assert current["status"]["flowId"] == finished["status"]["flowId"]
    assert completed_jobs(kubectl, "publish once") == ["publish once"]


def test_postsync_hook_runs_once_per_sync(app, kubectl):
    hook = load_hook()
    published = f"publish {hook['spec']['params']['day']}"
    with blocked_thumbnails(kubectl):
        # A change to a hook does not start a sync, so each commit also changes a Queue.
        commit(app, hook, resources.queue(maxActive=1))
        kubectl.wait("--for=create", HOOK)
        wait_for_progress(kubectl, HOOK, "3/5")
        assert app.last_sync()["phase"] == "Running"
    app.wait_for("Synced", "Healthy")
    assert completed_jobs(kubectl, published) == [published]

    sync(app, hook, resources.queue(maxActive=2))

    assert app.last_sync()["phase"] == "Succeeded"
    assert app.sync_results()[HOOK]["hookPhase"] == "Succeeded"
    assert completed_jobs(kubectl, published) == [published] * 2


@pytest.mark.thorough
def test_failed_postsync_hook_fails_the_sync_and_runs_again_on_retry(app, kubectl):
    hook = load_hook()
    hook["spec"]["params"] = {"bucket": "s3://missing", "day": "failing"}
    earlier_flows = flow_ids(kubectl)

    sync(app, hook, resources.queue(maxActive=3))

    operation, result = app.last_sync(), app.sync_results()[HOOK]
    assert (operation["phase"], operation["retryCount"]) == ("Failed", 1)
    assert result["hookPhase"] == "Failed"
    assert "there is no such bucket" in result["message"]
    assert len(flow_ids(kubectl) - earlier_flows) == 2
