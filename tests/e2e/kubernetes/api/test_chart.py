"""Render the chart with each values file in its ci directory."""

import json
import re
import shutil
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from anvilmq_operator import settings
from tests.e2e.kubernetes import release
from tests.support import production_values, quiet_namespaces
from tools.cluster import chart
from tools.cluster.commands import CommandError, run
from tools.cluster.kubectl import Kubectl
from tools.cluster.settings import ROOT

VALUES: Final = sorted((chart.DIRECTORY / "ci").glob("*-values.yaml"))
RULES: Final = {
    ("anvilmq.io", "brokers"): "create get list patch watch",
    ("anvilmq.io", "jobschedulers"): "get list watch",
    ("anvilmq.io", "flowtemplates"): "get list watch",
    ("anvilmq.io", "queues"): "get list watch",
    ("anvilmq.io", "flowruns"): "delete get list patch watch",
    ("anvilmq.io", "brokers/status"): "get patch",
    ("anvilmq.io", "jobschedulers/status"): "get patch",
    ("anvilmq.io", "flowtemplates/status"): "get patch",
    ("anvilmq.io", "queues/status"): "get patch",
    ("anvilmq.io", "flowruns/status"): "get patch",
    ("anvilmq.io", "brokers/finalizers"): "update",
    ("apps", "statefulsets"): "create delete get list patch watch",
    ("apps", "deployments"): "get list watch",
    ("apps", "deployments/anvilmq"): "create delete patch",
    ("apps", "deployments/anvilmq-dashboard"): "create delete patch",
    ("policy", "poddisruptionbudgets/anvilmq"): "create delete get patch",
    ("batch", "cronjobs"): "list",
    ("", "services"): "create delete get patch",
    ("", "serviceaccounts"): "create delete get patch",
    ("networking.k8s.io", "networkpolicies"): "create delete get patch",
    ("", "secrets/anvilmq-binding"): "create delete get patch",
    ("", "secrets/anvilmq-admin"): "create delete get patch",
    ("", "secrets/anvilmq-viewer"): "create delete get patch",
    ("", "secrets/anvilmq-link"): "create delete get patch",
    ("", "secrets/anvilmq-auto-tls"): "create delete get patch",
    ("", "secrets/anvilmq-tls"): "get",
    ("", "persistentvolumeclaims"): "get patch",
    ("", "persistentvolumeclaims/data-anvilmq-0"): "create delete",
    ("", "pods"): "delete get list",
    ("", "pods/anvilmq-migrate"): "create patch",
    ("", "pods/anvilmq-restore"): "create patch",
    ("", "pods/log/anvilmq-migrate"): "get",
    ("", "namespaces"): "get",
    ("", "events"): "create list patch",
}
"""The operator's permissions when WorkerPools are disabled."""
POOL_RULES: Final = {
    ("anvilmq.io", "workerpools"): "get list watch",
    ("anvilmq.io", "workerpools/anvilmq-runner"): "create delete patch",
    ("anvilmq.io", "workerpools/status"): "get patch",
    ("apps", "controllerrevisions"): "create delete get list",
    ("apps", "deployments"): "create delete patch",
    ("", "pods"): "create",
    ("rbac.authorization.k8s.io", "rolebindings"): "create delete get patch",
}
RUNNER_RULES: Final = {
    ("apps", "controllerrevisions"): "get",
    ("anvilmq.io", "workerpools/anvilmq-runner"): "get watch",
    ("anvilmq.io", "jobschedulers"): "get",
    ("anvilmq.io", "flowtemplates"): "get",
    ("anvilmq.io", "jobschedulers/finalizers"): "update",
    ("anvilmq.io", "flowtemplates/finalizers"): "update",
    ("batch", "jobs"): "create delete get list patch watch",
    ("", "pods"): "list watch",
    ("", "pods/log"): "get",
    ("", "persistentvolumeclaims"): "create get",
    ("", "events"): "create list",
}
PLURALS: Final = ("brokers", "flowruns", "flowtemplates", "jobschedulers", "queues", "workerpools")
_AGGREGATE: Final = "rbac.authorization.k8s.io/aggregate-to-"


def render(values: Path) -> str:
    return chart.render(f"--values={values}")


def objects(text: str) -> list[dict[str, Any]]:
    return [manifest for manifest in yaml.safe_load_all(text) if manifest]


def grants(rule: dict[str, Any]) -> list[tuple[tuple[str, str], str]]:
    """Expand an RBAC rule into entries in the format of RULES."""
    assert set(rule) <= {"apiGroups", "resources", "resourceNames", "verbs"}
    targets = [
        f"{resource}/{name}" if name else resource
        for resource in rule["resources"]
        for name in rule.get("resourceNames") or [""]
    ]
    return [
        ((group, target), " ".join(sorted(rule["verbs"])))
        for group in rule["apiGroups"]
        for target in targets
    ]


