"""Tracks the checkpoints, running steps and waits of one run of a durable handler."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterable, Iterator
from concurrent import futures

from anvilmq._transport import threads
from anvilmq._transport.iothread import Reply
from anvilmq._transport.routines import Routine
from anvilmq_proto.v1 import flow_service_pb2
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire


class Suspended(BaseException):
    """Stops a handler that must wait for a sleep, a signal or a call. The handler later runs again from the top.

    It is not an `Exception`, so `except Exception` does not catch it. Let it propagate.
    """


def is_suspension(error: BaseException) -> bool:
    """Return whether the error is `Suspended`, or a task group's collection of nothing else."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_suspension, error.exceptions))
    return isinstance(error, Suspended)


class Replay:
    """The state that a run's steps share. Its methods are thread-safe.

    Attributes:
        waits: The unfinished waits that this run has reached.
        suspended: Whether the run is ending. No step starts after this is set.
        children: The outcomes of the job's children, once a finished call has asked for them.
    """

    def __init__(self, checkpoints: Iterable[types.Checkpoint]) -> None:
        self.waits: list[wire.Wait] = []
        self.suspended = False
        self.children: dict[str, flow_service_pb2.ChildValue] | None = None
        self._stored = {(checkpoint.kind, checkpoint.name): checkpoint for checkpoint in checkpoints}
        self._names: set[str] = set()
        self._lock = threading.Lock()
        self._running = 0
        self._idle: list[futures.Future[None]] = []

    def find(self, kind: types.CheckpointKind, name: str) -> types.Checkpoint | None:
        """Return what an earlier run or a sender stored under this name."""
        return self._stored.get((kind, name))

    def reserve(self, name: str) -> bool:
        """Record that the run uses this name. Return False if it already has."""
        with self._lock:
            is_new = name not in self._names
            self._names.add(name)
        return is_new

    def unreserve(self, name: str) -> None:
        """Allow the name to be used again, because its step saved nothing."""
        self._names.discard(name)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Hold back suspension during the block, or raise Suspended if it has already begun."""
        with self._lock:
            if self.suspended:
                raise Suspended
            self._running += 1
        try:
            yield
        finally:
            with self._lock:
                self._running -= 1
                idle, self._idle = ([], self._idle) if self._running else (self._idle, [])
            for future in idle:
                # A waiting task can be cancelled at any moment.
                with contextlib.suppress(futures.InvalidStateError):
                    future.set_result(None)

    def suspend(self) -> Routine[None]:
        """Wait until no step is running, and then raise Suspended."""
        while True:
            with self._lock:
                if not self._running:
                    self.suspended = True
                    raise Suspended
                idle = threads.new_future()
                self._idle.append(idle)
            yield Reply(idle)
