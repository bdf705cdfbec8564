"""A private Podman installation that assembles every image from Debian and conda-forge packages."""

import hashlib
import os
import shlex
import tempfile
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from string import Template
from typing import Any, Final

from tools.cluster import network, packages, settings
from tools.cluster.commands import CommandError, progress, run
from tools.cluster.engine import MANIFESTS, Engine, mount
from tools.cluster.kubectl import Kubectl

_HOME: Final = settings.CACHE / "podman"
_SHARED: Final = settings.STATE / "shared"
_NODE_FILES: Final = Path(__file__).with_name("node")
_VERSION: Final = packages.KUBERNETES_VERSION
DEBIAN_RELEASE: Final = "trixie"
_PYTHON_SCRIPT: Final = Path(__file__).with_name("python-base.sh")
_PYTHON_DEBIAN_PACKAGES: Final = (
    "apt,ca-certificates,netbase,tzdata,libffi8,libreadline8t64,libsqlite3-0,libssl3t64,libstdc++6"
)
_SLIM: Final = tuple(
    f"--dpkgopt=path-exclude=/usr/share/{name}/*" for name in ("doc", "info", "locale")
)
"""Omits files that python:slim also lacks."""
_NODE_DEBIAN_PACKAGES: Final = "containerd,runc,containernetworking-plugins,iptables,nftables,iproute2,conntrack,mount,etcd-server,tini,tzdata"
_NODE_CONDA_PACKAGES: Final = (
    *(f"kubernetes-{part}={_VERSION}" for part in ("server", "node", "client")),
    "coredns=1.8.4",
)
_CONTROL_PLANE_TAGS: Final = (
    *(
        f"localhost/kube-{name}:v{_VERSION}"
        for name in ("apiserver", "controller-manager", "scheduler", "proxy")
    ),
    "localhost/etcd:3.5.16-0",
    "localhost/coredns:v1.8.4",
)
"""The image names that kubeadm expects. They all refer to one image."""
_PAUSE_TAG: Final = "localhost/pause:1"


