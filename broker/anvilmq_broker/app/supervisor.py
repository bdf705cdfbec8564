"""Starts, monitors and stops the engine and gateway processes.

A child that crashes is restarted with increasing delays. If it crashes five times in a minute, the
broker exits with code 1. If a child reports a startup error, the broker exits with code 78. There
are two exceptions. A gateway that fails to restart is retried while the other gateways keep
serving, and the engine is retried while its volume is full.

On PostgreSQL, restarts that are caused by a failover or a database outage do not count as crashes.
The broker exits with code 1 if the database keeps rejecting its password, which may have been
rotated.
"""

import asyncio
import contextlib
import signal
import socket
import sys
import time
from collections import deque
from pathlib import Path
from typing import Final

import structlog
from msgspec.structs import replace

from anvilmq_broker import heap
from anvilmq_broker.app import driver
from anvilmq_broker.app.addresses import AddressTaken, reserve_address
from anvilmq_broker.app.child import Child
from anvilmq_broker.app.control import EXIT_STARTUP_ERROR, Fatal, Start
from anvilmq_broker.app.health import Health
from anvilmq_broker.app.link_server import LinkServer
from anvilmq_broker.app.replica import Replica
from anvilmq_broker.app.runtime_dir import runtime_dir
from anvilmq_broker.app.settings import Address, Settings
from anvilmq_broker.ipc.reloaded_files import Contents, ReloadedFiles
from anvilmq_broker.ipc.reporting import EXIT_RESTART
from anvilmq_common.probes import ProbeServer

RESTART_DELAYS_S: Final = (0.0, 0.2, 1.0, 5.0)
MAX_CRASHES: Final = 5
CRASH_WINDOW_S: Final = 60.0
ENGINE_STOP_S: Final = 5.0
"""The part of the grace period reserved for stopping the engine after the gateways drain."""
PREPARE_RESTART_S: Final = 2.0
"""How long the engine has to store the restart grace periods. The broker then stops without them.
"""
STOPPING_WORKERS_S: Final = 2.0
"""How long sessions stay open for workers that are stopped together with the broker to say so."""
LOGIN_RETRY_S: Final = 20.0
"""How long PostgreSQL may reject the password before the broker exits. Only a restart reads a new
one.
"""
_BLOCKED_LEADER_TIMEOUTS: Final = 5
"""An engine on PostgreSQL restarts if it ignores a heartbeat for this many failover timeouts."""
_STANDBY_TIMEOUT_S: Final = 60.0
"""A standby that is silent this long is restarted. It may have to try several database hosts."""
_HEARTBEAT_INTERVAL_S: Final = 0.6


