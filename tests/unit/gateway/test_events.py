"""The WatchEvents stream."""

import asyncio
import gc
import json
from contextlib import asynccontextmanager

import pytest

from anvilmq_broker.domain.events import Kind
from anvilmq_broker.domain.messages.events import Position, ReadEvents
from anvilmq_broker.gateway.auth.tokens import TokensFile
from anvilmq_broker.gateway.convert.events import format_cursor, parse_cursor
from anvilmq_proto.v1.event_service_pb2 import WatchEventsRequest
from tests.support.faulty_transport import run_until_idle
from tests.support.rules import rule
from tests.unit.gateway.harness import Streaming

TOKEN = "a-token-that-is-only-used-by-these-tests"
BEARER = {"authorization": f"Bearer {TOKEN}"}


@asynccontextmanager
async def watch(harness, **fields):
    async with Streaming(harness, "EventService/WatchEvents", BEARER) as stream:
        stream.wire.send(WatchEventsRequest(**fields))
        await run_until_idle()
        yield stream


@pytest.fixture
def grant(tmp_path):
    def write_tokens(*queues):
        entry = {
            "name": "app",
            "token": TOKEN,
            "scopes": [{"scope": scope, "queues": queues} for scope in ("read", "work")],
        }
        (tmp_path / "tokens").write_text(json.dumps([entry]))
        return tmp_path / "tokens"

    return write_tokens


@rule("1.13")
async def test_watch_confirms_its_start_and_then_waits_without_polling(harness):
    await harness.add()
    async with watch(harness) as stream:
        first = await stream.wire.receive()
        assert (bool(first.cursor), first.events, first.gap) == (True, [], False)
        await harness.engine.advance(9_999)
        await run_until_idle()
        assert (len(harness.link.of(ReadEvents)), stream.wire.unread) == (1, 0)
        added = await harness.add(2)
        assert [event.job_id for event in (await stream.wire.receive()).events] == added


async def test_heartbeat_moves_the_cursor_past_filtered_events(harness):
    async with watch(harness, queues=["other"]) as stream:
        await stream.wire.receive()
        await harness.add(3)
        await run_until_idle()
        assert (len(harness.link.of(ReadEvents)), stream.wire.unread) == (1, 0)
        await harness.engine.advance(10_000)
        heartbeat = await stream.wire.receive()
        assert (heartbeat.events, parse_cursor(heartbeat.cursor).after.number) == ([], 3)
        added = await harness.add(queue="other")
        assert [event.job_id for event in (await stream.wire.receive()).events] == added


@rule("1.13")
async def test_slow_watcher_holds_one_page_and_later_gets_a_gap(harness):
    async with watch(harness) as stream:
        await stream.wire.receive()
        stream.wire.slow = asyncio.Event()
        for _ in range(5):
            await harness.add(10)
        await harness.engine.advance(90_000_000)
        assert len(harness.link.of(ReadEvents)) == 1
        stream.wire.slow.set()
        assert len((await stream.wire.receive()).events) == 10
        assert (await stream.wire.receive()).gap


async def test_watch_follows_the_current_scopes_of_its_token(start, grant):
    tokens = TokensFile(grant("a*", "b"))
    harness = await start(authenticator=tokens)
    async with watch(harness, queues=["a1", "c"]) as denied:
        assert (await denied.rejection()).reason == "SCOPE_MISSING"
    async with watch(harness) as everything, watch(harness, queues=["b"]) as named:
        await everything.wire.receive()
        grant("a*")
        tokens.reload_if_changed(harness.gateway.reauthorize)
        for queue in ("b", "c", "a1"):
            await harness.add(queue=queue)
        assert [event.queue for event in (await everything.wire.receive()).events] == ["a1"]
        assert ((await named.rejection()).reason, named.wire.unread) == ("SCOPE_MISSING", 1)


async def test_worker_id_is_reported_without_its_identity_tag(start, grant):
    harness = await start(authenticator=TokensFile(grant("q")))
    await harness.add()
    await harness.call(
        "ClaimJobs", worker={"worker_id": "w1"}, queues=["q"], max_jobs=1, metadata=BEARER
    )
    async with watch(harness, cursor="oldest", kinds=["EVENT_KIND_STARTED"]) as stream:
        await stream.wire.receive()
        assert [event.worker_id for event in (await stream.wire.receive()).events] == ["w1"]


@pytest.mark.parametrize(
    ("fields", "reason", "field"),
    [
        ({"cursor": "12"}, "CURSOR_INVALID", "cursor"),
        (
            {"cursor": format_cursor(Position(1, 1)).replace("01", "02", 1)},
            "CURSOR_INVALID",
            "cursor",
        ),
        ({"queues": ["q", "a b"]}, "INVALID_FIELD", "queues[1]"),
        ({"kinds": [0]}, "INVALID_FIELD", "kinds[0]"),
        ({"job_id": "x"}, "INVALID_FIELD", "job_id"),
        ({"flow_id": "x"}, "INVALID_FIELD", "flow_id"),
        ({"scheduler": "\0"}, "INVALID_FIELD", "scheduler"),
    ],
)
async def test_invalid_request_names_the_field(harness, fields, reason, field):
    async with watch(harness, **fields) as stream:
        error = await stream.rejection()
    assert (error.reason, error.field) == (reason, field)


async def test_shutdown_ends_the_watch_immediately(harness):
    async with watch(harness) as stream:
        await harness.gateway.drain(60_000)
        assert (await stream.rejection()).reason == "DRAINING"


@rule("1.13")
async def test_queue_and_group_controls_are_reported(harness):
    await harness.call("UpdateQueue", queue="q", config={"on_group_failure": 2})
    (job,) = await harness.start_jobs(group_id="g", policy={"max_attempts": 1})
    await harness.settle(job, "FAIL")
    for method in ("ResumeGroup", "PauseGroup"):
        await harness.call(method, queue="q", group_id="g")
    for method in ("PauseQueue", "ResumeQueue"):
        await harness.call(method, queue="q")
    async with watch(harness, cursor="oldest", queues=["q"]) as stream:
        await stream.wire.receive()
        events = (await stream.wire.receive()).events
    assert " ".join(Kind(event.kind).name.lower() for event in events) == (
        "queue_updated added started failed group_halted group_resumed group_paused queue_paused queue_resumed"
    )
    assert {event.group_id for event in events[1:-2]} == {"g"}


async def test_disconnect_during_a_write_logs_no_error(harness, caplog):
    async with watch(harness) as stream:
        stream.wire.slow = asyncio.Event()
        await harness.add()
        await run_until_idle()
        stream.wire.broken = True
        stream.wire.slow.set()
    del stream
    await run_until_idle()
    gc.collect()
    assert caplog.messages == []
