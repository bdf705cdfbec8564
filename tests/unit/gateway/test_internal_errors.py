"""A gateway reports sessions and adds that keep failing with internal errors."""

import inspect
from types import SimpleNamespace

import pytest

from anvilmq_broker.gateway import rpc, server
from anvilmq_broker.gateway.internal_errors import InternalErrors
from anvilmq_broker.gateway.methods import METHODS
from anvilmq_broker.gateway.overload.intake import Intake
from anvilmq_broker.gateway.status import Failure
from anvilmq_cli.admin import gateway_checks

WORK = "WorkerService/Work"


async def failing_calls(harness):
    return list((await harness.call("GetServerInfo")).failing_calls)


def look_up(harness, path):
    intake = Intake(harness.context.usage, harness.timers.call_later)
    handlers = server._Handlers(harness.gateway, intake, server.Binding())
    return handlers.service(SimpleNamespace(method=path))


async def test_fifth_failed_add_is_reported_for_five_minutes(harness, monkeypatch):
    async def broken(*_):
        raise TypeError

    monkeypatch.setitem(rpc.HANDLERS, "/anvilmq.v1.JobService/AddJob", broken)
    for _ in range(5):
        assert await failing_calls(harness) == []
        with pytest.raises(Failure):
            await harness.call("AddJob")
    (finding,) = gateway_checks.check_internal_errors(await harness.call("GetServerInfo"))
    assert (finding.status, finding.detail) == ("failed", "adds keep failing with internal errors")
    harness.context.clock.advance(300_000)
    assert await failing_calls(harness) == []


async def test_invalid_adds_are_not_reported(harness):
    for _ in range(5):
        await harness.rejection("AddJob")
    assert await failing_calls(harness) == []


async def test_sessions_that_never_reach_their_handler_are_reported(harness):
    for _ in range(5):
        look_up(harness, rpc.WORK)
    assert await failing_calls(harness) == []
    harness.context.clock.advance(30_000)
    assert await failing_calls(harness) == ["sessions"]


@pytest.mark.parametrize(("interval_ms", "expected"), [(20_000, ["sessions"]), (100_000, [])])
def test_only_frequent_failures_are_reported(clock, interval_ms, expected):
    errors = InternalErrors(clock)
    for _ in range(100):
        errors.dispatched(WORK)
        clock.advance(interval_ms)
    assert errors.failing() == expected


def test_third_crash_of_the_engine_is_reported_for_five_minutes(clock):
    errors = InternalErrors(clock)
    for _ in range(3):
        assert errors.failing() == []
        clock.advance(60_000)
        errors.engine_crashed()
    assert errors.failing() == ["sessions", "adds"]
    clock.advance(180_000)
    assert errors.failing() == []


def test_abandoned_calls_are_not_reported_while_others_start(clock):
    errors = InternalErrors(clock)
    for _ in range(100):
        errors.dispatched(WORK)
    errors.started(WORK)
    clock.advance(30_000)
    assert errors.failing() == []


@pytest.mark.parametrize("path", [path for path, method in METHODS.items() if method.streams])
async def test_stream_handler_is_a_generator_as_injected_interceptors_require(harness, path):
    assert inspect.isasyncgenfunction(look_up(harness, path).stream_stream)
