"""A value arrives as it was sent, for generated types and on every route.

Otherwise a payload is refused before any work runs, and a step's result holds its job without
repeating the step. ANVILMQ_TEST_TYPES sets the number of types.
"""

import dataclasses
import os
from typing import Annotated, Any

import msgspec
import pytest
from pydantic import BaseModel

from anvilmq import Anvil, Job, PayloadInvalid, testing
from tests.unit.sdk.generated_types import Generator

TYPES = int(os.environ.get("ANVILMQ_TEST_TYPES", "150"))


def describe(value):
    """Return everything that a program can observe about a value, including its exact types."""
    if isinstance(value, BaseModel):
        parts = [sorted(value.model_fields_set), describe(dict(vars(value)))]
    elif dataclasses.is_dataclass(value):
        parts = describe(vars(value))
    elif isinstance(value, msgspec.Struct):
        parts = describe(msgspec.structs.asdict(value))
    elif isinstance(value, dict):
        parts = sorted(f"{key!r}: {describe(item)}" for key, item in value.items())
    elif isinstance(value, set | frozenset):
        parts = sorted(map(describe, value))
    elif isinstance(value, list | tuple):
        parts = [describe(item) for item in value]
    elif hasattr(value, "isoformat"):
        parts = value.isoformat()
    else:
        parts = repr(value)
    text = parts if isinstance(parts, str) else ", ".join(map(str, parts))
    # The arguments of a generic model show only in its fields, and pydantic does not compare them.
    class_name = type(value).__name__.partition("[")[0]
    # A durable handler gets subclasses of sets, which have the same order in every run.
    class_name = {"_SortedSet": "set", "_SortedFrozenSet": "frozenset"}.get(class_name, class_name)
    return f"{class_name}({text})"


class Sample:
    """A generated type and value, and jobs that send the value on each route."""

    def __init__(self, seed):
        generator = Generator(seed)
        generated = generator.type(depth=4)
        source = generated.value()
        namespace = vars(generator.load())
        print(*generator.definitions, f"type: {generated.source}", f"value: {source}", sep="\n")
        self.annotation = annotation = eval(generated.source, namespace)
        self.value = value = eval(source, namespace)
        self.may_be_refused = generated.may_be_refused
        self.app = app = Anvil()
        self.received = received = []
        self.step_runs = 0

        @app.job(queue="values", max_attempts=1)
        async def echo(job: Job, payload: annotation) -> annotation:
            received.append(payload)
            return payload

        async def produce() -> annotation:
            self.step_runs += 1
            return value

        @app.job(queue="values")
        async def step(job: Job) -> None:
            received.append(await job.step("produce", produce))
            await job.sleep("pause", "1s")

        @app.job(queue="values")
        async def call(job: Job) -> None:
            received.append(await job.call("echo", echo.spec(value)))

        @app.job(queue="values")
        async def listen(job: Job) -> None:
            signal = await job.wait_for_signal("signal", annotation)
            received.extend([signal, await job.receive("read", "message", annotation)])

        self.echo, self.step, self.call, self.listen = echo, step, call, listen

    def assert_received(self, times):
        assert list(map(describe, self.received)) == [describe(self.value)] * times
        self.received.clear()


@pytest.mark.parametrize("seed", range(TYPES))
async def test_value_arrives_as_it_was_sent_or_stops_the_work(seed):
    sample = Sample(seed)
    async with testing.env(sample.app) as env:
        is_accepted = await check_payload_and_result(sample)
        await check_step(sample, env, is_accepted=is_accepted)
        if is_accepted:
            await sample.call.add()
            await env.run_until_idle()
            sample.assert_received(times=2)
        # The sender of a signal does not know the type that the handler declares.
        if not sample.may_be_refused:
            handle = await sample.listen.add()
            await handle.signal("signal", sample.value)
            await handle.send("message", sample.value)
            await env.run_until_idle()
            sample.assert_received(times=2)


async def check_payload_and_result(sample):
    try:
        handle = await sample.echo.add(sample.value)
    except PayloadInvalid:
        if not sample.may_be_refused:
            raise
        return False
    sample.received.append(await handle.result())
    sample.assert_received(times=2)
    return True


async def check_step(sample, env, *, is_accepted):
    handle = await sample.step.add()
    await env.advance("10s")
    info = await handle.info()
    assert sample.step_runs == 1
    if is_accepted:
        assert info.state == "completed"
        sample.assert_received(times=2)
    else:
        assert info.blocked
        sample.assert_received(times=0)
        await handle.cancel()


@pytest.mark.parametrize("annotation", [bytes | None, Annotated[bytes, "note"], Any])
async def test_empty_bytes_are_a_result(annotation):
    app = Anvil()

    @app.job(queue="values")
    async def render() -> annotation:
        return b""

    @app.job(queue="values")
    async def publish(job: Job) -> str:
        return repr(await job.call("render", render.spec()))

    async with testing.env(app):
        assert await (await render.add()).result() == b""
        assert await (await publish.add()).result() == "b''"
