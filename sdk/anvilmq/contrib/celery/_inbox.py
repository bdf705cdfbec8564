"""Passes calls from the SDK's I/O thread to the thread that runs kombu's loop."""

import asyncio
import contextlib
import selectors
import socket
from collections import deque
from collections.abc import Callable
from typing import Any


class Inbox:
    """Calls that wait for kombu's thread. `reader` becomes readable when one arrives."""

    def __init__(self) -> None:
        self.reader, self._writer = socket.socketpair()
        self.reader.setblocking(False)
        self._writer.setblocking(False)
        self._calls: deque[Callable[[], object]] = deque()
        self._is_woken = False

    def post(self, call: Callable[[], object]) -> None:
        self._calls.append(call)
        if not self._is_woken:
            self._is_woken = True
            with contextlib.suppress(OSError):
                self._writer.send(b".")

    def run_all(self) -> None:
        self._reset()
        for _ in range(len(self._calls)):
            self._calls.popleft()()

    def run_one(self, timeout_s: float | None) -> None:
        """Wait for a call and run it. kombu counts each return from `drain_events` as one
        message.
        """
        while not self._calls:
            with selectors.DefaultSelector() as selector:
                selector.register(self.reader, selectors.EVENT_READ)
                if not selector.select(timeout_s):
                    raise TimeoutError
            self._reset()
        self._calls.popleft()()

    def close(self) -> None:
        self.reader.close()
        self._writer.close()

    def _reset(self) -> None:
        with contextlib.suppress(OSError):
            self.reader.recv(4_096)
        self._is_woken = False


def resolve(future: asyncio.Future[Any], value: object) -> None:
    """Set a result from any thread, unless the future already has one."""
    with contextlib.suppress(RuntimeError):  # The loop has closed.
        future.get_loop().call_soon_threadsafe(
            lambda: None if future.done() else future.set_result(value)
        )
