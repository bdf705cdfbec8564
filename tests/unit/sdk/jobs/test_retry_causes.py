"""A job is retried after an SDK error only if another attempt can succeed."""

from typing import Literal

import pytest

from anvilmq import BulkRejected, Job, JobFailed, PayloadInvalid, fixed, testing

OVERSIZED = "x" * (1 << 20)


def campaign(app, effects, bodies, *, in_step=False, **options):
    """Define a job that sends one mail for each body."""

    @app.job(queue="mail")
    async def send(body: str) -> None:
        effects.append(body)

    async def add_mails() -> None:
        await app.add_bulk(send.spec(body) for body in bodies)

    @app.job(queue="campaigns", max_attempts=3, backoff=fixed("1s"), **options)
    async def start(job: Job) -> None:
        await (job.step("add", add_mails) if in_step else add_mails())

    return start


@pytest.mark.parametrize("in_step", [False, True])
async def test_permanent_bulk_rejection_does_not_repeat_the_accepted_jobs(app, effects, in_step):
    start = campaign(app, effects, ["ada", OVERSIZED], in_step=in_step)
    async with testing.env(app) as env:
        handle = await start.add()
        await env.advance("1m")
        with pytest.raises(JobFailed, match="1 of 2 jobs were rejected"):
            await handle.result()
    assert effects == ["ada"]


async def test_handler_can_ask_to_retry_every_bulk_rejection(app, effects):
    start = campaign(app, effects, ["ada", OVERSIZED], retry_on=(BulkRejected,))
    async with testing.env(app) as env:
        await start.add()
        await env.advance("1m")
    assert effects == ["ada"] * 3


async def test_bulk_add_is_retried_after_a_full_queue(app, effects):
    @app.job(queue="mail")
    async def send(body: str) -> None:
        effects.append(body)

    @app.job(queue="campaigns", backoff=fixed("1s"))
    async def start(job: Job) -> int:
        await app.add_bulk(send.spec(body, idempotency_key=body) for body in ("ada", "bob"))
        return job.attempt

    async with testing.env(app) as env:
        await app.queue("mail").update(max_jobs=1)
        handle = await start.add()
        await env.advance("1m")
        assert await handle.result() == 2
    assert effects == ["ada", "bob"]


@pytest.mark.parametrize("options", [{}, {"retry_on": (ConnectionError,)}])
async def test_payload_that_an_old_worker_cannot_decode_reaches_a_new_one(app, options):
    @app.job(queue="ingest", backoff=fixed("1m"), **options)
    async def convert(kind: Literal["pdf"]) -> str:
        return kind

    async with testing.env(app) as env:
        handle = await app.ref("ingest", "convert").add("docx", backoff=fixed("1m"))
        await env.run_until_idle()
        assert await handle.state() == "delayed"
        convert.payload_type = Literal["pdf", "docx"]
        await env.advance("1m")
        assert await handle.result() == "docx"


async def test_handler_can_refuse_to_retry_an_invalid_payload(app):
    @app.job(queue="ingest", no_retry_on=(PayloadInvalid,))
    async def convert(pages: int) -> None: ...

    async with testing.env(app):
        with pytest.raises(JobFailed) as caught:
            await (await convert.add("many")).result()
    assert caught.value.attempts == 1
