"""Render the same repositories with and without the plugin, on Argo CD's own repo server and plugin
server.
"""

import json

import grpc
import pytest
import yaml

from tests.e2e.kubernetes.argocd import servers
from tests.e2e.kubernetes.argocd.repo_server import render
from tests.support import git_history
from tests.unit.cli.manifests import cronjob
from tools.cluster.commands import run
from tools.cluster.settings import ROOT

PLUGIN = ROOT / "deploy/argocd/plugin"
COMMAND = "rm -rf /data/$DIR ${DIR} $$ $(DIR)"


def config_map(name, **data):
    return yaml.safe_dump(
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data}
    )


def with_plugin(source, *parameters):
    parameters = [{"name": "source", "string": yaml.safe_dump(source)}, *parameters]
    return {"plugin": {"name": "anvilmq", "parameters": parameters}}


CHART = {
    "app/Chart.yaml": "{apiVersion: v2, name: shop, version: 1.0.0}",
    "app/values.yaml": "{a: chart, b: chart, c: chart}",
    "app/my values.yaml": "{a: file, b: file}",
    "shared/sales.yaml": "{a: shared}",
    "app/crds/crd.yaml": config_map("crd"),
    "app/templates/all.yaml": """\
apiVersion: v1
kind: ConfigMap
metadata: {name: "{{ .Release.Name }}", namespace: "{{ .Release.Namespace }}"}
data:
  values: {{ toJson .Values | quote }}
  cluster: {{ .Capabilities.KubeVersion.Version }} {{ .Capabilities.APIVersions.Has "a.test/v1" }}
""",
}
OVERLAY = {
    "app/kustomization.yaml": "{resources: [../base], namePrefix: p-}",
    "base/kustomization.yaml": "{resources: [all.yaml]}",
    "base/all.yaml": config_map("overlay", command=COMMAND),
}
DIRECTORY = {
    "app/plain.yaml": config_map("plain", command=COMMAND),
    "app/-dash.yml": config_map("dash"),
    "app/.hidden.yaml": config_map("hidden"),
    "app/object.json": json.dumps(yaml.safe_load(config_map("json"))),
    "app/old.yaml": "# apiVersion: v1\n# kind: Secret\n# metadata: {name: old}\n",
    "app/empty.yaml": "",
    "app/settings.yaml": "replicas: 2\n",
    "app/list.yaml": "- a\n- b\n",
    "app/template.yaml": "a: {{ b }} c\n",
    "app/skipped.yaml": "# +argocd:skip-file-rendering\n" + config_map("skipped"),
    "app/notes.txt": config_map("notes"),
    "app/nested/deep.yaml": config_map("nested"),
}
HELM_PARAMETERS = [
    {"name": "a", "value": "1,2 $$DIR $ARGOCD_APP_NAME"},
    {"name": "b", "value": "true", "forceString": True},
    {"name": "c", "value": "{x,y}"},
]
VALUE_FILES = ["my values.yaml", "/shared/$ARGOCD_APP_NAMESPACE.yaml", "../shared/none.yaml"]
SAME = {
    "chart": (CHART, {}, ["crd", "shop"]),
    "values with dollar signs": (
        CHART,
        {
            "helm": {
                "values": f"c: {COMMAND}",
                "valueFiles": VALUE_FILES,
                "ignoreMissingValueFiles": True,
            }
        },
        ["crd", "shop"],
    ),
    "values as an object": (
        CHART,
        {
            "helm": {
                "values": "a: text",
                "valuesObject": {"b": COMMAND, "n": 1.5},
                "releaseName": "other",
            }
        },
        ["crd", "other"],
    ),
    "parameters": (CHART, {"helm": {"parameters": HELM_PARAMETERS, "skipCrds": True}}, ["shop"]),
    "chart without resources": ({"app/Chart.yaml": CHART["app/Chart.yaml"]}, {}, []),
    "overlay": (OVERLAY, {}, ["p-overlay"]),
    "either kind": (CHART | OVERLAY, {}, ["p-overlay"]),
    "either kind as a chart": (CHART | OVERLAY, {"helm": {"releaseName": "shop"}}, ["crd", "shop"]),
    "directory": (DIRECTORY, {}, ["dash", "hidden", "json", "plain"]),
    "directory with subdirectories": (
        DIRECTORY | OVERLAY,
        {"directory": {"recurse": True}},
        ["dash", "hidden", "json", "nested", "plain"],
    ),
}


@pytest.fixture(scope="module", autouse=True)
def _scale_operator():
    """These tests need no cluster."""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    assert servers.PREFIX.exists(), "Argo CD is not installed; run `make thorough PART=argocd`"
    with servers.running(tmp_path_factory.mktemp("argocd")) as address:
        yield address


