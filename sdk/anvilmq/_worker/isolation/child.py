"""The entry point of a child process, which runs one attempt at a time in its main thread."""

import asyncio
import contextlib
import contextvars
import ctypes
import faulthandler
import importlib
import logging
import os
import signal
import sys
import threading
import time
import traceback
from multiprocessing.connection import Connection
from queue import SimpleQueue
from types import FrameType
from typing import Any, Final, cast

from anvilmq import errors
from anvilmq._durable import asyncio_internals, branches
from anvilmq._jobs import error_reports
from anvilmq._jobs.attempts import Attempt, AttemptResult, Cause
from anvilmq._producer.client import Client
from anvilmq._transport.iothread import Reply
from anvilmq._worker import event_loop, logs, recycling, settlements
from anvilmq._worker.execution import AttemptExecutor
from anvilmq._worker.hooks import Lifespan
from anvilmq._worker.isolation import loading, messages
from anvilmq._worker.isolation.flushing import Flusher
from anvilmq._worker.pools import Slots
from anvilmq.context import Interrupted
from anvilmq_proto.v1 import worker_service_pb2 as wire

_PR_SET_PDEATHSIG: Final = 1
_SIGNAL_EVERY_S: Final = 0.05
_SAVE_TIMEOUT_S: Final = 3_600.0


def main(socket_fd: int, stack_fd: int) -> None:
    if sys.platform == "linux":
        # Exit with the worker even if a handler is holding the GIL at the time.
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    for fd in (socket_fd, stack_fd):
        os.set_inheritable(fd, False)
    # Write the stack to `stack_fd` on a crash, and on the SIGUSR2 that the worker sends before it
    # kills this process, so that the worker can report where the handler was.
    faulthandler.enable(stack_fd, all_threads=False)
    faulthandler.register(signal.SIGUSR2, stack_fd, all_threads=False, chain=True)
    connection = Connection(socket_fd)
    parent = _Parent(connection)
    try:
        child = _Child(parent, connection.recv())
    except BaseException:  # noqa: BLE001 - importing user code can raise anything
        parent.send(messages.Ready(traceback.format_exc()))
        return
    listener = threading.Thread(
        target=child.listen, args=(connection,), name="anvilmq-parent", daemon=True
    )
    listener.start()
    parent.send(messages.Ready())
    child.serve()


