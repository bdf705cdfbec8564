"""Keys that wait to be reconciled: each at most once, none twice at a time, never an exception that gets out."""

from __future__ import annotations

import asyncio
import contextvars
import random
from collections.abc import Awaitable, Callable, Collection
from typing import Final
from weakref import WeakValueDictionary

import structlog

from anvilmq_operator.model import Key

AT_A_TIME: Final = 64
"""Keys of a namespace that are worked on at once, and those of all that go ahead. More would only wait in the lanes."""
FIRST_RETRY_S: Final = 1.0
LAST_RETRY_S: Final = 60.0
LAST_PAUSE_S: Final = 60.0

Run = Callable[[Key], Awaitable[bool]]
"""Works on a key; False = it failed and is to be tried again, later each time."""


class Pauses:
    """How long to wait before the next look at what may come to rest by itself: twice as long each time in a row."""

    def __init__(self) -> None:
        self._last_s: dict[str, float] = {}

    def next_s(self, name: str, first_s: float) -> float:
        """The next pause for a name; first_s: the one after a rest."""
        last_s = self._last_s.get(name)
        pause_s = self._last_s[name] = first_s if last_s is None else min(last_s * 2, LAST_PAUSE_S)
        return pause_s

    def forget(self, name: str) -> None:
        """It has come to rest."""
        self._last_s.pop(name, None)


class Workqueue:
    """Starts work on keys when they fall due. One loop; `stop` belongs to its owner.

    ahead: kinds of keys that do not wait behind all others, since those wait for them.
    """

    def __init__(self, run: Run, ahead: Collection[str] = ()) -> None:
        self._run = run
        self._ahead = ahead
        self._rooms: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._waiting: dict[Key, asyncio.TimerHandle] = {}
        self._running: dict[Key, asyncio.Task[None]] = {}
        self._again: set[Key] = set()
        self._failures: dict[Key, int] = {}
        self._stopped = False

    def add(self, key: Key, after_s: float = 0.0) -> None:
        """Work on the key after that time. One that waits already keeps the earlier of the two times."""
        if self._stopped:
            return
        loop = asyncio.get_running_loop()
        due = loop.time() + after_s
        waiting = self._waiting.get(key)
        if waiting is not None:
            if waiting.when() <= due:
                return
            waiting.cancel()
        # Not in the caller's context: that may have the lane of Brokers in it, and kopf's holds on to a whole object.
        self._waiting[key] = loop.call_at(due, self._due, key, context=contextvars.Context())

    def waits(self, key: Key) -> bool:
        """Whether the key is to be worked on at some time."""
        return key in self._waiting

    def retry(self, key: Key) -> None:
        """Work on the key again, later with each failure in a row."""
        failures = self._failures[key] = self._failures.get(key, 0) + 1
        # With jitter: what failed together should not come back together.
        self.add(key, min(LAST_RETRY_S, FIRST_RETRY_S * 2**failures) * random.uniform(0.8, 1.2))

    def succeeded(self, key: Key) -> None:
        """Forget the failures of a key."""
        self._failures.pop(key, None)

    async def stop(self) -> None:
        """Drop what waits, cancel what runs, and wait for its end. Works twice."""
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
            # It may have read what has changed since: once more after it.
            self._again.add(key)
            return
        task = asyncio.get_running_loop().create_task(self._work(key))
        self._running[key] = task
        task.add_done_callback(lambda _: self._done(key))

    def _done(self, key: Key) -> None:
        self._running.pop(key, None)
        if key in self._again:
            self._again.discard(key)
            self.add(key)

    async def _work(self, key: Key) -> None:
        async with self._room(key):
            # Whatever it was added for until now is seen by the work that begins.
            self._again.discard(key)
            try:
                good = await self._run(key)
            except Exception:  # noqa: BLE001 - the one place where a bug in a reconciliation must not end the operator
                structlog.get_logger("anvilmq.operator").exception(
                    "reconcile_crashed", kind=key.kind, namespace=key.namespace, name=key.name
                )
                good = False
        if good:
            self.succeeded(key)
        else:
            self.retry(key)

    def _room(self, key: Key) -> asyncio.Semaphore:
        """One for each namespace: where a broker hangs, each key takes seconds, and no other namespace may wait for it."""
        place = "" if key.kind in self._ahead else key.namespace
        room = self._rooms.get(place)
        if room is None:
            room = self._rooms[place] = asyncio.Semaphore(AT_A_TIME)
        return room
