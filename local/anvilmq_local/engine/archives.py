"""Reads and writes the files of volumes through a container that is never started."""

import io
import stat
import tarfile
import time
from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath
from typing import Any, Final, NamedTuple

import docker

from anvilmq_local.engine.connection import Engine

_UPLOAD_TRIES: Final = 3
_READ_BYTES: Final = 1 << 20
_GO_DIRECTORY: Final = 1 << 31
_GO_SYMLINK: Final = 1 << 27
"""The API reports a file's type in the bits of Go's FileMode."""


class ArchiveMember(NamedTuple):
    """A file or a symbolic link to upload, or else a directory. Its owner is root."""

    mode: int
    group: int = 0
    content: bytes | None = None
    link_target: str | None = None


def _pack(entries: Mapping[str, ArchiveMember]) -> bytes:
    """Return a tar archive of files and directories, which are given by their paths."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as writer:
        for path, entry in entries.items():
            is_directory = entry.content is None
            content = entry.content or b""
            member = tarfile.TarInfo(path)
            member.type = tarfile.DIRTYPE if is_directory else tarfile.REGTYPE
            if entry.link_target is not None:
                member.type = tarfile.SYMTYPE
                member.linkname = entry.link_target
            member.mode = entry.mode
            member.gid = entry.group
            member.size = len(content)
            member.mtime = int(time.time())  # noqa: TID251 - files always have the real time
            writer.addfile(member, io.BytesIO(content))
    # `tarfile` adds padding after the end marker. Podman stops reading at the marker, and can
    # report a broken pipe if more follows, so leave the padding out.
    length_without_padding = writer.offset
    return archive.getvalue()[:length_without_padding]


class Files:
    """The file system of one container, including its volumes."""

    def __init__(self, engine: Engine, container_id: str) -> None:
        self._engine = engine
        self._id = container_id

    async def upload(self, directory: str, entries: Mapping[str, ArchiveMember]) -> None:
        """Create or replace entries below a directory. A parent must be listed before its
        children.
        """
        archive = _pack(entries)
        # Podman can report a broken pipe even for an archive without padding, so retry that error.
        for try_number in range(1, _UPLOAD_TRIES + 1):
            try:
                await self._engine.call(self._engine.api.put_archive, self._id, directory, archive)
            except docker.errors.APIError as error:
                is_last_try = try_number == _UPLOAD_TRIES
                if is_last_try or "broken pipe" not in str(error):
                    raise
            else:
                return

    async def file_type(self, path: str) -> int | None:
        """Return S_IFDIR, S_IFLNK or S_IFREG for a path without following a link, or None if
        nothing is there.
        """
        if self._engine.is_podman:
            # Podman's stat call follows links in a volume, so a link shows only in an archive of
            # its parent directory.
            return await self._engine.call_long_running(
                lambda: self._find_in_parent(PurePosixPath(path))
            )
        try:
            details = await self._engine.call(self._stat, path)
        except docker.errors.NotFound:
            return None
        if details["mode"] & _GO_SYMLINK:
            return stat.S_IFLNK
        return stat.S_IFDIR if details["mode"] & _GO_DIRECTORY else stat.S_IFREG

    def _find_in_parent(self, path: PurePosixPath) -> int | None:
        """Download a path's parent directory, and return the path's file type in it, or None if it
        is absent.
        """
        with self.download(str(path.parent)) as reader:
            for member in reader:
                # Each member's name starts with that of the parent directory.
                if PurePosixPath(member.name).parts[1:] != (path.name,):
                    continue
                if member.issym():
                    return stat.S_IFLNK
                return stat.S_IFDIR if member.isdir() else stat.S_IFREG
        return None

    def _stat(self, path: str) -> dict[str, Any]:
        """Return the engine's metadata for a path in the container. Raises NotFound."""
        # The docker package only offers a download, which would read the whole directory.
        api = self._engine.api
        url = f"{api.base_url}/v{api.api_version}/containers/{self._id}/archive"
        response = api.head(url, params={"path": path}, timeout=api.timeout)
        if response.status_code == 404:
            raise docker.errors.NotFound(path)
        response.raise_for_status()
        details: dict[str, Any] = docker.utils.decode_json_header(
            response.headers["X-Docker-Container-Path-Stat"]
        )
        return details

    async def read_end(self, path: str, size: int) -> bytes:
        """Return up to `size` bytes from the end of a file."""
        return await self._engine.call(self._read_end, path, size)

    def _read_end(self, path: str, size: int) -> bytes:
        """Stream a file from the container, and keep only its last `size` bytes. This blocks."""
        end = b""
        with self.download(path) as reader:
            for member in reader:
                file = reader.extractfile(member)
                if file is None:
                    continue
                chunk = file.read(_READ_BYTES)
                while chunk:
                    end = (end + chunk)[-size:]
                    chunk = file.read(_READ_BYTES)
        return end

    def download(self, path: str) -> tarfile.TarFile:
        """Open a file or a directory of the container as a tar stream, which can be read only once
        and in order.
        """
        chunks, _ = self._engine.api.get_archive(self._id, path)
        return tarfile.open(fileobj=io.BufferedReader(_ChunkReader(chunks)), mode="r|")


class _ChunkReader(io.RawIOBase):
    """Presents an iterator of byte chunks as a readable file."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if not self._rest:
            self._rest = memoryview(next(self._chunks, b""))
        size = min(len(buffer), len(self._rest))
        buffer[:size] = self._rest[:size]
        self._rest = self._rest[size:]
        return size