class _Parent(logging.Handler):
    """Sends log records, reports and outcomes to the worker from any thread."""

    def __init__(self, connection: Connection) -> None:
        super().__init__()
        self._connection = connection
        self._sending = threading.RLock()
        self.flusher = Flusher(())
        self.is_reusable = True
        self._kept = frozenset[str]()
        # Writes from a process that a handler has forked would corrupt the stream.
        os.register_at_fork(after_in_child=connection.close)

    def send(self, message: object) -> None:
        if not self._connection.closed:
            with self._sending:
                self._connection.send(message)

    def take_over_logging(self, setup: messages.Setup) -> None:
        """Keep the handlers that must run here. The worker runs the others, so that only one
        process rotates a file.
        """
        root = logging.getLogger()
        for handler in list(root.handlers):
            if (
                logs.runs_application_code(handler)
                and logs.handler_key(handler) in setup.log_handlers
            ):
                handler.addFilter(logs.JobFields())
            else:
                root.removeHandler(handler)
                handler.close()
        self._kept = frozenset(map(logs.handler_key, root.handlers))
        root.addHandler(self)
        root.setLevel(setup.log_level)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            text = logging.Formatter().format(record)  # This also sets `message` and `exc_text`.
            if self._connection.closed:
                sys.stderr.write(f"{text}\n")
                return
            fields = vars(record) | {"msg": record.message, "args": None, "exc_info": None}
            self.send(
                messages.LogRecord(
                    {name: _picklable(value) for name, value in fields.items()}, self._kept
                )
            )
        except Exception:  # noqa: BLE001 - logging handlers must not raise
            self.handleError(record)

    def retire(self) -> None:
        """Have the worker replace this process after its current job."""
        self.is_reusable = False

    def report_progress(self, attempt: Attempt, progress_json: str) -> None:
        self.send(messages.Progress(attempt.token, progress_json))

    def report_blocked(self, attempt: Attempt, reason: str, message: str) -> None:
        self.send(messages.Blocked(attempt.token, reason, message))

    def append_log(self, attempt: Attempt, level: str, line: str) -> None:
        self.send(messages.JobLog(attempt.token, level, line))

    def report_calls(self, attempt: Attempt) -> None:
        if self._connection.closed:
            return
        # Read the state under the lock, so that the last message is never stale.
        with self._sending:
            self.send(messages.Calling(attempt.token, bool(attempt.pending_calls)))

    def kill_after(self, attempt: Attempt, seconds: float) -> None:
        self.send(messages.KillAfter(attempt.token, seconds))

    def save_step(self, attempt: Attempt, step: wire.StepResult) -> Reply[int]:
        return attempt.definition.app.client.run(_save_step, step)

    def settle(self, attempt: Attempt, ending: AttemptResult) -> None:
        # A later job may get this process killed, which would discard buffered output.
        with contextlib.suppress(Exception):
            sys.stdout.flush()
        self.flusher.flush()
        if ending.settlement is None or attempt.cause not in (None, Cause.SHUTDOWN):
            self.send(
                messages.Stopped(error_reports.describe(ending.error).stack if ending.error else "")
            )
        else:
            encoded = ending.settlement.SerializeToString()
            self.send(
                messages.Finished(
                    encoded,
                    ending.is_final,
                    recycling.resident_bytes() if self.is_reusable else None,
                )
            )


