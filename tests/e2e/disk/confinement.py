"""A real memory limit and a real small volume for a broker. Both need root."""

import os
import subprocess
from contextlib import contextmanager
from pathlib import Path

from tests.support.waiting import wait_until

_CGROUPS = Path("/sys/fs/cgroup")


class MemoryLimit:
    """A memory cgroup of version 1 or 2, like that of a container."""

    def __init__(self, mib):
        self._is_version_2 = (_CGROUPS / "cgroup.controllers").exists()
        parent = _CGROUPS if self._is_version_2 else _CGROUPS / "memory"
        self._directory = parent / f"anvilmq-test-{os.getpid()}"
        self._bytes = mib << 20
        processes = self._directory / "cgroup.procs"
        self.command_prefix = ["sh", "-c", f'echo $$ > {processes} && exec "$@"', "sh"]

    def __enter__(self):
        self._directory.mkdir()
        limit = "memory.max" if self._is_version_2 else "memory.limit_in_bytes"
        (self._directory / limit).write_text(str(self._bytes))
        return self

    def __exit__(self, *_):
        wait_until((self._directory / "cgroup.procs").read_text, "")
        self._directory.rmdir()

    def kills(self):
        """Return how many processes the kernel has killed for exceeding the limit."""
        events = "memory.events" if self._is_version_2 else "memory.oom_control"
        return self._read(events)["oom_kill"]

    def anonymous_mib(self):
        """Return the memory in use, without the page cache, which the kernel can reclaim."""
        return self._read("memory.stat")["anon" if self._is_version_2 else "rss"] >> 20

    def _read(self, name):
        lines = (self._directory / name).read_text().splitlines()
        return {key: int(value) for key, value in map(str.split, lines)}


@contextmanager
def volume(directory, mib):
    """Mount an ext4 file system. The pages of a tmpfs would count as the broker's memory."""
    image = directory.with_suffix(".img")
    directory.mkdir()
    with image.open("wb") as file:
        file.truncate(mib << 20)
    subprocess.run(["mkfs.ext4", "-q", "-m", "0", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, directory], check=True)
    try:
        yield directory
    finally:
        subprocess.run(["umount", "--lazy", directory], check=True)
        image.unlink()
