"""Runs an example against a temporary broker until Ctrl-C.

Your own programs do not need this module, because they connect to a broker that is already running.
"""

import asyncio
import contextlib
import ctypes
import io
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from anvilmq_common.platforms import UnsupportedPlatform, require_posix
from anvilmq_dashboard.local import serve_if_possible

_START_S = 120.0
_STOP_S = 20.0
_POLL_INTERVAL_S = 0.25
_STOP_SIGNALS = [
    number for number in signal.Signals if number.name in ("SIGINT", "SIGTERM", "SIGHUP")
]
_received_signals: list[int] = []


def run_with_broker(main: Callable[[], Coroutine[object, object, None]]) -> None:
    """Run `main` until a signal arrives. Exit with code 1 if the broker stops unexpectedly."""
    try:
        require_posix("the broker")
    except UnsupportedPlatform as error:
        sys.exit(f"error: {error}")
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Flush each line even when the output is piped.
        sys.stdout.reconfigure(line_buffering=True)
    for sig in _STOP_SIGNALS:
        # Only record the signal. An exception raised inside Popen would leave the broker running.
        signal.signal(sig, lambda number, _: _received_signals.append(number))
    try:
        with _broker() as broker:
            asyncio.run(_run_until_stopped(main, broker))
            code = broker.poll()
    except KeyboardInterrupt:
        code = None
    if code is not None:
        print(f"error: the broker stopped unexpectedly ({_describe_exit(code)})", file=sys.stderr)
        sys.stdout.flush()
        # A normal exit would wait for requests that the broker can no longer acknowledge.
        os._exit(1)
    print("Stopped the broker and removed its temporary data.")


async def _run_until_stopped(
    main: Callable[[], Coroutine[object, object, None]], broker: subprocess.Popen[bytes]
) -> None:
    task = asyncio.ensure_future(_run_with_dashboard(main))
    for sig in _STOP_SIGNALS:
        asyncio.get_running_loop().add_signal_handler(sig, task.cancel)
    if _received_signals:
        task.cancel()
    while broker.poll() is None and not task.done():
        await asyncio.wait([task], timeout=_POLL_INTERVAL_S)
    if broker.poll() is None:
        with contextlib.suppress(asyncio.CancelledError):
            await task


async def _run_with_dashboard(main: Callable[[], Coroutine[object, object, None]]) -> None:
    async with serve_if_possible(os.environ["ANVILMQ_URL"], warn=print) as url:  # noqa: TID251 - set by _broker
        if url:
            print(f"Dashboard: {url}")
        print("Press Ctrl-C to stop.\n")
        await main()


def _describe_exit(code: int) -> str:
    return f"signal {-code}" if code < 0 else f"exit code {code}"


@contextmanager
def _broker() -> Iterator[subprocess.Popen[bytes]]:
    """Start a broker with a temporary data directory, and point ANVILMQ_URL at it."""
    with (
        Path(__file__).open("rb") as lock,
        tempfile.TemporaryDirectory(prefix="anvilmq-") as directory,
    ):
        _wait_for_other_starts(lock)
        grpc, http = f"127.0.0.1:{_free_port(50051)}", f"127.0.0.1:{_free_port(9090)}"
        log = Path(directory) / "broker.log"
        command = [
            *(
                str(Path(sys.executable).with_name("anvilmq-broker")),
                "--data-dir",
                f"{directory}/data",
            ),
            *("--grpc-address", grpc, "--http-address", http, "--auth", "none"),
        ]
        with log.open("wb") as output:
            # A separate session keeps Ctrl-C from reaching the broker before the worker has
            # drained.
            process = subprocess.Popen(
                command,
                stdout=output,
                stderr=output,
                start_new_session=True,
                preexec_fn=_end_with_parent,  # noqa: PLW1509 - no thread runs yet
            )
        try:
            _wait_ready(process, f"http://{http}/readyz", log)
            lock.close()
            print(f"Broker:  {grpc}\nData:    {directory}/data\nMetrics: http://{http}/metrics")
            os.environ["ANVILMQ_URL"] = grpc  # noqa: TID251 - normally set by a shell or a manifest
            yield process
        finally:
            _stop(process)


def _wait_for_other_starts(lock: BinaryIO) -> None:
    """Lock a file, so that two examples do not choose the same ports before either broker listens
    on them.
    """
    import fcntl  # Windows lacks this module.

    deadline = time.monotonic() + _START_S
    while time.monotonic() < deadline:
        if _received_signals:
            raise KeyboardInterrupt
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            time.sleep(_POLL_INTERVAL_S)
        except OSError:
            return  # Some network file systems have no locks.
        else:
            return


def _free_port(preferred: int) -> int:
    """Return the preferred port if it is free, and any free port otherwise."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", preferred))
        except OSError:
            probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def _end_with_parent() -> None:
    """Ask the kernel to stop this child process if its parent is killed. Only Linux can do that."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(1, signal.SIGTERM)


def _wait_ready(process: subprocess.Popen[bytes], url: str, log: Path) -> None:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    deadline = time.monotonic() + _START_S
    while process.poll() is None and time.monotonic() < deadline:
        if _received_signals:
            raise KeyboardInterrupt
        with contextlib.suppress(OSError):
            without_proxy.open(url, timeout=1).close()
            return
        time.sleep(0.05)
    raise SystemExit(
        f"the broker did not start. Its log follows.\n{log.read_text(errors='replace')}"
    )


def _stop(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        process.terminate()
        try:
            process.wait(_STOP_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
