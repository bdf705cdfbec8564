"""Copies files into the workspace of a whole run, and out of it."""

from __future__ import annotations

import asyncio
import stat
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from anvilmq.local import exporting, kubelet
from anvilmq.local.engine import connection, ownership
from anvilmq.local.engine.archives import Entry, Files
from anvilmq.local.engine.connection import Engine
from anvilmq.local.engine.images import Image
from anvilmq.local.engine.ownership import Owner
from anvilmq.local.engine.volumes import WORKSPACE_FILES, WORKSPACE_MOUNT
from anvilmq.local.fixtures import Fixture

_DIRECTORY: Final = f"{WORKSPACE_MOUNT}/{WORKSPACE_FILES}"
_BATCH_BYTES: Final = 32 << 20


class WorkspaceFiles:
    """The files of the workspace that belongs to a flow's root.

    Attributes:
        pending: The files to copy in before the next pod that mounts the workspace starts.
        volume: The name of the workspace's volume, once a pod has mounted it.
        image: That pod's image. The engine reads a volume only through a container.
    """

    def __init__(self, engine: Engine, owner: Owner) -> None:
        self.pending: Sequence[Fixture] = ()
        self.volume: str | None = None
        self.image: Image | None = None
        self._engine = engine
        self._owner = owner
        self._copying = asyncio.Lock()

    async def prepare(self, volume: str, image: Image, files: Files, fs_group: int | None) -> None:
        """Copy the pending files for a pod that is about to start. Raises Unresolved.

        `files` belongs to a container that mounts the workspace at WORKSPACE_MOUNT.
        """
        self.volume = volume
        self.image = image
        async with self._copying:
            batches = _batches(self.pending, fs_group)
            while self.pending and (batch := await asyncio.to_thread(next, batches, None)):
                await files.upload(_DIRECTORY, batch)
            self.pending = ()

    async def export(self, directory: Path) -> exporting.Export:
        """Copy the workspace, which a pod must have mounted, to a directory. Raises ExportError."""
        assert self.image is not None
        engine = self._engine
        config = {
            "Image": self.image.name,
            "Entrypoint": ["never-started"],
            "User": "0",
            "Labels": self._owner.labels,
            "HostConfig": {"Binds": [f"{self.volume}:{WORKSPACE_MOUNT}"], "NetworkMode": "none"},
        }

        def extract(container_id: str) -> exporting.Export:
            with Files(engine, container_id).download(_DIRECTORY) as archive:
                return exporting.extract(archive, directory)

        try:
            create = engine.api.create_container_from_config
            container_id = (await engine.call(create, config, None, self.image.platform))["Id"]
            try:
                return await engine.call_long_running(lambda: extract(container_id))
            finally:
                await ownership.remove_container(engine, container_id, may_be_running=False)
        except (*connection.ERRORS, tarfile.TarError) as error:
            problem = f"the container engine failed ({connection.explain(error)})"
            raise exporting.ExportError(problem) from None


def _batches(fixtures: Sequence[Fixture], fs_group: int | None) -> Iterator[dict[str, Entry]]:
    """Read the files, and yield them in groups that fit in memory. Raises Unresolved."""
    batch: dict[str, Entry] = {}
    size = 0
    for fixture in fixtures:
        try:
            entry = _entry(fixture, fs_group)
        except OSError as error:
            problem = f"--workspace: {fixture.path} cannot be read ({error.strerror})"
            raise kubelet.Unresolved(problem) from None
        batch[fixture.name] = entry
        size += len(entry.content or b"")
        if size >= _BATCH_BYTES:
            yield batch
            batch = {}
            size = 0
    if batch:
        yield batch


def _entry(fixture: Fixture, fs_group: int | None) -> Entry:
    """Return an entry that every user can read. As in Kubernetes, an fsGroup can also write it."""
    if stat.S_ISLNK(fixture.mode):
        return Entry(0o777, link_target=str(fixture.path.readlink()))
    if stat.S_ISDIR(fixture.mode):
        return Entry(0o755) if fs_group is None else Entry(0o2775, fs_group)
    mode = 0o755 if fixture.mode & stat.S_IXUSR else 0o644
    if fs_group is not None:
        mode |= stat.S_IWGRP
    return Entry(mode, fs_group or 0, fixture.path.read_bytes())
