"""Makes the calls of a running job wait while its worker cannot reach the broker (rule 1.24).

A call that timed out would fail its job, whose finished work would then be repeated. A worker
therefore sets `CALLER` in each handler's context, which follows the handler's calls to the I/O
loop. Single adds share a stream, so `AddBatcher` asks their callers itself. Every other call
passes through `WaitingTransport`. In a program that a job's command runs, `CALLER` is always set.

A client waits whatever its address, because a proxy or an IP address may lead to the job's broker.
If it leads to another one, little is lost, since the job cannot end before its own broker returns.
While the broker responds to the worker, calls keep their timeouts. Its lease is then renewed
forever, so nothing else would end the wait for another broker.
"""

import contextlib
import math
import random
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextvars import ContextVar
from typing import Final, Protocol

from google.protobuf.message import Message

from anvilmq import errors
from anvilmq._transport import Method, Transport, method_returning, restart_file, retry
from anvilmq._transport.clock import Clock, SystemClock
from anvilmq._transport.settings import restart_file_path
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest, GetServerInfoResponse

RECOVERY_S: Final = 30.0
"""How long calls keep trying after an outage, because each connection returns separately."""
REPLAY_WINDOW_S: Final = 540.0
"""How long a write can be resent. The broker recognizes a repeat for at least 10 minutes.

Its downtime does not count, so a write that has waited for a planned restart is exempt. Any other
outage may be a network partition, during which the broker keeps running.
"""
RECONNECT_S: Final = retry.UNAVAILABLE_WINDOW_S + 1.0
"""How long after the session a waiting call may reconnect."""
ANNOUNCEMENT_S: Final = 0.25
"""A call can fail this long before its job hears of the outage."""
_READING_VERBS: Final = ("Get", "BatchGet", "List", "Wait", "Read", "Preview", "Plan")


class Caller(Protocol):
    """A running job that makes calls. Its methods are thread-safe."""

    def waits_after(self, error: errors.CallError, sent_at: float, now: float) -> bool:
        """Return whether to resend a request after this transient error, despite its timeout."""

    def repeats_writes_after(self, error: errors.CallError, sent_at: float, now: float) -> bool:
        """Like `waits_after`, for a write that the broker would not recognize as a repeat."""

    def calling(self) -> contextlib.AbstractContextManager[None]:
        """Mark the job as waiting for its broker during the block."""


class _CommandJob:
    """The `Caller` in a program that a job's command runs."""

    def __init__(self, path: str) -> None:
        self._file = restart_file.Reader(path)

    def waits_after(self, error: errors.CallError, sent_at: float, now: float) -> bool:
        return is_excused(max(self._file.times()), error, sent_at, now)

    def repeats_writes_after(self, error: errors.CallError, sent_at: float, now: float) -> bool:
        return is_excused(self._file.times().grace_until, error, sent_at, now)

    def calling(self) -> contextlib.AbstractContextManager[None]:
        return self._file.locked()


_RESTART_FILE: Final = restart_file_path()
_PROCESS_CALLER: Final = _CommandJob(_RESTART_FILE) if _RESTART_FILE else None
CALLER: Final[ContextVar[Caller | None]] = ContextVar("anvilmq_caller", default=_PROCESS_CALLER)


def for_running_job(transport: Transport) -> Transport:
    """Return a transport that waits for the broker if a running job is calling.

    Unlike `Client.transport`, it never resends a write that the broker may have applied, even
    after a planned restart.
    """
    caller = CALLER.get()
    if caller is None or isinstance(transport, WaitingTransport):
        return transport
    return _CautiousTransport(transport, caller, SystemClock(), random.random)


def keep_timeouts() -> None:
    """Let the current task's calls time out during an outage, because the user set their timeout.

    Call this only on the I/O loop, where each call has its own task.
    """
    CALLER.set(None)


def is_excused(until: float, error: errors.CallError, sent_at: float, now: float) -> bool:
    """Return whether an outage explains an error. `until` is its end, or 0 if there was none."""
    if not until:
        return False
    if isinstance(error, errors.DeadlineExceeded):
        # A later request has had its whole timeout, and a slow broker may still apply it.
        return sent_at < until
    return now < until + RECOVERY_S


