"""The gateway process. It serves gRPC, connects to the engine, and reports to the supervisor."""

import asyncio
import signal
from pathlib import Path
from typing import Any, Final

import msgspec
import structlog
import uvloop

from anvilmq_broker import heap
from anvilmq_broker.clock import Clock, SystemClock, process_cpu_ms
from anvilmq_broker.domain.leadership import ElectionStatus
from anvilmq_broker.gateway.auth.tokens import Authenticator, Open, TokensFile
from anvilmq_broker.gateway.context import Context, Identity, LoopTimers
from anvilmq_broker.gateway.limits import Limits
from anvilmq_broker.gateway.overload.connections import Connections
from anvilmq_broker.gateway.overload.usage import DEFAULT_MEMORY_BYTES, Usage
from anvilmq_broker.gateway.overload.watchdog import Watchdog
from anvilmq_broker.gateway.rpc import Gateway
from anvilmq_broker.gateway.server import Binding, Server
from anvilmq_broker.gateway.telemetry import Telemetry
from anvilmq_broker.ipc.client import SocketBroker
from anvilmq_broker.ipc.connector import Connector
from anvilmq_broker.ipc.reloaded_files import Contents, ReloadedFiles
from anvilmq_broker.ipc.remote import Credentials
from anvilmq_broker.ipc.reporting import EXIT_RESTART, Reporter
from anvilmq_broker.metrics import Snapshot
from anvilmq_common.tasks import essential

log: Final = structlog.get_logger()

CLEANUP_S: Final = 0.5
MONITOR_INTERVAL_S: Final = 1.0
"""Interval between checks of the reloaded files and measurements of event loop lag."""
MAX_DISCONNECTED_S: Final = 10.0
"""A replica's gateway restarts after this long without a leader, so that its clients move to
another replica.

Failing the readiness probe is not enough, because a Kubernetes Service does not close established
connections.
"""


class Config(msgspec.Struct, frozen=True):
    """Startup configuration of a gateway.

    Authentication is disabled if `tokens_file` is None. `grace_ms` is the shutdown grace period
    when the gateway itself receives SIGTERM.
    """

    index: int
    engine_socket: Path
    binding: Binding
    identity: Identity
    limits: Limits = Limits()
    tokens_file: Path | None = None
    grace_ms: int = 25_000
    link_credentials: Credentials | None = None
    memory_bytes: int = DEFAULT_MEMORY_BYTES
    memory_grows: bool = False
    valid_files: dict[str, Contents] = {}
    audits: bool = True


def run(config: Config, reporter: Reporter) -> int:
    """Serve until stopped, and return the exit code.

    Raises:
        TokensInvalid: The tokens file cannot be loaded.
        TlsInvalid: The TLS files cannot be loaded.
        BindFailed: The gRPC address is unavailable.
    """
    process = Process(config, reporter, SystemClock())
    heap.tune_gc()
    return uvloop.run(process.run())