@pytest.mark.parametrize(("files", "source", "names"), SAME.values(), ids=SAME)
def test_plugin_renders_what_argocd_renders(server, tmp_path, files, source, names):
    expected = render(server, tmp_path, files, source)
    assert [manifest["metadata"]["name"] for manifest in expected] == names
    assert render(server, tmp_path, files, with_plugin(source)) == expected


@pytest.mark.parametrize(
    ("files", "source", "message"),
    [
        (CHART, {"helm": {"valueFiles": ["$values/a.yaml"]}}, "cannot read another source"),
        (
            CHART,
            {"helm": {"valueFiles": ["../../a.yaml"]}},
            "must name one file in this repository",
        ),
        (CHART, {"helm": {"valueFiles": ["none.yaml"]}}, "helm template failed"),
        (OVERLAY, {"kustomize": {"images": ["a:2"]}}, "source.kustomize.images: unknown field"),
        (DIRECTORY | {"app/a.jsonnet": "[]"}, {}, "a.jsonnet: the plugin cannot render Jsonnet"),
        (
            DIRECTORY | {"app/a.yaml": yaml.safe_dump(cronjob("a")) + "b: ["},
            {},
            "a.yaml: invalid YAML",
        ),
        (DIRECTORY | {"app/a.yaml": config_map("a") + "b: ["}, {}, "error converting YAML"),
    ],
    ids=[
        "second source",
        "outside",
        "missing file",
        "unsupported setting",
        "jsonnet",
        "invalid CronJob",
        "invalid other resource",
    ],
)
def test_plugin_fails_with_the_reason_if_it_cannot_render_the_same(
    server, tmp_path, files, source, message
):
    with pytest.raises(grpc.RpcError, match=message):
        render(server, tmp_path, files, with_plugin(source))


def test_parameters_control_the_conversion(server, tmp_path):
    files = {"app/all.yaml": yaml.safe_dump_all([cronjob("converted"), cronjob("kept")])}
    parameters = [
        {"name": "exclude", "array": ["kept"]},
        {"name": "history", "string": "7"},
        {"name": "timeZone", "string": "Asia/Tokyo"},
    ]
    scheduler, kept = render(server, tmp_path, files, with_plugin({}, *parameters))
    assert (scheduler["kind"], scheduler["spec"]["timeZone"], kept) == (
        "JobScheduler",
        "Asia/Tokyo",
        cronjob("kept"),
    )
    assert set(scheduler["spec"]["history"].values()) == {7}
    with pytest.raises(grpc.RpcError, match=r"values.* is unknown"):
        render(server, tmp_path, files, with_plugin({}, {"name": "values", "string": "a: 1"}))


def test_application_without_parameters_renders_as_with_the_released_plugin(server, tmp_path):
    variables = {
        "VALUES": "c: |\n  $$DIR $GONE",
        "VALUES_FILES": "../shared/sales.yaml",
        "RELEASE_NAME": "other",
    }
    directory = {
        name: DIRECTORY[name] for name in ("app/plain.yaml", "app/.hidden.yaml", "app/skipped.yaml")
    }
    applications = {
        "chart": (CHART | OVERLAY, variables),
        "directory": (
            directory | {"app/a.jsonnet": "[]", "app/a.yaml": yaml.safe_dump(cronjob())},
            {"HISTORY": "7"},
        ),
    }
    (tmp_path / "plugin.yaml").write_text(
        run(
            "git",
            "-C",
            ROOT,
            "show",
            f"{git_history.PREVIOUS_RELEASE}:deploy/argocd/plugin/plugin.yaml",
        )
    )
    with servers.running(tmp_path, plugin=tmp_path) as released:
        for name, (files, env) in applications.items():
            source = {
                "plugin": {
                    "name": "anvilmq",
                    "env": [{"name": key, "value": env[key]} for key in env],
                }
            }
            expected = render(released, tmp_path / name, files, source)
            assert len(expected) > 1
            assert render(server, tmp_path / name, files, source) == expected


def test_helm_values_install_the_same_plugin_as_the_component():
    values = yaml.safe_load((PLUGIN / "helm-values.yaml").read_text())
    assert (
        values["configs"]["cmp"]["plugins"]["anvilmq"]
        == yaml.safe_load((PLUGIN / "plugin.yaml").read_text())["spec"]
    )
    pod, server = (
        yaml.safe_load((PLUGIN / "repo-server.yaml").read_text())["spec"]["template"]["spec"],
        values["repoServer"],
    )
    for ours, theirs in (
        (server["initContainers"], pod["initContainers"]),
        (server["extraContainers"], pod["containers"]),
    ):
        assert [item | {"image": ""} for item in ours] == [theirs[-1] | {"image": ""}]
    assert [volume["name"] for volume in server["volumes"]] == [
        volume["name"] for volume in pod["volumes"]
    ]
