"""Build the operator, broker and worker images and load them into the cluster."""

import platform
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from tools.cluster import build_context, settings
from tools.cluster.commands import progress
from tools.cluster.engine import Engine

NAMES: Final = tuple(build_context.EXTRAS)
TAG: Final = "e2e"
UPGRADE_TAG: Final = "next"
"""A second tag for the same images, which the upgrade test switches to."""


def repository(name: str) -> str:
    return f"e2e.local/anvilmq-{name}"


def reference(name: str, tag: str = TAG) -> str:
    return f"{repository(name)}:{tag}"


def build(engine: Engine, names: Iterable[str] = NAMES) -> None:
    """Build images from the working tree. The container engine caches the base and dependency layers."""
    for name, context in build_context.prepare(names, platform.machine()).items():
        progress(f"Building {reference(name)}")
        engine.build(reference(name), settings.ROOT / "images" / name / "Dockerfile", context)


def load(engine: Engine) -> bool:
    """Load the images into the node. Return False if it already has the current versions."""
    stamp = settings.STATE / "loaded-images"
    image_ids = engine("image", "inspect", "--format={{.Id}}", *map(reference, NAMES))
    if stamp.exists() and stamp.read_text() == image_ids:
        return False
    progress("Loading the images into the node")
    for name in NAMES:
        engine("tag", reference(name), reference(name, UPGRADE_TAG))
    with tempfile.TemporaryDirectory(dir=settings.STATE) as directory:
        archive = Path(directory, "images.tar")
        engine.save(archive, *(reference(name, tag) for name in NAMES for tag in (TAG, UPGRADE_TAG)))
        engine.kind("load", "image-archive", archive)
    stamp.write_text(image_ids)
    return True
