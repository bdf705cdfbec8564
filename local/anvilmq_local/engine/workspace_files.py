"""Copies files into the workspace of a whole run, and out of it."""

import asyncio
import contextlib
import stat
import tarfile
from collections.abc import AsyncIterator, Iterator, Sequence
from itertools import batched
from pathlib import Path
from typing import Final

from anvilmq_local import exporting, fixtures, kubelet
from anvilmq_local.engine import connection, ownership
from anvilmq_local.engine.archives import ArchiveMember, Files
from anvilmq_local.engine.connection import Engine
from anvilmq_local.engine.images import Image
from anvilmq_local.engine.ownership import Owner
from anvilmq_local.engine.volumes import WORKSPACE_FILES, WORKSPACE_MOUNT
from anvilmq_local.file_history import FileHistory
from anvilmq_local.fixtures import Fixture

_DIRECTORY: Final = f"{WORKSPACE_MOUNT}/{WORKSPACE_FILES}"
_BATCH_BYTES: Final = 32 << 20
_NAMES_PER_COMMAND: Final = 200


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

    async def remove(self, files: Sequence[str], directories: Sequence[str]) -> bool:
        """Remove files, and then the directories that are empty. Return whether the files are gone.

        The engine cannot delete a file, so this needs `rm` in the image.
        """
        try:
            if not await self._run_on("rm", "-f", names=files):
                return False
            await self._run_on("rmdir", names=sorted(directories, reverse=True))
        except connection.ERRORS:
            return False
        return True

    async def _run_on(self, *command: str, names: Sequence[str]) -> bool:
        """Run a command on paths in the workspace, and return whether it succeeded for all."""
        engine = self._engine
        has_succeeded = True
        for batch in batched(names, _NAMES_PER_COMMAND, strict=False):
            paths = [f"{_DIRECTORY}/{name}" for name in batch]
            async with self._container([*command, *paths], may_run=True) as container_id:
                await engine.call(engine.api.start, container_id)
                outcome = await engine.call(engine.api.wait, container_id)
            if outcome["StatusCode"]:
                has_succeeded = False
        return has_succeeded

    async def export(
        self, directory: Path, history: FileHistory, on_conflict: exporting.OnConflict
    ) -> exporting.Export:
        """Copy the workspace, which a pod must have mounted, to a directory. Raises ExportError."""
        engine = self._engine

        def extract(container_id: str) -> exporting.Export:
            with Files(engine, container_id).download(_DIRECTORY) as archive:
                return exporting.extract(archive, directory, history, on_conflict)

        try:
            async with self._container(["never-started"], may_run=False) as container_id:
                return await engine.call_long_running(lambda: extract(container_id))
        except (*connection.ERRORS, tarfile.TarError) as error:
            problem = f"the container engine failed ({connection.explain(error)})"
            raise exporting.ExportError(problem) from None

    @contextlib.asynccontextmanager
    async def _container(self, command: list[str], *, may_run: bool) -> AsyncIterator[str]:
        """Yield the ID of a new container that mounts the workspace, and remove it afterwards."""
        assert self.image is not None
        engine = self._engine
        config = {
            "Image": self.image.name,
            "Entrypoint": command,
            "User": "0",
            "Labels": self._owner.labels,
            "HostConfig": {"Binds": [f"{self.volume}:{WORKSPACE_MOUNT}"], "NetworkMode": "none"},
        }
        create = engine.api.create_container_from_config
        container_id = (await engine.call(create, config, None, self.image.platform))["Id"]
        try:
            yield container_id
        finally:
            await ownership.remove_container(engine, container_id, may_be_running=may_run)


def _batches(
    pending: Sequence[Fixture], fs_group: int | None
) -> Iterator[dict[str, ArchiveMember]]:
    """Read the files, and yield them in groups that fit in memory. Raises Unresolved."""
    batch: dict[str, ArchiveMember] = {}
    size = 0
    for fixture in pending:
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


def _entry(fixture: Fixture, fs_group: int | None) -> ArchiveMember:
    """Return an entry that every user can read. As in Kubernetes, an fsGroup can also write it."""
    if stat.S_ISLNK(fixture.mode):
        return ArchiveMember(0o777, link_target=str(fixture.path.readlink()))
    if stat.S_ISDIR(fixture.mode):
        return ArchiveMember(0o755) if fs_group is None else ArchiveMember(0o2775, fs_group)
    mode = stat.S_IMODE(fixtures.copied_mode(fixture.mode))
    if fs_group is not None:
        mode |= stat.S_IWGRP
    return ArchiveMember(mode, fs_group or 0, fixture.path.read_bytes())
