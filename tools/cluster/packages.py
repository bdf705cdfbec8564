"""Install the programs that the cluster needs from conda-forge and Debian."""

import shutil
from pathlib import Path
from typing import Final

from tools.cluster import settings
from tools.cluster.commands import CommandError, exclusive, progress, run

KUBERNETES_VERSION: Final = "1.34.3"
_CLIENTS: Final = (
    "kubernetes-kind=0.30.0",
    f"kubernetes-client={KUBERNETES_VERSION}",
    f"kubernetes-helm={settings.HELM_VERSION}",
)
_DEBIAN_PACKAGES: Final = {
    "containernetworking-plugins": "/usr/lib/cni/bridge",
    "iproute2": "ip",
    "iptables": "iptables",
    "mmdebstrap": "mmdebstrap",
    "podman": "podman",
    "runc": "runc",
}
"""Maps each package to a program that it provides."""


def install_clients() -> None:
    """Install kind, kubectl and Helm. If a conda client cannot, use the ones on the PATH."""
    if not conda():
        require_clients()
        return
    try:
        install_from_conda(settings.PROGRAMS, *_CLIENTS)
    except CommandError as error:
        # conda-forge does not build this version of kubectl for Linux on Arm or for Intel Macs.
        if missing := _missing_clients():
            raise CommandError(
                f"{error}\nTo continue without conda-forge, install {missing}"
            ) from error
        progress(
            "Using kind, kubectl and Helm from the PATH, because they could not be installed from conda-forge"
        )


def require_clients() -> None:
    """Raise CommandError unless kind, kubectl and Helm are on the PATH or can be installed."""
    if (missing := _missing_clients()) and not conda():
        raise CommandError(
            f"install {missing}, or install micromamba to download them automatically"
        )


def _missing_clients() -> str:
    return ", ".join(name for name in ("kind", "kubectl", "helm") if not shutil.which(name))


def install_from_conda(prefix: Path, *packages: str) -> None:
    """Create a conda environment with these packages unless it is up to date."""
    stamp = prefix / "packages.txt"
    wanted = " ".join(packages)
    with exclusive(prefix.with_name(f"{prefix.name}.lock"), str(prefix)):
        if stamp.exists() and stamp.read_text() == wanted:
            return
        progress(f"Installing {wanted}")
        shutil.rmtree(prefix, ignore_errors=True)
        channel = ("--override-channels", "--channel=conda-forge")
        # With --quiet, micromamba would also hide its errors.
        run(conda() or "micromamba", "create", "--yes", "--prefix", prefix, *channel, *packages)
        stamp.write_text(wanted)


def install_podman() -> None:
    """Install Podman and the other Debian packages that the offline container engine needs."""
    if missing := [
        package for package, program in _DEBIAN_PACKAGES.items() if not shutil.which(program)
    ]:
        install_from_debian(*missing)


def install_from_debian(*packages: str) -> None:
    """Install Debian packages system-wide. This requires root."""
    progress(f"Installing {' '.join(packages)}")
    run("apt-get", "update")
    install = (
        "apt-get",
        "install",
        "-o",
        "DPkg::Lock::Timeout=600",
        "-y",
        "--no-install-recommends",
    )
    run("env", "DEBIAN_FRONTEND=noninteractive", *install, *packages)


def conda() -> str | None:
    """Return the path of a conda client, if there is one."""
    return shutil.which("micromamba") or shutil.which("mamba") or shutil.which("conda")
