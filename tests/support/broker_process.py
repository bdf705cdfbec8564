"""Runs a real broker in subprocesses for tests."""

import atexit
import contextlib
import os
import random
import signal
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.support.environment import without_settings

_START_S = 60.0
_STOP_S = 40.0
_POLL_INTERVAL_S = 0.03
_WITHOUT_PROXY = urllib.request.build_opener(urllib.request.ProxyHandler({}))
_port_reservations = contextlib.ExitStack()
atexit.register(_port_reservations.close)


class BrokerProcess:
    """Runs `anvilmq-broker` on free ports, with its data and log in `directory`.

    `settings` holds extra environment variables. As a context manager, it waits for readiness on
    entry. On exit, it stops the broker and asserts a clean shutdown, unless the test killed it.
    """

    def __init__(
        self,
        directory: Path,
        *,
        gateways: int = 1,
        host: str = "127.0.0.1",
        settings: dict[str, str] | None = None,
    ) -> None:
        grpc_port, self._http_port = free_ports(2)
        self.url = f"{host}:{grpc_port}"
        self.http_address = f"{host}:{self._http_port}"
        self.log = directory / "broker.log"
        self.directory = directory
        self.python = sys.executable
        self.command_prefix: list[str] = []
        self.settings = {
            "ANVILMQ_STORE": "libsql",
            "ANVILMQ_DATA_DIR": str(directory / "data"),
            "ANVILMQ_GRPC_ADDRESS": self.url,
            "ANVILMQ_HTTP_ADDRESS": self.http_address,
            "ANVILMQ_AUTH": "none",
            "ANVILMQ_GATEWAYS": str(gateways),
            # A test that stops the broker waits for leases to expire, unless it sets this period.
            "OPTIONAL_ANVILMQ_RESTART_GRACE": "0",
            **(settings or {}),
        }
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        code = self.stop()
        if kind is None:
            assert code in (0, None), f"the broker exited with {code}:\n{self.tail()}"

    def start(self, wait: bool = True) -> None:
        """Start the broker and, by default, wait until it is ready."""
        inherited = without_settings()
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [*self.command_prefix, self.python, "-m", "anvilmq_broker.app"],
                env=inherited | self.settings,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        if not wait:
            return
        try:
            self.wait_ready()
        except BaseException:
            # Clean up here, because __exit__ is not called when __enter__ raises.
            if self._process.poll() is None:
                self.kill_all()
            raise

    def wait_ready(self, within_s: float = _START_S) -> float:
        """Wait for /readyz to succeed and return the elapsed seconds. Fail if the broker exits or
        times out.
        """
        began = time.monotonic()
        while time.monotonic() - began < within_s:
            assert self.process.poll() is None, (
                f"the broker exited with {self.process.poll()}:\n{self.tail()}"
            )
            if self.ready():
                return time.monotonic() - began
            time.sleep(_POLL_INTERVAL_S)
        raise AssertionError(f"not ready within {within_s} s:\n{self.tail()}")

    def wait_gone_and_back(self, parts: tuple[str, ...]) -> float:
        """Wait until the killed children have restarted and the broker is ready. Return the elapsed
        seconds.
        """
        began = time.monotonic()
        while not set(parts) <= set(self.children().values()) or not self.ready():
            assert time.monotonic() - began < _START_S, (
                f"not restarted within {_START_S} s:\n{self.tail()}"
            )
            time.sleep(_POLL_INTERVAL_S)
        return time.monotonic() - began

    def ready(self) -> bool:
        """Return whether /readyz succeeds."""
        try:
            self.get("/readyz")
        except urllib.error.HTTPError as error:
            error.close()
            return False
        except OSError:
            return False
        return True

    def get(self, path: str) -> str:
        """Fetch an HTTP path and return the body. Raises URLError on failure."""
        with _WITHOUT_PROXY.open(f"http://{self.http_address}{path}", timeout=5) as response:
            return str(response.read().decode())

    @property
    def process(self) -> subprocess.Popen[bytes]:
        """The supervisor process."""
        assert self._process is not None, "not started"
        return self._process

    def stop(self) -> int | None:
        """Send SIGTERM and return the exit code, or None if it was killed or never started."""
        if self._process is None or self._process.poll() is not None:
            code = self._process.poll() if self._process else None
            self._process = None
            return code if code != -signal.SIGKILL else None
        self._process.send_signal(signal.SIGTERM)
        try:
            return self._process.wait(_STOP_S)
        except subprocess.TimeoutExpired:
            self.kill_all()
            raise AssertionError(
                f"the broker did not exit within {_STOP_S} s:\n{self.tail()}"
            ) from None
        finally:
            self._process = None

    @contextlib.contextmanager
    def frozen(self, part: str | None = None) -> Iterator[None]:
        """Suspend all of the broker's processes, or its "engine" or "gateway", for the duration of
        the block.
        """
        pids = (
            [pid for pid, name in self.children().items() if name == part]
            if part
            else [-self.process.pid]
        )
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

    def kill_all(self) -> None:
        """Send SIGKILL to all of the broker's processes at once."""
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def kill(self, part: str) -> None:
        """Send SIGKILL to one child. `part` is "engine" or "gateway"."""
        pid = next((pid for pid, name in self.children().items() if name == part), None)
        assert pid is not None, f"no {part} is running:\n{self.tail()}"
        os.kill(pid, signal.SIGKILL)
        # Wait until the process has exited. A zombie counts as exited.
        while self.children().get(pid):
            time.sleep(_POLL_INTERVAL_S)

    def children(self) -> dict[int, str]:
        """Return the role of each child process by process ID."""
        roles = {}
        for entry in Path("/proc").iterdir():
            if not entry.name.isdecimal():
                continue
            with contextlib.suppress(OSError, IndexError):
                state, parent = (entry / "stat").read_text().rpartition(")")[2].split()[:2]
                if state != "Z" and int(parent) == self.process.pid:
                    command = (entry / "cmdline").read_bytes()
                    roles[int(entry.name)] = "engine" if b".engine" in command else "gateway"
        return roles

    def tail(self) -> str:
        """Return the end of the broker's log."""
        return self.log.read_text(errors="replace")[-4_000:] if self.log.exists() else ""


def free_ports(count: int) -> list[int]:
    """Reserve loopback TCP ports until this process exits.

    A port is unbound while its server starts or restarts. To keep parallel tests from picking it in
    that window, the UDP port with the same number is held as a lock. The range is below the
    kernel's ephemeral ports.
    """
    ports: list[int] = []
    while len(ports) < count:
        port = random.randrange(20_000, 32_000)
        with socket.socket(type=socket.SOCK_DGRAM) as lock, socket.socket() as probe:
            try:
                lock.bind(("127.0.0.1", port))
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            _port_reservations.enter_context(lock.dup())
            ports.append(port)
    return ports
