"""Install the chart with the example Application, and check that Argo CD never deletes its CRDs.

The cluster already has a release of the chart. The copy in Git puts its CRDs in another API group
and omits the ClusterRoles and the admission policy, so that even a failing test cannot damage that
release.
"""

import re
import shutil

import pytest

from tests.e2e.kubernetes.argocd.application import Application
from tools.cluster import chart, images

pytestmark = [pytest.mark.argocd, pytest.mark.deployed]

GROUP = "copy.anvilmq.io"
CRDS = [
    f"customresourcedefinition/{path.stem}.{GROUP}"
    for path in (chart.DIRECTORY / "templates/crds").iterdir()
]


@pytest.fixture
def app(argocd, kubectl, tmp_path):
    application = Application(argocd, "anvilmq-operator", tmp_path, kubectl.namespace)
    shutil.copytree(chart.DIRECTORY, application.directory, dirs_exist_ok=True)
    for name in ("users.yaml", "admission-policy.yaml"):
        (application.directory / "templates" / name).unlink()
    for path in (application.directory / "templates/crds").iterdir():
        template = re.sub(
            r"(?m)^(  name: \w+\.|  group: )anvilmq\.io$", rf"\1{GROUP}", path.read_text()
        )
        assert template.count(GROUP) == 2
        # Argo CD does not add its tracking annotation to CRDs, and it only prunes resources that it
        # tracks. Add the annotation, so that only the chart's sync options prevent pruning.
        owner = f"anvilmq-operator:apiextensions.k8s.io/CustomResourceDefinition:{kubectl.namespace}/{path.stem}.{GROUP}"
        template = template.replace(
            "annotations:", f"annotations:\n    argocd.argoproj.io/tracking-id: {owner}", 1
        )
        path.write_text(re.sub(r"(?m)^    (categories|shortNames): .*\n", "", template))
    application.spec["source"]["helm"]["valuesObject"] = {
        "image": {"repository": images.REPOSITORY, "tag": images.TAG, "pullPolicy": "Never"},
        "brokerImage": {"repository": images.REPOSITORY, "tag": images.TAG},
        "watchNamespaces": [kubectl.namespace],
    }
    yield application
    application.delete()
    kubectl("delete", "--ignore-not-found", *CRDS)


def test_crds_survive_pruning_and_deletion_of_the_application(app, kubectl):
    app.commit()
    app.wait_for("Synced", "Healthy")
    assert set(app.resources()) >= {*CRDS, chart.OPERATOR}
    app.refresh()
    assert {status["status"] for status in app.resources().values()} == {"Synced"}

    shutil.rmtree(app.directory / "templates/crds")
    (app.directory / "templates/service.yaml").unlink()
    app.commit()

    kubectl.wait("--for=delete", "service/anvilmq-operator")
    app.wait_for("OutOfSync", "Healthy")
    results = app.sync_results()
    assert {results[crd]["status"] for crd in CRDS} == {"PruneSkipped"}

    app.delete(cascade=True)

    assert not kubectl.exists(chart.OPERATOR)
    for crd in CRDS:
        assert "deletionTimestamp" not in kubectl.get(crd)["metadata"]
