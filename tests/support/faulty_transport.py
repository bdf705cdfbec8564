"""An SDK transport that connects to a real in-process broker, records requests and injects faults.

async with FaultyTransport() as transport:
    transport.inject("AddJob", DROP_RESPONSE)
    await Admin(transport).add_job(request)  # Stores the job, then raises Unavailable.
"""

import asyncio
import copy
import random
from collections import defaultdict, deque
from contextlib import ExitStack, aclosing
from functools import partial
from typing import NamedTuple
from unittest import mock

from google.protobuf.message import Message

from anvilmq import errors, testing
from anvilmq._testing.clock import EngineClock
from anvilmq._transport.clock import ManualClock
from anvilmq._transport.loopback import Loopback
from anvilmq.admin import Admin
from anvilmq_broker.app import inproc
from anvilmq_broker.store.store import SqlStore
from tests.support import recycled_memory

DROP_REQUEST = errors.Unavailable("connection lost")


def _drop_response(response):
    raise copy.copy(DROP_REQUEST)


DROP_RESPONSE = _drop_response


class Call(NamedTuple):
    name: str
    request: Message
    timeout_s: float | None


async def run_until_idle():
    """Run the asyncio event loop until no callback is ready."""
    await asyncio.sleep(0)
    while asyncio.get_running_loop()._ready:  # noqa: ASYNC110
        await asyncio.sleep(0)


class Stream:
    """One streaming call. `frames` holds the requests that the client sent."""

    def __init__(self):
        self.frames = []
        self.closed = False
        self.responses = asyncio.Queue()
        self.edits = deque()
        self.is_silent = False

    def silence(self):
        """Discard the broker's responses from now on, while other calls keep working."""
        self.is_silent = True

    def inject(self, response):
        """Send the client an extra response. An exception breaks the stream, and None ends it."""
        self.responses.put_nowait(response)


class FaultyTransport:
    """A transport with its own broker, which runs on a manual clock.

    Attributes:
        admin: A client that bypasses faults and recording, for setup and assertions.
        calls: Every unary request and stream frame, in order.
        streams: Every stream that the client tried to open.
        down: An error to raise for every new call, or None.
        silences_new_streams: Whether each new stream discards its responses.
        reconnected: Set this event to end the client's reconnect backoff early.
    """

    def __init__(self, start_ms=testing.START_MS):
        self.clock = ManualClock(start_ms=start_ms)
        self._engine_clock = EngineClock(self.clock)
        self.calls = []
        self.streams = []
        self.down = None
        self.silences_new_streams = False
        self.reconnected = asyncio.Event()
        self.closed = False
        self._faults = defaultdict(deque)
        self._gate = asyncio.Event()
        self.release()

    async def __aenter__(self):
        self._cleanup = ExitStack()
        database = self._cleanup.enter_context(recycled_memory.database())
        with mock.patch.object(inproc, "MemoryStore", partial(SqlStore, database)):
            self.broker = inproc.MemoryInproc(
                self._engine_clock, self.clock, draw=random.Random(0).randbytes
            )
        self.engine = self.broker.engine
        await self.broker.start()
        self._loopback = Loopback(self.broker)
        self.admin = Admin(self._loopback, timeout_s=60)
        return self

    async def __aexit__(self, *exc_info):
        await self.broker.stop()
        self._cleanup.close()

    def inject(self, name, *faults):
        """Apply one fault to each of the next requests of an RPC, such as "GetJob".

        An exception is raised, and a message is returned, without the request reaching the broker.
        A function is called with the broker's response and can modify it or raise. None lets the
        request through.
        """
        self._faults[name].extend(faults)

    def requests(self, name):
        return [call.request for call in self.calls if call.name == name]

    def hold(self):
        """Delay responses until `release` is called. Requests still reach the broker."""
        self._gate.clear()

    def release(self, *, one=False):
        self._release_one = one
        self._gate.set()

    async def advance(self, seconds):
        """Advance the clock, running client and broker timers in order."""
        await run_until_idle()
        end_ms = self.clock.now_ms() + round(seconds * 1_000)
        while (remaining_ms := end_ms - self.clock.now_ms()) > 0:
            await self.engine.advance(self._engine_clock.limit_step(remaining_ms))
            await run_until_idle()

    async def unary(self, method, request, *, timeout_s):
        self._check_connection()
        fault = self._record(method, request, timeout_s)
        if isinstance(fault, Exception):
            raise copy.copy(fault)
        if isinstance(fault, Message):
            return fault
        # The deadline is recorded but not enforced, because it would run on real time.
        response = await self._loopback.unary(method, request, timeout_s=None)
        if fault:
            fault(response)
        await self._wait_for_release()
        return response

    async def stream(self, method, requests):
        stream = Stream()
        stream.is_silent = self.silences_new_streams
        self.streams.append(stream)
        async with aclosing(requests):
            self._check_connection()
            forwarding = asyncio.create_task(self._forward_responses(method, requests, stream))
            try:
                while (response := await stream.responses.get()) is not None:
                    if isinstance(response, Exception):
                        raise copy.copy(response)
                    yield response
            finally:
                stream.closed = True
                forwarding.cancel()
                await asyncio.wait([forwarding])

    async def wait_reachable(self):
        await self.reconnected.wait()

    async def close(self):
        self.closed = True

    def _check_connection(self):
        if self.down is not None:
            raise copy.copy(self.down)

    def _record(self, method, request, timeout_s=None):
        name = method.path.rpartition("/")[2]
        self.calls.append(Call(name, copy.deepcopy(request), timeout_s))
        return self._faults[name].popleft() if self._faults[name] else None

    async def _wait_for_release(self):
        await self._gate.wait()
        if self._release_one:
            self.hold()

    async def _forward_requests(self, method, requests, stream):
        async for request in requests:
            stream.frames.append(request)
            fault = self._record(method, request)
            if isinstance(fault, Exception | Message):
                stream.inject(fault)
                continue
            if fault:
                stream.edits.append(fault)
            yield request

    async def _forward_responses(self, method, requests, stream):
        try:
            async with (
                aclosing(self._forward_requests(method, requests, stream)) as forwarded,
                aclosing(self._loopback.stream(method, forwarded)) as responses,
            ):
                async for response in responses:
                    if stream.edits:
                        stream.edits.popleft()(response)
                    await self._wait_for_release()
                    if not stream.is_silent:
                        stream.inject(response)
        except Exception as error:  # noqa: BLE001 - raised again in the client
            stream.inject(error)
        stream.inject(None)
