"""Translates a container of a pod to the configuration that the engine takes."""

from collections.abc import Mapping, Sequence
from pathlib import PurePosixPath
from typing import Any, Final, NamedTuple

from anvilmq.outcomes import HandlerFailed
from anvilmq_local import kubelet
from anvilmq_local.engine.connection import Engine
from anvilmq_local.engine.images import Image
from anvilmq_local.engine.workspaces import Volume
from anvilmq_manifests import pod_checks

_ROOT_UID: Final = "0"
_PODMAN_WRITABLE: Final = ("/tmp", "/var/tmp")  # noqa: S108 - these paths are in the container
"""Podman leaves these directories writable although the root is read-only."""

Fields = Mapping[str, Any]


class Mount(NamedTuple):
    """A path on the engine's machine, and where a container sees it.

    Attributes:
        volume: The engine's volume that contains `source`, if any.
    """

    source: str
    target: str
    is_read_only: bool
    volume: Volume | None = None


class Network(NamedTuple):
    """The network that a container joins.

    Attributes:
        mode: The engine's NetworkMode.
        files: Mounts of /etc/hosts and /etc/resolv.conf, for a mode in which the engine does not
            share them.
    """

    mode: str
    files: Sequence[Mount] = ()


def build(
    pod: Fields,
    container: Fields,
    image: Image,
    variables: Mapping[str, str],
    mounts: Sequence[Mount],
    *,
    network: Network,
    engine: Engine,
) -> dict[str, Any]:
    """Return the body of the request that creates a container. Raises HandlerFailed."""
    pod_security = pod["spec"].get("securityContext", {})
    # The container's settings override the pod's.
    security = pod_security | container.get("securityContext", {})
    host = _privileges(security, pod_security) | _memory_limit(container)
    host["NetworkMode"] = network.mode
    targets = {mount.target.rstrip("/") for mount in mounts}
    # Add any /etc/hosts and /etc/resolv.conf shared from a sidecar, unless the container mounts its
    # own.
    network_files = [file for file in network.files if file.target not in targets]
    host["Mounts"] = [_mount_config(mount, engine) for mount in (*mounts, *network_files)]
    if engine.is_podman and host["ReadonlyRootfs"]:
        # Podman would leave these directories writable, so cover them with read-only mounts.
        host["Tmpfs"] = {path: "ro" for path in _PODMAN_WRITABLE if path not in targets}
    name = pod["metadata"]["name"]
    config = {
        "Image": image.name,
        "Env": [f"{key}={value}" for key, value in {"HOSTNAME": name, **variables}.items()],
        "User": _user(container, security, image),
        "WorkingDir": container.get("workingDir", ""),
        "AttachStdout": True,
        "AttachStderr": True,
        "Healthcheck": {"Test": ["NONE"]},
        "HostConfig": host,
    }
    # A container that joins another's network also gets its host name.
    if not network.mode.startswith("container:"):
        config["Hostname"] = name
    # Omit an empty command or args, because sending an empty list would erase the image's default.
    for field, key in (("command", "Entrypoint"), ("args", "Cmd")):
        if container.get(field):
            config[key] = [kubelet.expand(word, variables) for word in container[field]]
    return config


def _mount_config(mount: Mount, engine: Engine) -> dict[str, Any]:
    """Return the engine's form of a mount.

    A volume is mounted by its name if possible. Desktop engines look for the source of a bind mount
    on the user's machine, where the volume's directory does not exist.
    """
    config = {"Target": mount.target, "ReadOnly": mount.is_read_only}
    if mount.volume is None or not engine.mounts_sub_paths:
        return config | {"Type": "bind", "Source": mount.source}
    sub_path = PurePosixPath(mount.source).relative_to(mount.volume.path)
    # Without NoCopy, Docker fills an empty directory with the image's files at the target.
    options = {"Subpath": str(sub_path), "NoCopy": True}
    return config | {"Type": "volume", "Source": mount.volume.name, "VolumeOptions": options}


def runs_as_root(config: Fields) -> bool:
    """Return whether a container's user is root. An empty user means root."""
    return config["User"].partition(":")[0] in ("", "0", "root")


def needs_writable_root(config: Fields) -> bool:
    """Return whether the directory / must be writable by its owner for this container to use it.

    Podman gives / the mode 0555. Root normally bypasses file permissions, but may lose that power
    if the container drops capabilities. The result is false for other users and for a read-only
    file system, because they could not write to / anyway.
    """
    host = config["HostConfig"]
    return runs_as_root(config) and bool(host["CapDrop"]) and not host["ReadonlyRootfs"]


def _privileges(security: Fields, pod_security: Fields) -> dict[str, Any]:
    """Return the HostConfig fields for a container's merged securityContext and the pod's
    additional groups.
    """
    groups = list(pod_security.get("supplementalGroups", ()))
    if "fsGroup" in pod_security:
        groups.append(pod_security["fsGroup"])
    can_escalate = security.get("allowPrivilegeEscalation", True)
    return {
        "GroupAdd": [str(group) for group in groups],
        "CapDrop": security.get("capabilities", {}).get("drop", []),
        "SecurityOpt": [] if can_escalate else ["no-new-privileges"],
        "ReadonlyRootfs": security.get("readOnlyRootFilesystem", False),
    }


def _memory_limit(container: Fields) -> dict[str, Any]:
    """Return the HostConfig fields that apply a container's memory limit, if it has one."""
    limit = container.get("resources", {}).get("limits", {}).get("memory")
    if limit is None:
        return {}
    # MemorySwap is the sum of memory and swap, so equal values disable swap, as on a Kubernetes
    # node.
    return dict.fromkeys(("Memory", "MemorySwap"), pod_checks.amount(limit))


def _is_non_root_uid(user: str) -> bool:
    """Return whether a user is a number other than 0. A name could be an alias of root."""
    return user.isdecimal() and int(user) != 0


def _user(container: Fields, security: Fields, image: Image) -> str:
    """Return the `user` or `user:group` to run as. runAsUser and runAsGroup override the image's
    own.

    Raises HandlerFailed if runAsNonRoot is set and the user is not a non-zero number. An empty user
    means root.
    """
    image_user, _, _ = image.user.partition(":")
    user = str(security.get("runAsUser", image_user))
    if security.get("runAsNonRoot") and not _is_non_root_uid(user):
        problem = (
            "it would run as root"
            if user in ("", "0")
            else f"its image's user {user!r} is not a number"
        )
        raise HandlerFailed(
            f"container {container['name']} cannot start, because it has runAsNonRoot and {problem}; "
            "set securityContext.runAsUser"
        )
    if "runAsGroup" in security:
        return f"{user or _ROOT_UID}:{security['runAsGroup']}"
    if "runAsUser" in security:
        return user
    return image.user  # Unlike `user`, this includes the image's group, if it has one.
