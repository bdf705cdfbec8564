"""Each run of a graph cleans up exactly once, even if the broker is killed. ANVILMQ_TEST_KILLS sets
the number of kills.
"""

import asyncio
import itertools
import os
import random
from collections import defaultdict
from contextlib import suppress

import pytest

from anvilmq import Anvil, Fail, Graph, Job, errors
from anvilmq.graphs import Template, flow_state, param
from tests.e2e.processes.durable.kills import insist
from tests.support.rules import rule

KILLS = int(os.environ.get("ANVILMQ_TEST_KILLS", "2"))
OUTCOMES = {"complete": "completed", "fail": "failed", "cancel": "cancelled", "time_out": "failed"}


@rule("9.11")
@pytest.mark.timeout(120 + 15 * KILLS)
async def test_every_run_cleans_up_once_across_kills(broker):
    broker.start()
    app, numbers, rng = Anvil(broker.url), itertools.count(), random.Random(0)
    cleanups, expected, stopping = defaultdict(list), {}, asyncio.Event()

    @app.job(queue="q", max_stalled=100)
    async def work(_job: Job, ending: str) -> None:
        if ending == "fail":
            raise Fail("as planned")

    @app.job(queue="q", max_stalled=100)
    async def report(job: Job, outcome: tuple[str, str]) -> None:
        cleanups[job.flow_id, outcome[0]].append((job.id, job.attempt, outcome[1]))

    async def run(ending):
        while not stopping.is_set():
            graph = Graph(
                idempotency_key=str(next(numbers)),
                timeout="100ms" if ending == "time_out" else None,
            )
            graph.step("inner", Template("inner", {"ending": ending}))
            if ending in ("cancel", "time_out"):
                graph.signal("never")
            graph.finally_step("report", report, ["outer", flow_state])
            flow = await insist(app.add_flow, graph)
            expected[flow.id] = OUTCOMES[ending]
            if ending == "cancel":
                await insist(flow.cancel)
            with suppress(errors.JobFailed, errors.JobCancelled):
                await insist(flow.result, timeout="120s")

    inner = Graph()
    inner.step("work", work, param("ending"))
    inner.finally_step("report", report, ["inner", flow_state])
    async with app, app.worker(), asyncio.TaskGroup() as group:
        await app.store_template("inner", inner, parameters={"ending": str})
        for ending in OUTCOMES:
            group.create_task(run(ending))
        for _ in range(KILLS):
            started = len(expected)
            while len(expected) < started + len(OUTCOMES):  # noqa: ASYNC110
                await asyncio.sleep(rng.uniform(0, 0.1))
            broker.kill_all()
            await asyncio.to_thread(broker.start)
        stopping.set()
    # Like any job, a clean-up step can be delivered again if a kill interrupts its attempt.
    once = {key: set(runs) for key, runs in cleanups.items()}
    assert once.keys() == set(itertools.product(expected, ("inner", "outer")))
    assert all(len(runs) == 1 for runs in once.values())
    assert {flow_id: cleanups[flow_id, "outer"][0][2] for flow_id in expected} == expected