class OfflineEngine(Engine):
    """Runs kind in its own network namespace, without an image registry."""

    def __init__(self) -> None:
        if os.geteuid() != 0:
            raise CommandError(
                "the offline engine requires root; set CLUSTER_ENGINE to docker or podman"
            )
        super().__init__("podman")
        sources = [path.read_text() for path in sorted(_NODE_FILES.iterdir())]
        version = _digest(*sources, DEBIAN_RELEASE, _NODE_DEBIAN_PACKAGES, *_NODE_CONDA_PACKAGES)
        self._node_image = f"localhost/anvilmq-node:{version}"
        self._system_images = _HOME / f"system-images-{version}.tar"

    def environment(self) -> dict[str, str]:
        # kind would copy proxy variables into the node, which cannot reach a proxy.
        inherited = super().environment()
        return {
            name: inherited[name] for name in ("PATH", "KUBECONFIG", "KIND_EXPERIMENTAL_PROVIDER")
        } | {
            "HOME": str(_HOME),
            "CONTAINERS_CONF": str(_HOME / "containers.conf"),
            "CONTAINERS_STORAGE_CONF": str(_HOME / "storage.conf"),
        }

    def network(self) -> AbstractContextManager[None]:
        network.create()
        return network.entered()

    def install(self) -> None:
        packages.install_podman()
        (_HOME / "networks").mkdir(parents=True, exist_ok=True)
        for name in ("containers.conf", "storage.conf"):
            (_HOME / name).write_text(
                Template((MANIFESTS / name).read_text()).substitute(home=_HOME)
            )

    def base_image(self, python_version: str = settings.PYTHON_VERSION) -> str:
        return self._imported_image(
            python_base_name(python_version), partial(assemble_python_base, python_version)
        )

    def build_flags(self) -> list[str]:
        # Builds download packages, so they use the host's network, name servers and root
        # certificates.
        shared = ("/etc/resolv.conf", "/etc/hosts", "/etc/ssl/certs/ca-certificates.crt")
        return [
            "--isolation=chroot",
            *(f"--volume={path}:{path}:ro" for path in shared),
            *super().build_flags(),
        ]

    def build(self, *args: str | Path, base: str = "") -> None:
        super().build("--pull=never", *args, base=base)

    def cluster_config(self) -> dict[str, Any]:
        config = super().cluster_config()
        config["networking"] = {"disableDefaultCNI": True, "kubeProxyMode": "nftables"}
        config["kubeadmConfigPatches"] += (
            (MANIFESTS / "offline-kubeadm.yaml").read_text().split("---\n")
        )
        for node in config["nodes"]:
            node["image"] = self._node_image
            node["extraMounts"] += [
                mount(self._system_images, "/kind/images.tar"),
                mount(_SHARED, "/kind/shared"),
            ]
        return config

    def create_cluster(self) -> None:
        if not self._system_images.exists():
            self._build_node_image()
        Path("/lib/modules").mkdir(exist_ok=True)  # kind always mounts this directory.
        _SHARED.mkdir()
        with self.network():
            # The network that kind would create requires IPv6.
            if "kind" not in self("network", "ls", "--format={{.Name}}").split():
                self("network", "create", "--disable-dns", "--subnet=10.89.0.0/24", "kind")
            super().create_cluster()
            system = Kubectl("kube-system")
            system.patch(
                "configmap/coredns", {"data": {"Corefile": (MANIFESTS / "Corefile").read_text()}}
            )
            system("delete", "pods", "--selector=k8s-app=kube-dns", "--wait=false")

    def host_address(self) -> str:
        # The nodes do not masquerade traffic from pods, so replies need the same routes as in
        # entrypoint.sh.
        routes = "".join(f"route replace 10.244.{n}.0/24 via 10.89.0.{n}\n" for n in range(2, 255))
        with self.network():
            run("ip", "-batch", "-", stdin=routes)
        return super().host_address()

    def delete_cluster(self) -> None:
        super().delete_cluster()
        network.delete()

    def _build_node_image(self) -> None:
        prefix = settings.CACHE / "node-programs"
        packages.install_from_conda(prefix, *_NODE_CONDA_PACKAGES)
        targets = {
            "node": [self._node_image],
            "control-plane": _CONTROL_PLANE_TAGS,
            "pause": [_PAUSE_TAG],
        }
        base = self._imported_image(
            f"debian:{DEBIAN_RELEASE}-{_digest(_NODE_DEBIAN_PACKAGES)}",
            partial(_assemble_debian, _NODE_DEBIAN_PACKAGES),
        )
        for target, tags in targets.items():
            progress(f"Building the {target} image")
            flags = [
                f"--target={target}",
                f"--build-context=programs={prefix / 'bin'}",
                "--layers=false",
            ]
            self.build(*flags, *(f"--tag={tag}" for tag in tags), _NODE_FILES, base=base)
        with tempfile.TemporaryDirectory(dir=_HOME) as directory:
            archive = Path(directory, "images.tar")
            self.save(archive, *_CONTROL_PLANE_TAGS, _PAUSE_TAG)
            archive.replace(self._system_images)
        progress("Starting the node")

    def _imported_image(self, name: str, assemble: Callable[[Path], None]) -> str:
        image = f"localhost/{name}"
        if not self("images", "--quiet", image).strip():
            progress(f"Assembling the base image {name}")
            with tempfile.TemporaryDirectory(dir=_HOME) as directory:
                archive = Path(directory, "base.tar")
                assemble(archive)
                self("import", archive, image)
        return image


def python_base_name(python_version: str) -> str:
    """Return an image name for the stand-in for python:slim, which changes with its recipe."""
    recipe = _digest(DEBIAN_RELEASE, _PYTHON_DEBIAN_PACKAGES, *_SLIM, _PYTHON_SCRIPT.read_text())
    return f"anvilmq-python:{python_version}-{recipe}"


def assemble_python_base(python_version: str, archive: Path) -> None:
    """Write a stand-in for python:slim to a tar archive: Debian with conda-forge's Python."""
    prefix = settings.CACHE / f"python-{python_version}"
    packages.install_from_conda(prefix, f"python={python_version}")
    script = shlex.join(["sh", str(_PYTHON_SCRIPT), str(prefix)])
    _assemble_debian(_PYTHON_DEBIAN_PACKAGES, archive, *_SLIM, f'--customize-hook={script} "$1"')


def _assemble_debian(include: str, archive: Path, *flags: str) -> None:
    """Write a minimal Debian file system, with these comma-separated packages, to a tar archive."""
    run(
        "mmdebstrap", "--variant=essential", f"--include={include}", *flags, DEBIAN_RELEASE, archive
    )


def _digest(*parts: str) -> str:
    return hashlib.sha256("\0".join(parts).encode()).hexdigest()[:12]