def _is_operator_role(role: dict[str, Any]) -> bool:
    return bool(role["metadata"]["name"] == "anvilmq-operator")


def _aggregated(role: dict[str, Any]) -> list[str]:
    labels = role["metadata"]["labels"].items()
    return sorted(
        name.removeprefix(_AGGREGATE)
        for name, value in labels
        if name.startswith(_AGGREGATE) and value
    )


@pytest.mark.parametrize(
    "values", [*VALUES, quiet_namespaces.VALUES, production_values.PATH], ids=lambda path: path.stem
)
def test_rendering_is_deterministic_and_accepted_by_the_api_server(values: Path) -> None:
    text = render(values)
    assert render(values) == text
    for namespace in ("team-a", "team-b"):
        chart.create_namespace(namespace)
    Kubectl()(
        "apply",
        "--dry-run=server",
        "--server-side",
        "--force-conflicts",
        "--validate=strict",
        "-f",
        "-",
        stdin=text,
    )


@pytest.mark.parametrize("values", VALUES, ids=lambda path: path.stem)
def test_operator_has_exactly_the_expected_permissions(values: Path) -> None:
    rendered = objects(render(values))
    namespaced = "namespaced" in values.stem
    roles = [
        manifest
        for manifest in rendered
        if manifest["kind"] in ("Role", "ClusterRole") and _is_operator_role(manifest)
    ]
    assert [manifest["kind"] for manifest in roles] == (
        ["Role"] * 2 if namespaced else ["ClusterRole"]
    )
    kind = "roles" if namespaced else "clusterroles"
    binds = [
        (("rbac.authorization.k8s.io", f"{kind}/{name}"), "bind")
        for name in ("anvilmq-runner", "anvilmq-runner-read-only")
    ]
    expected = [*RULES.items(), *POOL_RULES.items(), *binds]
    for role in roles:
        # Compare lists, because a dict would hide a second rule for the same resource.
        assert sorted(grant for rule in role["rules"] for grant in grants(rule)) == sorted(expected)
    runner_roles = [
        manifest for manifest in rendered if manifest["metadata"]["name"] == "anvilmq-runner"
    ]
    assert [role["kind"] for role in runner_roles] == [role["kind"] for role in roles]
    for role in runner_roles:
        assert sorted(grant for rule in role["rules"] for grant in grants(rule)) == sorted(
            RUNNER_RULES.items()
        )
    read_only_verbs = {
        verb
        for manifest in rendered
        if manifest["metadata"]["name"] == "anvilmq-runner-read-only"
        for rule in manifest["rules"]
        for verb in rule["verbs"]
    }
    assert read_only_verbs == {"get", "list", "watch"}


def test_disabling_worker_pools_removes_their_crd_and_permissions() -> None:
    text = chart.render("--set=workerPools=false")
    assert "--worker-pools=0" in text
    assert "workerpools" not in text
    assert "anvilmq-runner" not in text
    (role,) = [
        item for item in objects(text) if item["kind"] == "ClusterRole" and _is_operator_role(item)
    ]
    assert sorted(grant for rule in role["rules"] for grant in grants(rule)) == sorted(
        RULES.items()
    )


@pytest.mark.parametrize(
    ("flags", "has_policy", "is_enabled"),
    [
        ((), True, True),
        (("--set=crds.install=false",), False, False),
        (("--set=crds.install=false,inlineHandlers=true",), False, True),
        (("--set=inlineHandlers=false",), False, False),
    ],
)
def test_inline_handlers_are_on_by_default_only_with_their_policy(
    flags, has_policy, is_enabled
) -> None:
    text = chart.render(*flags)
    assert ("kind: ValidatingAdmissionPolicyBinding" in text) == has_policy
    assert ("--inline-handlers=1" in text) == is_enabled


def test_view_and_edit_roles_include_the_custom_resources() -> None:
    rendered = objects(render(chart.DIRECTORY / "ci" / "default-values.yaml"))
    roles = [
        manifest
        for manifest in rendered
        if manifest["kind"] == "ClusterRole" and _aggregated(manifest)
    ]
    aggregated = {
        tuple(_aggregated(manifest)): sorted(
            grant for rule in manifest["rules"] for grant in grants(rule)
        )
        for manifest in roles
    }
    assert aggregated == {
        ("view",): [(("anvilmq.io", kind), "get list watch") for kind in PLURALS],
        ("admin", "edit"): [
            (("anvilmq.io", kind), "create delete deletecollection get list patch update watch")
            for kind in PLURALS
        ],
    }
    bound = [
        manifest["roleRef"]["name"]
        for manifest in rendered
        if manifest["kind"].endswith("RoleBinding")
    ]
    assert bound == ["anvilmq-operator"]


