"""Build the operator, broker and worker images and load them into the cluster."""

import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from tools.cluster import settings
from tools.cluster.commands import progress
from tools.cluster.engine import Engine

NAMES: Final = ("operator", "broker", "worker")
OUTPUT: Final = settings.ROOT / "build" / "images"
TAG: Final = "e2e"
UPGRADE_TAG: Final = "next"
"""A second tag for the same images, which the upgrade test switches to."""
STOCK: Final = f"e2e.local/stock:{TAG}"
"""An image that contains nothing from AnvilMQ."""


def repository(name: str) -> str:
    return f"e2e.local/anvilmq-{name}"


def reference(name: str, tag: str = TAG) -> str:
    return f"{repository(name)}:{tag}"


def build(engine: Engine, names: Iterable[str] = NAMES) -> None:
    """Build images from the working tree. The container engine caches the base and dependency layers."""
    for name in names:
        progress(f"Building {reference(name)}")
        engine.build("--tag", reference(name), "--file", f"images/{name}/Dockerfile", ".")


def build_stock(engine: Engine) -> None:
    """Build the image that pod handlers run in tests."""
    engine.build("--tag", STOCK, Path(__file__).with_name("stock"))


def copy_context(destination: Path) -> None:
    """Copy the files that .dockerignore includes in the build context."""
    shutil.rmtree(destination, ignore_errors=True)
    rules = (settings.ROOT / ".dockerignore").read_text().splitlines()
    for path in (rule[1:] for rule in rules if rule.startswith("!")):
        source, target = settings.ROOT / path, destination / path
        target.parent.mkdir(parents=True, exist_ok=True)
        if source.is_dir():
            shutil.copytree(source, target, ignore=shutil.ignore_patterns("__pycache__"))
        else:
            shutil.copy(source, target)


def load(engine: Engine) -> bool:
    """Load the images into the node. Return False if it already has the current versions."""
    stamp = settings.STATE / "loaded-images"
    image_ids = engine("image", "inspect", "--format={{.Id}}", STOCK, *map(reference, NAMES))
    if stamp.exists() and stamp.read_text() == image_ids:
        return False
    progress("Loading the images into the node")
    for name in NAMES:
        engine("tag", reference(name), reference(name, UPGRADE_TAG))
    engine.load_into_node(STOCK, *(reference(name, tag) for name in NAMES for tag in (TAG, UPGRADE_TAG)))
    stamp.write_text(image_ids)
    return True
