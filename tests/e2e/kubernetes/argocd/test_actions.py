"""The resource actions work through Argo CD's API server and CLI."""

import pytest
import yaml

from tests.e2e.kubernetes import pools, resources
from tests.e2e.kubernetes.argocd import servers
from tests.e2e.kubernetes.argocd.application import Application
from tests.e2e.kubernetes.plugin import anvilmq
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import chart
from tools.cluster.commands import CommandError, run

pytestmark = [pytest.mark.argocd, pytest.mark.deployed, pytest.mark.thorough]

SCHEDULER = "jobscheduler/example"


def job(script):
    spec = {"containers": [pools.container(script)], "volumes": [{"name": "empty", "emptyDir": {}}]}
    return {"pod": {"spec": spec}, "maxAttempts": 1, "dataJSON": "[null, 9007199254740993]"}


@pytest.fixture(scope="module")
def app(argocd, kubectl, tmp_path_factory):
    application = Application(
        argocd, "shop-jobs", tmp_path_factory.mktemp("actions"), kubectl.namespace, "actions"
    )
    spec = {
        "version": "7",
        "updatePolicy": "NewRuns",
        "steps": [{"name": "only", "job": job("true")}],
    }
    manifests = [
        resources.scheduler(jobTemplate=job("exit 3")),
        resources.resource("FlowTemplate", "example", spec),
    ]
    (application.directory / "manifests.yaml").write_text(yaml.safe_dump_all(manifests))
    application.commit()
    application.wait_for("Synced", "Healthy")
    yield application
    application.delete()


@pytest.fixture
def act(app, api_port, tmp_path):
    """Provide a function that runs an action, and checks that it has caused no drift."""

    def act(action, kind="JobScheduler"):
        flags = (
            f"--server={servers.HOST}:{api_port}",
            "--plaintext",
            f"--config={tmp_path}/config",
            f"--kind={kind}",
        )
        run(servers.PREFIX / "bin/argocd", "app", "actions", "run", "actions", action, *flags)
        app.refresh()
        assert {status["status"] for status in app.resources().values()} == {"Synced"}

    return act


def runs(kubectl, name="example"):
    return anvilmq(kubectl, f"job list --queue cronjob-{name} -o name").split()


def wait_for_request(kubectl):
    request_id = kubectl.get(SCHEDULER)["metadata"]["annotations"]["anvilmq.io/trigger"].partition(
        "/"
    )[2]
    kubectl.wait(f"--for=jsonpath={{.status.trigger.id}}={request_id}", SCHEDULER)
    kubectl.wait("--for=jsonpath={.status.trigger.jobId}", SCHEDULER)


def test_scheduler_is_suspended_and_resumed(act, kubectl):
    for action, status in (("suspend", "True"), ("resume", "False")):
        act(action)
        kubectl.wait(f"--for=condition=Suspended={status}", SCHEDULER)


def test_template_runs_once_and_its_run_is_not_pruned(act, app, kubectl):
    act("run", "FlowTemplate")
    (flow_run,) = kubectl.list("flowruns")
    assert flow_run["spec"]["templateRef"] == {"name": "example", "version": "7"}
    app.sync()
    app.wait_for("Synced", "Healthy")
    kubectl.wait("--for=condition=Succeeded", resources.reference(flow_run))


def test_scheduler_runs_once_and_shows_its_failure_while_it_stays_healthy(act, app, kubectl):
    before = kubectl.get(SCHEDULER)
    act("run")
    wait_for_request(kubectl)
    assert (len(runs(kubectl)), kubectl.get(SCHEDULER)["spec"]) == (1, before["spec"])
    wait_until(
        lambda: "the last run failed" in str(app.resources()[SCHEDULER]["health"]),
        "Argo CD shows the failure",
    )
    assert app.resources()[SCHEDULER]["health"]["status"] == "Healthy"


def test_copy_and_restore_of_a_scheduler_start_no_run(act, kubectl):
    act("run")
    wait_for_request(kubectl)
    live, before = kubectl.get(SCHEDULER), set(runs(kubectl))
    annotations = live["metadata"]["annotations"]
    kubectl("delete", SCHEDULER)
    for name, kept in (
        ("example", annotations),
        ("copy", {"anvilmq.io/trigger": annotations["anvilmq.io/trigger"]}),
    ):
        kubectl.apply(
            live | {"metadata": {"name": name, "annotations": kept}, "status": None},
            flags=["--server-side"],
        )
        kubectl.wait("--for=condition=Ready", f"jobscheduler/{name}")
        assert "trigger" not in kubectl.get(f"jobscheduler/{name}")["status"]
    assert (set(runs(kubectl)) - before, runs(kubectl, "copy")) == (set(), [])


def test_request_starts_one_run_across_restarts_of_the_operator(act, kubectl):
    before = len(runs(kubectl))
    chart.stop_operator()
    try:
        act("run")
        with pytest.raises(CommandError, match="the previous request has not started yet"):
            act("run")
    finally:
        chart.start_operator()
    wait_for_request(kubectl)
    # This is the status that an operator leaves behind if it stops right after sending the request.
    chart.stop_operator()
    try:
        trigger = kubectl.get(SCHEDULER)["status"]["trigger"]
        kubectl.patch(SCHEDULER, {"status": {"trigger": {"jobId": None}}}, "--subresource=status")
    finally:
        chart.start_operator()
    wait_for_request(kubectl)
    assert (kubectl.get(SCHEDULER)["status"]["trigger"], len(runs(kubectl))) == (
        trigger,
        before + 1,
    )