def test_namespaced_install_without_crds_has_no_cluster_scoped_objects() -> None:
    flags = ("--set=crds.install=false", "--set=watchNamespaces={team-a}")
    text = chart.render(*flags)
    assert not {manifest["kind"] for manifest in objects(text)} & {
        "ClusterRole",
        "ClusterRoleBinding",
        "CustomResourceDefinition",
    }


@pytest.mark.parametrize(
    "field", ["replicas=1", "storage.size=10", "storage.class=fast", "imagePullPolicy=always"]
)
def test_invalid_broker_defaults_are_rejected(field: str) -> None:
    with pytest.raises(CommandError, match=r"at '/brokerDefaults|- brokerDefaults"):
        chart.render(f"--set=brokerDefaults.{field}")


@pytest.mark.parametrize("values", VALUES, ids=lambda path: path.stem)
def test_operator_runs_as_a_single_restricted_pod(values: Path, kubectl: Kubectl) -> None:
    (deployment,) = [
        manifest for manifest in objects(render(values)) if manifest["kind"] == "Deployment"
    ]
    assert (deployment["spec"]["replicas"], deployment["spec"]["strategy"]) == (
        1,
        {"type": "Recreate"},
    )
    pod = deployment["spec"]["template"]
    assert pod["metadata"]["labels"]["app.kubernetes.io/name"] == "anvilmq-operator"
    assert pod["spec"]["nodeSelector"]["kubernetes.io/os"] == "linux"
    kubectl.wait("--for=create", "serviceaccount/default")
    spec = {
        key: value
        for key, value in pod["spec"].items()
        if key not in ("serviceAccountName", "priorityClassName")
    }
    test_pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "operator"}, "spec": spec}
    kubectl(
        "create", "--dry-run=server", "--validate=strict", "-f", "-", stdin=yaml.safe_dump(test_pod)
    )


def test_unknown_value_is_rejected_by_name() -> None:
    with pytest.raises(CommandError, match=r"'replicas' not allowed|replicas is not allowed"):
        chart.render("--set=replicas=2")


def test_empty_security_context_leaves_the_ids_to_the_cluster() -> None:
    assert "runAsUser: 65532" in chart.render()
    assert "runAsUser: 65532" not in chart.render("--set-json=podTemplate.securityContext={}")
    assert "runAsUser: 1000680000" in chart.render(
        '--set-json=podTemplate.securityContext={"runAsUser":1000680000}'
    )


@pytest.mark.parametrize(
    ("value", "policy"),
    [
        ("tag=v1", "Never"),
        ("pullPolicy=Always", "Never"),
        (f"digest=sha256:{'0' * 64}", "IfNotPresent"),
        ("repository=registry.test/anvilmq/operator", "IfNotPresent"),
    ],
)
def test_unpublished_operator_image_is_never_pulled(value, policy):
    assert f"imagePullPolicy: {policy}\n" in chart.render(f"--set=image.{value}")


@pytest.mark.parametrize(
    "tag", ["0.1.0", "0.2.0", "v0.2.0", "0.2.0-gb93a2b5", "0.3.0", release.TAG]
)
def test_operator_image_of_an_earlier_release_is_rejected_with_the_remedy(tag):
    with pytest.raises(
        CommandError, match=rf"image\.tag selects anvilmq/operator:{tag},.* --set image\.tag="
    ):
        chart.render(f"--set=image.tag={tag}")
    assert f"anvilmq/operator:{tag}" in chart.render(
        f"--set=image.tag={tag},image.skipVersionCheck=true"
    )


@pytest.mark.parametrize(
    "values", ["image.tag=0.2.07", "image.tag=10.2.0", "brokerImage.tag=0.2.0"]
)
def test_other_tags_are_accepted(values):
    assert values.partition("=")[2] in chart.render(f"--set={values}")


def test_chart_works_as_a_conditional_dependency_of_an_umbrella_chart(tmp_path):
    dependency = {
        "name": "anvilmq",
        "version": ">=0.0.0-0",
        "alias": "jobs",
        "condition": "jobs.enabled",
    }
    metadata = {
        "apiVersion": "v2",
        "name": "platform",
        "version": "1.0.0",
        "dependencies": [dependency],
    }
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(metadata))
    shutil.copytree(chart.DIRECTORY, tmp_path / "charts/anvilmq")
    values = "--set=global.region=eu,jobs.enabled=true,jobs.implicitBrokers=false"
    assert "--implicit-brokers=0" in run("helm", "template", "platform", tmp_path, values)


