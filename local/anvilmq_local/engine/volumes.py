"""Prepares the volumes of one pod, and finds the path that each of its mounts binds."""

import os
import stat
from collections.abc import Mapping
from pathlib import Path, PurePosixPath
from typing import Any, Final, NamedTuple

from anvilmq.outcomes import HandlerFailed
from anvilmq_local import kubelet
from anvilmq_local.bundle import Bundle
from anvilmq_local.engine.archives import ArchiveMember, Files
from anvilmq_local.engine.container_config import Mount
from anvilmq_local.engine.workspaces import Volume
from anvilmq_local.pod_output import MAX_MESSAGE_BYTES
from anvilmq_manifests import pod_checks
from anvilmq_manifests.inline import WORKSPACE_VOLUME
from anvilmq_pods.notes import Notes

POD_MOUNT: Final = "/anvilmq-pod"
WORKSPACE_MOUNT: Final = "/anvilmq-workspace"
"""Where the container that is never started mounts the pod's own volume and the workspace."""
WORKSPACE_FILES: Final = "files"
"""The directory in the workspace's volume that the steps see. An upload cannot set the owner of the
volume's root.
"""
_SET_GROUP: Final = 0o2070
_DATA_LINK: Final = "..data"
_DATA_DIRECTORY: Final = "..1970_01_01_00_00_00.0000000000"
"""The kubelet keeps the files of a Secret or a ConfigMap in a timestamped directory."""

Fields = Mapping[str, Any]


class _Directory(NamedTuple):
    """One volume of the pod.

    Attributes:
        source: Its path on the engine's machine.
        api_path: Its path for the engine's file API, or None for a directory that the user supplied
            on this machine.
        new_subdirectory: The mode and the group of a directory that a subPath creates.
        volume: The engine's volume that contains it, if any.
        has_data_link: Whether its files are links into the directory that `..data` points to.
    """

    source: str
    api_path: str | None
    new_subdirectory: ArchiveMember
    is_read_only: bool = False
    volume: Volume | None = None
    has_data_link: bool = False