class Process:
    """Runs one gateway, and handles the supervisor's requests to report metrics and to stop."""

    def __init__(self, config: Config, reporter: Reporter, clock: Clock) -> None:
        self._config = config
        self._reporter = reporter
        self._clock = clock
        self._telemetry = Telemetry(f"gateway-{config.index}")
        self._context = Context(
            clock=clock,
            timers=LoopTimers(),
            identity=config.identity,
            limits=config.limits,
            usage=Usage(
                config.memory_bytes + config.limits.extra_flow_bytes,
                grows=config.memory_grows,
                tls=config.binding.files is not None,
            ),
        )
        self._connections = Connections(self._context.usage, config.binding.port)
        self._files = ReloadedFiles(config.valid_files)
        if config.link_credentials is not None:
            config.link_credentials.load(self._files)
        self._authenticator: Authenticator = (
            TokensFile(config.tokens_file, self._files) if config.tokens_file else Open()
        )
        self._gateway = Gateway(
            self._context, self._authenticator, self._telemetry, audits=config.audits
        )
        self._server = Server(self._gateway, config.binding, self._files)
        self._stop_ms: asyncio.Future[int] | None = None
        self._writing = False
        self._connector = Connector(
            config.engine_socket, config.link_credentials, self._report_link_error
        )
        self._exit_code = 0

    def snapshot(self) -> Snapshot:
        """Return the current metrics."""
        process = self._telemetry.process
        return (
            self._telemetry.snapshot()
            + self._files.snapshot(process)
            + self._context.certificates.snapshot(process)
            + self._context.internal_errors.snapshot(process)
            + self._connections.snapshot(process)
        )

    def stop(self, grace_ms: int) -> None:
        """Begin shutting down. The grace period is 0 if the supervisor has exited."""
        if self._stop_ms is not None and not self._stop_ms.done():
            self._stop_ms.set_result(grace_ms)

    def announce_restart(self, periods_ms: dict[str, int]) -> None:
        """Give these workers their stored grace periods when the gateway stops."""
        self._gateway.restart_graces_ms = periods_ms

    def follow(self, status: ElectionStatus) -> None:
        """Send requests to the given leader from now on."""
        self._connector.follow(status)

    async def run(self) -> int:
        """Serve until `stop` is called, and return the exit code."""
        loop = asyncio.get_running_loop()
        self._stop_ms = loop.create_future()
        self._reporter.serve(self)
        loop.add_reader(self._reporter.fileno(), self._from_supervisor)
        loop.add_signal_handler(signal.SIGTERM, self.stop, self._config.grace_ms)
        # Ctrl-C signals the whole process group. Ignore it, because the supervisor controls the
        # shutdown order.
        loop.add_signal_handler(signal.SIGINT, lambda: None)
        watchdog = Watchdog(self._context.usage, await self._server.start())
        # gRPC accepts calls in a task of its own, and does not report the end of that task.
        accepting = [task for task in asyncio.all_tasks() if "_server_main_loop" in repr(task)]
        watchdog.start()
        self._reload_files()
        tasks = [asyncio.create_task(self._keep_connected()), asyncio.create_task(self._monitor())]
        try:
            waits: list[asyncio.Future[Any]] = [self._stop_ms, *tasks]
            with essential(*accepting):
                await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                if task.done():
                    task.result()
            await self._shut_down(self._stop_ms.result())
            # Calls can still be cleaning up, for example by requeuing unsent jobs. Exiting now
            # would cancel them.
            if calls := asyncio.all_tasks() - {asyncio.current_task(), *tasks}:
                await asyncio.wait(calls, timeout=CLEANUP_S)
        finally:
            watchdog.stop()
            loop.remove_reader(self._reporter.fileno())
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        return self._exit_code

    async def _shut_down(self, grace_ms: int) -> None:
        self._reporter.stopping()
        await self._server.stop(grace_ms / 1_000)

    async def _keep_connected(self) -> None:
        """Reconnect whenever the engine connection is lost. A local engine from another build is a
        fatal error.
        """
        broker = await self._connector.connect()
        while True:
            try:
                await self._serve_with(broker)
            finally:
                self._context.disconnected()
                await broker.close()
            log.warning("engine_lost")
            if self._config.link_credentials is None:  # A replica also loses it in a failover.
                self._context.internal_errors.engine_crashed()
            timer = asyncio.get_running_loop().call_later(MAX_DISCONNECTED_S, self._release_clients)
            try:
                broker = await self._connector.connect()
            finally:
                timer.cancel()

    def _release_clients(self) -> None:
        if self._config.link_credentials is not None:
            log.warning(
                "clients_disconnected",
                text="the leader is unavailable, so this gateway is restarting",
            )
            self._exit_code = EXIT_RESTART
            self.stop(1_000)

    async def _serve_with(self, broker: SocketBroker) -> None:
        self._connections.check(self._clock.monotonic_ms())
        self._context.connected(broker)
        await self._server.serving(True)
        self._report_readiness(serving=True)
        log.info("engine_connected", instance_id=broker.hello.instance_id)
        await asyncio.shield(broker.lost)
        self._context.disconnected()
        await self._server.serving(False)
        self._report_readiness(serving=False)

    async def _monitor(self) -> None:
        """Periodically measure event loop lag, count connections, release free memory and reload
        changed files.
        """
        while True:
            due_ms = self._clock.monotonic_ms() + MONITOR_INTERVAL_S * 1_000
            await asyncio.sleep(MONITOR_INTERVAL_S)
            self._telemetry.lagged(max(0.0, self._clock.monotonic_ms() - due_ms) / 1_000)
            self._connections.check(self._clock.monotonic_ms())
            self._context.cpu_load.record(self._clock.monotonic_ms(), process_cpu_ms())
            heap.trim()
            self._reload_files()

    def _reload_files(self) -> None:
        if changes := self._files.take_changes():
            self._reporter.files_loaded(changes)
            self._watch_unsent()
        self._context.certificates.update(self._files.contents())
        if isinstance(self._authenticator, TokensFile):
            self._authenticator.reload_if_changed(self._gateway.reauthorize)

    def _report_readiness(self, *, serving: bool) -> None:
        self._reporter.ready(serving=serving)
        self._watch_unsent()

    def _report_link_error(self, message: str) -> None:
        self._reporter.link_failed(message)
        self._watch_unsent()

    def _from_supervisor(self) -> None:
        self._reporter.readable()
        self._watch_unsent()

    def _watch_unsent(self) -> None:
        """Watch the supervisor socket for writability while there is buffered output."""
        loop, descriptor = asyncio.get_running_loop(), self._reporter.fileno()
        if self._reporter.unsent and not self._writing:
            self._writing = True
            loop.add_writer(descriptor, self._flush)
        elif self._writing and not self._reporter.unsent:
            self._writing = False
            loop.remove_writer(descriptor)

    def _flush(self) -> None:
        self._reporter.flush()
        self._watch_unsent()
