"""The order in which a handler sees its calls end, with delivered and with fetched results."""

import asyncio
import itertools

import pytest

from anvilmq import Anvil, Fail, Job, errors, testing
from anvilmq_proto.v1 import job_service_pb2 as jobs
from tests.support.rules import rule

SIZES = pytest.mark.parametrize("size", [1, 1_000], ids=["delivered", "fetched"])


class Race:
    """A handler that records the order in which its branches end in each run."""

    def __init__(self, names, size, *, strict):
        self.app = Anvil()
        self.orders = []
        self.child_ids = {}

        @self.app.job(queue="children")
        async def child(job: Job, name: str) -> str:
            self.child_ids[name] = job.id
            await job.wait_for_signal("end")
            if name == "failure":
                raise Fail("declined")
            return "x" * size

        @self.app.job(queue="q", strict=strict)
        async def work(job: Job) -> None:
            async def branch(name):
                try:
                    if name == "sleep":
                        await job.sleep(name, "1h")
                    elif name == "signal":
                        await job.wait_for_signal(name)
                    else:
                        await job.call(name, child.spec(name))
                except errors.JobFailed, errors.JobNotFound:
                    pass
                order.append(name)

            order = []
            self.orders.append(order)
            await asyncio.gather(*map(branch, reversed(names)))
            await job.wait_for_signal("finish")

        self.child, self.work = child, work

    async def end(self, env, handle, name):
        await env.run_until_idle()
        if name == "sleep":
            await handle.promote()
        elif name == "signal":
            await handle.signal(name)
        else:
            await self.child.handle(self.child_ids[name]).signal("end")
        await env.run_until_idle()


@rule("10.8")
@SIZES
@pytest.mark.parametrize("strict", [True, False])
@pytest.mark.parametrize("other", ["call b", "failure", "sleep", "signal"])
async def test_every_run_sees_calls_end_in_the_same_order(other, strict, size):
    for names in itertools.permutations(["call a", other]):
        race = Race(names, size, strict=strict)
        async with testing.env(race.app) as env:
            handle = await race.work.add()
            for name in names:
                await race.end(env, handle, name)
            await handle.signal("finish")
            await handle.result()
        assert race.orders == [[], [names[0]], list(names), list(names)]


@rule("10.8")
@SIZES
@pytest.mark.parametrize("ended", [["winner"], ["winner", "loser"]])
async def test_deleted_loser_does_not_win_a_race(ended, size):
    race = Race(["winner", "loser"], size, strict=True)
    async with testing.env(race.app) as env:
        handle = await race.work.add()
        for name in ended:
            await race.end(env, handle, name)
        request = jobs.DeleteJobRequest(job_id=race.child_ids["loser"])
        await race.app.client.call(jobs.DeleteJobResponse, request)
        await handle.signal("finish")
        await handle.result()
    assert race.orders[-1] == ["winner", "loser"]


@rule("10.8")
@pytest.mark.parametrize("strict", [True, False])
async def test_retried_winner_still_wins_its_race(strict):
    race = Race(["winner", "loser"], 1, strict=strict)
    async with testing.env(race.app) as env:
        handle = await race.work.add()
        await race.end(env, handle, "winner")
        await race.end(env, handle, "loser")
        await race.child.handle(race.child_ids["winner"]).retry(restart=True)
        await handle.signal("finish")
        await race.end(env, handle, "winner")
        await handle.result()
    assert race.orders[-2:] == [[], ["winner", "loser"]]
