"""Runs the broker and the optional worker for `anvilmq dev` as child processes."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import socket
import sys
import tempfile
from asyncio.subprocess import DEVNULL, Process
from collections.abc import Coroutine, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from anvilmq import errors
from anvilmq_cli import exits
from anvilmq_cli.connections import Connection, open_admin
from anvilmq_dashboard.local import serve_if_possible
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest

if TYPE_CHECKING:
    from anvilmq_cli.context import Cli
    from anvilmq_cli.local.dev_manifests import DevManifests

HOST: Final = "127.0.0.1"
START_TIMEOUT_S: Final = 60.0
STOP_TIMEOUT_S: Final = 35.0
"""Time to wait before killing a process. This is longer than the default grace period."""
RELOAD_GRACE: Final = "2s"
"""A long job returns to the queue instead of delaying a reload."""
_POLL_INTERVAL_S: Final = 0.1
_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class DevBroker:
    """Runs the processes until one exits or a signal arrives, then stops the worker and the broker
    in that order.

    Args:
        data: Database directory, or None for a temporary one.
        app: Import path of the app to run a worker for, or None for no worker.
        reload: Restart the worker when a source file changes.
        port: gRPC port, or 0 for a free one.
        http_port: Metrics port, or 0 for a free one.
    """

    def __init__(
        self,
        cli: Cli,
        *,
        data: str | None,
        app: str | None,
        reload: bool,
        port: int,
        http_port: int,
    ) -> None:
        self._cli = cli
        self._data = data
        self._app = app
        self._reload = reload
        self._port = _free_port("--port", port)
        self._http_port = _free_port("--http-port", http_port)
        self._signalled = asyncio.Event()
        self._forced = asyncio.Event()

    async def run(
        self, *, dashboard: bool, dashboard_port: int | None, manifests: DevManifests | None
    ) -> int:
        """Run until stopped. Return 0 after a signal, or a failure code if a process exited
        unexpectedly.
        """
        with self._signal_handlers(), self._data_directory() as directory:
            broker = await self._start_broker(directory)
            try:
                # The wait also ends if the broker exits or a signal arrives.
                is_ready = await self._finishes_first(self._until_ready(), broker)
                if not is_ready:
                    return self._exit_code("the broker", broker)
                async with contextlib.AsyncExitStack() as stack:
                    if manifests is not None:
                        running = manifests.running(
                            self._address, Path(directory), is_persistent=self._data is not None
                        )
                        await stack.enter_async_context(running)
                    dashboard_url = ""
                    if dashboard:
                        serving = serve_if_possible(
                            self._address, self._cli.terminal.note, dashboard_port
                        )
                        dashboard_url = await stack.enter_async_context(serving)
                    self._print(directory, dashboard_url, manifests)
                    return await (
                        self._serve_with_reload(broker) if self._reload else self._serve(broker)
                    )
            finally:
                await self._stop(broker)

    async def _serve(self, broker: Process) -> int:
        worker = await self._start_worker() if self._app is not None else None
        try:
            await self._finishes_first(self._signalled.wait(), *filter(None, (broker, worker)))
            if worker is not None and worker.returncode is not None:
                return self._exit_code("the worker", worker)
            return self._exit_code("the broker", broker)
        finally:
            if worker is not None:
                await self._stop(worker)

    async def _serve_with_reload(self, broker: Process) -> int:
        """Restart the worker after each change. The broker keeps running, even while the worker's
        code is broken.
        """
        from anvilmq_cli.workers.source_watcher import SourceWatcher

        with contextlib.closing(SourceWatcher(Path.cwd())) as sources:
            while broker.returncode is None and not self._signalled.is_set():
                sources.reset()
                worker = await self._start_worker("--grace", RELOAD_GRACE)
                try:
                    await self._finishes_first(sources.wait(), broker, worker)
                    if worker.returncode is not None:
                        self._cli.terminal.note(
                            f"the worker exited with code {worker.returncode}; waiting for changes"
                        )
                    if await self._finishes_first(sources.wait(), broker):
                        self._cli.terminal.note("a source file changed; restarting the worker")
                finally:
                    await self._stop(worker)
        return self._exit_code("the broker", broker)

    @contextlib.contextmanager
    def _signal_handlers(self) -> Iterator[None]:
        loop = asyncio.get_running_loop()
        for number in _SIGNALS:
            loop.add_signal_handler(number, self._on_signal)
        try:
            yield
        finally:
            for number in _SIGNALS:
                loop.remove_signal_handler(number)

    def _on_signal(self) -> None:
        if self._signalled.is_set():
            self._forced.set()
        else:
            self._cli.terminal.note("stopping; press Ctrl-C again to stop immediately")
            self._signalled.set()

    @contextlib.contextmanager
    def _data_directory(self) -> Iterator[str]:
        if self._data is not None:
            yield self._data
            return
        with tempfile.TemporaryDirectory(prefix="anvilmq-dev-") as directory:
            yield directory

    async def _start_broker(self, directory: str) -> Process:
        flags = {
            "--store": "libsql",
            "--data-dir": directory,
            "--grpc-address": f"{HOST}:{self._port}",
            "--http-address": f"{HOST}:{self._http_port}",
            "--auth": "none",
            "--gateways": "1",
            "--log-level": "error",
        }
        return await _start(
            "anvilmq_broker.app", *(part for flag in flags.items() for part in flag)
        )

    async def _start_worker(self, *flags: str) -> Process:
        return await _start(
            "anvilmq_cli", "worker", "run", str(self._app), "--url", self._address, *flags
        )

    @property
    def _address(self) -> str:
        return f"{HOST}:{self._port}"

    async def _until_ready(self) -> None:
        """Poll the broker until it responds. Raise the last error if it does not start in time."""
        deadline = self._cli.clock.monotonic() + START_TIMEOUT_S
        async with open_admin(Connection(url=self._address)) as admin:
            while True:
                try:
                    await admin.get_server_info(GetServerInfoRequest(), timeout_s=1.0)
                    return
                except errors.CallError:
                    if self._cli.clock.monotonic() > deadline:
                        raise
                await self._cli.clock.sleep(_POLL_INTERVAL_S)

    async def _finishes_first(
        self, awaited: Coroutine[Any, Any, object], *processes: Process
    ) -> bool:
        """Return True if the coroutine finishes before a process exits or a signal arrives."""
        task = asyncio.ensure_future(awaited)
        others = [asyncio.ensure_future(process.wait()) for process in processes]
        others.append(asyncio.ensure_future(self._signalled.wait()))
        try:
            await asyncio.wait([task, *others], return_when=asyncio.FIRST_COMPLETED)
            return task.done() and (task.result() is not False)
        finally:
            for future in (task, *others):
                future.cancel()

    def _print(self, directory: str, dashboard_url: str, manifests: DevManifests | None) -> None:
        lifetime = "persistent" if self._data is not None else "deleted on exit"
        self._cli.terminal.out(f"broker    {self._address}")
        self._cli.terminal.out(f"metrics   http://{HOST}:{self._http_port}/metrics")
        self._cli.terminal.out(f"data      {directory} ({lifetime})")
        if dashboard_url:
            self._cli.terminal.out(f"dashboard {dashboard_url}")
        self._cli.terminal.flush()
        self._cli.terminal.note(
            "Press Ctrl-C to stop. In another shell, try:\n"
            f"  anvilmq --url {self._address} {self._suggested_command(manifests)}"
        )

    def _suggested_command(self, manifests: DevManifests | None) -> str:
        if manifests is not None and (command := manifests.suggested_command()):
            return command
        if self._app is not None:
            # The app has no handler for a sample job, which would wait forever.
            return "worker list"
        return "add demo hello"

    def _exit_code(self, name: str, process: Process) -> int:
        if self._signalled.is_set() or process.returncode is None:
            return exits.SUCCESS
        self._cli.terminal.error(
            f"error: {name} exited unexpectedly with code {process.returncode}"
        )
        # A usage error in the child means that one of this command's options was invalid.
        return exits.USAGE if process.returncode == exits.USAGE else exits.FAILED

    async def _stop(self, process: Process) -> None:
        """Send SIGTERM, repeat it after a second Ctrl-C, and kill the process if it does not
        exit.
        """
        exited = asyncio.ensure_future(process.wait())
        forced = asyncio.ensure_future(self._forced.wait())
        try:
            _signal(process, signal.SIGTERM)
            await asyncio.wait(
                [exited, forced], timeout=STOP_TIMEOUT_S, return_when=asyncio.FIRST_COMPLETED
            )
            if not exited.done() and forced.done():
                _signal(process, signal.SIGTERM)
                await asyncio.wait([exited], timeout=STOP_TIMEOUT_S)
        finally:
            forced.cancel()
            if not exited.done():
                _signal(process, signal.SIGKILL)
            await exited


async def _start(module: str, *arguments: str) -> Process:
    # A new session keeps Ctrl-C from reaching the child, so this process controls the shutdown
    # order.
    return await asyncio.create_subprocess_exec(
        sys.executable, "-m", module, *arguments, stdin=DEVNULL, start_new_session=True
    )


def _signal(process: Process, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        process.send_signal(number)


def _free_port(flag: str, port: int) -> int:
    """Return a usable port. Without this check, another broker on the port could be mistaken for
    ours.
    """
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
        except OSError as error:
            raise exits.UsageError(
                flag, f"cannot listen on port {port} ({error.strerror}); use 0 to pick a free port"
            ) from error
        return int(probe.getsockname()[1])
