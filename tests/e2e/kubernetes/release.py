"""Extract a release from the Git history and build its images with its own Dockerfiles.

ANVILMQ_TEST_RELEASE selects the release. The default is the last one.
"""

import os
import sys
import tempfile
from pathlib import Path

from tools.cluster import images
from tools.cluster.commands import progress, run

FIRST, LAST = "0c682d2", "b93a2b5"
COMMIT = os.environ.get("ANVILMQ_TEST_RELEASE", LAST)
TAG = "0.2.0" if COMMIT == LAST else "0.1.0"
"""The release's chart version and default image tag."""
NAMES = ("operator", "broker", "worker")


def reference(name):
    """Return the image that contains a program. The last release has one image for all of them."""
    return f"{images.REPOSITORY}:{COMMIT}" if COMMIT == LAST else f"e2e.local/anvilmq-{name}:{COMMIT}"


def default_name(image, tag=TAG):
    """Return the full form of the name that the chart uses when no repository is set."""
    return f"docker.io/anvilmq/{image}:{tag}"


def extract(directory):
    """Write the release's files to a directory. In a shallow clone, run `git fetch --unshallow` first."""
    archive = directory / "release.tar"
    run("git", "archive", f"--output={archive}", COMMIT)
    run("tar", "-xf", archive, "-C", directory)


def build_images(engine):
    """Build the images unless the engine still has them. This downloads packages, so it fails in an offline cluster."""
    missing = {reference(name): name for name in NAMES if not engine("images", "--quiet", reference(name))}
    if not missing:
        return
    progress(f"Building the images of release {COMMIT}")
    with tempfile.TemporaryDirectory() as directory:
        checkout = Path(directory)
        extract(checkout)
        if COMMIT == FIRST:
            run(sys.executable, checkout / "scripts" / "images.py", "--context-only")
        for image, name in missing.items():
            context = checkout / "build" / "images" / name if COMMIT == FIRST else checkout
            dockerfile = checkout / "images" / ("" if COMMIT == LAST else name) / "Dockerfile"
            engine.build("--tag", image, "--file", dockerfile, context)
