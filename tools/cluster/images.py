"""Build the AnvilMQ image and load it into the cluster."""

import shutil
from pathlib import Path
from typing import Final

from tools.cluster import settings
from tools.cluster.commands import progress
from tools.cluster.engine import Engine

OUTPUT: Final = settings.ROOT / "build" / "images"
REPOSITORY: Final = "e2e.local/anvilmq"
TAG: Final = "e2e"
IMAGE: Final = f"{REPOSITORY}:{TAG}"
"""The image of the operator, brokers, runners and test workers. Its entry point is the broker."""
UPGRADE_TAG: Final = "next"
UPGRADE_IMAGE: Final = f"{REPOSITORY}:{UPGRADE_TAG}"
"""A second name for the same image, which the upgrade tests switch to."""
STOCK: Final = f"e2e.local/stock:{TAG}"
"""An image that contains nothing from AnvilMQ."""
POSTGRES: Final = f"e2e.local/postgres:{TAG}"
"""A PostgreSQL server and its client. Only the test that needs it builds and loads it."""


def build(engine: Engine, name: str = IMAGE, *, libsql: bool = True) -> None:
    """Build the image from the working tree. The container engine caches the base and dependency
    layers.
    """
    progress(
        f"Building {name}"
        if libsql
        else f"Building {name} without compiling libSQL (CLUSTER_LIBSQL=1 adds it)"
    )
    flags = [] if libsql else ["--build-arg=LIBSQL_LIBRARY="]
    engine.build(*flags, "--tag", name, "--file", "images/Dockerfile", ".")


def export(engine: Engine, name: str = IMAGE, archive: Path = OUTPUT / "anvilmq.tar") -> Path:
    """Build the image and save it as an archive."""
    build(engine, name)
    archive.parent.mkdir(parents=True, exist_ok=True)
    archive.unlink(missing_ok=True)
    engine.save(archive, name)
    return archive


def build_stock(engine: Engine) -> None:
    """Build the image that pod handlers run in tests."""
    engine.build("--tag", STOCK, Path(__file__).with_name("stock"))


def build_postgres(engine: Engine) -> None:
    """Build the image for a database that runs beside a step."""
    engine.build("--tag", POSTGRES, Path(__file__).with_name("postgres"))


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
    """Load the images into the nodes. Return False if they already have the current versions."""
    stamp = settings.STATE / "loaded-images"
    image_ids = engine("image", "inspect", "--format={{.Id}}", STOCK, IMAGE)
    if stamp.exists() and stamp.read_text() == image_ids:
        return False
    progress("Loading the images into the cluster")
    engine("tag", IMAGE, UPGRADE_IMAGE)
    engine.load_into_node(STOCK, IMAGE, UPGRADE_IMAGE)
    stamp.write_text(image_ids)
    return True
