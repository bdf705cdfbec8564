"""Provide a real Docker engine for the image tests: the user's own, or a private one from Debian's
packages.

The private engine runs in a network namespace without an external route. Its `python:3.14-slim` is
assembled from Debian and conda-forge packages, and its builds take the locked wheels from a server
on the engine's bridge. They skip the libSQL library, which needs crates.io.
"""

import hashlib
import json
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tools.cluster import network, offline, packages, prerequisites, services, settings, unstable
from tools.cluster.commands import CommandError, exclusive, progress, reporting_activity, run
from tools.cluster.engine import Engine

_HOME: Final = settings.CACHE / "docker"
_NAMESPACE: Final = "anvilmq-docker"
_PACKAGES: Final = "docker.io,docker-cli,docker-buildx,docker-registry"
_PROGRAMS: Final = (
    *("sbin/dockerd", "sbin/docker-proxy", "bin/docker", "bin/docker-init", "bin/docker-registry"),
    *("bin/containerd", "bin/containerd-shim-runc-v2"),
)
"""Programs that also run on Debian 12. The packaged runc does not, so the host provides that."""
_BRIDGE: Final = "172.17.0.1"
_WHEELS_PORT: Final = 8000
_BASE: Final = offline.python_base_name(settings.PYTHON_VERSION)
_BASE_ARCHIVE: Final = _HOME / f"{_BASE.replace(':', '-')}.tar"
_BASE_DOCKERFILE: Final = f"""
FROM {_BASE}
RUN mkdir /etc/uv \\
 && printf '[global]\\nno-index = true\\nfind-links = %s\\ntrusted-host = {_BRIDGE}\\n' "$WHEELS" > /etc/pip.conf \\
 && printf 'no-index = true\\nfind-links = ["%s"]\\n' "$WHEELS" > /etc/uv/uv.toml
""".replace("$WHEELS", f"http://{_BRIDGE}:{_WHEELS_PORT}/")


@contextmanager
def engine(*, newest: bool = False) -> Iterator[dict[str, str]]:
    """Yield the environment for programs that use the engine. They must be started from this
    thread.

    Args:
        newest: Run Debian unstable's engine with the containerd image store, even if the user has
            an engine.
    """
    if not newest and _has_own_engine():
        if prerequisites.engine_program("docker") != "docker":
            raise CommandError(
                "the docker command runs Podman; to test with Podman, run `make e2e-images`"
            )
        progress(
            f"Using your Docker engine, version {services.version('docker', settings.environment())}"
        )
        yield settings.environment() | {"CLUSTER_ENGINE": "docker"}
        return
    if os.geteuid() != 0 or not shutil.which("apt-get"):
        raise CommandError(
            "no Docker engine was found; start one, or run this as root on Debian to use a private one"
        )
    with exclusive(_HOME / "lock", "the private Docker engine"):
        with reporting_activity():
            # The tests would otherwise try this where there is no network.
            packages.install_clients()
            _unpack()
            wheels = _download_wheels()
            if newest:
                unstable.unpack()
        with _private_engine(wheels, newest=newest) as environment:
            yield environment


def _has_own_engine() -> bool:
    # Docker Desktop and Colima select their socket with a context.
    return settings.has_docker() or bool(
        shutil.which("docker") and run("docker", "context", "show") != "default\n"
    )


def _unpack() -> None:
    if missing := [
        name for name in ("mmdebstrap", "runc", "iptables", "ip") if not shutil.which(name)
    ]:
        packages.install_from_debian(*("iproute2" if name == "ip" else name for name in missing))
    stamp, root = _HOME / "unpacked", _HOME / "root"
    if stamp.exists() and stamp.read_text() == _BASE:
        return
    progress("Unpacking Docker and assembling a base image (about 2 minutes)")
    for directory in (root, _HOME / "bin"):
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
    run("mmdebstrap", "--variant=extract", f"--include={_PACKAGES}", offline.DEBIAN_RELEASE, root)
    for program in _PROGRAMS:
        (_HOME / "bin" / Path(program).name).symlink_to(root / "usr" / program)
    offline.assemble_python_base(settings.PYTHON_VERSION, _BASE_ARCHIVE)
    stamp.write_text(_BASE)


