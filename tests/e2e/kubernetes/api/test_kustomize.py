"""The Kustomize components render what the guides promise."""

import json
import re
import shutil

import pytest
import yaml

from anvilmq_manifests import definitions, yaml_loader
from tests.e2e.kubernetes import pools, resources
from tools.cluster.commands import run
from tools.cluster.settings import ROOT

CONTAINER = {
    "name": "main",
    "image": "export:1",
    "args": ["--all"],
    "envFrom": [{"configMapRef": {"name": "env"}}],
}
POD = {"spec": {"containers": [CONTAINER]}}


def build(directory, component, manifests, **overlay):
    shutil.copytree(ROOT / "deploy" / component, directory / "component")
    (directory / "all.yaml").write_text("\n---\n".join(map(json.dumps, manifests)))
    overlay |= {"resources": ["all.yaml"], "components": ["component"]}
    (directory / "kustomization.yaml").write_text(yaml.safe_dump(overlay))
    built = yaml.safe_load_all(run("kubectl", "kustomize", directory))
    return {item["metadata"]["name"]: item.get("spec") for item in built}


def test_overlay_changes_every_pod_as_it_changes_a_cronjobs_and_adds_none(tmp_path):
    steps = [
        {"name": "a", "job": {"pod": POD}},
        {"name": "b", "job": resources.JOB},
        {"name": "c", "signal": {}},
    ]
    native = resources.resource("CronJob", "native", {"jobTemplate": {"spec": {"template": POD}}})
    manifests = [
        native | {"apiVersion": "batch/v1"},
        resources.scheduler("own", jobTemplate={"pod": POD}),
        resources.scheduler("plain"),
        resources.resource(
            "FlowTemplate", "graph", {"steps": steps, "finally": steps[:1], "podDefaults": POD}
        ),
        resources.resource(
            "FlowTemplate", "outer", {"steps": [{"name": "a", "template": {"name": "graph"}}]}
        ),
        pools.pool("pool", handlers=[{"name": "a", "pod": POD}], podTemplate=POD),
    ]
    specs = build(
        tmp_path,
        "kustomize/references",
        manifests,
        namePrefix="p-",
        labels=[
            {"pairs": {"team": "shop"}, "includeTemplates": True},
            {"pairs": {"a": "b"}, "includeSelectors": True},
        ],
        commonAnnotations={"owner": "shop"},
        images=[{"name": "export", "newTag": "2"}],
        configMapGenerator=[{"name": "env", "literals": ["A=1"]}],
    )
    graph, pool = specs["p-graph"], specs["p-pool"]
    jobs = [
        specs["p-own"]["jobTemplate"],
        graph["steps"][0]["job"],
        graph["finally"][0]["job"],
        pool["handlers"][0],
    ]
    for pod in (pool["podTemplate"], graph["podDefaults"], *(job["pod"] for job in jobs)):
        assert pod == specs["p-native"]["jobTemplate"]["spec"]["template"]
    assert (specs["p-plain"]["jobTemplate"], graph["steps"][1:]) == (resources.JOB, steps[1:])
    assert specs["p-outer"] == {"steps": [{"name": "a", "template": {"name": "p-graph"}}]}


