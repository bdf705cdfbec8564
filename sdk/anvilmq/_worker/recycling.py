"""The job and memory limits after which a worker exits, so that its supervisor can start a fresh
one.
"""

import mmap
import re
import sys
from pathlib import Path
from typing import Final

_SIZE: Final = re.compile(r"([0-9]+(?:\.[0-9]+)?) ?(?:([KMGT])(i?)B?)?")
MIN_MEMORY_BYTES: Final = 1 << 20


class Recycling:
    """Decides when a worker has reached a limit. A limit of None is disabled."""

    def __init__(self, max_jobs: int | None, max_memory: int | None) -> None:
        self.max_memory = max_memory
        self.jobs_left = max_jobs
        self._max_jobs = max_jobs

    def reason(self) -> str:
        """Describe the limit that has been reached, or return an empty string."""
        if self.jobs_left is not None and self.jobs_left <= 0:
            return f"the worker has reached its limit of {self._max_jobs} jobs"
        if self.max_memory is not None and (used := resident_bytes()) > self.max_memory:
            return f"the worker uses {used >> 20} MiB of memory, and its limit is {self.max_memory >> 20} MiB"
        return ""


def parse_memory(size: int | str) -> int:
    """Convert a number of bytes, or a quantity in Kubernetes notation, to bytes."""
    if match := _SIZE.fullmatch(str(size)):
        number, prefix, binary = match.groups()
        total = float(number) * (1024 if binary else 1000) ** " KMGT".index(prefix or " ")
        if MIN_MEMORY_BYTES <= total <= sys.maxsize:
            return int(total)
    raise ValueError(f"must be a size of at least 1Mi, such as 512Mi or 2GiB, got {size!r}")


def resident_bytes() -> int:
    """Return the resident memory of this process. Without /proc, only its peak is available."""
    try:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * mmap.PAGESIZE
    except OSError:
        import resource

        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (
            1 if sys.platform == "darwin" else 1024
        )
