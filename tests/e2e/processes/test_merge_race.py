"""Tests the race between adding a child to an existing flow (a merge) and completing the flow's
last child.
"""

import asyncio
import itertools
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

import msgspec
import pytest

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_proto.v1 import flow_service_pb2 as flow_pb
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1 import worker_service_pb2 as worker_pb
from tests.e2e.processes.load import Load, admin
from tests.support.broker_process import BrokerProcess
from tests.support.history import Add, AddOutcome, Edge, End, Start
from tests.support.rules import rule

TIMES: Final = 1_000
"""The number of races that each side must win."""
MAX_RACES: Final = 4 * TIMES
BULK_SIZE: Final = 100
CONCURRENT_RACES: Final = 50
LEADS_S: Final = (0.0, 0.002, 0.005, 0.01, 0.02)
"""Delays between the two racing calls. Without a delay, both usually run in the same transaction.
"""
LAST: Final = "last"
"""The queue for the children that the test claims and settles directly."""


@pytest.mark.thorough
@pytest.mark.timeout(400)
@rule("5.2")
@rule("5.5")
async def test_parent_runs_once_after_all_accepted_children_in_either_order(tmp_path: Path) -> None:
    with BrokerProcess(tmp_path) as broker:
        async with _race(broker.url) as race:
            while min(race.first["merge"], race.first["end"]) < TIMES:
                assert race.first.total() < MAX_RACES, race.first
                await race.run_bulk(merge_leads=race.first["merge"] < race.first["end"])
            await race.load.drained()
    print(f"first was {dict(race.first)}")
    history = race.load.history
    assert history.violations() == []
    runs = Counter(start.payload for start in history.starts)
    assert {payload: runs[payload] for payload in race.parents} == dict.fromkeys(race.parents, 1)


class Race:
    """Creates flows with one child, and completes that child while merging in another.

    `first` counts how often each call wins. A merge is accepted only if it arrives before the
    parent starts.
    """

    def __init__(self, load: Load, merging: Admin, settling: Admin) -> None:
        self.load = load
        self.parents: list[str] = []
        self.first: Counter[str] = Counter()
        self._merging = merging
        self._settling = settling
        self._numbers = itertools.count(1)
        self._leads = itertools.cycle(LEADS_S)
        self._last = load.app.ref(LAST, "last", str)

    async def run_bulk(self, merge_leads: bool) -> None:
        """Add a batch of flows and run their races, `CONCURRENT_RACES` at a time."""
        parents = [f"flow-{next(self._numbers)}" for _ in range(BULK_SIZE)]
        self.parents += parents
        await self.load.app.add_flow_bulk(
            self.load.note.spec(
                parent, idempotency_key=parent, children={"last": self._last.spec(f"{parent}/last")}
            )
            for parent in parents
        )
        for parent in parents:
            child = f"{parent}/last"
            self.load.history.adds += [
                Add(item, AddOutcome.ACKNOWLEDGED, unit=parent) for item in (parent, child)
            ]
            self.load.history.edges.append(Edge(parent, child))
        claimed = await self._claim()
        for start in range(0, BULK_SIZE, CONCURRENT_RACES):
            await asyncio.gather(
                *(
                    self._run_race(item, merge_leads)
                    for item in claimed[start : start + CONCURRENT_RACES]
                )
            )

    async def _claim(self) -> list[worker_pb.Delivery]:
        request = worker_pb.ClaimJobsRequest(
            worker=worker_pb.WorkerIdentity(worker_id="race"), queues=[LAST], max_jobs=BULK_SIZE
        )
        claimed = list((await self._settling.claim_jobs(request)).deliveries)
        assert len(claimed) == BULK_SIZE
        return claimed

    async def _run_race(self, child: worker_pb.Delivery, merge_leads: bool) -> None:
        payload = msgspec.json.decode(child.data, type=str)
        parent = payload.removesuffix("/last")
        lead_s = next(self._leads)
        merge = self._merge(parent, 0 if merge_leads else lead_s)
        accepted, _ = await asyncio.gather(
            merge, self._end(child, payload, lead_s if merge_leads else 0)
        )
        self.first["merge" if accepted else "end"] += 1

    async def _merge(self, parent: str, after_s: float) -> bool:
        await asyncio.sleep(after_s)
        late = f"{parent}/late"
        target = flow_pb.AddFlowMergeRequest.KeyTarget(
            queue=self.load.queue, name=self.load.note.name, idempotency_key=parent
        )
        node = types_pb2.FlowNode(job=self.load.note.spec(late).wire, key="late")
        try:
            await self._merging.add_flow_merge(
                flow_pb.AddFlowMergeRequest(key=target, children=[node])
            )
        except errors.FlowTargetActive, errors.FlowTargetTerminal:
            self.load.history.adds.append(Add(late, AddOutcome.REJECTED))
            return False
        self.load.history.adds.append(Add(late, AddOutcome.ACKNOWLEDGED))
        self.load.history.edges.append(Edge(parent, late, time.monotonic()))
        return True

    async def _end(self, child: worker_pb.Delivery, payload: str, after_s: float) -> None:
        await asyncio.sleep(after_s)
        now_s = time.monotonic()
        self.load.history.starts.append(
            Start(payload, child.job_id, child.starts, child.attempt, now_s)
        )
        self.load.history.ends.append(End(payload, child.job_id, child.starts, True, now_s))
        settlement = worker_pb.Settlement(
            job_id=child.job_id,
            lease_token=child.lease_token,
            outcome=worker_pb.SETTLE_OUTCOME_COMPLETE,
        )
        response = await self._settling.settle_jobs(
            worker_pb.SettleJobsRequest(settlements=[settlement])
        )
        assert not response.errors


@asynccontextmanager
async def _race(url: str) -> AsyncIterator[Race]:
    """Set up a race, with a worker for the parents and merged children and a separate connection
    for each side.
    """
    load = Load(url)
    async with AsyncExitStack() as stack:
        merging = await stack.enter_async_context(admin(url))
        settling = await stack.enter_async_context(admin(url))
        await stack.enter_async_context(load.app)
        # Provide spare slots so that each parent starts as soon as it is ready.
        await stack.enter_async_context(
            load.app.worker(queues=[load.queue], concurrency=3 * CONCURRENT_RACES)
        )
        yield Race(load, merging, settling)
