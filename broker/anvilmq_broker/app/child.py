"""The supervisor's handle on an engine or gateway process."""

import asyncio
import contextlib
import socket
import sys
import time
from collections.abc import Callable
from itertools import count
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.app import control
from anvilmq_broker.app.settings import child_environment
from anvilmq_broker.domain.leadership import ElectionStatus, LastBatch
from anvilmq_broker.domain.messages.demand import Demand
from anvilmq_broker.ipc.reloaded_files import Contents
from anvilmq_broker.metrics import Snapshot

_LINE_BYTES: Final = 64 << 20


class Child:
    """A child process. Create one with `spawn`, then await `monitor` to receive its messages.

    Attributes:
        ready: Whether the process has finished starting.
        serving: Whether it last reported that it can serve requests.
        fatal: The error that it reported before exiting, if any.
        election: The last report of a running engine on PostgreSQL.
        link_error: Why a gateway cannot connect to the leader, or an empty string.
        restart_requested: Whether it was killed by `restart`.
    """

    def __init__(
        self,
        start: control.Start,
        process: asyncio.subprocess.Process,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        changed: Callable[[], None],
        valid_files: dict[str, Contents],
    ) -> None:
        self.name = start.process
        self.ready = False
        self.serving = False
        self.disk_full = False
        self.fatal: control.Fatal | None = None
        self.election: ElectionStatus | None = None
        self.link_error = ""
        self.last_batch = start.last_batch
        self.restart_requested = False
        self._election_at = 0.0
        self._route: ElectionStatus | None = None
        self._process = process
        self._reader = reader
        self._writer = writer
        self._changed = changed
        self._valid_files = valid_files
        self._pings: dict[int, asyncio.Future[control.Pong]] = {}
        self._restart_graces: asyncio.Future[control.RestartGraces] | None = None
        self._numbers = count(1)
        self._heartbeat: tuple[int, float] | None = None
        self._encoder = msgspec.json.Encoder()
        self._decoder = msgspec.json.Decoder(control.FromChild)
        self._send(replace(start, valid_files=valid_files) if start.role == "gateway" else start)

    @classmethod
    async def spawn(
        cls, start: control.Start, changed: Callable[[], None], valid_files: dict[str, Contents]
    ) -> Child:
        """Start an engine or gateway in a new Python process.

        `changed` is called whenever the child reports its readiness or role. The settings can
        contain secrets, so they are sent over a socket rather than on the command line.

        `valid_files` has the last valid contents of the token and certificate files. A gateway
        falls back on them if the files on disk are invalid. The dictionary is updated whenever a
        gateway loads a newer version.
        """
        parent_socket, child_socket = socket.socketpair()
        try:
            process = await asyncio.create_subprocess_exec(
                sys.executable,
                "-P",
                "-m",
                f"anvilmq_broker.app.{start.role}",
                str(child_socket.fileno()),
                stdin=asyncio.subprocess.DEVNULL,
                env=child_environment(start.settings, start.role),
                pass_fds=(child_socket.fileno(),),
            )
        except BaseException:
            parent_socket.close()
            raise
        finally:
            child_socket.close()
        reader, writer = await asyncio.open_connection(sock=parent_socket, limit=_LINE_BYTES)
        return cls(start, process, reader, writer, changed, valid_files)

    @property
    def pid(self) -> int:
        return self._process.pid

    async def monitor(self) -> int:
        """Handle the child's messages until it exits. Return its exit code, which is negative for a
        signal.
        """
        try:
            with contextlib.suppress(ConnectionError):
                while line := await self._reader.readline():
                    self._on_message(self._decoder.decode(line))
            return await self._process.wait()
        finally:
            self.ready = self.serving = False
            self.election = None
            for ping in self._pings.values():
                ping.cancel()
            self._pings.clear()
            self._writer.close()

    async def exited(self) -> None:
        """Wait for the process to exit."""
        await self._process.wait()

    async def fetch_metrics(self, timeout_s: float) -> Snapshot | None:
        """Return the child's metrics, or None if it does not respond in time."""
        pong = await self._request(control.Ping(next(self._numbers), metrics=True), timeout_s)
        return pong.metrics if pong else None

    async def fetch_demand(self, queue: str, timeout_s: float) -> Demand | None:
        """Return a queue's demand from the engine, or None if it does not respond in time."""
        pong = await self._request(control.Ping(next(self._numbers), demand_queue=queue), timeout_s)
        return pong.demand if pong else None

    async def _request(self, ping: control.Ping, timeout_s: float) -> control.Pong | None:
        pong: asyncio.Future[control.Pong] = asyncio.get_running_loop().create_future()
        self._pings[ping.number] = pong
        self._send(ping)
        try:
            done, _ = await asyncio.wait({pong}, timeout=timeout_s)
        finally:
            self._pings.pop(ping.number, None)
        return pong.result() if done and not pong.cancelled() else None

    def send_heartbeat(self) -> None:
        """Send a heartbeat request, unless one is already pending."""
        if self._heartbeat is None:
            self._heartbeat = next(self._numbers), time.monotonic()
            self._send(control.Ping(self._heartbeat[0]))

    def unresponsive_s(self) -> float:
        """Return the age in seconds of the pending heartbeat, or of a standby's last report."""
        if self.election is not None and self.election.role == "standby":
            return time.monotonic() - self._election_at
        return time.monotonic() - self._heartbeat[1] if self._heartbeat is not None else 0.0

    async def prepare_restart(
        self, period_ms: int, timeout_s: float
    ) -> control.RestartGraces | None:
        """Have the engine store the grace periods. Return them, or None if it takes too long."""
        stored = self._restart_graces = asyncio.get_running_loop().create_future()
        self._send(control.PrepareRestart(period_ms))
        await asyncio.wait({stored}, timeout=timeout_s)
        return stored.result() if stored.done() else None

    def announce_restart(self, graces: control.RestartGraces) -> None:
        """Give a gateway the periods to announce when it stops."""
        self._send(graces)

    def stop(self, grace_ms: int) -> None:
        """Ask the process to shut down gracefully."""
        self._send(control.Stop(max(1, grace_ms)))

    def route(self, status: ElectionStatus) -> None:
        """Send the leader to a gateway if it has changed."""
        if status != self._route:
            self._route = status
            self._send(status)

    def restart(self) -> None:
        """Kill the process without counting its exit as a crash."""
        self.restart_requested = True
        self.kill()

    def kill(self) -> None:
        """Kill the process immediately."""
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()

    def _send(self, message: control.ToChild) -> None:
        if not self._writer.is_closing():
            self._writer.write(self._encoder.encode(message) + b"\n")

    def _on_message(self, message: control.FromChild) -> None:
        match message:
            case control.Ready():
                self.ready, self.serving = True, message.serving
                self.link_error = ""
                self._changed()
            case control.Pong():
                if self._heartbeat is not None and self._heartbeat[0] == message.number:
                    self._heartbeat = None
                    self.disk_full = message.disk_full
                ping = self._pings.get(message.number)
                if ping is not None and not ping.done():
                    ping.set_result(message)
            case ElectionStatus():
                self.election, self._election_at = message, time.monotonic()
                self._changed()
            case LastBatch():
                self.last_batch = message
            case control.RestartGraces() if self._restart_graces is not None:
                self._restart_graces.set_result(message)
            case control.LinkFailed():
                self.link_error = message.message
            case control.FilesLoaded():
                self._valid_files.update(message.files)
            case control.Stopping():
                self.serving = False
            case control.Fatal():
                self.fatal = message
