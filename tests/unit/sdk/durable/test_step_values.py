"""A step returns the value that its function returned, or holds its job without repeating."""

import asyncio
import functools
import math
import uuid
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Self

import pytest
from pydantic import BaseModel

from anvilmq import Job, JobFailed, PayloadInvalid, testing
from anvilmq.admin import Admin
from anvilmq_proto.v1.job_service_pb2 import PromoteJobRequest
from tests.unit.sdk.durable.deployment import Deployment


class Summary(BaseModel):
    title: str

    @classmethod
    def find(cls) -> Self | None:
        return cls(title="Lease")


class Reply[T](BaseModel):
    parsed: T


@dataclass
class Repository[T]:
    row: T

    def load(self) -> list[T]:
        return [self.row]


async def ask[T: BaseModel](prompt: str, schema: type[T]) -> T:
    return schema(title=prompt)


def ask_all[T](schema: type[T] = Summary, count: int = 1) -> list[T] | None:
    return [schema(title="Lease")] * count


def ask_raw[T](schema: type[T]) -> Reply[T]:
    return Reply[schema](parsed={"title": "Lease"})


def ask_later() -> Awaitable[Summary]:
    return ask("Lease", Summary)


def save[T: BaseModel](row: T) -> T:
    return row


LEASE = Summary(title="Lease")


@pytest.mark.parametrize(
    ("call", "expected"),
    [
        ((ask, "Lease", Summary), LEASE),
        ((functools.partial(ask, schema=Summary), "Lease"), LEASE),
        ((asyncio.to_thread, ask_all, Summary), [LEASE]),
        ((ask_all,), [LEASE]),
        ((ask_raw, Summary), Reply[Summary](parsed=LEASE)),
        ((ask_later,), LEASE),
        ((save, LEASE), LEASE),
        ((Summary.find,), LEASE),
        ((Summary.model_validate_json, '{"title": "Lease"}'), LEASE),
        ((Repository[Summary](LEASE).load,), [LEASE]),
        ((uuid.uuid8, 0, 0, 0), uuid.UUID("00000000-0000-8000-8000-000000000000")),
    ],
)
async def test_step_returns_the_type_that_its_call_determines(app, call, expected):
    received = []

    @app.job(queue="q")
    async def work(job: Job) -> None:
        received.append(await job.step("ask", *call))
        await job.sleep("pause", "1s")

    async with testing.env(app) as env:
        await work.add()
        await env.advance("5s")
    assert received == [expected, expected]


@pytest.mark.parametrize("generate", [uuid.uuid1, uuid.uuid4, uuid.uuid6, uuid.uuid7])
async def test_step_that_generates_a_uuid_returns_one(app, generate):
    @app.job(queue="q")
    async def work(job: Job) -> str:
        return type(await job.step("id", generate)).__name__

    async with testing.env(app):
        assert await (await work.add()).result() == "UUID"


@dataclass
class Refund:
    total: int


@dataclass
class PartialRefund(Refund):
    percent: int


@pytest.fixture
def shop():
    return Deployment()


async def continue_job(shop, handle):
    request = PromoteJobRequest(job_id=handle.id, continue_held=True)
    await Admin(shop.app.client.transport()).promote_job(request)


def refund_handler(shop, value, annotations):
    """Return a handler whose step returns `value`, with an annotation for each version."""

    async def work(job: Job) -> str:
        annotation = annotations[shop.version]

        def refund() -> annotation:
            shop.effects.append("refund")
            return value

        try:
            return repr(await job.step("refund", refund))
        except Exception:
            shop.effects.append("undo")
            raise

    return work


