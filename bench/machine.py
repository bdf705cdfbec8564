"""Describes the hardware and software that a benchmark ran on."""

import os
import platform
import statistics
import time
from importlib import metadata
from pathlib import Path

LIBSQL_LIBRARY = Path(__file__).resolve().parents[1] / "build/libsqlite3.so.0"
_PACKAGES = ("anvilmq", "grpcio", "protobuf", "msgspec", "libsql")
_IDLE_SAMPLE_S = 0.1
_IDLE_CORES = 0.25
_IDLE_TIMEOUT_S = 5


def describe(directory: Path) -> dict[str, str]:
    return {
        "processor": _processor(),
        "cores": str(len(os.sched_getaffinity(0))),
        "kernel": f"{platform.system()} {platform.release()}",
        "python": f"{platform.python_version()} (probe {interpreter_ms():.0f} ms)",
        **{name: metadata.version(name) for name in _PACKAGES},
        "libSQL library": "built" if LIBSQL_LIBRARY.exists() else "not built",
        "file system": _file_system(directory),
        "date": time.strftime("%Y-%m-%d"),
    }


def _processor() -> str:
    for line in Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()


def _file_system(directory: Path) -> str:
    resolved = directory.resolve()
    best, kind = Path("/"), "unknown"
    for line in Path("/proc/mounts").read_text(encoding="utf-8").splitlines():
        _, point, fs_type, *_ = line.split()
        mount = Path(point)
        if resolved.is_relative_to(mount) and len(mount.parts) >= len(best.parts):
            best, kind = mount, fs_type
    return kind


def interpreter_ms(times: int = 7) -> float:
    """Time a fixed Python loop, because builds of one Python version differ widely in speed."""
    return min(_probe() for _ in range(times)) * 1_000


def _probe() -> float:
    begun, counter, last = time.process_time(), _Counter(), {}
    for number in range(300_000):
        last[number & 255] = (number, counter.next(number))
    return time.process_time() - begun


class _Counter:
    def next(self, number: int) -> int:
        return number + 1 if number % 3 else number


def flush_us(directory: Path, times: int = 200) -> float:
    """Return the median time to append and flush 16 KiB, which is the lower bound for a commit."""
    path = directory / "flush-probe"
    block = b"\0" * 16_384
    taken = []
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    try:
        for _ in range(times):
            begun = time.perf_counter_ns()
            os.write(file, block)
            os.fdatasync(file)
            taken.append(time.perf_counter_ns() - begun)
    finally:
        os.close(file)
        path.unlink()
    return statistics.median(taken) / 1_000


def wait_until_idle() -> None:
    """Wait for the work that an earlier run has left, such as unflushed files or a log rewrite."""
    os.sync()
    deadline = time.monotonic() + _IDLE_TIMEOUT_S
    while time.monotonic() < deadline:
        before = _busy_s()
        time.sleep(_IDLE_SAMPLE_S)
        if _busy_s() - before <= _IDLE_SAMPLE_S * _IDLE_CORES:
            return


def _busy_s() -> float:
    """Return the CPU time that all processes have used."""
    user, nice, system = map(int, Path("/proc/stat").read_text().split()[1:4])
    return (user + nice + system) / os.sysconf("SC_CLK_TCK")