class WaitingTransport:
    """A `Transport` that resends a request, unchanged, for as long as its caller waits.

    After a planned restart, that includes requests which are otherwise sent only once. A broker
    that stops gracefully responds to those that it has applied, and a failed job would send the
    request again anyway. After any other outage, it includes only those that cannot apply twice.

    Args:
        is_idempotent: Whether the broker recognizes a repeat of the write. Such a transport serves
            one call, whose retries must all use it.
    """

    def __init__(
        self,
        transport: Transport,
        caller: Caller,
        clock: Clock,
        rng: Callable[[], float],
        *,
        is_idempotent: bool = False,
    ) -> None:
        self._transport = transport
        self._caller = caller
        self._clock = clock
        self._rng = rng
        self._replay_window_s = REPLAY_WINDOW_S if is_idempotent else 0.0
        self._first_sent_at = math.inf

    def note_sent(self, sent_at: float) -> None:
        """Record that the broker may have applied the idempotent write at this time."""
        if self._replay_window_s:
            self._first_sent_at = min(self._first_sent_at, sent_at)

    async def unary[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], request: Req, *, timeout_s: float
    ) -> Resp:
        with self._caller.calling():
            if method.path.rpartition("/")[2].startswith(_READING_VERBS):
                return await self._read(method, request, timeout_s)
            return await self._write(method, request, timeout_s)

    def stream[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], requests: AsyncIterator[Req]
    ) -> AsyncGenerator[Resp]:
        if method.client_streaming:
            # Only the stream's owner knows which requests to resend.
            return self._transport.stream(method, requests)
        return self._subscribe(method, requests)

    async def wait_reachable(self) -> None:
        await self._transport.wait_reachable()

    async def close(self) -> None:
        await self._transport.close()

    async def _read[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], request: Req, timeout_s: float
    ) -> Resp:
        began_at = self._clock.monotonic()
        while True:
            sent_at = self._clock.monotonic()
            try:
                return await self._transport.unary(method, request, timeout_s=timeout_s)
            except errors.CallError as error:
                await self._pause_or_raise(error, began_at, sent_at)

    async def _write[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], request: Req, timeout_s: float
    ) -> Resp:
        began_at = self._clock.monotonic()
        # This is finite once the broker may have applied the request.
        safe_until = self._first_sent_at + self._replay_window_s
        while True:
            # An outage may not have been noticed yet. A write that is lost in it must fail unless
            # the broker recognizes a repeat, so such a write always follows a read.
            needs_read = not self._replay_window_s or self._is_in_unplanned_outage()
            if safe_until == math.inf and needs_read:
                await self._wait_for_broker(timeout_s)
            sent_at = self._clock.monotonic()
            try:
                return await self._transport.unary(method, request, timeout_s=timeout_s)
            except errors.CallError as error:
                if not isinstance(error, errors.Draining):
                    self.note_sent(sent_at)
                    safe_until = min(safe_until, sent_at + self._replay_window_s)
                await self._pause_or_raise(error, began_at, sent_at, safe_until)

    def _is_in_unplanned_outage(self) -> bool:
        error = errors.Unavailable()
        now = self._clock.monotonic()
        is_planned = self._caller.repeats_writes_after(error, now, now)
        return not is_planned and self._caller.waits_after(error, now, now)

    async def _wait_for_broker(self, timeout_s: float) -> None:
        """Wait with a read, because a connection error does not show whether a write was sent."""
        probe = method_returning(GetServerInfoResponse)
        await self._read(probe, GetServerInfoRequest(), timeout_s)

    async def _subscribe[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], requests: AsyncIterator[Req]
    ) -> AsyncGenerator[Resp]:
        """Resend a stream's only request until the first response, and yield every response."""
        request = await anext(requests)
        began_at = self._clock.monotonic()
        with self._caller.calling():
            while True:
                sent_at = self._clock.monotonic()
                responses = self._transport.stream(method, _only(request))
                try:
                    first = await anext(responses, None)
                    break
                except errors.CallError as error:
                    await self._pause_or_raise(error, began_at, sent_at)
        async with contextlib.aclosing(responses):
            if first is not None:
                yield first
            async for response in responses:
                yield response

    async def _pause_or_raise(
        self, error: errors.CallError, began_at: float, sent_at: float, safe_until: float = math.inf
    ) -> None:
        """`safe_until` is the time from which a resent request could take effect twice."""

        def waits() -> bool:
            now = self._clock.monotonic()
            if now < safe_until:
                return self._caller.waits_after(error, sent_at, now)
            return self._caller.repeats_writes_after(error, sent_at, now)

        if not retry.is_transient(error):
            raise error
        may_be_outage = isinstance(error, errors.Draining | errors.Unreachable)
        if may_be_outage and not waits():
            await self._clock.sleep(ANNOUNCEMENT_S)
        if not waits():
            raise error
        delay_s = retry.delay_s(self._clock.monotonic() - began_at, self._rng(), error)
        await retry.pause(min(delay_s, retry.UNAVAILABLE_WINDOW_S), self._clock, self._transport)
        # The job may have been interrupted during the pause.
        if not waits():
            raise error


class _CautiousTransport(WaitingTransport):
    """Resends only reads, and the writes that a stopping broker has rejected."""

    async def _write[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], request: Req, timeout_s: float
    ) -> Resp:
        began_at = self._clock.monotonic()
        while True:
            await self._wait_for_broker(timeout_s)
            sent_at = self._clock.monotonic()
            try:
                return await self._transport.unary(method, request, timeout_s=timeout_s)
            except errors.Draining as error:
                await self._pause_or_raise(error, began_at, sent_at)


async def _only[Req: Message](request: Req) -> AsyncIterator[Req]:
    yield request
