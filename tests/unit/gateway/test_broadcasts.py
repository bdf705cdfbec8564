"""Broadcasts reach only authorized readers, and the broker keeps them only briefly."""

import asyncio
import hashlib

import pytest

from anvilmq_broker.engine.calls import broadcasts
from anvilmq_broker.gateway.auth.tokens import Caller, Tokens
from tests.unit.gateway.harness import run_loop

TOKEN = {"authorization": "Bearer x"}


@pytest.fixture
async def harness(start):
    digest = hashlib.sha256(b"x").digest()
    return await start(authenticator=Tokens({digest: Caller("shop", digest, {"read": ["a"]})}))


async def report(harness, message, queues=("a",), topic="t"):
    return (
        await harness.admin.call("Broadcast", topic=topic, messages=[message], queues=queues)
    ).cursor


async def read(harness, **fields):
    page = await harness.call("ReadBroadcasts", topic="t", **fields)
    return [message for entry in page.broadcasts for message in entry.messages]


async def test_a_reader_needs_every_queue_of_a_report(harness):
    before, cursor = harness.store.export(), await report(harness, b"earlier")
    for queues in ("a", "ab", "b"):
        await report(harness, queues.encode(), list(queues))
    await report(harness, b"other", topic="other")
    assert await read(harness, cursor=cursor, metadata=TOKEN) == [b"a"]
    assert await read(harness.admin, cursor=cursor) == [b"a", b"ab", b"b"]
    assert harness.store.export() == before


async def test_a_command_reaches_only_workers_whose_queues_its_scope_covers(harness):
    cursor, command = (
        await report(harness, b""),
        {"topic": "t", "messages": [b"ping"], "metadata": TOKEN},
    )
    assert (await harness.call("Broadcast", scopes=["read"], **command)).queue_patterns == ["a"]
    received = [
        await read(harness.admin, cursor=cursor, queues=list(queues))
        for queues in ("a", "ab", "b", "")
    ]
    assert received == [[b"ping"], [], [], []]
    for fields in ({"scopes": ["work"]}, {"queues": ["a"]}):
        assert (await harness.rejection("Broadcast", **fields, **command)).reason == "SCOPE_MISSING"
    assert (
        await harness.rejection("ReadBroadcasts", topic="t", queues=["a"], metadata=TOKEN)
    ).reason == "SCOPE_MISSING"


async def test_a_poll_ends_with_a_message_or_at_its_timeout(harness):
    polls = [
        asyncio.create_task(read(caller, wait_ms=5_000, metadata=TOKEN))
        for caller in (harness.admin, harness)
    ]
    await run_loop()
    await harness.engine.settle()
    await report(harness, b"b", ["b"])
    assert (await polls[0], polls[1].done()) == ([b"b"], False)
    await harness.engine.advance(5_000)
    assert await polls[1] == []


async def test_the_log_is_limited_in_size_and_age(harness, monkeypatch):
    monkeypatch.setattr(broadcasts, "MAX_BYTES", 25_000)
    cursor, messages = await report(harness, b""), [bytes([number]) * 10_000 for number in range(3)]
    for message in messages:
        await report(harness, message)
    assert await read(harness.admin, cursor=cursor) == messages[1:]
    await harness.engine.advance(broadcasts.KEEP_MS + 1)
    assert await read(harness.admin, cursor=cursor) == []
