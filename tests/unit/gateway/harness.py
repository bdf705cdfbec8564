"""Runs a gateway against the real engine, in process and on a fake clock."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Self

import msgspec
import pytest
from google.protobuf.message import Message
from google.rpc import error_details_pb2

from anvilmq_broker.gateway.auth.tokens import Open
from anvilmq_broker.gateway.context import Context, Identity
from anvilmq_broker.gateway.limits import Limits
from anvilmq_broker.gateway.methods import METHODS
from anvilmq_broker.gateway.rpc import Gateway
from anvilmq_broker.gateway.status import Failure
from anvilmq_broker.gateway.streams.wire import Broken
from anvilmq_broker.gateway.telemetry import Telemetry
from tests.support.clock import FakeClock
from tests.support.waiting import TIMEOUT_S
from tests.unit.gateway.samples import spec

PATHS = {path.rpartition("/")[2]: path for path in METHODS}


class RecordingLink:
    """Forwards messages to the engine and records them.

    Set `fault` to an exception or rejection to make commands fail without reaching the engine.
    """

    def __init__(self, connection):
        self._connection = connection
        self._gates = None
        self.hello = connection.hello
        self.sent = []
        self.sources = []
        self.futures = []
        self.fault = None

    def hold(self):
        """Delay results from now on. The returned list gains one event per command, which releases
        its result.
        """
        self._gates = []
        return self._gates

    def of(self, kind):
        return [message for message in self.sent if isinstance(message, kind)]

    def one(self, kind):
        (message,) = self.of(kind)
        return message

    def ask(self, command, source=""):
        future = self._forward(self._connection.ask, command, source)
        self.futures.append(future)
        return future

    async def submit(self, command, source=""):
        return await self._forward(self._connection.submit, command, source)

    query = submit

    def attach(self, message, on_notice=None):
        self.sent.append(message)
        self._connection.attach(message, on_notice)

    def _forward(self, send, command, source):
        self.sent.append(command)
        self.sources.append(source)
        result = asyncio.ensure_future(
            send(command, source) if self.fault is None else self._fail()
        )
        if self._gates is None:
            return result
        self._gates.append(asyncio.Event())
        return asyncio.ensure_future(self._delay(result, self._gates[-1]))

    async def _fail(self):
        if isinstance(self.fault, Exception):
            raise self.fault
        return self.fault

    @staticmethod
    async def _delay(result, gate):
        value = await result
        await gate.wait()
        return value


class GatewayHarness:
    """A gateway under test.

    `admin` is a second gateway on the same engine, without authentication. Tests use it to set up
    and inspect state, so that `link` records only the calls under test.
    """

    def __init__(
        self,
        engine,
        connection,
        clock,
        *,
        admin=None,
        authenticator=None,
        limits=None,
        connected=True,
    ):
        self.engine = engine
        self.admin = admin
        self.timers = FakeTimers(clock)
        self.link = RecordingLink(connection)
        self.context = Context(
            clock=clock,
            timers=self.timers,
            identity=Identity("1.2.3", "shop"),
            limits=limits or Limits(),
        )
        if connected:
            self.context.connected(self.link)
        self.telemetry = Telemetry("0")
        self.gateway = Gateway(self.context, authenticator or Open(), self.telemetry)

    async def call(self, method, request=None, /, *, metadata=None, timeout_s=None, **fields):
        """Make a unary call, such as "AddJob" or "JobService/AddJob", with a request or fields."""
        path = PATHS[method.rpartition("/")[2]]
        if request is None:
            request = METHODS[path].request(**fields)
        response = await self.gateway.unary(
            path, request.SerializeToString(), metadata or {}, timeout_s
        )
        return METHODS[path].response.FromString(response)

    async def rejection(self, *args, **kwargs):
        """Make a unary call that is expected to fail, and return its error."""
        with pytest.raises(Failure) as caught:
            await self.call(*args, **kwargs)
        return ErrorDetails.of(caught.value)

    async def pages(self, method, **fields):
        """Return every page of a listing, with one item per page."""
        pages = [await self.call(method, page_size=1, **fields)]
        while token := pages[-1].next_page_token:
            pages.append(await self.call(method, page_size=1, page_token=token, **fields))
        return pages

    async def add(self, count=1, **fields):
        return list((await self.admin.call("AddJobBulk", jobs=[spec(**fields)] * count)).job_ids)

    async def claim(self, count=1, queue="q"):
        return list(
            (
                await self.admin.call(
                    "ClaimJobs", worker={"worker_id": "setup"}, queues=[queue], max_jobs=count
                )
            ).deliveries
        )

    async def start_jobs(self, count=1, **fields):
        await self.add(count, **fields)
        return await self.claim(count)

    async def settle(self, delivery, outcome="COMPLETE", **fields):
        item = {
            "job_id": delivery.job_id,
            "lease_token": delivery.lease_token,
            "outcome": f"SETTLE_OUTCOME_{outcome}",
        }
        response = await self.admin.call("SettleJobs", settlements=[item | fields])
        assert not response.errors

    async def job(self, job_id):
        await self.engine.settle()
        return (await self.admin.call("GetJob", job_id=job_id)).job

    async def states(self, job_ids):
        return [(await self.job(job_id)).state for job_id in job_ids]


class FakeTimers:
    """Timers that fire when the test's clock passes them."""

    def __init__(self, clock: FakeClock) -> None:
        self._clock = clock
        self._scheduled: list[tuple[float, Callable[[], None], FakeHandle]] = []

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> FakeHandle:
        handle = FakeHandle()
        self._scheduled.append((self._clock.monotonic_ms() + delay_s * 1_000, callback, handle))
        return handle

    def advance(self, by_ms: int) -> None:
        until = self._clock.monotonic_ms() + by_ms
        while due := min(
            (item for item in self._scheduled if item[0] <= until),
            default=None,
            key=lambda item: item[0],
        ):
            self._scheduled.remove(due)
            self._clock.advance(max(0, round(due[0] - self._clock.monotonic_ms())))
            if not due[2].cancelled:
                due[1]()
        self._clock.advance(round(until - self._clock.monotonic_ms()))


