"""The context that every command receives as its first argument."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import cached_property
from typing import TYPE_CHECKING

import msgspec

from anvilmq.cli.connections import Connection
from anvilmq.cli.output.printer import Printer
from anvilmq.cli.output.terminal import Terminal

if TYPE_CHECKING:
    from anvilmq._clock import Clock
    from anvilmq.admin import Admin

OpenAdmin = Callable[[Connection], AbstractAsyncContextManager["Admin"]]


class World(msgspec.Struct, frozen=True):
    """All that a command touches outside itself; tests hand in another."""

    terminal: Terminal
    open_admin: OpenAdmin
    make_clock: Callable[[], Clock]


class Cli:
    """What a command has in hand."""

    def __init__(self, world: World, connection: Connection, printer: Printer) -> None:
        self._world = world
        self.connection = connection
        self.terminal = world.terminal
        self.printer = printer

    @cached_property
    def clock(self) -> Clock:
        """Waits are measured with it."""
        return self._world.make_clock()

    def now_ms(self) -> int:
        """The time, in Unix milliseconds."""
        return self.clock.now_ms()

    def admin(self) -> AbstractAsyncContextManager[Admin]:
        """The broker, for as long as the block lasts."""
        return self._world.open_admin(self.connection)
