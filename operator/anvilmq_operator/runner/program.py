"""Builds the runner's app from its configuration, and runs it until SIGTERM."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import signal
import sys
from collections.abc import AsyncIterator, Callable
from datetime import timedelta
from typing import TYPE_CHECKING, Final

import uvloop

from anvilmq import Anvil, Worker, errors
from anvilmq.worker import MAX_QUEUES, Pool
from anvilmq_common.tasks import essential
from anvilmq_handlers.shares import SharedWorker
from anvilmq_operator import telemetry
from anvilmq_operator.clock import Clock, SystemClock
from anvilmq_operator.pools import RunnerConfig
from anvilmq_operator.render import pool
from anvilmq_operator.runner import senders, settings
from anvilmq_operator.runner.time_limits import give_up_after
from anvilmq_operator.settings import Access

if TYPE_CHECKING:
    from anvilmq_operator.runner.pod_runner import PodRunner

_SUSPENDING_S: Final = 2.0
"""How long a stopping runner tries to suspend the Jobs that a quota has refused."""
_BASE_MIB: Final = 128
_RUN_MIB: Final = 1
"""The memory set aside for the process itself, and for each run's payload, pod and log streams."""


def main() -> int:
    """Run the runner and return its exit code."""
    telemetry.configure_logs("info", "json")
    try:
        # Each log stream has a TLS connection, which takes about 256 KiB more on the standard event
        # loop.
        uvloop.run(_serve(settings.read_config()))
    except errors.AnvilError as error:
        sys.stderr.write(f"error: {error}\n")
        return 1
    return 0


async def _serve(config: RunnerConfig) -> None:
    async with (
        Anvil() as app,
        running(app, config, settings.read_access(), f":{pool.HTTP_PORT}") as (worker, stop),
    ):
        # Decoded objects have no cycles, so collect rarely, and skip the modules that are now
        # loaded.
        gc.freeze()
        gc.set_threshold(20_000, 2, 2)
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop)
        await worker.wait()


@contextlib.asynccontextmanager
async def running(
    app: Anvil,
    config: RunnerConfig,
    access: Access,
    address: str | None = None,
    clock: Clock | None = None,
) -> AsyncIterator[tuple[Worker | SharedWorker, Callable[[], None]]]:
    """Run the handlers on an app. Yield the worker, and a function that starts a graceful shutdown.

    The operator's managed pool gets a SharedWorker, whose queues can change. Any other pool gets a
    plain Worker. `address` is where the worker's HTTP server listens.
    """
    clock = clock or SystemClock()
    is_managed = config.pool.is_managed(config.handlers)
    async with contextlib.AsyncExitStack() as stack:
        pods: PodRunner | None = None
        worker: Worker | SharedWorker
        # A config without handlers means that they are read from the WorkerPool later, so any of
        # them may run pods.
        may_run_pods = not config.handlers or any(
            handler.pod is not None for handler in config.handlers
        )
        if may_run_pods:
            # Deferred so that a pool with only HTTP handlers does not load the Kubernetes client.
            from anvilmq_operator.runner import managed, pod_runner

            pods = await stack.enter_async_context(
                pod_runner.started(config.pool, access, app, clock)
            )
        # A managed pool with pods gets a ManagedRunner, which loads a handler when its job arrives.
        loads_handlers_on_demand = is_managed and pods is not None
        if not loads_handlers_on_demand:
            _define_handlers(app, config, pods, stack)
        if is_managed:
            # The memory limit decides how many jobs can run across all queues.
            total = max(
                config.concurrency, (settings.read_memory_limit_mib() - _BASE_MIB) // _RUN_MIB
            )
            worker = SharedWorker(
                app,
                concurrency=config.concurrency,
                total=total,
                name=config.pool.worker_name,
                http=address,
            )
            stack.push_async_callback(worker.stop)
            if pods is None:
                # False means that the queue is not detached: its HTTP handlers run inside this
                # process.
                await worker.serve(
                    {queue: False for handler in config.handlers for queue in handler.queues}
                )
            else:
                following = pods.tasks.create_task(
                    managed.ManagedRunner(app, worker, pods).follow()
                )
                stack.callback(following.cancel)
                stack.enter_context(essential(following))
        else:
            pools = _worker_pools(config, detached=pods is not None)
            worker = Worker(
                app, pools=pools, prefetch=0, name=config.pool.worker_name, http=address
            )
            await stack.enter_async_context(worker)
        if pods is not None:
            pods.line.has_broker = lambda: worker.ready
        stopping = asyncio.Event()
        shutdown = asyncio.create_task(_shut_down(worker, pods, stopping, clock))
        stack.callback(shutdown.cancel)
        yield worker, stopping.set


def _define_handlers(
    app: Anvil, config: RunnerConfig, pods: PodRunner | None, stack: contextlib.AsyncExitStack
) -> None:
    for handler in config.handlers:
        timeout_s = handler.attempt_timeout_seconds
        queue, *extra_queues = handler.queues or config.queues
        define = app.job(
            queue=queue,
            extra_queues=extra_queues,
            name=handler.name,
            max_attempts=handler.max_attempts,
            attempt_timeout=timedelta(seconds=timeout_s) if timeout_s else None,
        )
        if handler.http is not None:
            try:
                sender = senders.create(
                    app, handler.http, is_secret_optional=handler.owner is not None
                )
            except ValueError as error:
                if handler.owner is None:
                    raise
                define(senders.failing(error))
                continue
            stack.push_async_callback(sender.close)
            define(sender.run)
        elif pods is not None:
            define(pods.handler_for(handler))


def _worker_pools(config: RunnerConfig, *, detached: bool) -> list[Pool]:
    """Split the queues among the SDK's pools, each of which can serve at most MAX_QUEUES.

    `detached` tells the broker that the jobs run in pods, outside this process.
    """
    return [
        Pool(config.queues[first : first + MAX_QUEUES], config.concurrency, detached=detached)
        for first in range(0, len(config.queues), MAX_QUEUES)
    ]


async def _shut_down(
    worker: Worker | SharedWorker, pods: PodRunner | None, stopping: asyncio.Event, clock: Clock
) -> None:
    """Once `stopping` is set, stop taking jobs, and release those with pods to the next runner."""
    await stopping.wait()
    if pods is not None:
        async with give_up_after(clock, _SUSPENDING_S):
            await pods.line.close()
    # Upgrading the chart replaces the broker and the runner together. If a job's release cannot
    # reach the broker, its lease expires, which counts against the job as a stall. So wait for the
    # worker to reconnect.
    give_up_ms = clock.monotonic_ms() + pool.HANDOVER_S * 1_000
    while (
        pods is not None and pods.is_busy and not worker.ready and clock.monotonic_ms() < give_up_ms
    ):
        await clock.sleep(0.1)
    # Drain first, so that the released jobs are not delivered to this worker again.
    worker.drain()
    if pods is not None:
        pods.hand_over()