class FakeHandle:
    """A scheduled callback that can be cancelled."""

    def __init__(self) -> None:
        self.cancelled = False

    def cancel(self) -> None:
        self.cancelled = True


class ErrorDetails(msgspec.Struct, frozen=True):
    """The unpacked details of a google.rpc.Status."""

    code: int
    reason: str
    message: str
    metadata: dict[str, str]
    fields: list[str]
    retry_ms: int

    @classmethod
    def of(cls, failure: Failure) -> ErrorDetails:
        info, bad, retry = (
            error_details_pb2.ErrorInfo(),
            error_details_pb2.BadRequest(),
            error_details_pb2.RetryInfo(),
        )
        for detail in failure.status.details:
            assert any(detail.Unpack(kind) for kind in (info, bad, retry)), detail
        assert info.domain == "anvilmq.io"
        return cls(
            failure.code,
            info.reason,
            failure.status.message,
            dict(info.metadata),
            [violation.field for violation in bad.field_violations],
            retry.retry_delay.ToMilliseconds(),
        )

    @property
    def field(self) -> str:
        (field,) = self.fields
        return field


class FakeWire:
    """An in-memory stream. Tests act as the client through `send`, `receive` and `close`."""

    def __init__(self, response: type[Message]) -> None:
        self._response = response
        self._incoming: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._responses: asyncio.Queue[Any] = asyncio.Queue()
        self.broken = False
        self.slow: asyncio.Event | None = None
        self.being_written: Any = None
        self.sizes: list[int] = []

    def send(self, message: Message | bytes) -> None:
        self._incoming.put_nowait(
            message if isinstance(message, bytes) else message.SerializeToString()
        )

    def close(self) -> None:
        self._incoming.put_nowait(None)

    async def receive(self) -> Any:
        async with asyncio.timeout(TIMEOUT_S):
            return await self._responses.get()

    @property
    def unread(self) -> int:
        return self._responses.qsize()

    async def read(self) -> bytes | None:
        return await self._incoming.get()

    async def write(self, message: bytes) -> None:
        if self.slow is not None:
            self.being_written = self._response.FromString(message)
            await self.slow.wait()
        if self.broken:
            raise Broken
        self.sizes.append(len(message))
        self._responses.put_nowait(self._response.FromString(message))


class Streaming:
    """Runs a streaming call for the duration of an `async with` block."""

    def __init__(
        self, harness: GatewayHarness, name: str, metadata: Mapping[str, str] | None = None
    ) -> None:
        path = f"/anvilmq.v1.{name}"
        self.wire = FakeWire(METHODS[path].response)
        self._serving = harness.gateway.stream(path, self.wire, metadata or {})

    async def __aenter__(self) -> Self:
        self.task = asyncio.ensure_future(self._serving)
        return self

    async def __aexit__(self, *_: object) -> None:
        self.task.cancel()
        await asyncio.gather(self.task, return_exceptions=True)

    async def finished(self) -> None:
        async with asyncio.timeout(TIMEOUT_S):
            await self.task

    async def rejection(self) -> ErrorDetails:
        with pytest.raises(Failure) as caught:
            await self.finished()
        return ErrorDetails.of(caught.value)


async def run_loop(count: int = 20) -> None:
    """Run the event loop for `count` iterations."""
    for _ in range(count):
        await asyncio.sleep(0)