class PodVolumes:
    """The volumes of one pod that runs in a container engine, such as Docker or Podman.

    Each pod has one Docker or Podman volume of its own. It holds the termination messages, and a
    directory for each of the pod's volumes, except the workspace and those that the user supplies.

    Args:
        files: Reads and writes files through a helper container, which mounts the pod's own volume
            at POD_MOUNT and the run's workspace at WORKSPACE_MOUNT.
        volume: The pod's own volume.
    """

    def __init__(self, pod: Fields, files: Files, volume: Volume, notes: Notes) -> None:
        self._pod = pod
        self._files = files
        self._volume = volume
        self._notes = notes
        self._fs_group: int | None = pod["spec"].get("securityContext", {}).get("fsGroup")
        self._directories: dict[str, _Directory] = {}

    async def prepare(
        self, bundle: Bundle, workspace: Volume | None, host_volumes: Mapping[str, Path]
    ) -> None:
        """Create the pod's volumes, and an empty termination message file for each container.

        `host_volumes` maps the names of volumes to the directories that the user has supplied for
        them. Raises Unresolved.
        """
        # Other users of the container engine's host must not reach the Secrets below `pod`.
        entries = {
            "pod": ArchiveMember(0o700),
            "pod/volumes": ArchiveMember(0o755),
            "pod/messages": ArchiveMember(0o755),
        }
        for _, container in pod_checks.containers(self._pod):
            entries[f"pod/messages/{container['name']}"] = ArchiveMember(0o666, content=b"")
        for volume in self._pod["spec"]["volumes"]:
            name = volume["name"]
            if name == WORKSPACE_VOLUME and workspace is not None:
                await self._add_workspace(workspace)
            elif name in host_volumes:
                is_read_only = volume.get("persistentVolumeClaim", {}).get("readOnly", False)
                self._directories[name] = _Directory(
                    source=str(host_volumes[name]),
                    api_path=None,
                    new_subdirectory=ArchiveMember(0o755),
                    is_read_only=is_read_only,
                )
            else:
                entries |= self._add_own_volume(name, kubelet.files(volume, self._pod, bundle))
        await self._files.upload(POD_MOUNT, entries)

    def _add_own_volume(
        self, name: str, files: Mapping[str, kubelet.File] | None
    ) -> dict[str, ArchiveMember]:
        """Register a directory in the pod's own volume, and return the entries to upload for it.

        `files` holds the read-only contents of a Secret, ConfigMap or downward API volume. None
        means an emptyDir.
        """
        path = f"pod/volumes/{name}"
        top = self._directory_entry(0o777 if files is None else 0o755)
        self._directories[name] = _Directory(
            source=f"{self._volume.path}/{path}",
            api_path=f"{POD_MOUNT}/{path}",
            new_subdirectory=top,
            is_read_only=files is not None,
            volume=self._volume,
            has_data_link=files is not None,
        )
        entries = {path: top}
        if files is not None:
            entries |= self._linked_files(path, files, top)
        return entries

    def _linked_files(
        self, path: str, files: Mapping[str, kubelet.File], directory: ArchiveMember
    ) -> dict[str, ArchiveMember]:
        """Return the entries of a volume in the kubelet's layout, with a link for each top name."""
        data_path = f"{path}/{_DATA_DIRECTORY}"
        entries = {
            data_path: directory,
            f"{path}/{_DATA_LINK}": ArchiveMember(0o777, link_target=_DATA_DIRECTORY),
        }
        for relative, file in files.items():
            file_path = PurePosixPath(relative)
            # Add the directories above the file, outermost first. The slice drops ".".
            for parent in reversed(file_path.parents[:-1]):
                entries[f"{data_path}/{parent}"] = directory
            # As in Kubernetes, an fsGroup makes the file readable by its owner and that group.
            mode = file.mode if self._fs_group is None else file.mode | 0o440
            entries[f"{data_path}/{file_path}"] = ArchiveMember(mode, directory.group, file.content)
            top_name = relative.removeprefix("./").partition("/")[0]
            entries[f"{path}/{top_name}"] = ArchiveMember(
                0o777, link_target=f"{_DATA_LINK}/{top_name}"
            )
        return entries

    async def _add_workspace(self, workspace: Volume) -> None:
        """Register the workspace as a volume of this pod, and set up its top directory.

        As on a new disk in a cluster, only root and the pod's fsGroup can write to that directory.
        """
        top = self._directory_entry(0o755)
        api_path = f"{WORKSPACE_MOUNT}/{WORKSPACE_FILES}"
        source = f"{workspace.path}/{WORKSPACE_FILES}"
        self._directories[WORKSPACE_VOLUME] = _Directory(source, api_path, top, volume=workspace)
        async with workspace.preparing:
            # `groups` has the fsGroup of each earlier pod that used this workspace, with None for a
            # pod that had none.
            other_groups = workspace.groups - {self._fs_group}
            if self._fs_group is not None and other_groups:
                self._notes.warn(
                    f"a cluster would give the workspace's existing files to the group {self._fs_group}, but a local "
                    "run cannot; use the same fsGroup in every step"
                )
            if self._fs_group not in workspace.groups:
                # The upload creates the top directory, or overwrites its group and mode. Skip it if
                # this pod has no fsGroup and the directory exists, to keep an earlier pod's group.
                if self._fs_group is not None or await self._file_type(source, api_path) is None:
                    await self._files.upload(WORKSPACE_MOUNT, {WORKSPACE_FILES: top})
                workspace.groups.add(self._fs_group)

    def _directory_entry(self, mode: int) -> ArchiveMember:
        """Return a directory entry with this mode. With an fsGroup, it is also setgid and writable
        by that group.
        """
        return (
            ArchiveMember(mode)
            if self._fs_group is None
            else ArchiveMember(mode | _SET_GROUP, self._fs_group)
        )

    def sub_path_sources(self, container: Fields) -> set[str]:
        """Return the paths, on the engine's machine, of the changeable volumes that a container
        mounts with a subPath.

        A readOnly mount counts too, because another container may be able to write to the same
        volume.
        """
        sources = set()
        for mount in container["volumeMounts"]:
            directory = self._directories[mount["name"]]
            has_sub_path = bool(mount.get("subPath") or mount.get("subPathExpr"))
            if has_sub_path and not directory.is_read_only:
                sources.add(directory.source)
        return sources

    def writable_sources(self, container: Fields) -> set[str]:
        """Return the paths, on the engine's machine, of the volumes that a container can write
        to.
        """
        sources = set()
        for mount in container["volumeMounts"]:
            directory = self._directories[mount["name"]]
            if not mount.get("readOnly") and not directory.is_read_only:
                sources.add(directory.source)
        return sources

    async def mounts(self, container: Fields, variables: Mapping[str, str]) -> list[Mount]:
        """Return a container's mounts, and create the directory of each subPath. Raises
        HandlerFailed.
        """
        message_path = container.get("terminationMessagePath") or "/dev/termination-log"
        message_source = f"{self._volume.path}/pod/messages/{container['name']}"
        mounts = [Mount(message_source, message_path, is_read_only=False, volume=self._volume)]
        for mount in container["volumeMounts"]:
            directory = self._directories[mount["name"]]
            parts = _sub_path(container, mount, variables)
            if parts and directory.has_data_link:
                parts = _without_data_links(parts)
            await self._prepare_sub_path(directory, parts, container)
            is_read_only = directory.is_read_only or mount.get("readOnly", False)
            target = str(PurePosixPath("/", mount["mountPath"]))
            source = "/".join((directory.source, *parts))
            mounts.append(Mount(source, target, is_read_only, directory.volume))
        return mounts

    async def _prepare_sub_path(
        self, directory: _Directory, parts: tuple[str, ...], container: Fields
    ) -> None:
        """Create the missing directories of a subPath.

        Raises HandlerFailed if a part is a link, a parent is a file, or a part cannot be created in
        a directory that the user supplied. Links are refused because the engine would follow them
        on its own machine, outside the volume.
        """
        for count in range(1, len(parts) + 1):
            relative = "/".join(parts[:count])
            try:
                file_type = await self._create_if_missing(directory, relative)
            except OSError as error:
                if directory.api_path is not None:
                    raise  # The engine manages this volume, and its failed calls are OSErrors too.
                problem = f"{relative!r} cannot be created in {directory.source} ({error.strerror})"
                raise _sub_path_error(container, problem) from None
            if file_type == stat.S_IFLNK:
                problem = f"{relative!r} is a symbolic link"
            elif file_type != stat.S_IFDIR and count < len(parts):
                problem = f"{relative!r} is not a directory"
            else:
                continue
            raise _sub_path_error(container, problem)

    async def _create_if_missing(self, directory: _Directory, relative: str) -> int:
        """Create a directory at a path in a volume if nothing is there, and return the path's file
        type.
        """
        # The user supplied this directory, so it is on this machine.
        if directory.api_path is None:
            path = Path(directory.source, relative)
            if not (path.is_symlink() or path.exists()):  # noqa: ASYNC240 - these calls are brief
                path.mkdir()  # noqa: ASYNC240
            return stat.S_IFMT(path.lstat().st_mode)  # noqa: ASYNC240
        file_type = await self._file_type(
            f"{directory.source}/{relative}", f"{directory.api_path}/{relative}"
        )
        if file_type is not None:
            return file_type
        parent, _, name = f"{directory.api_path}/{relative}".rpartition("/")
        await self._files.upload(parent, {name: directory.new_subdirectory})
        return stat.S_IFDIR

    async def _file_type(self, source: str, api_path: str) -> int | None:
        """Return the type of a file in a volume, such as S_IFDIR, or None if it does not exist.

        `source` is its path on the engine's machine, and `api_path` is its path for the engine's
        API. Reading `source` directly is preferred, because Podman's API would send the whole
        parent directory.
        """
        path = Path(source)
        can_read_directly = os.access(path.parent, os.X_OK)
        if not can_read_directly:
            return await self._files.file_type(api_path)
        try:
            return stat.S_IFMT(path.lstat().st_mode)  # noqa: ASYNC240 - the call is brief
        except FileNotFoundError:
            return None

    async def termination_message(self, container: Fields) -> bytes:
        """Return as much of a container's termination message as the kubelet reads."""
        return await self._files.read_end(
            f"{POD_MOUNT}/pod/messages/{container['name']}", MAX_MESSAGE_BYTES
        )