class _Child:
    def __init__(self, parent: _Parent, setup: messages.Setup) -> None:
        self._parent = parent
        self._requests: SimpleQueue[tuple[Attempt, str] | None] = SimpleQueue()
        self._slots = Slots(1, (), 1)
        self._loop = event_loop.create()
        asyncio.set_event_loop(self._loop)
        self._app = app = loading.load(setup.app)
        app.use_client(Client.over_grpc(setup.settings))
        parent.take_over_logging(setup)
        self._context = contextvars.copy_context()
        self._lifespan = Lifespan(app.startup_hooks, app.shutdown_hooks)
        self._lifespan.on_error = parent.retire
        self._loop.run_until_complete(
            self._loop.create_task(self._lifespan.start(), context=self._context)
        )
        if missing := set(setup.middleware) - {
            type(middleware).__name__ for middleware in app.middleware
        }:
            names = ", ".join(sorted(missing))
            raise RuntimeError(
                f"middleware {names} must be added when {setup.app.module} is imported or in a startup hook"
            )
        self._loop.run_until_complete(asyncio_internals.verify())
        branches.track_tasks(self._loop)
        parent.flusher = Flusher(app.middleware)
        self._to_interrupt: Attempt | None = None
        if signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL:
            signal.signal(signal.SIGUSR1, self._raise_in_handler)
        self._executor = AttemptExecutor(
            codec=app.codec,
            settle=parent.settle,
            observers=(),
            monotonic=time.monotonic,
            middleware=app.middleware,
            run_task=lambda coroutine: event_loop.run_until_done(self._loop.create_task(coroutine)),
            is_child=True,
        )

    def listen(self, connection: Connection) -> None:
        """Receive the worker's messages, and kill the process group if the worker disappears."""
        attempt = None
        with contextlib.suppress(EOFError, OSError):
            while True:
                match connection.recv():
                    case messages.StartJob() as run:
                        attempt = self._create_attempt(run)
                        self._requests.put((attempt, run.handler_module))
                    case messages.Interrupt(cause, text) if attempt is not None:
                        # The worker discards this process, so a late success cannot count.
                        attempt.is_timeout_final = True
                        attempt.interrupt(cause, text)
                        self._loop.call_soon_threadsafe(attempt.cancel_task)
                        if cause is not Cause.SHUTDOWN:
                            self._interrupt_sync_handler(attempt)
                    case messages.RestartGrace(until, outage_until, gives_up_at, deadline_ms) if (
                        attempt is not None
                    ):
                        attempt.restart_grace_until = until
                        attempt.outage_until = outage_until
                        attempt.gives_up_at = gives_up_at
                        attempt.deadline_ms = deadline_ms
                    case messages.Stop():
                        self._requests.put(None)
        os.killpg(0, signal.SIGKILL)

    def serve(self) -> None:
        while (request := self._requests.get()) is not None:
            self._run(*request)
        event_loop.run_until_done(
            self._loop.create_task(self._lifespan.stop(), context=self._context)
        )

    def _interrupt_sync_handler(self, attempt: Attempt) -> None:
        """Signal the main thread until the handler has been interrupted. The worker then discards
        this process.
        """
        self._to_interrupt = attempt
        while self._to_interrupt is not None and attempt.task is None and not attempt.finished:
            if signal.getsignal(signal.SIGUSR1) != self._raise_in_handler:
                # The application uses this signal, so only `Job.check` can stop the handler.
                return
            signal.pthread_kill(cast("int", threading.main_thread().ident), signal.SIGUSR1)
            time.sleep(_SIGNAL_EVERY_S)

    def _raise_in_handler(self, _signal: int, frame: FrameType | None) -> None:
        attempt = self._to_interrupt
        running = {caller.f_code for caller, _ in traceback.walk_stack(frame)}
        # An exception in the middle of a message to the worker would corrupt the stream.
        if (
            attempt
            and attempt.cause
            and AttemptExecutor.call_sync.__code__ in running
            and _Parent.send.__code__ not in running
        ):
            self._to_interrupt = None
            # The handler is not already cleaning up.
            if not isinstance(sys.exception(), Interrupted):
                raise Interrupted(attempt.cause, attempt.cause_text)

    def _create_attempt(self, run: messages.StartJob) -> Attempt:
        delivery = wire.Delivery.FromString(run.delivery)
        definition: Any = None  # The main thread looks it up, because that may import user code.
        return Attempt(
            delivery,
            definition,
            self._slots,
            self._parent,
            delivery.job_id,
            delivery.lease_token,
            0.0,
            run.deadline_ms,
            on_calls_changed=self._parent.report_calls,
        )

    def _run(self, attempt: Attempt, handler_module: str) -> None:
        try:
            attempt.definition = self._find_handler(attempt.delivery, handler_module)
        except Exception as error:  # noqa: BLE001 - importing user code can raise anything
            self._parent.settle(attempt, settlements.fail(attempt, error))
            return
        if attempt.definition.is_async:
            event_loop.run_until_done(
                self._loop.create_task(self._run_async(attempt), context=self._context.copy())
            )
        else:
            attempt.thread_id = threading.get_ident()
            self._context.copy().run(self._executor.run_sync, attempt)

    async def _run_async(self, attempt: Attempt) -> None:
        attempt.task = asyncio.current_task()
        await self._executor.run(attempt)

    def _find_handler(self, delivery: wire.Delivery, module: str) -> Any:
        if self._app.registry.get(delivery.queue, delivery.name) is None:
            importlib.import_module(module)
        if definition := self._app.registry.find(delivery.queue, delivery.name):
            return definition
        raise LookupError(
            f"importing {module} did not register job {delivery.name}. Define it at module level."
        )


async def _save_step(client: Client, step: wire.StepResult) -> int:
    """Save a step over the child's own connection. The worker kills the child if its lease expires
    during an outage.
    """
    response = await client.send(
        wire.SaveStepsResponse, wire.SaveStepsRequest(steps=[step]), _SAVE_TIMEOUT_S
    )
    if response.errors:
        raise errors.from_item_error(response.errors[0])
    return sum(response.backoffs_ms)


def _picklable(value: object) -> object:
    return value if value is None or type(value) in (str, int, float, bool) else f"{value}"
