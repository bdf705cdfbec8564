"""Editing jobs and acting on many jobs through the SDK."""

import asyncio
from datetime import UTC, datetime

import pytest

from anvilmq import Anvil, Job, errors, fixed, testing
from tests.support.rules import rule

pytestmark = rule("1.11")


@pytest.fixture(params=["async", "sync"])
def call(request):
    """Call a method, or its blocking version in a thread."""
    if request.param == "async":
        return lambda method, *args, **options: method(*args, **options)
    return lambda method, *args, **options: asyncio.to_thread(
        getattr(method.__self__, f"{method.__name__}_sync"), *args, **options
    )


async def test_handler_receives_updated_payloads(call):
    app, received = Anvil(), []

    @app.job(queue="mail", backoff=fixed("0s"))
    async def send(job: Job, step: int) -> None:
        received.append(step)
        if job.attempt == 1:
            await call(job.update_payload, step + 1)
            raise ConnectionError

    async with testing.env(app):
        handle = await send.add(1, delay="1m")
        assert await call(handle.update, payload=10, delay="1h", priority=0) == "delayed"
        assert await call(handle.promote) == "waiting"
        await handle.result()
        with pytest.raises(errors.JobStateConflict):
            await call(handle.update, priority=1)
        with pytest.raises(TypeError, match="labels"):
            await call(handle.update, labels={})
    assert received == [10, 11]


async def test_each_action_applies_to_the_matching_jobs(harness, call):
    queue, send = harness.app.queue("mail"), harness.app.ref("mail", "send")
    for tenant in "aabbbc":
        await send.add(1, delay="1m", labels={"tenant": tenant})
    for method, options, changed in [
        (queue.cancel_jobs, {"dry_run": True}, 6),
        (queue.cancel_jobs, {"created_before": datetime(2000, 1, 1, tzinfo=UTC)}, 0),
        (queue.promote_jobs, {"labels": {"tenant": "a"}}, 2),
        (queue.drain, {}, 2),
        (queue.cancel_jobs, {"name": "send", "reason": "obsolete"}, 4),
        (queue.clean, {"states": ["cancelled"], "older_than": "1h"}, 0),
        (queue.retry_jobs, {"states": ["cancelled"], "labels": {"tenant": "b"}}, 3),
        (queue.delete_jobs, {"states": ["cancelled"], "finish_reason": "cancel_requested"}, 1),
        (queue.obliterate, {"confirm": "mail"}, 3),
    ]:
        assert (await call(method, **options)).changed == changed, method


async def test_action_continues_across_calls_and_reports_progress(harness, call):
    await harness.app.add_bulk([harness.app.ref("mail", "send").spec(1)] * 1_001)
    progress = []
    await call(
        harness.app.queue("mail").clean,
        states=["waiting"],
        older_than="0s",
        on_progress=progress.append,
    )
    assert [result.changed for result in progress] == [1_000, 1_001]


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("label", {"a": "b"}),
        ("name", ""),
        ("name", None),
        ("labels", {}),
        ("states", "waiting"),
        ("states", ["x"]),
    ],
)
async def test_mistaken_filter_is_rejected_instead_of_matching_every_job(harness, option, value):
    with pytest.raises((TypeError, ValueError), match=option):
        await harness.app.queue("mail").cancel_jobs(**{option: value})
    assert not harness.transport.requests("CancelJobs")


async def test_label_filter_requires_string_values(harness):
    with pytest.raises(TypeError, match="labels: must be a mapping of strings to strings"):
        await harness.app.queue("mail").cancel_jobs(labels={"tenant": 1})
