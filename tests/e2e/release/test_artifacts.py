"""The artifacts are complete, share one version and refer to the same image."""

import hashlib
import json
import shutil
import subprocess
import tarfile

import pytest
import yaml

from tests.e2e.docs import snippets
from tests.e2e.images import registry
from tools import release
from tools.cluster import lifecycle, settings
from tools.cluster.commands import run

ALIASES = (release.DIST / "anvilmq-bullmq-6.9.0.tgz", release.DIST / "anvilmq-groupmq-1.1.0.tgz")


@pytest.fixture(scope="module")
def image():
    """Provide the name and labels of the image in the archive."""
    with tarfile.open(release.IMAGE) as archive:
        (entry,) = json.load(archive.extractfile("manifest.json"))
        (name,) = entry["RepoTags"]
        return name, json.load(archive.extractfile(entry["Config"]))["config"]["Labels"]


def test_checksums_cover_every_artifact():
    recorded = {
        name: digest for digest, name in map(str.split, release.CHECKSUMS.read_text().splitlines())
    }
    paths = (
        release.WHEEL,
        release.NODE_CLIENT,
        release.CHART,
        release.IMAGE,
        release.MANIFEST,
        release.EXAMPLE,
    )
    assert recorded == {
        path.name: hashlib.sha256(path.read_bytes()).hexdigest()
        for path in (*paths, *ALIASES, release.INTEGRATIONS)
    }


def test_image_has_the_version_in_its_tag_label_and_programs(image):
    name, labels = image
    assert name.endswith(f"/anvilmq:{release.VERSION}")
    assert labels["org.opencontainers.image.version"] == release.VERSION
    engine = lifecycle.select_engine()
    engine("load", "--input", release.IMAGE)
    script = "anvilmq-broker --help >&2 && anvilmq-operator --help >&2 && anvilmq --version"
    output = engine("run", "--rm", "--network=none", "--entrypoint=sh", name, "-c", script)
    assert output.strip() == f"anvilmq {release.VERSION}"


def test_chart_has_the_version_and_passes_lint():
    metadata = yaml.safe_load(run("helm", "show", "chart", release.CHART))
    assert (metadata["version"], metadata["appVersion"]) == (
        release.SEMANTIC_VERSION,
        release.VERSION,
    )
    assert "0 chart(s) failed" in run(
        "helm", "lint", "--strict", "--kube-version=1.34.0", release.CHART
    )


def test_chart_can_be_pushed_to_an_oci_registry_and_rendered_from_it(tmp_path):
    with registry.serve(tmp_path) as api:
        charts = f"oci://{api.base_url.netloc.decode()}/team/charts"
        run("helm", "push", release.CHART, charts, "--plain-http")
        pulled = run(
            "helm",
            "template",
            "jobs",
            f"{charts}/anvilmq",
            f"--version={release.SEMANTIC_VERSION}",
            "--plain-http",
        )
    assert run("helm", "template", "jobs", release.CHART) in pulled


def test_post_renderer_installs_from_the_release_files_and_converts_a_chart(tmp_path):
    shutil.copy(release.INTEGRATIONS, tmp_path)
    templates = tmp_path / "chart/templates"
    templates.mkdir(parents=True)
    templates.with_name("Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 1.0.0}")
    flags = ("--image=busybox", "--schedule=@daily", "--dry-run=client", "--output=yaml")
    (templates / "report.yaml").write_text(run("kubectl", "create", "cronjob", "report", *flags))
    block = snippets.read("docs/howto/migrate-cronjobs.md", "## Keep a CronJob in its chart")[0]
    script = "\n".join(block.text.splitlines()[:3]).replace("helm upgrade", "helm template")
    settings.expose_plugin()
    with snippets.Shell(
        tmp_path, settings.environment() | {"HELM_DATA_HOME": str(tmp_path)}
    ) as shell:
        shell.type(snippets.Command(script, "…kind: JobScheduler…"))


def test_manifest_has_the_namespace_every_crd_and_an_operator_that_uses_the_image(image):
    name, _ = image
    objects = [item for item in yaml.safe_load_all(release.MANIFEST.read_text()) if item]
    assert objects[0]["kind"] == "Namespace"
    crds = [item for item in objects if item["kind"] == "CustomResourceDefinition"]
    assert len(crds) == len(list((settings.ROOT / "crds").glob("*.yaml")))
    (deployment,) = [item for item in objects if item["kind"] == "Deployment"]
    assert "Helm" not in deployment["metadata"]["labels"].values()
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    assert container["image"] == name
    assert {f"--broker-image={name}", f"--runner-image={name}"} <= set(container["args"])
    assert f'image: "{name}"' in release.EXAMPLE.read_text()


def test_node_client_installs_and_loads(tmp_path):
    run(
        "npm",
        "install",
        "--prefix",
        tmp_path,
        "--no-audit",
        "--no-fund",
        release.NODE_CLIENT,
        *ALIASES,
    )
    package = json.loads((tmp_path / "node_modules/@anvilmq/client/package.json").read_text())
    assert package["version"] == release.SEMANTIC_VERSION
    program = "for (const path of ['client', 'bullmq', 'groupmq']) console.log(typeof require('@anvilmq/' + path).Worker)"
    assert (
        subprocess.check_output(["node", "-e", program], cwd=tmp_path, text=True).split()
        == ["function"] * 3
    )
