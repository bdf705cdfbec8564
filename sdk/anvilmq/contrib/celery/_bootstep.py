"""The bootstep that runs an SDK worker on the I/O thread for as long as Celery's consumer runs."""

import contextlib
import functools
import logging
import math
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, Final, cast

from celery import bootsteps, exceptions, signals
from celery.concurrency import prefork
from celery.worker import state as worker_state

from anvilmq import durations, errors
from anvilmq._producer.client import Client
from anvilmq._worker import embedding
from anvilmq._worker.lease_keeper import LeaseKeeper
from anvilmq._worker.probes import HttpServer
from anvilmq.app import Anvil
from anvilmq.contrib.celery import (
    _broadcasts,
    _checks,
    _connection,
    _endings,
    _internals,
    _publishing,
    _requests,
    _restoring,
    _schedules,
)
from anvilmq.contrib.celery._deliveries import Deliveries
from anvilmq.contrib.celery._handler import Handler
from anvilmq.contrib.celery._transport import IS_FIRST_CONNECTION
from anvilmq.jobs import ANY_NAME
from anvilmq.outcomes import Release
from anvilmq.worker import Worker

_log = logging.getLogger("anvilmq.celery")

_HIDDEN: Final = ("attempt_failed", "handler_hung")
"""Celery logs each failure itself, and a task that has lost its lease is meant to continue."""
_NO_GRACE: Final = "365d"
_BROKER_WAIT_S: Final = 600
"""How long a warm shutdown without a grace period waits for a broker that is down."""


