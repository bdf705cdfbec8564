"""The program: builds everything, waits for its kinds, watches, and leaves."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import sys
from collections.abc import Coroutine
from typing import Any, Final

import structlog

from anvilmq_operator import model
from anvilmq_operator import settings as operator_settings
from anvilmq_operator.app.probes import Probes
from anvilmq_operator.clients import observe
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.clients.rpc import Brokers, Endpoint, GrpcConnect
from anvilmq_operator.clock import SystemClock
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.reconciler import Reconciler
from anvilmq_operator.errors import KubeError, SettingsInvalid
from anvilmq_operator.settings import Settings
from anvilmq_operator.telemetry import Telemetry, configure_logs

EXIT_FAILED: Final = 1
EXIT_SETTINGS: Final = 78
POLL_S: Final = 2.0
DEAD_WATCHES: Final = 2
"""So many and the process is to be started anew."""


FRAMES: Final = 50_000
"""The API server takes JSON 10 000 levels deep, a list of objects is read in one, and a copy takes two frames a level."""


def run() -> int:
    """Run the operator; its exit code."""
    read_deep_objects()
    try:
        settings = operator_settings.read()
    except SettingsInvalid as invalid:
        for fault in invalid.faults:
            sys.stderr.write(f"error: {fault}\n")
        return EXIT_SETTINGS
    configure_logs(settings)
    return asyncio.run(Program(settings).run())


def read_deep_objects() -> None:
    """Read whatever the API server takes: else one deep object ends the watch of all namespaces, again at each start."""
    sys.setrecursionlimit(FRAMES)


class Program:
    """One operator, from start to end."""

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
        self._probes = Probes(
            settings.http_address, self._telemetry, self._clock, self._why_unready, self._why_unhealthy
        )

    async def run(self) -> int:
        """Until SIGTERM, or until it cannot go on; the exit code."""
        # Imported here: what only reads the settings needs no kopf.
        from anvilmq_operator.app import runtime

        self._watch_signals()
        port = await self._probes.start()
        self._log.info("operator_started", http_port=port, namespaces=self._settings.watch_namespaces or "all")
        background: list[asyncio.Task[None]] = [self._background("lag", self._probes.lag.run())]
        try:
            if await self._unless_stopped(self._wait_for_kinds()):
                background += [
                    self._background("resync", self._reconciler.resync.run()),
                    self._background("flow poller", self._reconciler.follower.run()),
                    self._background("audit", self._audit()),
                    self._background("watchdog", self._watch_over()),
                ]
                await runtime.run(self._settings, self._reconciler, self._stop, self._watching)
        finally:
            await self._leave(background)
        self._log.info("operator_stopped", failed=self._failed)
        return EXIT_FAILED if self._failed else 0

    def _background(self, name: str, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Work that goes on to the end of the program, which it ends if it fails: half an operator looks like a whole one."""

        def ended(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (error := task.exception()) is not None:
                self._log.error("background_crashed", work=name, exc_info=error)
                self._fail(f"{name} has crashed")

        task = asyncio.create_task(work)
        task.add_done_callback(ended)
        return task

    def _watch_signals(self) -> None:
        """Until kopf does so itself, which is after the kinds are served: that may take as long as it likes."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop.set)

    async def _unless_stopped(self, awaited: Coroutine[Any, Any, None]) -> bool:
        """Whether it came to its end before the program was to stop. Raises what it raises."""
        task, stopped = asyncio.create_task(awaited), asyncio.create_task(self._stop.wait())
        try:
            await asyncio.wait([task, stopped], return_when=asyncio.FIRST_COMPLETED)
            if task.done():
                task.result()
            return not self._stop.is_set()
        finally:
            for each in (task, stopped):
                each.cancel()
            await asyncio.gather(task, stopped, return_exceptions=True)

    async def _endpoint(self, namespace: str) -> Endpoint | None:
        return await observe.endpoint(self._kube, namespace, self._settings.broker_address)

    async def _wait_for_kinds(self) -> None:
        """Until the API server serves every kind, and the Brokers are known."""
        told: set[str] | None = None
        while True:
            try:
                missing = await self._missing_kinds()
                if not missing:
                    await self._reconciler.listed()
                    return
            except KubeError as error:
                missing = {str(error)}
            if missing != told:
                self._log.warning("kinds_not_served", missing=sorted(missing))
                told = missing
            await asyncio.sleep(POLL_S)

    async def _audit(self) -> None:
        await self._watching.wait()
        await self._reconciler.resync.run_audits()

    async def _watch_over(self) -> None:
        """End the process for what only a new one can put right."""
        while not self._stop.is_set():
            if self._reconciler.resync.dead_watches >= DEAD_WATCHES:
                self._fail("two audits found that a watch had missed changes")
            elif self._reconciler.resync.is_kind_gone and await self._kinds_gone():
                self._fail("an AnvilMQ CRD was removed from the cluster")
            await asyncio.sleep(POLL_S)

    async def _missing_kinds(self) -> set[str]:
        """Kinds that the API server does not serve. Raises KubeError."""
        return set(model.KINDS) - await self._kube.served_kinds()

    async def _kinds_gone(self) -> bool:
        try:
            return bool(await self._missing_kinds())
        except KubeError:
            return False

    def _fail(self, why: str) -> None:
        self._failed = why
        self._log.error("operator_failed", why=why)
        self._stop.set()

    def _why_unready(self) -> str:
        if not self._watching.is_set():
            return "waiting for the CRDs to be installed and the watches to start"
        return "" if self._reconciler.resync.is_listed else "waiting for the initial list of resources"

    def _why_unhealthy(self) -> str:
        return self._failed

    async def _leave(self, background: list[asyncio.Task[None]]) -> None:
        for task in background:
            task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(*background, return_exceptions=True)
        await self._ctx.queue.stop()
        await self._brokers.close()
        await self._kube.close()
        self._connect.close()
        await self._probes.stop()
