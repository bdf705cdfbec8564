"""Reads the CPU time and the memory of a process on Linux."""

import time
from pathlib import Path


def cpu_s(pid: int) -> float:
    """Return the user and system CPU seconds that a process has used."""
    # This is the clock that clock_getcpuclockid(3) returns. /proc rounds to 10 ms.
    clock_id = (~pid << 3) | 2
    return time.clock_gettime(clock_id)


def memory_mib(pid: int) -> dict[str, float]:
    """Return the current and the peak resident memory of a process."""
    lines = Path(f"/proc/{pid}/status").read_text(encoding="ascii").splitlines()
    kib = {
        name: int(rest.split()[0])
        for name, _, rest in (line.partition(":") for line in lines)
        if "kB" in rest
    }
    return {"rss_mib": kib["VmRSS"] / 1024, "peak_mib": kib["VmHWM"] / 1024}
