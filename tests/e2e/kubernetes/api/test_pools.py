"""Validation of WorkerPools, and their references in Kustomize."""

import json
import shutil

import pytest
import yaml

from tests.e2e.kubernetes.pools import container, pod_handler, pool
from tools.cluster import images
from tools.cluster.settings import ROOT

POD = pod_handler("work", container("true"))
HTTP = {"name": "post", "http": {"url": "http://shop/tasks"}}
APP = {"image": "shop", "app": "shop:app"}


@pytest.mark.parametrize(
    ("manifest", "message"),
    [
        (pool("a"), "set exactly one of app, command and handlers"),
        (pool("a", **APP, handlers=[POD]), "set exactly one of app, command and handlers"),
        (pool("a", app="shop:app"), "app and command need an image"),
        (pool("a", image="shop", handlers=[POD]), "set the image in each handler's pod"),
        (pool("a", handlers=[POD], replicas={"min": 0}), "set replicas.min to at least 1"),
        (pool("a", **APP, replicas={"min": 3, "max": 2}), "min is greater than max"),
        (pool("a", handlers=[POD | HTTP]), "set exactly one of pod and http"),
        (pool("a", handlers=[HTTP | {"permanentExitCodes": [1]}]), "apply only to pod handlers"),
        (pool("a", handlers=[HTTP | {"http": {"url": "shop/tasks"}}]), "spec.handlers[0].http.url"),
        (pool("a.b", **APP), "at most 40 characters and no dots"),
        (pool("a" * 41, **APP), "at most 40 characters and no dots"),
    ],
)
def test_invalid_pool_is_rejected(shared, manifest, message):
    assert (
        message
        in shared.run("create", "--dry-run=server", "-f", "-", stdin=json.dumps(manifest)).stderr
    )


def test_kustomize_updates_generated_names_and_images(cluster, tmp_path):
    main = container("true", envFrom=[{"configMapRef": {"name": "settings"}}])
    handler = pod_handler(
        "work", main, spec={"volumes": [{"name": "key", "secret": {"secretName": "key"}}]}
    )
    kustomization = {
        "resources": ["pools.yaml"],
        "components": ["references"],
        "configMapGenerator": [{"name": "settings", "literals": ["A=1"]}],
        "secretGenerator": [{"name": "key", "literals": ["A=1"]}],
        "images": [
            {"name": name, "newTag": "2"} for name in ("shop", images.STOCK.partition(":")[0])
        ],
    }
    shutil.copytree(ROOT / "deploy/kustomize/references", tmp_path / "references")
    (tmp_path / "pools.yaml").write_text(
        yaml.safe_dump_all([pool("a", handlers=[handler]), pool("b", **APP)])
    )
    (tmp_path / "kustomization.yaml").write_text(json.dumps(kustomization))

    config_map, secret, handlers, workers = yaml.safe_load_all(cluster("kustomize", str(tmp_path)))

    spec = handlers["spec"]["handlers"][0]["pod"]["spec"]
    assert (
        spec["containers"][0]["envFrom"][0]["configMapRef"]["name"]
        == config_map["metadata"]["name"]
        != "settings"
    )
    assert spec["volumes"][0]["secret"]["secretName"] == secret["metadata"]["name"] != "key"
    assert (spec["containers"][0]["image"][-2:], workers["spec"]["image"]) == (":2", "shop:2")