@pytest.mark.parametrize(
    ("value", "annotation", "reason"),
    [
        (PartialRefund(5, 10), Refund, "changed ($: PartialRefund arrives as Refund)"),
        ({"rate": math.nan}, dict, "changed ($.rate: JSON cannot represent nan)"),
        (uuid.UUID(int=1), str | uuid.UUID, "changed ($: UUID arrives as str)"),
        (object(), object, "could not be saved ($: object cannot be encoded"),
    ],
)
async def test_result_that_would_change_holds_the_job(shop, value, annotation, reason):
    async with shop.started(refund_handler(shop, value, {1: annotation})) as handle:
        assert reason in await shop.resume(handle, 1)
    assert shop.effects == ["refund"]


async def test_corrected_annotation_decodes_the_saved_result_after_continue(shop):
    work = refund_handler(shop, PartialRefund(5, 10), {1: Refund, 2: PartialRefund})
    async with shop.started(work) as handle:
        assert "anvilmq job continue" in await shop.resume(handle, 2)
        await continue_job(shop, handle)
        assert await handle.result() == "PartialRefund(total=5, percent=10)"
    assert shop.effects == ["refund"]


async def test_handler_can_catch_a_mismatched_result_in_every_run(shop):
    def refund() -> Refund:
        shop.effects.append("refund")
        return {"error": "unknown order"}

    async def work(job: Job) -> str:
        with pytest.raises(PayloadInvalid, match="missing required field `total`"):
            await job.step("refund", refund)
        await job.wait_for_signal("go")
        return "refunded manually"

    async with shop.started(work) as handle:
        assert await shop.resume(handle, 1) == ""
        assert await handle.result() == "refunded manually"
    assert shop.effects == ["refund"]


async def test_retry_decodes_a_mismatched_result_without_repeating_its_step(shop):
    async def work(job: Job) -> str:
        annotation = Refund if shop.version == 1 else str

        def refund() -> annotation:
            shop.effects.append("refund")
            return "text"

        return await job.step("refund", refund)

    async with shop.started(work, max_attempts=3) as handle:
        assert await handle.state() == "failed"
        shop.version = 2
        await handle.retry()
        assert await handle.result() == "text"
    assert shop.effects == ["refund"]


async def test_renamed_step_replaces_an_unsaved_result_after_continue(shop):
    async def work(job: Job) -> int:
        if shop.version == 1:
            return await job.step("load", lambda: object())
        return await job.step("load again", lambda: 7)

    async with shop.started(work) as handle:
        assert await shop.resume(handle, 2)
        await continue_job(shop, handle)
        assert await handle.result() == 7


async def test_handler_that_is_not_strict_gets_the_changed_result(shop):
    work = refund_handler(shop, PartialRefund(5, 10), {1: Refund})
    async with shop.started(work, strict=False) as handle:
        assert await handle.result() == "Refund(total=5)"


async def test_step_without_an_annotation_returns_plain_json(shop):
    async def work(job: Job) -> str:
        return repr(await job.step("load", lambda: (1, Refund(5))))

    async with shop.started(work) as handle:
        assert await handle.result() == "[1, {'total': 5}]"


@pytest.mark.parametrize(
    ("value", "annotation", "expected"),
    [
        (PartialRefund(5, 10), Refund, "Refund(total=5)"),
        (uuid.UUID(int=1), str | uuid.UUID, "'00000000-0000-0000-0000-000000000001'"),
    ],
)
async def test_nested_step_gets_the_changed_result(shop, value, annotation, expected):
    async def work(job: Job) -> str:
        return await job.step("outer", refund_handler(shop, value, {1: annotation}), job)

    async with shop.started(work) as handle:
        assert await handle.result() == expected
    assert shop.effects == ["refund"]


async def test_nested_step_with_nan_fails_the_job_so_that_the_outer_step_does_not_repeat(shop):
    async def work(job: Job) -> None:
        async def outer():
            shop.effects.append("outer")
            await job.step("inner", lambda: math.nan)

        await job.step("outer", outer)

    async with shop.started(work, max_attempts=3) as handle:
        with pytest.raises(JobFailed, match="JSON cannot represent nan"):
            await handle.result()
    assert shop.effects == ["outer"]
