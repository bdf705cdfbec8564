"""Extract the previous release from the Git history, and build its image with its Dockerfile."""

import re
import tempfile
from pathlib import Path

import yaml

from tests.support import git_history
from tools.cluster import chart, images
from tools.cluster.commands import progress, run

COMMIT = git_history.PREVIOUS_RELEASE
TAG = git_history.PREVIOUS_VERSION
"""The release's chart version and default image tag."""
NEW_TAG = yaml.safe_load((chart.DIRECTORY / "Chart.yaml").read_text(encoding="utf-8"))["appVersion"]
NAMES = ("operator", "broker", "worker")
IMAGE = f"{images.REPOSITORY}:{COMMIT}"
CELERY_IMAGE = f"{images.REPOSITORY}-celery:{COMMIT}"
"""The release's image, with the version of Celery in its lock file."""
CELERY_DOCKERFILE = """ARG BASE
FROM ${BASE}
ARG PIP_INDEX_URL=""
USER 0
COPY constraints.txt /tmp/
RUN pip install --disable-pip-version-check --constraint /tmp/constraints.txt celery
USER 65532:65532
"""


def default_name(image, tag=TAG):
    """Return the full form of the name that the chart uses when no repository is set."""
    return f"docker.io/anvilmq/{image}:{tag}"


def extract(directory):
    """Write the release's files to a directory."""
    git_history.extract(COMMIT, directory)


def build_images(engine):
    """Build the images unless the engine still has them. This downloads packages, so it fails in an
    offline cluster.
    """
    if not engine("images", "--quiet", IMAGE):
        _build_released_image(engine)
    if not engine("images", "--quiet", CELERY_IMAGE):
        _build_celery_image(engine)


def _build_celery_image(engine):
    pins = re.findall(
        r"^(\w.*) \\$", run("git", "show", f"{COMMIT}:requirements.lock"), re.MULTILINE
    )
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "constraints.txt").write_text("\n".join(pins))
        Path(directory, "Dockerfile").write_text(CELERY_DOCKERFILE)
        engine.build("--tag", CELERY_IMAGE, directory, base=IMAGE)


def _build_released_image(engine):
    progress(f"Building the image of release {COMMIT}")
    with tempfile.TemporaryDirectory() as directory:
        checkout = Path(directory)
        extract(checkout)
        dockerfile = checkout / "images" / "Dockerfile"
        # An upgrade may also change the version of Python, so the release keeps its own.
        base = engine.base_image(re.search(r"python:([\d.]+)-slim", dockerfile.read_text())[1])
        # Compiling libSQL takes minutes, and the libsql package writes the same files.
        flags = ("--build-arg=LIBSQL_LIBRARY=", "--tag", IMAGE, "--file", dockerfile)
        engine.build(*flags, checkout, base=base)