class Feed(bootsteps.StartStopStep):  # type: ignore[misc]
    """Feeds jobs to the consumer, which is the argument `c` of each bootstep method.

    Attributes:
        options: The arguments for the SDK's worker.
        is_hosted: Whether the calling program creates and runs the SDK's worker, instead of this
            bootstep.
    """

    requires = ("celery.worker.consumer.tasks:Tasks",)

    def __init__(self, c: Any, **options: Any) -> None:
        super().__init__(c, **options)
        c.anvilmq, self._consumer, conf = self, c, c.app.conf
        self._anvil = _connection.connect(conf.broker_read_url, conf.broker_transport_options)
        self.deliveries = Deliveries(c, self._resize)
        self.handler = Handler(self._anvil, self.deliveries)
        avoids_prefetch = c.prefetch_multiplier == 1 or conf.get("worker_disable_prefetch")
        self.options = {
            "name": c.hostname,
            "prefetch": 0 if avoids_prefetch else None,
            "grace": _NO_GRACE,
        }
        self.is_hosted = False
        self._worker: Worker | None = None
        self._is_started = False
        self._timer: Any = None
        self._connect, c.connect = c.connect, self._attach
        self._add_task_queue, c.add_task_queue = c.add_task_queue, self._add_queue
        self._stopped = threading.Event()
        _publishing.retries()  # The pool's processes inherit its pipe.
        if not isinstance(c.pool, prefork.TaskPool):
            apply = c.pool.on_apply
            c.pool.on_apply = lambda trace, *args, **kwargs: apply(
                functools.partial(_requests.trace_in_thread, trace), *args, **kwargs
            )
        _internals.before_restart(self._stop_io)
        signals.worker_shutting_down.connect(self._drain, dispatch_uid=id(self))
        logging.getLogger("anvilmq.worker").addFilter(
            lambda record: not str(record.msg).startswith(_HIDDEN)
        )

    def _attach(self) -> Any:
        """Prepare each connection of the consumer before any bootstep consumes from it."""
        with contextlib.nullcontext() if self._is_started else self._connecting():
            connection = self._connect()
        connection.transport.feed, connection.transport.inbox = self, self.handler.inbox
        return connection

    @contextlib.contextmanager
    def _connecting(self) -> Iterator[None]:
        """Require the broker to respond. Until it does, the probes report a worker that is alive
        but not ready.
        """
        io = self._anvil.client.io
        with contextlib.ExitStack() as stack:
            stack.callback(IS_FIRST_CONNECTION.reset, IS_FIRST_CONNECTION.set(True))
            if address := self.options.get("http"):
                probes = HttpServer(address, ready=bool, metrics=bytes)
                io.run(probes.start).result()
                stack.callback(io.call_soon, probes.stop)
            yield

    def _add_queue(self, queue: Any, *args: Any, **options: Any) -> None:
        """Refuse a queue for which the broker would end the session, so that the worker keeps its
        other queues.
        """
        name = getattr(queue, "name", queue)
        try:
            self._anvil.ref(name, "task")
            _broadcasts.check_access(self._anvil.client, name)
        except (ValueError, errors.AnvilError) as error:
            _log.error("queue_not_added: %s: %s", name, error)
        else:
            self._add_task_queue(queue, *args, **options)

    def register(self, anvil: Anvil, queues: list[str]) -> None:
        anvil.job(queue=queues[0], extra_queues=queues[1:], name=ANY_NAME, retry_on=[])(
            self.handler.handle
        )
        anvil.registry.resolvers.append(lambda *_: anvil.registry.get(queues[0], ANY_NAME))

    def start(self, c: Any) -> None:
        """Connect to the consumer's event loop, pool and timer. On the first call, start feeding.

        Shuts the worker down if Celery's pool lacks a private attribute that this package needs.
        """
        if problems := list(_internals.changed_in_pool(c)):
            _log.critical("worker_refused: %s", " ".join(problems))
            raise exceptions.WorkerShutdown(1)
        if c.hub is not None:  # The hub is Celery's event loop, which not every pool uses.
            c.hub.add_reader(self.handler.inbox.reader, self.handler.inbox.run_all)
        if _internals.has_pipes(c):
            c.pool.flush = self.deliveries.flush
        self._timer = c.timer.call_repeatedly(1.0, self.refresh)
        if not self._is_started:  # Celery calls this again whenever the consumer restarts.
            self._start_feeding(c)

    def _start_feeding(self, c: Any) -> None:
        """Start the background threads, and also the SDK's worker unless `is_hosted` is set."""
        is_prefork = isinstance(c.pool, prefork.TaskPool)
        if not is_prefork:
            # Tasks run in this process and can hold the GIL, so another process renews the leases.
            self.handler.keeper = LeaseKeeper(self._anvil.client.settings)
            self.handler.keeper.ensure_running()
        self._is_started = True
        has_time_limits = c.pool.is_green or is_prefork
        for warning in _checks.warnings(c.app, has_time_limits):
            _log.warning("setting_not_applied: %s", warning)
        queues = [queue.name for queue in c.task_consumer.queues]
        self.refresh()
        if self.is_hosted:
            # The calling program creates the worker, so its ID is unknown here. Use its name.
            self._start_threads(queues, worker_id=c.hostname)
            return
        app = Anvil()
        app.use_client(self._anvil.client)
        self.register(app, queues)
        worker = Worker(app, queues=queues, concurrency=self.handler.concurrency, **self.options)
        self._start_threads(queues, worker_id=worker.id)
        self._start_worker(worker)

    def _start_threads(self, queues: list[str], worker_id: str) -> None:
        """Store the app's schedulers, and start two threads.

        The first thread stores the schedulers later if the broker is down now, and takes over the
        schedulers of workers that have gone. The second watches for jobs that the broker has
        cancelled or failed, so that Celery can record their outcome.
        """
        scheduler_names = self._declare(queues, worker_id)
        scheduler_args = [queues, worker_id, scheduler_names]
        threading.Thread(target=self._maintain_schedulers, args=scheduler_args, daemon=True).start()
        watch_args = [self._anvil, self.deliveries.callbacks, self._stopped]
        threading.Thread(target=_endings.watch, args=watch_args, daemon=True).start()

    def _start_worker(self, worker: Worker) -> None:
        """Start the SDK's worker on the I/O thread, and arrange for Celery to stop when it does."""
        self._anvil.client.io.run(worker.start).result()
        assert worker.runtime is not None
        # A warm shutdown waits for the broker until its grace period ends.
        worker.runtime.dispatcher.report_wait_s = math.inf
        worker.runtime.dispatcher.finished.add_done_callback(self._on_finished)
        self._worker = worker

    def subscribe(self, queue: str, callback: Callable[[Any], None] | None) -> None:
        """Add a queue, or remove it if there is no callback."""
        if callback is None:
            self.deliveries.callbacks.pop(queue, None)
        else:
            self._anvil.ref(queue, "task")  # An invalid name would end the session.
            self.deliveries.callbacks[queue] = callback
            _broadcasts.SERVED.add(queue)
        self.handler.inbox.post(self.refresh)  # Celery subscribes to its queues one at a time.

    def acknowledge(self, tag: str, ending: Exception | None) -> None:
        """Settle a message that Celery has rejected, or that a custom Strategy has handled."""
        if (delivery := self.deliveries.by_tag.get(tag)) is not None and delivery.request is None:
            # A revocation is announced after this call.
            self.handler.inbox.post(lambda: delivery.end(ending))

    def refresh(self) -> None:
        """Follow the pool's size, which control commands can change, and its processes."""
        if self._stopped.is_set() or not self._is_started:
            return
        pool, autoscaler = (
            self._consumer.pool,
            getattr(self._consumer.controller, "autoscaler", None),
        )
        self.handler.concurrency = (
            autoscaler.max_concurrency if autoscaler else _internals.pool_size(pool)
        )
        self.deliveries.forget_exited_processes()
        if self.handler.keeper is not None:
            self.handler.keeper.ensure_running()
        self._resize()

    def stop(self, c: Any) -> None:
        """Return the jobs that are not in the pool, before Celery waits for those that are."""
        if c.controller.blueprint.state != bootsteps.RUN:
            self._drain()
        if self._timer is not None:
            self._timer.cancel()
        self.deliveries.callbacks.clear()
        for delivery in list(self.deliveries.by_tag.values()):
            if not delivery.is_in_pool:
                delivery.end(Release("the worker is shutting down"))

    def shutdown(self, c: Any) -> None:
        if c.controller.blueprint.state == bootsteps.RUN or self._stopped.is_set():
            return
        self._stopped.set()
        self.stop(c)
        self.handler.inbox.run_all()
        # After a warm shutdown, the pool has reported every start.
        if worker_state.should_terminate is None:
            self.deliveries.take_back()
        self._abandon_tasks()
        if self._worker is not None:
            self._stop_worker(self._worker)
        if self.handler.keeper is not None:
            self.handler.keeper.stop()
        self.handler.outages.remove_file()
        self._anvil.client.io.run(_broadcasts.reporter(self._anvil.client).flush).result()

    def _stop_worker(self, worker: Worker) -> None:
        """Wait for the broker to record every outcome. Otherwise it would treat the tasks as cut
        short by a crash.
        """
        assert worker.runtime is not None
        io, finished, began_at = (
            self._anvil.client.io,
            worker.runtime.dispatcher.finished,
            time.monotonic(),
        )
        stopping, is_logged = io.run(worker.stop), False
        limit_s = self._broker_wait_s()
        while not finished.done():
            self.handler.inbox.run_all()
            waited_s = time.monotonic() - began_at
            if waited_s > (limit_s if worker_state.should_terminate is None else 5):
                worker.drain()  # A second request ends the wait.
            if waited_s > 5 and not is_logged:
                is_logged = True
                _log.warning(
                    "waiting_for_broker: it has not yet recorded how this worker's last tasks ended"
                )
            time.sleep(0.02)
        stopping.result()

    def _broker_wait_s(self) -> float:
        """Return how long a warm shutdown waits for a broker that is down."""
        if self.options["grace"] == _NO_GRACE:
            return _BROKER_WAIT_S
        return durations.parse_s(self.options["grace"])

    def _stop_io(self) -> None:
        """Close the clients and stop their thread, whose event loop aborts the process if it loses
        its descriptors.
        """
        io = self._anvil.client.io
        for client in list(io.clients):
            cast("Client", client).exit()
        io.stop()

    def _resize(self) -> None:
        def resize() -> None:
            if self._worker and self._worker.runtime:
                parked = min(
                    len(self.deliveries.parked),
                    max(self._consumer.initial_prefetch_count or 10_000, 100),
                )
                embedding.resize(self._worker.runtime, queues, self.handler.concurrency + parked)

        if self._worker is not None:
            queues = list(self.deliveries.callbacks)
            self._anvil.client.io.call_soon(resize)

    def _drain(self, **_: object) -> None:
        self.handler.outages.give_up_after(self._broker_wait_s())
        if self._worker is not None and self._worker.runtime is not None:
            dispatcher, grace_s = (
                self._worker.runtime.dispatcher,
                durations.parse_s(self.options["grace"]),
            )
            self._anvil.client.io.call_soon(lambda: dispatcher.shut_down(grace_s))

    def _on_finished(self, finished: Any) -> None:
        """Stop Celery after a drain request, the end of the grace period, or an error such as a
        rejected token.
        """
        if self._stopped.is_set():
            return
        if worker_state.should_stop is None and worker_state.should_terminate is None:
            worker_state.should_stop = int(finished.exception() is not None)
        if finished.exception() is None:
            self.kill_tasks()

    def kill_tasks(self) -> None:
        """Kill the running tasks. If they run in threads, this ends the process."""
        for request in self._abandon_tasks():
            if not isinstance(self._consumer.pool, prefork.TaskPool):
                os._exit(0)
            with contextlib.suppress(ProcessLookupError):
                if request.worker_pid:
                    os.kill(request.worker_pid, signal.SIGKILL)

    def _abandon_tasks(self) -> list[Any]:
        running = self.deliveries.in_pool()
        for delivery in running:
            _log.error(
                "task_killed: %s[%s] was running at shutdown",
                delivery.request.name,
                delivery.request.id,
            )
            _internals.mark_cancelled(delivery.request)
            delivery.end(Release("the worker has shut down"))
        return [delivery.request for delivery in running]

    def _maintain_schedulers(
        self, queues: list[str], worker_id: str, declared: list[str] | None
    ) -> None:
        while declared is None and not self._stopped.wait(1):
            declared = self._declare(queues, worker_id)
        if declared:
            _restoring.watch(self._anvil, self._consumer.app, queues, worker_id, self._stopped)

    def _declare(self, queues: list[str], worker_id: str) -> list[str] | None:
        """Store the schedulers and return their names, or None if the broker is down, because a
        worker waits for it.
        """
        try:
            return _schedules.declare(self._anvil, self._consumer.app, queues, worker_id)
        except errors.Unavailable as error:
            _log.warning("schedulers_not_stored: %s", error)
            return None
