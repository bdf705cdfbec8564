"""A flow that has started survives an ordinary commit and a long outage."""

import shutil
import time

import pytest
import yaml

from tests.e2e.docs import snippets
from tests.e2e.kubernetes import backups, plugin, pools, resources
from tests.e2e.kubernetes.argocd.application import EXAMPLES
from tests.e2e.kubernetes.resources import BROKER
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster.settings import ROOT

pytestmark = [pytest.mark.argocd, pytest.mark.deployed, pytest.mark.thorough]

GUIDE = "docs/howto/argocd.md"
OUTAGE_S = 900


def pod_step(name, script, *after, **container_fields):
    pod = {"spec": {"containers": [pools.container(script, **container_fields)]}}
    return {
        "name": name,
        "dependsOn": list(after),
        "job": {"pod": pod, "resultFrom": "LastLineText"},
    }


def settings_maps(kubectl):
    names = (item["metadata"]["name"] for item in kubectl.list("configmaps"))
    return {name for name in names if name.startswith("settings-")}


@pytest.mark.timeout(900)
def test_run_that_awaits_an_approval_finishes_after_its_config_map_has_changed(site, argocd):
    kubectl = site.kubectl
    directory = site.app.directory
    from_settings = [{"configMapRef": {"name": "settings"}}]
    steps = [
        {"name": "approve", "signal": {}},
        pod_step("deploy", "echo $LEVEL", "approve", envFrom=from_settings),
    ]
    template = resources.resource("FlowTemplate", "release", {"steps": steps})
    (directory / "all.yaml").write_text(yaml.safe_dump_all([resources.broker(), template]))
    shutil.copytree(ROOT / "deploy/kustomize", directory / "anvilmq")

    def commit(level):
        overlay = {
            "resources": ["all.yaml"],
            "components": ["anvilmq/references"],
            "configMapGenerator": [{"name": "settings", "literals": [f"LEVEL={level}"]}],
        }
        (directory / "kustomization.yaml").write_text(yaml.safe_dump(overlay))
        site.app.commit()
        site.app.wait_for("Synced", "Healthy")

    commit("info")
    old_maps = settings_maps(kubectl)
    with pools.connected(kubectl) as app:
        started = app.run_template_sync("release")
        commit("debug")
        later = app.run_template_sync("release")
        for handle, level in ((started, "info"), (later, "debug")):
            plugin.anvilmq(kubectl, f"flow approve {handle.id} approve")
            assert handle.result_sync(timeout=pools.WAIT)["deploy"] == level

    new_maps = settings_maps(kubectl) - old_maps
    (commands,) = snippets.read(GUIDE, "**Old objects stay", "### Use a name prefix")
    script = commands.text.replace("namespace argocd", f"namespace {argocd.namespace}")
    script = script.replace("shop-jobs", kubectl.namespace)
    backups.follow(kubectl, script.replace("namespace shop", f"namespace {kubectl.namespace}"))
    assert settings_maps(kubectl) == new_maps


@pytest.mark.timeout(OUTAGE_S + 900)
def test_each_step_of_a_hook_runs_once_across_an_outage(site):
    kubectl = site.kubectl
    hook = yaml.safe_load((EXAMPLES / "postsync-flowrun.yaml").read_text())
    del hook["spec"]["params"]
    name = f"flowrun/{hook['metadata']['name']}"
    steps = [
        pod_step("import", "echo imported"),
        {"name": "approve", "dependsOn": ["import"], "signal": {}},
        pod_step("publish", "echo published", "approve"),
    ]
    template = resources.resource(
        "FlowTemplate", hook["spec"]["templateRef"]["name"], {"steps": steps}
    )
    site.commit(resources.broker(), template, hook)
    kubectl.wait("--for=create", name, timeout=300)
    kubectl.wait("--for=jsonpath={.status.progress}=1/3", name, timeout=300)
    before = kubectl.get(name)

    # A quota keeps the broker's pod from returning, and affects no other namespace.
    kubectl("create", "quota", "outage", "--hard=pods=0")
    kubectl.wait("--for=jsonpath={.status.hard.pods}=0", "quota/outage")
    kubectl("delete", resources.POD)
    kubectl.wait("--for=condition=Ready=False", BROKER)
    time.sleep(OUTAGE_S)
    assert site.app.last_sync()["phase"] == "Running"
    kubectl("delete", "quota/outage")
    kubectl("annotate", "statefulset/anvilmq", "test.anvilmq.io/retry=now")
    kubectl.wait("--for=condition=Ready", BROKER, timeout=600)

    plugin.anvilmq(kubectl, f"flow approve {before['status']['flowId']} approve")
    wait_until(lambda: site.app.last_sync()["phase"] == "Succeeded", "the sync has ended", 300)
    assert kubectl.get(name)["metadata"]["uid"] == before["metadata"]["uid"]
    assert len(plugin.anvilmq(kubectl, "flow list -o name").split()) == 1
    assert len(kubectl.list("jobs", pools.JOB_PODS)) == 2
