"""State that RPC handlers receive: the engine connection, limits, the clock and the caller."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from importlib import metadata
from typing import Any, Final, Protocol
from weakref import WeakValueDictionary

import msgspec

from anvilmq_broker.clock import Clock
from anvilmq_broker.domain import costs
from anvilmq_broker.domain.commands import Command, Query
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.workers import DrainWorker
from anvilmq_broker.gateway.auth.tokens import Authenticator, Caller
from anvilmq_broker.gateway.certificates import Certificates
from anvilmq_broker.gateway.cpu_load import CpuLoad
from anvilmq_broker.gateway.errors import (
    QueuesChanged,
    Rejected,
    draining,
    not_ready,
    scope_missing,
    token_invalid,
)
from anvilmq_broker.gateway.internal_errors import InternalErrors
from anvilmq_broker.gateway.limits import Limits
from anvilmq_broker.gateway.overload.usage import Usage
from anvilmq_broker.gateway.paging import Pages
from anvilmq_broker.ipc.link import Broker, EngineLost

MAX_EXPENSIVE_CALLS: Final = 4
"""Number of expensive commands that one connection can have in the engine, ahead of those of other
connections.
"""
RESPONSE_MARGIN_MS: Final = 250
"""A long poll ends this long before the call's deadline, to leave time for sending the response."""


class Handle(Protocol):
    """A scheduled callback."""

    def cancel(self) -> None:
        """Cancel the callback."""


class Timers(Protocol):
    """Schedules callbacks. Tests supply an implementation that follows a fake clock."""

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> Handle:
        """Run the callback on the event loop after `delay_s` seconds."""


class LoopTimers:
    """Timers backed by the running event loop."""

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> Handle:
        return asyncio.get_running_loop().call_later(delay_s, callback)


class Identity(msgspec.Struct, frozen=True):
    """The broker version, namespace, replica name and gateway count that GetServerInfo reports."""

    version: str
    namespace: str = ""
    replica: str = ""
    gateways: int = 1

    @classmethod
    def of_this_build(cls, namespace: str = "", replica: str = "", gateways: int = 1) -> Identity:
        """Return the identity of the installed package."""
        try:
            return cls(metadata.version("anvilmq"), namespace, replica, gateways)
        except metadata.PackageNotFoundError:
            return cls("0", namespace, replica, gateways)


class Context:
    """State shared by all calls to one gateway."""

    def __init__(
        self,
        *,
        clock: Clock,
        timers: Timers,
        identity: Identity,
        limits: Limits,
        ping_every_ms: int = 10_000,
        usage: Usage | None = None,
    ) -> None:
        self.clock = clock
        self.timers = timers
        self.identity = identity
        self.limits = limits
        self.ping_every_ms = ping_every_ms
        self.usage = usage or Usage()
        self.certificates = Certificates(clock)
        self.cpu_load = CpuLoad()
        self.internal_errors = InternalErrors(clock)
        self.shapes: dict[bytes, NewJob] = {}
        """Cache of validated job specs, used by `parse_job_spec`."""
        self._broker: Broker | None = None
        self._pages: Pages | None = None
        self._sessions = 0
        self._expensive_calls: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._polls: dict[asyncio.Future[Any], Callable[[], None]] = {}

    def connected(self, broker: Broker) -> None:
        """Start sending requests to this engine connection."""
        self._broker = broker
        self._pages = Pages(broker.hello.page_token_key)

    def disconnected(self) -> None:
        """Record that the engine connection was lost."""
        self._broker = None

    @property
    def ready(self) -> bool:
        """Whether the engine is connected."""
        return self._broker is not None

    @property
    def broker(self) -> Broker:
        """The engine connection. Raises Rejected if the engine is not connected."""
        if self._broker is None:
            raise not_ready()
        return self._broker

    @property
    def pages(self) -> Pages:
        """The page token codec. Raises Rejected until the engine has first connected."""
        if self._pages is None:
            raise not_ready()
        return self._pages

    def next_session(self) -> int:
        """Return a worker session number that is unique within this gateway."""
        self._sessions += 1
        return self._sessions

    async def submit[T](
        self, command: Command | DrainWorker, result_type: type[T], source: str = ""
    ) -> T:
        """Execute a command in the engine and return its result.

        Args:
            command: The command to execute.
            result_type: The type of a successful result.
            source: Identifies the client connection, so that one client cannot use all of the
                capacity for adds and expensive commands.

        Raises:
            Rejected: The engine rejected the command, or the connection was lost. After a lost
                connection, the command may or may not have been executed.
        """
        try:
            if source and (costs.is_expensive(command) or costs.is_large_add(command)):
                async with self._expensive_calls.setdefault(
                    source, asyncio.Semaphore(MAX_EXPENSIVE_CALLS)
                ):
                    outcome = await self.broker.submit(command, source)
            else:
                outcome = await self.broker.submit(command, source)
        except EngineLost:
            raise not_ready() from None
        return unwrap(outcome, result_type)

    async def long_poll[T](
        self, poll: Coroutine[Any, Any, T], authorize: Callable[[], None] = lambda: None
    ) -> T:
        """Await a long poll.

        Args:
            poll: The call to the engine.
            authorize: Raises Rejected if the client has lost its permission. It is called now and
                whenever the tokens change. The RPC handler must call it again after the poll.

        Raises:
            Rejected: The poll was cancelled because the broker is shutting down, or because
                `authorize` raised.
        """
        task = asyncio.ensure_future(poll)
        self._polls[task] = authorize
        try:
            self._reauthorize(task)
            return await task
        except asyncio.CancelledError:
            # The gateway removes a poll from `_polls` before cancelling it. If this one is still
            # there, the RPC itself was cancelled.
            if task in self._polls:
                raise
            authorize()
            raise draining() from None
        finally:
            self._polls.pop(task, None)

    def cancel_long_polls(self) -> None:
        """Cancel all long polls because the broker is shutting down."""
        polls, self._polls = self._polls, {}
        for poll in polls:
            poll.cancel()

    def reauthorize_long_polls(self) -> None:
        """Cancel the long polls whose callers have lost their permission."""
        for poll in list(self._polls):
            self._reauthorize(poll)

    def _reauthorize(self, poll: asyncio.Future[Any]) -> None:
        try:
            self._polls[poll]()
        except Rejected:
            del self._polls[poll]
            poll.cancel()

    async def query[T](self, query: Query, result_type: type[T]) -> T:
        """Run a query in the engine and return its result. Raises Rejected as `submit` does."""
        try:
            result = await self.broker.query(query)
        except EngineLost:
            raise not_ready() from None
        return unwrap(result, result_type)