def _download_wheels() -> Path:
    """Download the wheels that the images and the example worker need, unless the lock files are
    unchanged.
    """
    locks = [
        settings.ROOT / name for name in ("requirements.lock", "images/build-requirements.lock")
    ]
    wheels = (
        _HOME / f"wheels-{hashlib.sha256(b''.join(map(Path.read_bytes, locks))).hexdigest()[:12]}"
    )
    if not wheels.exists():
        progress("Downloading the locked wheels")
        uv = Path(sys.executable).with_name("uv")
        sources = ("pyproject.toml", "examples/worker/requirements.txt", locks[1], "-")
        flags = (
            "--all-extras",
            f"--constraints={locks[0]}",
            f"--python-version={settings.PYTHON_VERSION}",
            "--no-annotate",
        )
        with tempfile.TemporaryDirectory(dir=_HOME) as directory:
            pins = Path(directory, "requirements.txt")
            pins.write_text(run(uv, "pip", "compile", *sources, *flags, stdin="hatchling"))
            download = (
                "download",
                "--no-deps",
                "--only-binary=:all:",
                f"--python-version={settings.PYTHON_VERSION}",
                "--requirement",
                pins,
            )
            run(
                uv,
                "tool",
                "run",
                f"--python={sys.executable}",
                "pip",
                *download,
                "--dest",
                f"{directory}/wheels",
            )
            Path(directory, "wheels").rename(wheels)
    return wheels


@contextmanager
def _private_engine(wheels: Path, *, newest: bool) -> Iterator[dict[str, str]]:
    with (
        tempfile.TemporaryDirectory(prefix="anvilmq-docker-", dir="/run") as name,
        network.temporary(_NAMESPACE),
    ):
        directory = Path(name)
        environment = _configure(directory, newest=newest)
        command: list[str | Path] = ["dockerd", "--config-file", directory / "daemon.json"]
        if newest:
            command = unstable.command(*command, shared=directory)
        progress("Starting a private Docker engine")
        log = _HOME / "dockerd.log"
        with services.running(*command, log=log, env=environment) as daemon:
            progress(
                f"Using Docker {services.wait_for_version('docker', daemon, log, environment)}"
            )
            server = (
                "-m",
                "http.server",
                f"--bind={_BRIDGE}",
                f"--directory={wheels}",
                str(_WHEELS_PORT),
            )
            with services.running(
                sys.executable, *server, log=_HOME / "wheels.log", env=environment
            ):
                if not run("docker", "images", "--quiet", _BASE, env=environment):
                    run("docker", "import", _BASE_ARCHIVE, _BASE, env=environment)
                base = Engine("docker").base_image()
                run(
                    "docker", "build", f"--tag={base}", "-", stdin=_BASE_DOCKERFILE, env=environment
                )
                yield environment


def _configure(directory: Path, *, newest: bool) -> dict[str, str]:
    """Write the settings of the engine and its client, and return the environment that selects
    them.
    """
    address = f"unix://{directory}/docker.sock"
    daemon: dict[str, object] = {
        "hosts": [address],
        "exec-root": str(directory / "exec"),
        "pidfile": str(directory / "docker.pid"),
        "containerd-namespace": _NAMESPACE,
        "bip": f"{_BRIDGE}/24",
        "iptables": False,
        "ip-masq": False,
        # Docker's higher default requires CAP_SYS_RESOURCE.
        "default-ulimits": {"nofile": {"Name": "nofile", "Soft": 20_000, "Hard": 20_000}},
    }
    if newest:
        daemon["features"] = {"containerd-snapshotter": True}
    else:
        daemon |= {"data-root": str(_HOME / "data"), "storage-driver": "overlay2"}
    (directory / "daemon.json").write_text(json.dumps(daemon))
    client = {"cliPluginsExtraDirs": [str(_HOME / "root/usr/libexec/docker/cli-plugins")]}
    (directory / "config.json").write_text(json.dumps(client))
    inherited = {
        name: value
        for name, value in settings.environment().items()
        if not name.lower().endswith("_proxy") and not name.startswith(("DOCKER_", "BUILDX_"))
    }
    path = f"{_HOME / 'bin'}{os.pathsep}{inherited['PATH']}"
    return inherited | {
        "PATH": path,
        "DOCKER_HOST": address,
        "DOCKER_CONFIG": str(directory),
        "CLUSTER_ENGINE": "docker",
        "CLUSTER_BUILD_FLAGS": "--build-arg=LIBSQL_LIBRARY=",
    }
