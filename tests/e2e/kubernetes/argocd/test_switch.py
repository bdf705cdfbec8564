"""Follow the migration guide there and back with an unchanged chart and overlay."""

import json
import re
import shutil
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

import pytest
import yaml

from tests.e2e.kubernetes import twins
from tests.e2e.kubernetes.argocd.application import Application
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import images, settings
from tools.cluster.commands import run

pytestmark = [pytest.mark.argocd, pytest.mark.deployed, pytest.mark.thorough]

GUIDE = (settings.ROOT / "docs/howto/migrate-cronjobs.md").read_text()
DEPLOY, DRAIN_CRONJOB, REMOVE_CRONJOB, DRAIN_SCHEDULER, REMOVE_SCHEDULER = re.findall(
    r"```sh\n(.*?)```", GUIDE, re.DOTALL
)
_, INSTALL, UPGRADE, PIPE = DEPLOY.splitlines()
ROUTES = ("helm-chart", "pipe-overlay", "argocd-chart", "argocd-overlay")


def write_source(directory, name, image):
    """Write a chart or an overlay that knows nothing of AnvilMQ."""
    cronjob = twins.cronjob(name, "trap 'exit 1' TERM; sleep 15 & wait", image="IMAGE")
    del cronjob["spec"]["suspend"]
    pod = {"spec": {"containers": [{"name": "main", "image": image}]}}
    patch = cronjob | {"spec": {"jobTemplate": {"spec": {"template": pod}}}}
    overlay = {
        "all.yaml": cronjob,
        "kustomization.yaml": {
            "resources": ["all.yaml"],
            "patches": [{"patch": json.dumps(patch)}],
        },
    }
    chart = {
        "Chart.yaml": {"apiVersion": "v2", "name": name, "version": "1.0.0"},
        "values.yaml": {"image": image},
        "templates/all.yaml": json.loads(
            json.dumps(cronjob).replace("IMAGE", "{{ .Values.image }}")
        ),
    }
    for path, content in (chart if name.endswith("chart") else overlay).items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_text(yaml.safe_dump(content))


@contextmanager
def watched_pods(kubectl):
    """Provide the last known state of every pod, including those that have been deleted."""
    pods = {}

    def read():
        for pod in map(json.loads, process.stdout):
            pods[pod["metadata"]["name"]] = pod

    with kubectl.popen(
        "get", "pods", "--selector=twin", "--watch", '--output=jsonpath={@}{"\\n"}'
    ) as process:
        reader = threading.Thread(target=read)
        reader.start()
        try:
            yield pods
        finally:
            process.kill()
            reader.join()


def tick_of(pod):
    """Return the pod's scheduled time in minutes since the epoch, which is how a CronJob names its
    Jobs.
    """
    if twins.side_of(pod) == twins.NATIVE:
        return int(pod["metadata"]["labels"]["job-name"].rpartition("-")[2])
    variables = {item["name"]: item["value"] for item in pod["spec"]["containers"][0]["env"]}
    return int(datetime.fromisoformat(variables["ANVILMQ_JOB_TICK_AT"]).timestamp()) // 60


class Route:
    """One CronJob, and the tool that deploys it."""

    def __init__(self, name, argocd, kubectl, directory):
        self.name, self._directory = name, directory
        self._app = Application(argocd, "shop-jobs", directory / name, kubectl.namespace, name)

    def shell(self, script):
        environment = settings.environment()
        environment |= {
            "PATH": f"{Path(sys.executable).parent}:{environment['PATH']}",
            "KUBECONFIG": str(self._directory / "kubeconfig"),
            "HELM_DATA_HOME": str(self._directory / "helm"),
        }
        script = re.sub(r"\./chart|overlays/production", str(self._app.directory), script)
        run("bash", "-ec", script.replace("nightly-report", self.name), env=environment)

    def deploy(self, image, *, converts):
        write_source(self._app.directory, self.name, image)
        if self.name.startswith("helm"):
            self.shell(
                UPGRADE if converts else UPGRADE.replace("--post-renderer anvilmq", "--install")
            )
        elif self.name.startswith("pipe"):
            self.shell(PIPE if converts else re.sub(r"\|.*\|", "|", PIPE))
        else:
            self._app.spec["source"].pop("plugin", None)
            self._app.spec["source"] |= {"plugin": {"name": "anvilmq"}} if converts else {}
            self._app.commit()
            self._app.wait_for("Synced", "Healthy")

    def assert_no_drift(self):
        if self.name.startswith("argocd"):
            self._app.refresh()
            statuses = {name: item["status"] for name, item in self._app.resources().items()}
            assert statuses == {f"jobscheduler/{self.name}": "Synced"}


def switch_over_and_back(route, all_pods):
    def pods():
        return [
            pod
            for pod in list(all_pods.values())
            if pod["metadata"]["labels"]["twin"] == route.name
        ]

    def wait_for(*expected):
        def state(pod):
            return twins.side_of(pod), pod["spec"]["containers"][0]["image"], pod["status"]["phase"]

        wait_until(
            lambda: expected in map(state, pods()),
            f"{route.name} has a pod that is {expected}",
            240,
        )

    route.deploy(images.STOCK, converts=False)
    wait_for(twins.NATIVE, images.STOCK, "Running")
    route.shell(DRAIN_CRONJOB)
    route.deploy(images.STOCK, converts=True)
    route.shell(REMOVE_CRONJOB)
    wait_for(twins.OURS, images.STOCK, "Running")
    route.deploy(images.IMAGE, converts=True)
    wait_for(twins.OURS, images.IMAGE, "Running")
    route.assert_no_drift()
    route.shell(DRAIN_SCHEDULER)
    route.deploy(images.IMAGE, converts=False)
    route.shell(REMOVE_SCHEDULER)
    wait_for(twins.NATIVE, images.IMAGE, "Succeeded")
    print(route.name, [(twins.side_of(pod), tick_of(pod)) for pod in pods()])
    assert {pod["status"]["phase"] for pod in pods()} == {"Succeeded"}
    assert len(set(map(tick_of, pods()))) == len(pods())


@pytest.mark.timeout(1200)
def test_switching_kills_no_pod_and_runs_no_tick_twice(argocd, kubectl, tmp_path):
    kubeconfig = shutil.copy(settings.KUBECONFIG, tmp_path)
    run(
        "kubectl",
        f"--kubeconfig={kubeconfig}",
        "config",
        "set-context",
        "--current",
        f"--namespace={kubectl.namespace}",
    )
    routes = [Route(name, argocd, kubectl, tmp_path) for name in ROUTES]
    routes[0].shell(INSTALL)
    with watched_pods(kubectl) as pods, ThreadPoolExecutor(len(routes)) as threads:
        list(threads.map(lambda route: switch_over_and_back(route, pods), routes))
