"""The environment variables that locate a container engine and this user's state."""

import os
from pathlib import Path


def docker_host() -> str:
    """Return the address that DOCKER_HOST selects, or an empty string."""
    return os.environ.get("DOCKER_HOST", "")


def docker_context() -> str:
    """Return the name of the context that DOCKER_CONTEXT selects, or an empty string."""
    return os.environ.get("DOCKER_CONTEXT", "")


def docker_default_platform() -> str:
    """Return the platform that DOCKER_DEFAULT_PLATFORM selects, or an empty string."""
    return os.environ.get("DOCKER_DEFAULT_PLATFORM", "")


def default_sockets() -> list[Path]:
    """Return the paths at which Docker and Podman listen by default, in order of preference."""
    return [Path("/var/run/docker.sock"), _podman_socket()]


def _podman_socket() -> Path:
    """Return the path at which Podman's service listens for this user."""
    if os.geteuid() == 0:
        return Path("/run/podman/podman.sock")
    return Path(
        os.environ.get("XDG_RUNTIME_DIR") or f"/run/user/{os.geteuid()}", "podman/podman.sock"
    )


def state_directory() -> Path:
    """Return the directory that holds one lock file for each running command."""
    return Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state", "anvilmq")
