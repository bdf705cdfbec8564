"""Builds the runner's app from its configuration, and runs it until SIGTERM."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import sys
from collections.abc import AsyncIterator, Callable, Mapping
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final

from anvilmq import Anvil, Worker, errors
from anvilmq.outcomes import HandlerFailed
from anvilmq.runner.request import HttpHandler, check_header
from anvilmq.worker import MAX_QUEUES, Pool
from anvilmq_operator import telemetry
from anvilmq_operator.pools import Http, RunnerConfig
from anvilmq_operator.render import pool
from anvilmq_operator.runner import settings
from anvilmq_operator.settings import Access

if TYPE_CHECKING:
    from anvilmq_operator.runner.pod_runner import PodRunner

BROKER_WAIT_S: Final = 120.0


def main() -> int:
    """Run the runner and return its exit code."""
    telemetry.configure_logs("info", "json")
    try:
        asyncio.run(_serve(settings.read_config()))
    except errors.AnvilError as error:
        sys.stderr.write(f"error: {error}\n")
        return 1
    return 0


async def _serve(config: RunnerConfig) -> None:
    async with Anvil() as app, running(app, config, settings.read_access(), f":{pool.HTTP_PORT}") as (worker, stop):
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop)
        await worker.wait()


@contextlib.asynccontextmanager
async def running(
    app: Anvil, config: RunnerConfig, access: Access, address: str | None = None
) -> AsyncIterator[tuple[Worker, Callable[[], None]]]:
    """Run the handlers on an app. Yield the worker, and a function that starts a graceful shutdown."""
    async with contextlib.AsyncExitStack() as stack:
        pods: PodRunner | None = None
        if any(handler.pod is not None for handler in config.handlers):
            # Deferred so that a pool with only HTTP handlers does not load the Kubernetes client.
            from anvilmq_operator.runner import pod_runner

            pods = await stack.enter_async_context(pod_runner.started(config.pool, access, app))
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
                sender = HttpHandler(
                    handler.http.url,
                    _header_source(handler.http, is_optional=handler.owner is not None),
                    hold=lambda name, duration: app.queue(name).rate_limit_for(duration),
                    method=handler.http.method,
                    retry_statuses=handler.http.retry_statuses,
                )
                stack.push_async_callback(sender.close)
                define(sender.run)
            elif pods is not None:
                define(pods.handler_for(handler))
        worker = Worker(
            app,
            pools=[
                Pool(config.queues[first : first + MAX_QUEUES], config.concurrency, detached=pods is not None)
                for first in range(0, len(config.queues), MAX_QUEUES)
            ],
            prefetch=0,
            name=config.pool.worker_name,
            http=address,
        )

        stopping = asyncio.Event()
        async with worker:
            shutdown = asyncio.create_task(_shut_down(worker, pods, stopping))
            try:
                yield worker, stopping.set
            finally:
                shutdown.cancel()


async def _shut_down(worker: Worker, pods: PodRunner | None, stopping: asyncio.Event) -> None:
    await stopping.wait()
    # Upgrading the chart replaces the broker and the runner together. A release that cannot reach the broker would
    # count as a stall, so wait for it to return.
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(BROKER_WAIT_S):
            while pods is not None and pods.is_busy and not worker.ready:  # noqa: ASYNC110 - there is no event for this
                await asyncio.sleep(0.1)
    # Drain first, so that the released jobs are not delivered to this worker again.
    worker.drain()
    if pods is not None:
        pods.hand_over()


def _header_source(request: Http, *, is_optional: bool) -> Callable[[], Mapping[str, str]]:
    def read() -> dict[str, str]:
        headers = dict(request.headers)
        try:
            if request.headers_from is not None:
                # Names that start with two dots belong to the kubelet.
                paths = Path(pool.headers_directory(request.headers_from.secret_name)).iterdir()
                secret = {path.name: path.read_text("utf-8").strip() for path in paths if path.name[:2] != ".."}
                if is_optional and not secret:
                    raise ValueError(f"Secret {request.headers_from.secret_name} does not exist or is empty")
                headers |= secret
            for name, value in headers.items():
                check_header(name, value)
        except (OSError, ValueError) as error:
            raise HandlerFailed(f"cannot build the request headers: {error}") from None
        return headers

    return read
