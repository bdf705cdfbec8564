"""The ways in which a handler can run functions concurrently and wait for all of them."""

import asyncio

import anyio


async def gather(branches):
    await asyncio.gather(*(branch() for branch in branches))


async def gather_exceptions(branches):
    await asyncio.gather(*(branch() for branch in branches), return_exceptions=True)


async def task_group(branches):
    async with asyncio.TaskGroup() as group:
        for branch in branches:
            group.create_task(branch())


async def task_group_body(branches):
    async with asyncio.TaskGroup() as group:
        for branch in branches[1:]:
            group.create_task(branch())
        await branches[0]()


async def anyio_group(branches):
    async with anyio.create_task_group() as group:
        for branch in branches:
            group.start_soon(branch)


async def race(branches):
    pending = {asyncio.create_task(branch()) for branch in branches}
    while pending:
        _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)


async def as_completed(branches):
    for finished in asyncio.as_completed([asyncio.create_task(branch()) for branch in branches]):
        await finished


async def shield(branches):
    await asyncio.shield(gather_exceptions(branches))


async def wait_for(branches):
    gathering = asyncio.gather(*(branch() for branch in branches), return_exceptions=True)
    await asyncio.wait_for(gathering, 3_600)


JOINS = {
    join.__name__: join
    for join in (
        gather,
        gather_exceptions,
        task_group,
        task_group_body,
        anyio_group,
        race,
        as_completed,
        shield,
        wait_for,
    )
}
