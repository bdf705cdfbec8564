"""Measures the process's memory, tunes garbage collection and returns freed memory to the system.

Measuring needs Linux, and returning memory needs glibc. On other systems those functions do
nothing.
"""

import ctypes
import gc
import mmap
import os
import sys
from typing import Final

EXIT_MEMORY_EXCEEDED: Final = 71
"""The exit code of a gateway that exceeded its memory limit."""
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
_SLACK_BYTES: Final = 16 << 20
_libc: Final = ctypes.CDLL(None) if sys.platform == "linux" else None


def configure() -> None:
    """Stop glibc from keeping freed request buffers. Call this before starting any threads.

    By default, each of gRPC's threads gets its own arena, and blocks of up to 32 MiB stay in the
    arena that freed them.
    """
    if mallopt := getattr(_libc, "mallopt", None):
        mallopt(_M_ARENA_MAX, 1)
        mallopt(_M_MMAP_THRESHOLD, 4 << 20)
        mallopt(_M_TRIM_THRESHOLD, _SLACK_BYTES)


def tune_gc() -> None:
    """Collect garbage less often, and exclude the objects created during startup.

    Requests and batches allocate thousands of short-lived objects, but few cycles.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)


def trim() -> None:
    """Return the allocator's free pages to the operating system."""
    if malloc_trim := getattr(_libc, "malloc_trim", None):
        malloc_trim(0)


def resident_bytes() -> int:
    """Return the resident set size, or 0 if it is unavailable."""
    try:
        descriptor = os.open("/proc/self/statm", os.O_RDONLY)
    except OSError:
        return 0
    try:
        return int(os.read(descriptor, 128).split()[1]) * mmap.PAGESIZE
    finally:
        os.close(descriptor)
