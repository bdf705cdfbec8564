"""The supervisor's end of one child: start it, talk to it, end it."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import sys
import time
from collections.abc import Callable
from itertools import count
from typing import Final

import msgspec

from anvilmq_broker.app import control
from anvilmq_broker.metrics import Snapshot

_LINE_BYTES: Final = 64 << 20


class Child:
    """One process. Made by `spawn`; `ended` must be awaited by its owner.

    ready: it has said so once. serving: what it said last. fatal: its last words, if it had any.
    """

    def __init__(
        self,
        start: control.Start,
        process: asyncio.subprocess.Process,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        changed: Callable[[], None],
    ) -> None:
        self.name = start.process
        self.ready = False
        self.serving = False
        self.fatal: control.Fatal | None = None
        self._process = process
        self._reader = reader
        self._writer = writer
        self._changed = changed
        self._asks: dict[int, asyncio.Future[control.Told]] = {}
        self._numbers = count(1)
        self._pulse: tuple[int, float] | None = None
        self._encoder = msgspec.json.Encoder()
        self._decoder = msgspec.json.Decoder(control.FromChild)
        self._say(start)

    @classmethod
    async def spawn(cls, start: control.Start, changed: Callable[[], None]) -> Child:
        """Start the process by exec, never by fork. changed: called when it has said how it is."""
        ours, theirs = socket.socketpair()
        try:
            process = await asyncio.create_subprocess_exec(
                sys.executable,
                "-P",
                "-m",
                f"anvilmq_broker.app.{start.role}",
                str(theirs.fileno()),
                stdin=asyncio.subprocess.DEVNULL,
                pass_fds=(theirs.fileno(),),
            )
        except BaseException:
            ours.close()
            raise
        finally:
            theirs.close()
        reader, writer = await asyncio.open_connection(sock=ours, limit=_LINE_BYTES)
        return cls(start, process, reader, writer, changed)

    @property
    def pid(self) -> int:
        """Its process id."""
        return self._process.pid

    async def ended(self) -> int:
        """Listen to it until it has ended; its exit code, negative for a signal."""
        try:
            with contextlib.suppress(ConnectionError):
                while line := await self._reader.readline():
                    self._take(self._decoder.decode(line))
            return await self._process.wait()
        finally:
            self.ready = self.serving = False
            for ask in self._asks.values():
                ask.cancel()
            self._asks.clear()
            self._writer.close()

    async def exited(self) -> None:
        """Wait until the process has ended; `ended` goes on for itself."""
        await self._process.wait()

    async def ask_metrics(self, within_s: float) -> Snapshot | None:
        """What it has counted; None when no answer came in time."""
        number = next(self._numbers)
        told: asyncio.Future[control.Told] = asyncio.get_running_loop().create_future()
        self._asks[number] = told
        self._say(control.Ask(number, metrics=True))
        done, _ = await asyncio.wait({told}, timeout=within_s)
        self._asks.pop(number, None)
        return told.result().metrics if done and not told.cancelled() else None

    def feel_pulse(self) -> None:
        """Ask for a sign of life without waiting for it, unless one is owed still."""
        if self._pulse is None:
            self._pulse = next(self._numbers), time.monotonic()
            self._say(control.Ask(self._pulse[0]))

    def unanswered_s(self) -> float:
        """For how long it has owed a sign of life; 0 when it owes none."""
        return time.monotonic() - self._pulse[1] if self._pulse is not None else 0.0

    def stop(self, grace_ms: int) -> None:
        """Ask it to leave in good order."""
        self._say(control.Stop(max(1, grace_ms)))

    def kill(self) -> None:
        """End it at once."""
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()

    def _say(self, message: control.ToChild) -> None:
        if not self._writer.is_closing():
            self._writer.write(self._encoder.encode(message) + b"\n")

    def _take(self, message: control.FromChild) -> None:
        match message:
            case control.Ready():
                self.ready, self.serving = True, message.serving
                self._changed()
            case control.Told():
                if self._pulse is not None and self._pulse[0] == message.number:
                    self._pulse = None
                ask = self._asks.get(message.number)
                if ask is not None and not ask.done():
                    ask.set_result(message)
            case control.Stopping():
                self.serving = False
            case control.Fatal():
                self.fatal = message
