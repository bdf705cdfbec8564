"""Runs an app's startup and shutdown hooks."""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Callable, Sequence

_log = logging.getLogger("anvilmq.worker")

Hook = Callable[[], object]


class Lifespan:
    """Runs each hook once, however often `start` and `stop` are called."""

    def __init__(self, startup: Sequence[Hook], shutdown: Sequence[Hook]) -> None:
        self._startup = startup
        self._shutdown = shutdown
        self._started = False

    async def start(self) -> None:
        if not self._started:
            for hook in self._startup:
                await _call(hook)
            self._started = True

    async def stop(self) -> None:
        """Run the shutdown hooks in reverse order, provided that startup succeeded."""
        if self._started:
            self._started = False
            for hook in reversed(self._shutdown):
                try:
                    await _call(hook)
                except Exception:  # noqa: BLE001 - the remaining hooks must still run
                    _log.exception("shutdown_hook_failed: %s", getattr(hook, "__qualname__", hook))


async def _call(hook: Hook) -> None:
    result = hook() if inspect.iscoroutinefunction(hook) else await asyncio.to_thread(hook)
    if inspect.isawaitable(result):
        await result
