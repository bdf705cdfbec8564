"""Which callers share a read."""

import asyncio
import itertools
import time

import pytest

from anvilmq_operator.clock import SystemClock
from anvilmq_operator.errors import KubeError
from anvilmq_operator.runner.shared_reads import SharedReads


class Source:
    """Numbers its reads, each of which lasts until `finish` is set."""

    def __init__(self):
        self.started, self.finish, self._numbers = (
            asyncio.Event(),
            asyncio.Event(),
            itertools.count(1),
        )

    async def read(self):
        number = next(self._numbers)
        self.started.set()
        await self.finish.wait()
        return number


async def test_callers_that_arrive_during_a_read_share_the_next_one():
    shared, source = SharedReads(SystemClock()), Source()
    first = asyncio.create_task(shared.read("key", source.read))
    await source.started.wait()
    later = [asyncio.create_task(shared.read("key", source.read)) for _ in range(3)]
    await asyncio.sleep(0)
    source.finish.set()
    assert await asyncio.gather(first, *later) == [1, 2, 2, 2]


async def test_earlier_read_serves_only_callers_that_accept_its_age():
    shared, source, before = SharedReads(SystemClock()), Source(), time.monotonic()
    source.finish.set()
    calls = [("key", None), ("key", before), ("other", before), ("key", None)]
    assert [await shared.read(key, source.read, since=since) for key, since in calls] == [
        1,
        1,
        2,
        3,
    ]


async def test_cancelled_caller_leaves_the_read_to_the_next():
    shared, source = SharedReads(SystemClock()), Source()
    first, second = (asyncio.create_task(shared.read("key", source.read)) for _ in range(2))
    await source.started.wait()
    first.cancel()
    source.finish.set()
    assert await second == 2


async def test_error_is_shared_but_not_remembered():
    shared, before, numbers = SharedReads(SystemClock()), time.monotonic(), itertools.count(1)

    async def fail():
        raise KubeError(503, "", f"failure {next(numbers)}")

    errors = await asyncio.gather(
        *(shared.read("key", fail) for _ in range(2)), return_exceptions=True
    )
    assert [error.message for error in errors] == ["failure 1", "failure 1"]
    with pytest.raises(KubeError, match="failure 2"):
        await shared.read("key", fail, since=before)
