"""Runs the cluster with Docker or Podman on a machine that can reach an image registry."""

import re
import tempfile
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from typing import Any, Final

import yaml

from tools.cluster import settings
from tools.cluster.commands import CommandError, run, run_with_steps

MANIFESTS: Final = Path(__file__).with_name("manifests")
_BUILD_STEP: Final = re.compile(r"(?:\[\d+/\d+\] STEP |STEP |Step |#\d+ \[).*?((?:FROM|RUN) .*)")
"""A slow instruction in the output of Podman, Docker's legacy builder or BuildKit."""
_KIND_STEP: Final = re.compile(r" • ([ -~]+[A-Za-z)])")
_NODE_VOLUMES: Final = "/var/e2e-volumes"
"""The directory in which manifests/provisioner.yaml creates volumes."""


def mount(host_path: Path, node_path: str) -> dict[str, str]:
    return {"hostPath": str(host_path), "containerPath": node_path}


class Engine:
    """Builds images and runs kind with its stock node image."""

    def __init__(self, program: str) -> None:
        self.program = program

    def __call__(self, *args: str | Path) -> str:
        """Run a docker or podman command."""
        return run(self.program, *args, env=self.environment())

    def kind(self, *args: str | Path) -> str:
        """Run a kind command on the test cluster."""
        with self.network():
            return run("kind", *args, f"--name={settings.CLUSTER_NAME}", env=self.environment())

    def environment(self) -> dict[str, str]:
        return settings.environment() | {"KIND_EXPERIMENTAL_PROVIDER": self.program}

    def network(self) -> AbstractContextManager[None]:
        """Return a context in which the API server is reachable."""
        return nullcontext()

    def install(self) -> None:
        """Install the container engine where possible, and check that it works."""
        self("info")

    def base_image(self, python_version: str = settings.PYTHON_VERSION) -> str:
        """Return the Python image that the project's images are built on."""
        return f"docker.io/library/python:{python_version}-slim"

    def build_flags(self) -> list[str]:
        """Return the flags that every build needs with this engine."""
        return settings.build_flags()

    def build(self, *args: str | Path, base: str = "") -> None:
        """Build a Dockerfile that takes its base image from the BASE argument."""
        flags = (*self.build_flags(), f"--build-arg=BASE={base or self.base_image()}")
        run_with_steps(
            self.program, "build", *flags, *args, steps=_BUILD_STEP, env=self.environment()
        )

    def save(self, archive: Path, *tags: str) -> None:
        """Write images to one uncompressed archive, in which they share their common layers."""
        flags = ["--multi-image-archive"] if self.program == "podman" else []
        self("save", *flags, "--output", archive, *tags)

    def load_into_node(self, *tags: str) -> None:
        with tempfile.TemporaryDirectory(dir=settings.STATE) as directory:
            archive = Path(directory, "images.tar")
            self.save(archive, *tags)
            self.kind("load", "image-archive", archive)

    def cluster_config(self) -> dict[str, Any]:
        config: dict[str, Any] = yaml.safe_load((MANIFESTS / "kind.yaml").read_text())
        (control_plane,) = config["nodes"]
        # A directory that every node mounts simulates network storage.
        volumes = [(settings.VOLUMES, _NODE_VOLUMES)] if settings.workers() else []
        config["nodes"] += [control_plane | {"role": "worker"} for _ in range(settings.workers())]
        for node in config["nodes"]:
            node["extraMounts"] = [mount(*paths) for paths in volumes]
        control_plane["extraMounts"].append(mount(settings.AUDIT_LOG.parent, "/audit"))
        return config

    def create_cluster(self) -> None:
        command = (
            "kind",
            "create",
            "cluster",
            "--config=-",
            "--retain",
            f"--name={settings.CLUSTER_NAME}",
        )
        config = yaml.safe_dump(self.cluster_config())
        with self.network():
            run_with_steps(*command, steps=_KIND_STEP, stdin=config, env=self.environment())

    def delete_cluster(self) -> None:
        if settings.VOLUMES.exists():
            # The files belong to the pods' users, so only a node is sure to have permission to
            # delete them.
            with suppress(CommandError):
                self(
                    "exec",
                    settings.CONTROL_PLANE,
                    "find",
                    _NODE_VOLUMES,
                    "-mindepth",
                    "1",
                    "-delete",
                )
        self.kind("delete", "cluster")

    def host_address(self) -> str:
        """Return an address of this machine that pods can reach. This needs a rootful engine on
        Linux.
        """
        return self(
            "inspect", "--format={{.NetworkSettings.Networks.kind.Gateway}}", settings.CONTROL_PLANE
        ).strip()