@pytest.mark.parametrize("is_generated_in_base", [False, True])
def test_only_generated_objects_are_kept_from_pruning(tmp_path, is_generated_in_base):
    own_options = {"argocd.argoproj.io/sync-options": "Replace=true"}
    generators = {
        "configMapGenerator": [
            {"name": "env", "literals": ["A=1"]},
            {"name": "large", "options": {"annotations": own_options}},
            {"name": "fixed", "options": {"disableNameSuffixHash": True}},
        ],
        "secretGenerator": [{"name": "login", "literals": ["B=2"]}],
    }
    base = {"resources": ["plain.yaml"]}
    overlay = {"resources": ["base"], "components": ["component"]}
    (base if is_generated_in_base else overlay).update(generators)
    shutil.copytree(ROOT / "deploy/kustomize/references", tmp_path / "component")
    (tmp_path / "base").mkdir()
    plain = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "plain"}}
    (tmp_path / "base/plain.yaml").write_text(yaml.safe_dump(plain))
    (tmp_path / "base/kustomization.yaml").write_text(yaml.safe_dump(base))
    (tmp_path / "kustomization.yaml").write_text(yaml.safe_dump(overlay))
    options = {}
    ignored = set()
    kept_by_flux = set()
    for item in yaml.safe_load_all(run("kubectl", "kustomize", tmp_path)):
        name, _, _ = item["metadata"]["name"].partition("-")
        annotations = item["metadata"].get("annotations", {})
        options[item["kind"], name] = annotations.get("argocd.argoproj.io/sync-options")
        if annotations.get("argocd.argoproj.io/compare-options") == "IgnoreExtraneous":
            ignored.add(name)
        if annotations.get("kustomize.toolkit.fluxcd.io/prune") == "disabled":
            kept_by_flux.add(name)
    assert ignored == {"env", "large", "login"}
    assert kept_by_flux == {"env", "large", "login"}
    assert options == {
        ("ConfigMap", "env"): "Prune=false",
        ("ConfigMap", "large"): "Replace=true",
        ("ConfigMap", "fixed"): None,
        ("ConfigMap", "plain"): None,
        ("Secret", "login"): "Prune=false",
    }


def test_json_patch_from_the_guide_keeps_the_containers_other_fields(tmp_path):
    guide = (ROOT / "docs/howto/argocd.md").read_text()
    overlay = yaml.safe_load(re.search(r"```yaml\n(patches.*?)```", guide, re.DOTALL)[1])
    specs = build(
        tmp_path,
        "kustomize/references",
        [resources.scheduler("export", jobTemplate={"pod": POD})],
        **overlay,
    )
    assert specs["export"]["jobTemplate"]["pod"]["spec"]["containers"] == [
        CONTAINER | {"image": "export:2"}
    ]


def test_argocd_component_adds_a_sidecar_with_the_tools_of_the_repo_servers_image(tmp_path):
    name = "argocd-repo-server"
    server = resources.resource(
        "Deployment",
        name,
        {"template": {"spec": {"containers": [{"name": name, "image": "argo:3"}]}}},
    )
    images = [{"name": "anvilmq", "newTag": "4"}]
    specs = build(tmp_path, "argocd/plugin", [server | {"apiVersion": "apps/v1"}], images=images)
    pod = specs[name]["template"]["spec"]
    assert [item["image"] for item in (*pod["initContainers"], *pod["containers"])] == [
        "argo:3",
        "argo:3",
        "anvilmq:4",
    ]
    assert pod["volumes"][0]["configMap"]["name"] in specs


def test_unquoted_holidays_are_the_same_after_kubectl_kustomize_and_helm(tmp_path):
    dates = "[2027-03-26, 01-01, 2027-04-01/2027-04-05]"
    manifest = yaml.safe_dump(resources.scheduler(excludeDates="DATES"))
    chart = tmp_path / "chart"
    (chart / "templates").mkdir(parents=True)
    (chart / "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 1.0.0}")
    (chart / "values.yaml").write_text(f"holidays: {dates}")
    templated = manifest.replace("DATES", "{{ toJson .Values.holidays }}")
    (chart / "templates/payroll.yaml").write_text(templated)
    (tmp_path / "payroll.yaml").write_text(manifest.replace("DATES", dates))
    (tmp_path / "kustomization.yaml").write_text("resources: [payroll.yaml]")
    for output in (
        run("kubectl", "label", "--local", "-f", tmp_path / "payroll.yaml", "a=b", "-o", "json"),
        run("kubectl", "kustomize", tmp_path),
        run("helm", "template", chart),
    ):
        [rendered] = yaml_loader.load_all(output.encode())
        schedule = definitions.scheduler("payroll", rendered["spec"]).spec.schedule
        assert schedule.exclude_dates == ["2027-03-26", "01-01", "2027-04-01/2027-04-05"]
