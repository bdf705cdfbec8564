"""An error has the same effect inside an exception group as outside one."""

import asyncio
import itertools

import pytest

from anvilmq import Anvil, AwaitChildren, Fail, Job, Release, Retry, fixed, testing
from tests.support.rules import rule

pytestmark = rule("1.6")


async def in_task_group(errors):
    """Raise all of the errors from the members of a real task group."""

    async def fail(error):
        raise error

    async with asyncio.TaskGroup() as group:
        for error in errors:
            group.create_task(fail(error))


async def observe(errors, *, in_step, **options):
    """Raise the errors in the first try. Return the final state, and the second of the next try."""
    app = Anvil()
    tries = []

    async def work():
        tries.append("started")
        if len(tries) == 1:
            await in_task_group(errors)

    @app.job(queue="pages", backoff=fixed("10s", jitter=0), **options)
    async def embed(job: Job) -> None:
        await (job.step("embed", work) if in_step else work())

    async with testing.env(app) as env:
        handle = await embed.add()
        await env.run_until_idle()
        seconds = 0
        while len(tries) < 2 and seconds < 60:
            await env.advance("10s")
            seconds += 10
        return await handle.state(), seconds if len(tries) == 2 else None


CASES = {
    "release": ([Release(delay="30s")], {}, ("completed", 30)),
    "release uses no attempt": ([Release(delay="30s")], {"max_attempts": 1}, ("completed", 30)),
    "retry": ([Retry(after="40s")], {}, ("completed", 40)),
    "retry uses an attempt": ([Retry(after="40s")], {"max_attempts": 1}, ("failed", None)),
    "fail": ([Fail("declined")], {}, ("failed", None)),
    "plain error": ([KeyError()], {}, ("completed", 10)),
    "no_retry_on": ([KeyError()], {"no_retry_on": KeyError}, ("failed", None)),
    "retry_on": ([KeyError()], {"retry_on": KeyError}, ("completed", 10)),
    "not in retry_on": ([KeyError()], {"retry_on": OSError}, ("failed", None)),
    "nested": ([ExceptionGroup("inner", [Retry(after="20s")])], {}, ("completed", 20)),
    "retry_on names groups": ([KeyError()], {"retry_on": ExceptionGroup}, ("completed", 10)),
    "no_retry_on names groups": ([KeyError()], {"no_retry_on": ExceptionGroup}, ("failed", None)),
    "fail overrides retry_on": ([Fail()], {"retry_on": Exception}, ("failed", None)),
    "retry overrides no_retry_on": (
        [Retry(after="20s")],
        {"no_retry_on": Exception},
        ("completed", 20),
    ),
}
MIXED_CASES = {
    "permanent failure": ([Fail(), KeyError(), Release()], {}, ("failed", None)),
    "one is not listed": ([KeyError(), OSError()], {"retry_on": OSError}, ("failed", None)),
    "failure and release": ([KeyError(), Release(delay="30s")], {}, ("completed", 10)),
    "failure uses an attempt": ([KeyError(), Release()], {"max_attempts": 1}, ("failed", None)),
    "retries": ([KeyError(), Retry(after="20s"), Retry(after="40s")], {}, ("completed", 40)),
    "releases": ([Release(delay="20s"), Release(delay="50s")], {}, ("completed", 50)),
    "release and children": ([AwaitChildren(), Release(delay="20s")], {}, ("completed", 20)),
}


@pytest.mark.parametrize("in_step", [False, True])
@pytest.mark.parametrize(("errors", "options", "expected"), CASES.values(), ids=CASES)
async def test_member_controls_the_retry(errors, options, expected, in_step):
    assert await observe(errors, in_step=in_step, **options) == expected


@pytest.mark.parametrize("in_step", [False, True])
@pytest.mark.parametrize(("errors", "options", "expected"), MIXED_CASES.values(), ids=MIXED_CASES)
async def test_most_serious_member_decides_in_any_order(errors, options, expected, in_step):
    for order in itertools.permutations(errors):
        assert await observe(order, in_step=in_step, **options) == expected


async def test_steps_that_a_release_has_cancelled_run_next_time():
    app = Anvil()
    pages = []
    is_overloaded = True

    async def embed(page):
        if is_overloaded and page == 0:
            await asyncio.sleep(0)
            raise Release(delay="30s")
        if is_overloaded:
            await asyncio.Event().wait()
        pages.append(page)

    @app.job(queue="pages", max_attempts=1)
    async def embed_all(job: Job) -> None:
        async with asyncio.TaskGroup() as group:
            for page in range(3):
                group.create_task(job.step(f"page-{page}", embed, page))

    async with testing.env(app) as env:
        handle = await embed_all.add()
        await env.advance("2m")
        is_overloaded = False
        await env.advance("30s")
        assert await handle.state() == "completed"
    assert sorted(pages) == [0, 1, 2]


async def test_failure_keeps_the_whole_group():
    app = Anvil()
    announced = []

    @app.job(queue="pages", on_final_failure=lambda _job, _data, error: announced.append(error))
    async def embed(job: Job) -> None:
        await in_task_group([KeyError("page"), Fail("declined")])

    async with testing.env(app) as env:
        handle = await embed.add()
        await env.run_until_idle()
        info = await handle.info()
    assert (info.finish_reason, info.error.type) == ("non_retryable", "ExceptionGroup")
    assert [type(member) for member in announced[0].exceptions] == [KeyError, Fail]
