"""Validates and renders large templates on a background thread, which never touches the store."""

from collections.abc import Callable
from concurrent.futures import Executor, Future
from typing import Any, cast

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.store.protocol import NOT_RENDERED


class Renderer:
    """Implements `protocol.Offload`. It holds one task or result at a time, to bound its memory."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._key = ""
        self._task: Future[Any] | None = None

    @property
    def is_running(self) -> bool:
        return self._task is not None and not self._task.done()

    @property
    def is_idle(self) -> bool:
        """Whether the next request will start a task."""
        return self._task is None

    def result[T](self, key: str, compute: Callable[[], T]) -> T | Rejection:
        if self._task is None:
            self._key, self._task = key, self._executor.submit(compute)
        elif key == self._key and self._task.done():
            return cast("T", self._task.result())
        return NOT_RENDERED

    def clear(self) -> None:
        """Discard the result, so that another task can start."""
        self._task = None