def test_common_labels_reach_every_object_without_changing_the_selector():
    labels = '--set-json=commonLabels={"team": "platform", "app.kubernetes.io/name": "other"}'
    rendered = objects(
        chart.render(
            f"--values={chart.DIRECTORY / 'ci/all-on-values.yaml'}",
            labels,
            "--set=extraObjects=null",
        )
    )
    (pod,) = [
        manifest["spec"]["template"] for manifest in rendered if manifest["kind"] == "Deployment"
    ]
    for manifest in (
        pod,
        *(item for item in rendered if item["kind"] != "CustomResourceDefinition"),
    ):
        assert {
            "team": "platform",
            "app.kubernetes.io/name": "anvilmq-operator",
        }.items() <= manifest["metadata"]["labels"].items()


def test_upgrade_limit_of_zero_reaches_the_operator():
    assert "--max-concurrent-upgrades=0\n" in chart.render("--set=maxConcurrentUpgrades=0")


def test_notice_values_reach_the_operators_settings():
    values = {
        "clusterName": "prod: eu/1",
        "dashboardUrl": "https://{namespace}.example.com",
        "repeatSeconds": 86400,
        "brokerProblems": False,
    }
    rendered = objects(chart.render(f"--set-json=notices={json.dumps(values)}"))
    (pod,) = [
        manifest["spec"]["template"] for manifest in rendered if manifest["kind"] == "Deployment"
    ]
    flags = [flag for flag in pod["spec"]["containers"][0]["args"] if flag.startswith("--notice-")]
    pod_environment = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": "443"}
    parsed = settings.read(
        ["--manager=ns/release", "--broker-image=broker:1", *flags], pod_environment
    )
    assert parsed.notice_cluster == "prod: eu/1"
    assert parsed.notice_dashboard_url == "https://{namespace}.example.com"
    assert parsed.notice_repeat_seconds == 86400
    assert not parsed.notice_problems


def test_production_values_turn_on_restores_and_notices():
    rendered = {manifest["kind"]: manifest for manifest in objects(render(production_values.PATH))}
    defaults = yaml.safe_load(rendered["ConfigMap"]["data"]["broker-defaults.yaml"])
    assert defaults["backup"] == production_values.load()["brokerDefaults"]["backup"]
    pod = rendered["Deployment"]["spec"]["template"]["spec"]
    assert "--notice-secret=/etc/anvilmq-notices" in pod["containers"][0]["args"]
    assert {"name": "notices", "secret": {"secretName": "chat", "optional": True}} in pod["volumes"]


def test_documented_flag_postpones_the_tls_of_the_production_values():
    page = (ROOT / "docs/howto/production.md").read_text()
    (value,) = re.findall(r"--set (brokerDefaults\.tls[^`]*)`", page)
    output = chart.render(f"--values={production_values.PATH}", f"--set={value}")
    rendered = {manifest["kind"]: manifest for manifest in objects(output)}
    defaults = yaml.safe_load(rendered["ConfigMap"]["data"]["broker-defaults.yaml"])
    assert defaults["tls"] == {"autoCertificate": False}


def test_operator_lets_the_autoscaler_remove_its_node():
    (pod,) = [
        manifest["spec"]["template"]
        for manifest in objects(chart.render())
        if manifest["kind"] == "Deployment"
    ]
    evictable = pod["metadata"]["annotations"][
        "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
    ]
    assert evictable.split(",") == [
        volume["name"] for volume in pod["spec"]["volumes"] if "emptyDir" in volume
    ]


@pytest.mark.parametrize(
    ("own", "added"),
    [
        ([], ["not-ready", "unreachable"]),
        ([{"operator": "Exists", "effect": "NoSchedule"}], ["not-ready", "unreachable"]),
        ([{"key": "node.kubernetes.io/unreachable", "operator": "Exists"}], ["not-ready"]),
        ([{"operator": "Exists"}], []),
    ],
)
def test_operator_leaves_a_lost_node_early_unless_a_value_covers_the_taint(own, added):
    rendered = objects(chart.render(f"--set-json=podTemplate.tolerations={json.dumps(own)}"))
    (pod,) = [
        manifest["spec"]["template"] for manifest in rendered if manifest["kind"] == "Deployment"
    ]
    brief = {"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 20}
    assert pod["spec"]["tolerations"] == own + [
        {"key": f"node.kubernetes.io/{key}", **brief} for key in added
    ]
