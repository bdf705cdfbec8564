"""Startup, supervision and shutdown of the operator process."""

import asyncio
import contextlib
import os
import sys
import threading
from collections.abc import Coroutine
from typing import Any, Final

import structlog

from anvilmq_common.settings import SettingsInvalid
from anvilmq_operator import settings as operator_settings
from anvilmq_operator.app import deep_json, scope
from anvilmq_operator.app.probes import Probes
from anvilmq_operator.clients import observe
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.clients.rpc import Brokers, Endpoint, GrpcConnect
from anvilmq_operator.clock import SystemClock
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.reconciler import Reconciler
from anvilmq_operator.errors import KubeError
from anvilmq_operator.settings import Settings
from anvilmq_operator.telemetry import Telemetry, configure_logs

EXIT_FAILED: Final = 1
EXIT_SETTINGS: Final = 78
POLL_S: Final = 2.0
EXIT_WITHIN_S: Final = 25.0
"""A shutdown that takes longer than this is cut short."""
MAX_DEAD_WATCHES: Final = 2
"""The process exits after this many periodic checks find that a Kubernetes watch missed changes."""


def run() -> int:
    """Run the operator and return its exit code."""
    deep_json.install()
    try:
        settings = operator_settings.read()
        configure_logs(settings.log_level, settings.log_format)
        program = Program(settings)
    except SettingsInvalid as invalid:
        for problem in invalid.problems:
            sys.stderr.write(f"error: {problem}\n")
        return EXIT_SETTINGS
    exit_code = asyncio.run(program.run())
    if program.needs_restart:
        # kopf cannot change its watches without permission to watch namespaces and CRDs.
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606 - this process's own command
    return exit_code


