"""Build the artifacts of a release into dist/."""

import argparse
import hashlib
import platform
import re
import shutil
import sys
import tarfile
import tempfile
import tomllib
from pathlib import Path
from typing import Final

from tools.cluster import chart, examples, images, lifecycle, packages, settings
from tools.cluster.commands import CommandError, progress, run

PROJECT: Final = tomllib.loads((settings.ROOT / "pyproject.toml").read_text())["project"]
VERSION: Final = PROJECT["version"]
SEMANTIC_VERSION: Final = VERSION.replace(".dev", "-dev.")
"""The version in the form that npm and Helm require."""
DIST: Final = settings.ROOT / "dist"
_ARCHITECTURE: Final = "amd64" if platform.machine() == "x86_64" else "arm64"

WHEEL: Final = DIST / f"anvilmq-{VERSION}-py3-none-any.whl"
NODE_CLIENT: Final = DIST / f"anvilmq-client-{SEMANTIC_VERSION}.tgz"
CHART: Final = DIST / f"anvilmq-chart-{SEMANTIC_VERSION}.tgz"
INTEGRATIONS: Final = DIST / f"anvilmq-deploy-{VERSION}.tgz"
IMAGE: Final = DIST / f"anvilmq-image-{VERSION}-{_ARCHITECTURE}.tar"
MANIFEST: Final = DIST / "install.yaml"
EXAMPLE: Final = DIST / "hello.yaml"
CHECKSUMS: Final = DIST / "SHA256SUMS"

_REGISTRY: Final = re.compile(
    r"(localhost|[a-z0-9-]+(\.[a-z0-9-]+)+|[a-z0-9.-]+:\d+)(/[a-z0-9._-]+)*"
)


def build(registry: str) -> None:
    """Replace dist/ with artifacts that refer to the image as REGISTRY/anvilmq:VERSION."""
    # Nodes would pull a name without a host from Docker Hub.
    if not _REGISTRY.fullmatch(registry):
        raise CommandError(
            f"REGISTRY must be a lowercase host with an optional path, such as registry.example.com/team, got {registry!r}"
        )
    if not shutil.which("npm"):
        raise CommandError("npm was not found; install Node.js 26 or newer")
    engine = lifecycle.select_engine()
    engine.install()
    packages.install_clients()
    repository = f"{registry}/anvilmq"
    shutil.rmtree(DIST, ignore_errors=True)
    DIST.mkdir()

    progress(f"Building {WHEEL.name}")
    run(sys.executable, "-m", "hatchling", "build", "--target=wheel", f"--directory={DIST}")
    progress(f"Building {NODE_CLIENT.name}")
    _pack_node_client()
    progress(f"Building {CHART.name}, {MANIFEST.name} and {EXAMPLE.name}")
    _package_chart(repository)
    _render_manifest()
    _write_example(f"{repository}:{VERSION}")
    with tarfile.open(INTEGRATIONS, "w:gz") as archive:
        for directory in filter(Path.is_dir, sorted((settings.ROOT / "deploy").iterdir())):
            archive.add(directory, f"deploy/{directory.name}")
    images.export(engine, f"{repository}:{VERSION}", IMAGE)
    CHECKSUMS.write_text(
        "".join(f"{_sha256(path)}  {path.name}\n" for path in sorted(DIST.iterdir()))
    )
    progress(f"Wrote release {VERSION} to {DIST}")


def _pack_node_client() -> None:
    source = settings.ROOT / "clients" / "node"
    # The compiler does not remove the output of deleted source files.
    shutil.rmtree(source / "dist", ignore_errors=True)
    run("npm", "ci", "--prefix", source, "--ignore-scripts", "--no-audit", "--no-fund")
    run("npm", "pack", source, source / "bullmq", source / "groupmq", "--pack-destination", DIST)


def _package_chart(repository: str) -> None:
    """Package the chart with the release's image as its default."""
    with tempfile.TemporaryDirectory() as directory:
        copy = shutil.copytree(chart.DIRECTORY, Path(directory, "anvilmq"))
        values = copy / "values.yaml"
        unpublished = r"  # The default name is .*\n  repository: anvilmq/\w+"
        values.write_text(re.sub(unpublished, f"  repository: {repository}", values.read_text()))
        run("helm", "package", copy, "--destination", directory)
        shutil.move(Path(directory, f"anvilmq-{SEMANTIC_VERSION}.tgz"), CHART)


def _render_manifest() -> None:
    rendered = run("helm", "template", chart.RELEASE, CHART, f"--namespace={chart.NAMESPACE}")
    helm_labels = r"(?m)^ +(app\.kubernetes\.io/managed-by: Helm|helm\.sh/chart: .*)\n"
    MANIFEST.write_text(
        f"# AnvilMQ {VERSION}: the namespace, the custom resource definitions and the operator.\n"
        "# Deleting this manifest deletes the definitions, and with them every AnvilMQ resource in the cluster.\n"
        f"apiVersion: v1\nkind: Namespace\nmetadata:\n  name: {chart.NAMESPACE}\n{re.sub(helm_labels, '', rendered)}"
    )


def _write_example(image: str) -> None:
    """Write the first example so that its job needs no image other than the release's."""
    text = (examples.DIRECTORY / EXAMPLE.name).read_text().replace("a stock image", "a container")
    EXAMPLE.write_text(re.sub(r'image: "[^"]+"', f'image: "{image}"', text))


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m tools.release", description=__doc__)
    parser.add_argument(
        "registry", nargs="?", default="localhost", help="registry that will hold the image"
    )
    try:
        build(parser.parse_args().registry)
    except (CommandError, OSError) as error:
        sys.exit(f"error: {error}")
