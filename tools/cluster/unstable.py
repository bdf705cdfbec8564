"""Run the newest Docker and Podman, from Debian unstable, without installing them.

They need a newer C library than the host may have, so they run in their own root directory. It
shares the host's temporary directory, where tests keep the files that they mount.
"""

import shutil
from pathlib import Path
from typing import Final

from tools.cluster import packages, settings
from tools.cluster.commands import exclusive, progress, run

ROOT: Final = settings.CACHE / "unstable"
USER_ID: Final = 1000
"""An ordinary user who has subordinate IDs, as rootless Podman requires."""
_PACKAGES: Final = "base-files,dash,docker.io,iptables,podman,runc,uidmap,util-linux"
_FILES: Final = {
    "etc/passwd": f"root:x:0:0::/root:/bin/sh\nuser:x:{USER_ID}:{USER_ID}::/home/user:/bin/sh\n",
    "etc/group": f"root:x:0:\nuser:x:{USER_ID}:\n",
    "etc/hosts": "127.0.0.1 localhost\n",
    "etc/subuid": "user:100000:65536\n",
    "etc/subgid": "user:100000:65536\n",
}
_ENTER: Final = """
set -e
root=$1 shared=$2
shift 2
mount --bind "$root" "$root"
mount -t tmpfs tmpfs "$root/run"
for directory in /dev /sys /tmp "$shared"; do
    mkdir -p "$root$directory"
    mount --rbind "$directory" "$root$directory"
done
mount -t proc proc "$root/proc"
cd "$root"
pivot_root . boot
exec /usr/bin/setpriv "$@"
"""
"""A container runtime needs a real root mount, so this uses pivot_root instead of chroot."""


def unpack() -> None:
    """Download and unpack the packages, unless that has been done."""
    stamp = ROOT / "packages.txt"
    with exclusive(ROOT.with_suffix(".lock"), "the packages of Debian unstable"):
        if stamp.exists() and stamp.read_text() == _PACKAGES:
            return
        progress("Unpacking Docker and Podman from Debian unstable")
        shutil.rmtree(ROOT, ignore_errors=True)
        extract(_PACKAGES, ROOT)
        for name, content in _FILES.items():
            (ROOT / name).write_text(content)
        stamp.write_text(_PACKAGES)


def extract(include: str, root: Path, *flags: str) -> None:
    """Extract these comma-separated packages and their dependencies into a directory."""
    if not shutil.which("mmdebstrap"):
        packages.install_from_debian("mmdebstrap")
    # mmdebstrap ignores the host's settings, and a mirror that is a snapshot needs this one.
    host_settings = run("apt-config", "dump", "Acquire::Check-Valid-Until").splitlines()
    options = [f"--aptopt={setting}" for setting in host_settings]
    run("mmdebstrap", "--variant=extract", *options, *flags, f"--include={include}", "sid", root)


def command(*arguments: str | Path, shared: Path, user_id: int = 0) -> list[str | Path]:
    """Return a command that runs a program in the root directory. Its child processes end with it.

    Args:
        arguments: The program and its arguments.
        shared: A directory of the host that the program sees at the same path.
        user_id: The user and group to run as.
    """
    namespaces = ("unshare", "--mount", "--pid", "--fork", "--kill-child=TERM")
    identity = (f"--reuid={user_id}", f"--regid={user_id}", "--clear-groups", "--pdeathsig=TERM")
    return [*namespaces, "sh", "-c", _ENTER, "sh", ROOT, shared, *identity, *arguments]
