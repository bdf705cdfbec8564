"""Marks a command's containers and volumes, and removes those of commands that were killed.

Each command holds a lock on a file that is named after its ID, and labels its objects with that ID.
The operating system frees the lock when the process dies, so a free lock proves that its owner's
objects are left over.
"""

import asyncio
import contextlib
import fcntl
import secrets
from collections.abc import AsyncIterator, Collection
from pathlib import Path
from typing import Final

import docker

from anvilmq_local.engine import settings
from anvilmq_local.engine.connection import Engine

LABEL: Final = "anvilmq.io/local-owner"
SIDECAR_LABEL: Final = "anvilmq.io/local-sidecar"


class Owner:
    """One command's claim on its objects.

    Attributes:
        kept_volumes: The volumes that stay after the command has ended.
    """

    def __init__(self) -> None:
        self.id = secrets.token_hex(4)
        self.labels = {LABEL: self.id}
        self.kept_volumes: set[str] = set()


@contextlib.asynccontextmanager
async def owning(engine: Engine) -> AsyncIterator[Owner]:
    """Yield an Owner whose labelled containers and volumes are removed when the block ends, except
    its kept volumes.

    The containers and volumes that killed commands have left behind are removed first.
    """
    directory = settings.state_directory()
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    await _remove_leftovers(engine, directory)
    owner = Owner()
    path = directory / f"{owner.id}.lock"
    with path.open("x") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        # Other commands treat an unlocked file that names their engine as a dead command's, and
        # remove its objects. The name must therefore be written only after the lock is held.
        file.write(engine.identity)
        file.flush()
        try:
            yield owner
        finally:
            await engine.wait_for_pending_calls()
            await _remove_objects(engine, owner.id, owner.kept_volumes)
            path.unlink(missing_ok=True)


async def _remove_leftovers(engine: Engine, directory: Path) -> None:
    """Remove this engine's containers and volumes that belong to dead commands, and those commands'
    lock files.
    """
    for path in sorted(directory.glob("*.lock")):  # noqa: ASYNC240 - the directory is small
        # BlockingIOError means that the owner still holds its lock, and so is alive.
        with contextlib.suppress(FileNotFoundError, BlockingIOError), path.open() as file:
            if file.read() != engine.identity:
                continue  # The file is for another engine, or its command has only just created it.
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            # The lock is free, so the owner has ended. If the file is gone, the owner has just
            # exited normally and cleaned up. Its remaining volumes were kept on purpose.
            if path.exists():
                await _remove_objects(engine, owner_id=path.stem, kept_volumes=())
                path.unlink()


async def _remove_objects(engine: Engine, owner_id: str, kept_volumes: Collection[str]) -> None:
    """Remove the containers and then the volumes that have an owner's label, except the kept
    volumes.
    """
    selector = {"label": f"{LABEL}={owner_id}"}
    containers = await engine.call(engine.api.containers, all=True, filters=selector)
    # Podman refuses to remove a sidecar before the containers that share its network.
    sidecars = [one for one in containers if SIDECAR_LABEL in one["Labels"]]
    others = [one for one in containers if SIDECAR_LABEL not in one["Labels"]]
    for batch in (others, sidecars):
        await asyncio.gather(*(remove_container(engine, one["Id"]) for one in batch))
    for volume in (await engine.call(engine.api.volumes, filters=selector))["Volumes"] or ():
        if volume["Name"] not in kept_volumes:
            await remove_volume(engine, volume["Name"])


async def remove_container(
    engine: Engine, container_id: str, *, may_be_running: bool = True
) -> None:
    """Kill and remove a container, with the volumes that its image declares."""
    # Kill it first, because Podman's forced removal would wait for a running container's whole
    # grace period.
    if may_be_running:
        with contextlib.suppress(docker.errors.APIError):
            await engine.call(engine.api.kill, container_id)
    with contextlib.suppress(docker.errors.NotFound):
        await engine.call(engine.api.remove_container, container_id, v=True, force=True)


async def remove_volume(engine: Engine, name: str) -> None:
    """Remove a volume that no container uses."""
    with contextlib.suppress(docker.errors.NotFound):
        await engine.call(engine.api.remove_volume, name)
