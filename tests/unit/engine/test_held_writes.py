"""A gateway holds its workers' writes while the disk is full, and still sends other requests."""

import asyncio

import pytest

from anvilmq_broker.domain import errors
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.attempts import Settle, Settlement
from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.messages.jobs import JobFilter
from anvilmq_broker.engine.inproc import InprocBroker
from anvilmq_broker.ipc import link
from anvilmq_broker.ipc.server import InprocHub
from tests.support.rules import rule

CLEAN = BulkBatch(BulkAction.CLEAN, JobFilter("old"))
RESULT = bytes(1 << 20)


class Link:
    """A gateway's connection. The test plays the engine, to choose when each response arrives."""

    def __init__(self):
        hello = link.Hello(link.schema_hash(), "here", 1, 1, 1, b"key")
        self._hub = InprocHub(link.encode(0, hello), lambda: None)
        self.broker = InprocBroker(asyncio.get_running_loop(), self._hub)

    def complete(self, jobs):
        return [self.broker.ask(Settle([Settlement(n, 1, "t", 1, RESULT)])) for n in range(jobs)]

    async def receive(self):
        """Return the messages that the gateway has sent since the last call, by call number."""
        await asyncio.sleep(0)
        return dict(link.decode_message(payload) for _, payload in iter(self._hub.take, None))

    async def respond(self, calls, reply):
        [peer] = self._hub.peers()
        for call in calls:
            peer.send(link.encode(call, reply))
        self._hub.flush()
        await asyncio.sleep(0)

    async def report_space(self):
        await self.respond([0], link.Writable())


@pytest.fixture
async def engine():
    engine = Link()
    await engine.broker.handshake()
    return engine


@rule("7")
async def test_deletion_is_sent_behind_large_results(engine):
    engine.complete(20)
    engine.broker.ask(CLEAN)
    assert CLEAN in (await engine.receive()).values()


@rule("8.4")
async def test_deletion_is_sent_while_the_engine_is_still_returning_results(engine):
    engine.complete(20)
    first, *_ = await engine.receive()
    await engine.respond([first], errors.DISK_FULL)

    engine.broker.ask(CLEAN)
    assert list((await engine.receive()).values()) == [CLEAN]


@rule("8.4")
async def test_deletion_is_sent_after_a_little_space_has_been_freed(engine):
    engine.complete(20)
    await engine.respond(await engine.receive(), errors.DISK_FULL)
    await engine.report_space()

    engine.broker.ask(CLEAN)
    assert CLEAN in (await engine.receive()).values()


async def test_held_writes_are_resent_in_order_and_stop_when_the_disk_fills_again(engine):
    settling = engine.complete(5)
    await engine.respond(await engine.receive(), errors.DISK_FULL)
    await engine.report_space()
    assert list(await engine.receive()) == [1, 2]

    await engine.respond([1], Done())
    assert list(await engine.receive()) == [3]

    await engine.respond([2, 3], errors.DISK_FULL)
    assert await engine.receive() == {}

    await engine.report_space()
    assert list(await engine.receive()) == [2, 3]

    await engine.respond([2, 3], Done())
    assert list(await engine.receive()) == [4, 5]

    await engine.respond([4, 5], Done())
    assert await asyncio.gather(*settling) == [Done()] * 5