def _sub_path(container: Fields, mount: Fields, variables: Mapping[str, str]) -> tuple[str, ...]:
    """Return the parts of a mount's subPath or expanded subPathExpr, which are empty if it has
    neither.

    Raises HandlerFailed if a variable has no value, or if the path could leave the volume.
    """
    text = mount.get("subPath", "")
    problem = ""
    if mount.get("subPathExpr"):
        text = kubelet.expand(mount["subPathExpr"], variables)
        for name in kubelet.variable_names(mount["subPathExpr"]):
            if not variables.get(name):
                problem = f"the variable {name} has no value"
    path = PurePosixPath(text)
    if path.is_absolute() or ".." in path.parts:
        problem = f"{text!r} is absolute or contains '..'"
    if problem:
        raise _sub_path_error(container, problem)
    return path.parts


def _without_data_links(parts: tuple[str, ...]) -> tuple[str, ...]:
    """Return the real location of a subPath in a Secret, ConfigMap or downward API volume."""
    if parts[0] == _DATA_LINK:
        parts = parts[1:]
    return (_DATA_DIRECTORY, *parts)


def _sub_path_error(container: Fields, problem: str) -> HandlerFailed:
    return HandlerFailed(
        f"container {container['name']} cannot mount its subPath, because {problem}"
    )
