"""A deduplicating work queue with delays and retries. A key is never processed concurrently with
itself.
"""

import asyncio
import contextvars
import random
from collections.abc import Awaitable, Callable, Collection
from typing import Final
from weakref import WeakValueDictionary

import structlog

from anvilmq_operator.model import Key

MAX_CONCURRENCY: Final = 64
"""Concurrency limit for each namespace, and for all priority keys together. More would only queue
in the API client.
"""
FIRST_RETRY_S: Final = 1.0
MAX_RETRY_S: Final = 60.0
MAX_BACKOFF_S: Final = 60.0

Run = Callable[[Key], Awaitable[bool]]
"""Processes a key. Returns False to retry it with backoff."""


class Backoff:
    """Tracks a separate exponential backoff for each name."""

    def __init__(self) -> None:
        self._last_s: dict[str, float] = {}

    def next_s(self, name: str, first_s: float) -> float:
        """Return the next delay in seconds, starting at `first_s` and doubling on each call."""
        last_s = self._last_s.get(name)
        pause_s = self._last_s[name] = first_s if last_s is None else min(last_s * 2, MAX_BACKOFF_S)
        return pause_s

    def forget(self, name: str) -> None:
        """Reset the backoff for a name."""
        self._last_s.pop(name, None)


class Workqueue:
    """Processes keys as they become due. The owner must call `stop`.

    Keys in `priority_kinds` have their own concurrency limit, because other work depends on them.
    """

    def __init__(self, run: Run, priority_kinds: Collection[str] = ()) -> None:
        self._run = run
        self._priority_kinds = priority_kinds
        self._semaphores: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._waiting: dict[Key, asyncio.TimerHandle] = {}
        self._running: dict[Key, asyncio.Task[None]] = {}
        self._dirty: set[Key] = set()
        self._failures: dict[Key, int] = {}
        self._stopped = False

    def add(self, key: Key, after_s: float = 0.0) -> None:
        """Queue a key after a delay. If it is already queued, the earlier time applies."""
        if self._stopped:
            return
        loop = asyncio.get_running_loop()
        due = loop.time() + after_s
        waiting = self._waiting.get(key)
        if waiting is not None:
            if waiting.when() <= due:
                return
            waiting.cancel()
        # Do not inherit the caller's context variables. They may select the API lane that is
        # reserved for Brokers, and those set by kopf keep a whole Kubernetes object in memory.
        self._waiting[key] = loop.call_at(due, self._due, key, context=contextvars.Context())

    def is_queued(self, key: Key) -> bool:
        """Return whether the key is waiting in the queue."""
        return key in self._waiting

    def retry(self, key: Key) -> None:
        """Requeue the key with exponential backoff."""
        # 2**1024 overflows a float.
        failures = self._failures[key] = min(self._failures.get(key, 0) + 1, 64)
        # Jitter prevents keys that failed together from retrying together.
        self.add(key, min(MAX_RETRY_S, FIRST_RETRY_S * 2**failures) * random.uniform(0.8, 1.2))

    def succeeded(self, key: Key) -> None:
        """Reset the key's failure count."""
        self._failures.pop(key, None)

    async def stop(self) -> None:
        """Discard queued keys, cancel running work and wait for it. Safe to call more than once."""
        self._stopped = True
        for handle in self._waiting.values():
            handle.cancel()
        self._waiting.clear()
        running = list(self._running.values())
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)

    def _due(self, key: Key) -> None:
        self._waiting.pop(key, None)
        if key in self._running:
            # The running task may have read stale state, so process the key again afterwards.
            self._dirty.add(key)
            return
        task = asyncio.get_running_loop().create_task(self._work(key))
        self._running[key] = task
        task.add_done_callback(lambda _: self._done(key))

    def _done(self, key: Key) -> None:
        self._running.pop(key, None)
        if key in self._dirty:
            self._dirty.discard(key)
            self.add(key)

    async def _work(self, key: Key) -> None:
        async with self._semaphore(key):
            # This run will observe every change that was queued while it waited.
            self._dirty.discard(key)
            try:
                succeeded = await self._run(key)
            except Exception:  # noqa: BLE001 - a bug in one reconciliation must not stop the operator
                structlog.get_logger("anvilmq.operator").exception(
                    "reconcile_crashed", kind=key.kind, namespace=key.namespace, name=key.name
                )
                succeeded = False
        if succeeded:
            self.succeeded(key)
        else:
            self.retry(key)

    def _semaphore(self, key: Key) -> asyncio.Semaphore:
        """Return the key's semaphore. Each namespace has its own, so that a hung broker cannot
        block the others.
        """
        group = "" if key.kind in self._priority_kinds else key.namespace
        return self._semaphores.setdefault(group, asyncio.Semaphore(MAX_CONCURRENCY))
