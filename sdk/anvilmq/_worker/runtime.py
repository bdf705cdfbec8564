"""Creates and connects the components of a running worker."""

import asyncio
from collections.abc import Callable, Sequence

from anvilmq._codec import Codec
from anvilmq._durable import asyncio_internals
from anvilmq._producer.client import Client
from anvilmq._producer.protocols import RunnableJob
from anvilmq._transport.iothread import Reply
from anvilmq._worker.dispatcher import Dispatcher
from anvilmq._worker.execution import AttemptExecutor, Observer, RunElsewhere
from anvilmq._worker.handler_options import OptionCheck, declare_limits
from anvilmq._worker.handlers import Handlers
from anvilmq._worker.logs import AttemptLog
from anvilmq._worker.metrics import Metrics, RelayMetrics
from anvilmq._worker.pools import Slots
from anvilmq._worker.probes import HttpServer, relay_problem
from anvilmq._worker.recycling import Recycling
from anvilmq._worker.session import Session
from anvilmq.jobs import Registry
from anvilmq.middleware import Middleware
from anvilmq.outbox import Relay
from anvilmq_proto.v1 import worker_service_pb2 as wire


class WorkerRuntime:
    """A running worker. Create it on the event loop that runs async handlers."""

    def __init__(
        self,
        *,
        client: Client,
        registry: Registry,
        codec: Codec | None,
        identity: wire.WorkerIdentity,
        pools: Sequence[Slots],
        grace_s: float,
        http: str | None,
        observers: Sequence[Observer],
        middleware: Sequence[Middleware],
        find: Callable[[str, str], RunnableJob | None],
        run_isolated: RunElsewhere | None,
        recycling: Recycling,
        max_hung: int,
        relays: Sequence[Relay],
    ) -> None:
        self._io = client.io
        self.pools = pools
        self._grace_s = grace_s
        self._started = self._drain_requested = False
        self.dispatcher = Dispatcher(
            io=client.io,
            find=find,
            pools=pools,
            option_check=OptionCheck(client, registry),
            recycling=recycling,
            max_hung=max_hung,
        )
        self.session = Session(
            io=client.io,
            connect=client.connect,
            identity=identity,
            pools=pools,
            listener=self.dispatcher,
            rng=client.rng,
            handler_limits={pool.pool_id: declare_limits(registry, pool.queues) for pool in pools},
            jobs_left=lambda: recycling.jobs_left,
        )
        self._relays = relays
        self.metrics = Metrics(
            loop_stalls=lambda: self.dispatcher.watchdog.stalls,
            reconnects=lambda: self.session.reconnect.reconnects,
            leases_lost=lambda: self.session.leases_lost,
            outbox=RelayMetrics(relays, client.clock.now_ms),
            adds_pending=lambda: client.adds.pending,
            hung_handlers=lambda: self.dispatcher.hung.count(),  # noqa: PLW0108 - the attribute is set at start
        )
        loop = asyncio.get_running_loop()
        self._executor = AttemptExecutor(
            codec=codec,
            settle=self.session.end,
            observers=(AttemptLog(), *((self.metrics,) if http else ()), *observers),
            monotonic=client.clock.monotonic,
            middleware=middleware,
            run_task=lambda coroutine: loop.call_soon_threadsafe(loop.create_task, coroutine),
        )
        self.handlers = Handlers(self._executor, self.dispatcher.ended, run_isolated)
        self.http = (
            HttpServer(http, ready=self._is_ready, metrics=self.metrics.text, problem=self._problem)
            if http
            else None
        )

    def start(self) -> Reply[None]:
        return self._io.run(self._start)

    async def shut_down(self, grace_s: float | None) -> None:
        """Start a graceful shutdown if none is in progress, and wait for it to finish."""
        await self._io.run(lambda: self._shut_down(self._grace_s if grace_s is None else grace_s))

    def drain(self) -> None:
        """Start a graceful shutdown, or force one that is in progress. This is safe in any thread
        or signal handler.
        """
        self._io.call_soon(self._drain)

    def ensure_draining(self) -> None:
        """Start a graceful shutdown, but do not force one that is in progress. This is safe in any
        thread.
        """
        self._io.call_soon(lambda: None if self.dispatcher.is_shutting_down else self._drain())

    def set_pools(self, pools: Sequence[Slots]) -> None:
        """Replace the pools of a worker that has started. This is safe in any thread."""
        self.pools = pools
        self._io.call_soon(lambda: self.dispatcher.set_pools(pools))

    async def _start(self) -> None:
        await asyncio_internals.verify()
        if self.http is not None:
            await self.http.start()
        self.dispatcher.start(self.session, self._executor, self.handlers, self._grace_s)
        self._started = True
        if self._drain_requested:
            self._drain()

    async def _shut_down(self, grace_s: float) -> None:
        shutdown = self.dispatcher.shut_down(grace_s)
        if (http := self.http) is not None:
            shutdown.add_done_callback(lambda _: http.stop())
        # If the caller is cancelled, shutdown continues and the probes stay available until it
        # finishes.
        await asyncio.shield(shutdown)

    def _drain(self) -> None:
        if not self._started:
            self._drain_requested = True
        elif self.dispatcher.is_shutting_down:
            self.dispatcher.force_shutdown()
        else:
            self.dispatcher.shut_down(self._grace_s)

    def _problem(self) -> str:
        if self.session.has_ended and not self.dispatcher.is_shutting_down:
            return "the worker has stopped connecting to the broker"
        return relay_problem(self._relays) or self.dispatcher.hung.problem()

    def _is_ready(self) -> bool:
        return self.session.ready and not self.dispatcher.is_shutting_down
