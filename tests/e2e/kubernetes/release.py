"""Extract the last release from the Git history and build its images with its own Dockerfiles."""

import sys
import tempfile
from pathlib import Path

from tools.cluster.commands import progress, run

COMMIT = "0c682d2"
TAG = "0.1.0"
NAMES = ("operator", "broker", "worker")


def reference(image):
    return f"e2e.local/anvilmq-{image}:{COMMIT}"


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
    missing = [name for name in NAMES if not engine("images", "--quiet", reference(name))]
    if not missing:
        return
    progress("Building the images of the last release")
    with tempfile.TemporaryDirectory() as directory:
        checkout = Path(directory)
        extract(checkout)
        run(sys.executable, checkout / "scripts" / "images.py", "--context-only")
        for name in missing:
            dockerfile, context = checkout / "images" / name / "Dockerfile", checkout / "build" / "images" / name
            engine.build("--tag", reference(name), "--file", dockerfile, context)
