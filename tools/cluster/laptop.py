"""Provide a container engine on which `anvilmq try` can run the manual's examples."""

import io
import os
import shutil
import tarfile
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Final

from tools.cluster import lifecycle, network, packages, settings
from tools.cluster.commands import progress, run
from tools.cluster.engine import Engine
from tools.cluster.offline import OfflineEngine

BUSYBOX: Final = "docker.io/library/busybox:1.37"
_PASSWD: Final = b"root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/home:/bin/false\n"
_GROUP: Final = b"root:x:0:\nnobody:x:65534:\n"


@contextmanager
def engine() -> Iterator[dict[str, str]]:
    """Yield the environment for programs that use the cluster's engine. They must be started from
    this thread.
    """
    selected = lifecycle.select_engine()
    selected.install()
    is_private = isinstance(selected, OfflineEngine)
    with network.temporary(f"anvilmq-laptop-{os.getpid()}") if is_private else nullcontext():
        yield environment(selected)


def environment(selected: Engine) -> dict[str, str]:
    """Return an environment in which `anvilmq try` and the engine's own command use this engine."""
    inherited = settings.environment() | {"CLUSTER_ENGINE": selected.program}
    if not isinstance(selected, OfflineEngine):
        return inherited
    private = {
        name: value
        for name, value in selected.environment().items()
        if name.startswith("CONTAINERS_")
    }
    return {
        name: value for name, value in inherited.items() if not name.lower().endswith("_proxy")
    } | private


def provide_busybox(program: str, variables: Mapping[str, str]) -> None:
    """Give an engine the image of the examples. Without a registry, it is assembled from Debian's
    BusyBox.
    """
    if run(
        program,
        "images",
        "--quiet",
        BUSYBOX.removeprefix("docker.io/library/"),
        env=dict(variables),
    ).strip():
        return
    if settings.engine_name() != "offline":
        run(program, "pull", BUSYBOX, env=dict(variables))
        return
    progress("Assembling a BusyBox image")
    with tempfile.TemporaryDirectory() as directory:
        archive = Path(directory, "busybox.tar")
        _write_busybox(archive)
        changes = ('--change=CMD ["sh"]', "--change=ENV PATH=/usr/sbin:/usr/bin:/sbin:/bin")
        run(program, "import", *changes, archive, BUSYBOX, env=dict(variables))


def install_busybox() -> None:
    """Install the program from which the image is assembled. This needs the host's network."""
    if settings.engine_name() == "offline" and not Path("/usr/share/doc/busybox-static").exists():
        packages.install_from_debian("busybox-static")


def _write_busybox(archive: Path) -> None:
    program = shutil.which("busybox")
    assert program is not None
    with tarfile.open(archive, "w") as writer:
        for name, mode in {
            "bin": 0o755,
            "etc": 0o755,
            "home": 0o755,
            "root": 0o700,
            "tmp": 0o1777,
        }.items():
            writer.addfile(_member(name, tarfile.DIRTYPE, mode))
        files = {
            "bin/busybox": Path(program).read_bytes(),
            "etc/passwd": _PASSWD,
            "etc/group": _GROUP,
        }
        for name, content in files.items():
            member = _member(name, tarfile.REGTYPE, 0o755)
            member.size = len(content)
            writer.addfile(member, io.BytesIO(content))
        for applet in sorted(set(run(program, "--list").split()) - {"busybox"}):
            link = _member(f"bin/{applet}", tarfile.SYMTYPE, 0o777)
            link.linkname = "busybox"
            writer.addfile(link)


def _member(name: str, file_type: bytes, mode: int) -> tarfile.TarInfo:
    member = tarfile.TarInfo(name)
    member.type = file_type
    member.mode = mode
    return member