def unwrap[T](outcome: object, result_type: type[T]) -> T:
    """Return a successful engine result, or raise Rejected if the engine returned a rejection."""
    if isinstance(outcome, result_type):
        return outcome
    assert isinstance(outcome, Rejection), outcome
    raise Rejected(outcome)


class Call:
    """An RPC in progress.

    Attributes:
        caller: The authenticated client. If the call waits, this is replaced when the tokens file
            changes.
        scopes: The scopes that can authorize this call.
        deadline_ms: Deadline on the monotonic clock, or None if there is none.
        source: The client connection, or an empty string for an in-process call.
        user: The person that the client says it acts for. It is not verified.
        audited_flows: The flows that the call acts on, or None if the audit log does not need them.
    """

    __slots__ = (
        "_authenticator",
        "audited_flows",
        "caller",
        "deadline_ms",
        "scopes",
        "source",
        "user",
    )

    def __init__(
        self,
        caller: Caller,
        scopes: tuple[str, ...] = (),
        deadline_ms: float | None = None,
        source: str = "",
        authenticator: Authenticator | None = None,
    ) -> None:
        self._authenticator = authenticator
        self.caller = caller
        self.scopes = scopes
        self.deadline_ms = deadline_ms
        self.source = source
        self.user = ""
        self.audited_flows: list[JobRef] | None = None

    @property
    def allowed(self) -> list[str] | None:
        """The queue patterns that authorize this call, or None if it may use every queue."""
        return self.caller.patterns(self.scopes)

    def reauthorize(self, queues: Iterable[str] = ()) -> None:
        """Apply the token's current permissions. Raises Rejected if it was revoked or does not
        cover the queues.
        """
        if self._authenticator is not None:
            if (caller := self._authenticator.current(self.caller)) is None:
                raise token_invalid()
            self.caller = caller
        for queue in queues:
            self.caller.require(self.scopes, queue)

    def require_same_queues(self, allowed: list[str] | None) -> None:
        """Like `reauthorize`, and raise QueuesChanged if the patterns are no longer `allowed`."""
        self.reauthorize()
        if self.allowed != allowed:
            raise QueuesChanged(scope_missing(self.caller.name, self.scopes, "").rejection)

    def wait_ms(self, requested_ms: int, now_ms: float) -> int:
        """Shorten the requested wait so that the response is sent before the call's deadline."""
        if self.deadline_ms is None:
            return requested_ms
        return max(0, min(requested_ms, int(self.deadline_ms - now_ms) - RESPONSE_MARGIN_MS))