class Supervisor:
    """Runs the broker's processes. `runtime_dirs` lists the preferred locations for the engine's
    socket.

    If `waits_for_space` is false, a volume that is already full when the broker starts is a startup
    error.
    """

    def __init__(
        self, settings: Settings, runtime_dirs: list[Path], *, waits_for_space: bool = True
    ) -> None:
        self._waits_for_space = waits_for_space
        self._settings = settings
        self._runtime_dirs = runtime_dirs
        self._log = structlog.get_logger("anvilmq.app")
        self._children: dict[str, Child] = {}
        self._failed_to_start: dict[str, Fatal] = {}
        self._valid_files: dict[str, Contents] = {}
        self._login_rejected_at_s: float | None = None
        self._replica = Replica(settings, self._children, self._failed_to_start)
        self._health = Health(settings, self._replica, self._children, self._failed_to_start)
        self._tasks: set[asyncio.Task[None]] = set()
        self._finished = asyncio.Event()
        self._exit_code = 0
        self.fatal: Fatal | None = None
        """The child's error that caused the broker to exit, if any."""

    async def run(self) -> int:
        """Serve until a signal or a fatal error, and return the exit code.

        Raises:
            AddressTaken: A listen address is unavailable.
            StartupError: The link certificate is invalid.
        """
        async with contextlib.AsyncExitStack() as stack:
            held = stack.enter_context(reserve_address(self._settings.grpc_address))
            grpc = Address(self._settings.grpc_address.host, held.getsockname()[1])
            if sys.platform != "linux":
                # macOS can give connections to this socket, which never listens.
                held.close()
            engine_socket = stack.enter_context(runtime_dir(self._runtime_dirs)) / "engine.sock"
            link_port = await self._start_link_server(stack, engine_socket)
            http = await self._start_probe_server(stack)
            self._watch_signals()
            self._log.info(
                "broker_starting",
                grpc=str(grpc),
                http=str(http),
                **await driver.log_fields(self._settings),
                commit_interval_ms=self._settings.commit_interval,
            )
            try:
                self._start_children(grpc, engine_socket, link_port)
                heartbeats = asyncio.create_task(self._send_heartbeats())
                heartbeats.add_done_callback(self._on_task_done)
                await self._finished.wait()
                heartbeats.cancel()
                await self._shut_down()
            finally:
                for child in self._children.values():
                    child.kill()
            return self._exit_code

    async def _start_probe_server(self, stack: contextlib.AsyncExitStack) -> Address:
        """Serve the probes and metrics until the stack closes, and return the bound address."""
        address = self._settings.http_address
        server = ProbeServer(self._health.pages())
        try:
            port = await server.start(address.host, address.port, family=socket.AF_INET)
        except OSError as error:
            raise AddressTaken(f"ANVILMQ_HTTP_ADDRESS {address}: {error.strerror}") from error
        stack.callback(server.stop)
        return Address(address.host, port)

    async def _start_link_server(
        self, stack: contextlib.AsyncExitStack, engine_socket: Path
    ) -> int:
        """Listen for other replicas and return the port, or return 0 if the broker runs alone."""
        if (credentials := self._replica.credentials) is None:
            return 0
        credentials.load(ReloadedFiles())
        server = LinkServer(credentials, engine_socket, self._replica.demand_if_leader)
        try:
            port = await server.start(self._settings.link_address)
        except OSError as error:
            raise AddressTaken(
                f"ANVILMQ_LINK_ADDRESS {self._settings.link_address}: {error.strerror}"
            ) from error
        stack.push_async_callback(server.stop)
        return port

    def _start_children(self, grpc: Address, engine_socket: Path, link_port: int) -> None:
        roles = [("engine", 0), *(("gateway", index) for index in range(self._settings.gateways))]
        for role, index in roles:
            start = Start(
                role, index, self._settings, str(engine_socket), grpc.host, grpc.port, link_port
            )
            task = asyncio.create_task(self._supervise(start))
            self._tasks.add(task)
            task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            # The process could not be spawned, for example because memory or file descriptors ran
            # out.
            self._finish(1, Fatal("child_not_started", f"{type(error).__name__}: {error}"))
        elif not self._finished.is_set():
            self._finish(1, Fatal("child_not_started", "a task that supervises children has ended"))

    async def _supervise(self, start: Start) -> None:
        """Run one child, restarting it whenever it exits."""
        deaths: deque[float] = deque()
        startup_errors = 0
        while not self._health.stopping:
            child = self._children[start.process] = await Child.spawn(
                start, self._on_readiness_change, self._valid_files
            )
            if self._health.stopping:
                child.kill()
            self._replica.route_gateways()
            code = await child.monitor()
            start = replace(start, last_batch=child.last_batch)
            if self._health.stopping:
                return
            if code == EXIT_STARTUP_ERROR:
                if not self._may_try_again(start, child.fatal):
                    self._finish(self._startup_exit_code(), child.fatal)
                    return
                startup_errors += 1
                self._record_startup_error(child)
                await asyncio.sleep(_delay(startup_errors))
                continue
            startup_errors = 0
            self._health.restarts[start.process] += 1
            if code == EXIT_RESTART or child.restart_requested:
                self._log.warning(
                    "child_restarting", child=start.process, unresponsive=child.restart_requested
                )
                continue
            if code == heap.EXIT_MEMORY_EXCEEDED:
                # Clients can cause this exit, so it must not count towards stopping the broker.
                self._log.error(
                    "gateway_memory_exceeded", child=start.process, setting="ANVILMQ_GATEWAY_MEMORY"
                )
                continue
            now = time.monotonic()
            deaths.append(now)
            while deaths[0] < now - CRASH_WINDOW_S:
                deaths.popleft()
            self._log.error("child_died", child=start.process, exit_code=code, deaths=len(deaths))
            if len(deaths) >= MAX_CRASHES:
                self._finish(1, child.fatal)
                return
            await asyncio.sleep(_delay(len(deaths)))

    def _may_try_again(self, start: Start, fatal: Fatal | None) -> bool:
        """Return whether to retry after a startup error instead of shutting down the broker."""
        if fatal is not None and fatal.reason == "storage_full":
            return self._health.started or self._waits_for_space
        if start.role == "engine" and self._time_rejected_logins(fatal) >= LOGIN_RETRY_S:
            return False
        # A database server can be unavailable for a while, for example during a failover.
        return self._health.started and (
            start.role == "gateway" or self._settings.store == "postgres"
        )

    def _startup_exit_code(self) -> int:
        """Return 1 if a restart may read a rotated password. Service managers give up after 78."""
        if self._health.started and self._login_rejected_at_s is not None:
            return 1
        return EXIT_STARTUP_ERROR

    def _time_rejected_logins(self, fatal: Fatal | None) -> float:
        """Record the engine's startup error, and return how long its logins have been rejected."""
        is_rejected = fatal is not None and fatal.reason == "database_auth_failed"
        previous = self._failed_to_start.get("engine")
        if not is_rejected or previous is None or self._login_rejected_at_s is None:
            self._login_rejected_at_s = time.monotonic() if is_rejected else None
            return 0.0
        return time.monotonic() - self._login_rejected_at_s

    def _record_startup_error(self, child: Child) -> None:
        self._health.restarts[child.name] += 1
        fatal = child.fatal or Fatal("unknown", "the process exited without giving a reason")
        self._failed_to_start[child.name] = fatal
        self._log.error(
            "child_start_refused", child=child.name, reason=fatal.reason, text=fatal.message
        )

    def _on_readiness_change(self) -> None:
        for child in self._children.values():
            if child.ready or (child.election is not None and child.election.role == "standby"):
                self._failed_to_start.pop(child.name, None)
        self._replica.route_gateways()
        if self._health.is_ready() and not self._health.started:
            self._health.started = True
            self._log.info(
                "broker_ready", pid_of={child.name: child.pid for child in self._children.values()}
            )

    async def _send_heartbeats(self) -> None:
        """Ping the children regularly, because a frozen process cannot report its own failure."""
        leader_timeout_s = _BLOCKED_LEADER_TIMEOUTS * self._settings.failover_timeout / 1000
        while True:
            for child in self._children.values():
                if child.ready:
                    child.send_heartbeat()
                timeout_s = leader_timeout_s if child.ready else _STANDBY_TIMEOUT_S
                if self._health.depends_on_database(child) and child.unresponsive_s() > timeout_s:
                    child.restart()
            await asyncio.sleep(_HEARTBEAT_INTERVAL_S)

    def _watch_signals(self) -> None:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._on_signal)

    def _on_signal(self) -> None:
        if self._finished.is_set():
            # On a second signal, stop waiting for the gateways to drain.
            for child in self._children.values():
                if child.name != "engine":
                    child.kill()
        self._finish(0, None)

    def _finish(self, exit_code: int, fatal: Fatal | None) -> None:
        if not self._finished.is_set():
            self._health.stopping = True
            self._exit_code = exit_code
            self.fatal = fatal
            self._finished.set()

    async def _shut_down(self) -> None:
        """Drain the gateways, then stop the engine. Kill any that exceeds the grace period."""
        self._log.info("broker_stopping", exit_code=self._exit_code)
        grace_s = self._settings.grace / 1000
        engine_s = min(ENGINE_STOP_S, grace_s / 2)
        gateways = [child for child in self._children.values() if child.name != "engine"]
        drained_at = time.monotonic() + grace_s - engine_s
        await self._prepare_restart(gateways, (grace_s - engine_s) / 4)
        await self._stop_children(gateways, max(0.0, drained_at - time.monotonic()))
        await self._stop_children(
            [child for child in self._children.values() if child.name == "engine"], engine_s
        )
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _prepare_restart(self, gateways: list[Child], max_step_s: float) -> None:
        """Have the engine store the workers' grace periods, before passing them to the gateways."""
        engine = self._children.get("engine")
        if not self._settings.restart_grace or engine is None or not engine.ready:
            return
        timeout_s = min(PREPARE_RESTART_S, max_step_s)
        graces = await engine.prepare_restart(self._settings.restart_grace, timeout_s)
        if graces is not None and graces.periods_ms:
            # A drain signals the processes of a node in any order. Choose the periods again, so
            # that a worker that is signalled just after the broker gets only its remaining time.
            await asyncio.sleep(min(STOPPING_WORKERS_S, max_step_s))
            graces = await engine.prepare_restart(self._settings.restart_grace, timeout_s)
        if graces is None:
            self._log.warning(
                "restart_grace_not_stored",
                text="the engine did not store it in time, so running jobs keep only their leases",
            )
            return
        for gateway in gateways:
            gateway.announce_restart(graces)

    async def _stop_children(self, children: list[Child], timeout_s: float) -> None:
        for child in children:
            if child.ready:
                child.stop(int(timeout_s * 1000))
            else:
                # The child is still starting and may be blocked on a lock. It has nothing to drain.
                child.kill()
        tasks = [asyncio.create_task(child.exited()) for child in children]
        if tasks:
            _, late = await asyncio.wait(tasks, timeout=timeout_s)
            for child in children if late else ():
                child.kill()
            await asyncio.gather(*tasks)


def _delay(times: int) -> float:
    return RESTART_DELAYS_S[min(times, len(RESTART_DELAYS_S)) - 1]