class Program:
    """Owns the operator's components and background tasks."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._log = structlog.get_logger("anvilmq.operator")
        self._clock = SystemClock()
        self._telemetry = Telemetry()
        self._kube = Kube(settings.access, self._telemetry)
        self._connect = GrpcConnect()
        self._brokers = Brokers(self._connect, self._endpoint, self._telemetry)
        self._ctx = Context(settings, self._kube, self._brokers, self._clock, self._telemetry)
        self._reconciler = Reconciler(self._ctx)
        self._stop = asyncio.Event()
        self._watching = asyncio.Event()
        self._failed = ""
        self._gaps = scope.Gaps()
        self.needs_restart = False
        self._probes = Probes(
            settings.http_address,
            self._telemetry,
            self._clock,
            self._why_unready,
            self._why_unhealthy,
        )

    async def run(self) -> int:
        """Run until SIGTERM or a fatal error, and return the exit code."""
        # Deferred so that --help and settings errors do not have to load kopf.
        from anvilmq_operator.app import runtime

        runtime.stop_on_signals(self._stop)
        port = await self._probes.start()
        self._log.info(
            "operator_started", http_port=port, namespaces=self._settings.watch_namespaces or "all"
        )
        background = [
            self._background("lag", self._probes.lag.run()),
            self._background("shutdown limit", self._limit_shutdown()),
        ]
        try:
            if await self._unless_stopped(self._wait_for_scope()):
                background += [
                    self._background("resync", self._reconciler.resync.run()),
                    self._background("flow poller", self._reconciler.poller.run()),
                    self._background("notices", self._ctx.notices.run()),
                    self._background("audit", self._audit()),
                    self._background("watchdog", self._watchdog()),
                    self._background("scope", self._restart_on_scope_change()),
                ]
                await runtime.run(
                    self._ctx.settings, self._reconciler, self._stop, self._watching, self._fail
                )
        finally:
            await self._shutdown(background)
        self._log.info("operator_stopped", failed=self._failed)
        return EXIT_FAILED if self._failed else 0

    def _background(self, name: str, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task that stops the process if it ends, so that the failure is not hidden."""

        def on_done(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (error := task.exception()) is not None:
                self._log.error("background_crashed", work=name, exc_info=error)
                self._fail(f"{name} has crashed")
            elif not self._stop.is_set():
                self._fail(f"{name} has ended")

        task = asyncio.create_task(work)
        task.add_done_callback(on_done)
        return task

    async def _limit_shutdown(self) -> None:
        """End the process if its shutdown hangs."""
        await self._stop.wait()
        # A thread also works once the event loop has stopped.
        timer = threading.Timer(EXIT_WITHIN_S, os._exit, [EXIT_FAILED])
        timer.daemon = True
        timer.start()

    async def _unless_stopped(self, awaited: Coroutine[Any, Any, None]) -> bool:
        """Await the coroutine and return True, or cancel it and return False on shutdown."""
        task, stopped = asyncio.create_task(awaited), asyncio.create_task(self._stop.wait())
        try:
            await asyncio.wait([task, stopped], return_when=asyncio.FIRST_COMPLETED)
            if task.done():
                task.result()
            return not self._stop.is_set()
        finally:
            for item in (task, stopped):
                item.cancel()
            await asyncio.gather(task, stopped, return_exceptions=True)

    async def _endpoint(self, namespace: str) -> Endpoint | None:
        return await observe.endpoint(self._kube, namespace, self._settings.broker_address)

    async def _wait_for_scope(self) -> None:
        """Wait for the required CRDs and at least one accessible namespace, then load the existing
        Brokers.
        """
        reported = ""
        while True:
            try:
                await self._refresh_gaps()
                if (narrowed := self._gaps.narrow(self._settings)) is not None:
                    self._ctx.settings = narrowed
                    await self._reconciler.load_brokers()
                    return
            except KubeError as error:
                if str(error) != reported:
                    reported = str(error)
                    self._log.warning("kinds_not_served", missing=[reported])
            await asyncio.sleep(POLL_S)

    async def _refresh_gaps(self) -> bool:
        """Look for missing CRDs and namespaces, and return whether they have changed."""
        gaps = await scope.find_gaps(self._kube, self._settings)
        if gaps == self._gaps:
            return False
        self._gaps = gaps
        if gaps.kinds:
            self._log.warning(
                "kinds_not_served", missing=sorted(gaps.kinds), remedy="apply the crds/ directory"
            )
        if gaps.namespaces:
            remedy = "create them and upgrade the release, or remove them from watchNamespaces"
            self._log.warning(
                "namespaces_not_accessible", namespaces=sorted(gaps.namespaces), remedy=remedy
            )
        return True

    async def _restart_on_scope_change(self) -> None:
        while not self.needs_restart:
            await asyncio.sleep(self._settings.resync_seconds)
            with contextlib.suppress(KubeError):
                self.needs_restart = await self._refresh_gaps()
        self._log.info("operator_restarting", why="the available CRDs or namespaces have changed")
        self._stop.set()

    async def _audit(self) -> None:
        await self._watching.wait()
        await self._reconciler.resync.run_audits()

    async def _watchdog(self) -> None:
        """Stop the process on failures that require a restart."""
        while not self._stop.is_set():
            if self._reconciler.resync.dead_watches >= MAX_DEAD_WATCHES:
                self._fail("two audits found that a watch had missed changes")
            elif self._reconciler.resync.is_kind_gone and await self._kinds_gone():
                self._fail("an AnvilMQ CRD was removed from the cluster")
            await asyncio.sleep(POLL_S)

    async def _kinds_gone(self) -> bool:
        try:
            return bool(set(self._ctx.settings.kinds) - await self._kube.served_kinds())
        except KubeError:
            return False

    def _fail(self, why: str) -> None:
        self._failed = why
        self._log.error("operator_failed", why=why)
        self._stop.set()

    def _why_unready(self) -> str:
        if self._failed:
            return self._failed
        if not self._watching.is_set():
            return "waiting for the CRDs to be installed and the watches to start"
        return "" if self._ctx.registry.is_listed else "waiting for the initial list of resources"

    def _why_unhealthy(self) -> str:
        return self._failed

    async def _shutdown(self, background: list[asyncio.Task[None]]) -> None:
        self._stop.set()
        for task in background:
            task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(*background, return_exceptions=True)
        await self._ctx.queue.stop()
        await self._brokers.close()
        await self._kube.close()
        self._connect.close()
        self._probes.stop()
