"""The context that every command receives as its first argument."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from anvilmq_cli.connections import Connection
from anvilmq_cli.output.printer import Printer
from anvilmq_cli.output.terminal import Terminal

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq.errors import AnvilError
    from anvilmq.rpc.connection import Clock

OpenAdmin = Callable[[Connection], AbstractAsyncContextManager["Admin"]]


class PoolReport(NamedTuple):
    """The state of a WorkerPool, which only the kubectl plugin can read.

    Attributes:
        is_ready: Whether the pool can run jobs, and has not failed its upgrade.
    """

    name: str
    summary: str
    is_ready: bool
    namespace: str


class Environment(msgspec.Struct, frozen=True):
    """The external dependencies of a command, which tests replace."""

    terminal: Terminal
    open_admin: OpenAdmin
    create_clock: Callable[[], Clock]
    resolve_connection: Callable[[Connection], Connection] | None = None
    operator_problem: Callable[[], str | None] | None = None
    """Set by the kubectl plugin. Returns an empty string if the operator is running, and None if
    that is unknown.
    """
    pool_reports: Callable[[], list[PoolReport]] = list
    explain_error: Callable[[AnvilError], str | None] | None = None
    """Set by the kubectl plugin. Returns a better message than the broker's, if the cluster
    provides one.
    """
    find_flow: Callable[[str], str] | None = None
    """Set by the kubectl plugin. Returns the flow ID of a FlowRun, or raises CommandExit."""
    broker_outage: Callable[[], str] = str
    """Set by the kubectl plugin. Returns why the Broker is not ready, or an empty string."""
    lost_data: Callable[[], str] = str
    """Set by the kubectl plugin. Returns why the Broker may have lost its data, or an empty string.
    """


class Cli:
    """Gives a command access to the terminal, the clock and the broker."""

    def __init__(self, environment: Environment, connection: Connection, printer: Printer) -> None:
        self._environment = environment
        self.connection = connection
        self.terminal = environment.terminal
        self.printer = printer
        self.operator_problem = environment.operator_problem
        self.pool_reports = environment.pool_reports
        self.broker_outage = environment.broker_outage
        self.lost_data = environment.lost_data

    @cached_property
    def clock(self) -> Clock:
        """The clock used for timestamps, timeouts and retries."""
        return self._environment.create_clock()

    def now_ms(self) -> int:
        """Return the current Unix time in milliseconds."""
        return self.clock.now_ms()

    def resolve_connection(self) -> Connection:
        """Return the options for connecting. In the kubectl plugin, the first call starts port
        forwarding.
        """
        resolve = self._environment.resolve_connection
        return resolve(self.connection) if resolve else self.connection

    def admin(self) -> AbstractAsyncContextManager[Admin]:
        """Return a context manager that connects to the broker."""
        return self._environment.open_admin(self.resolve_connection())
