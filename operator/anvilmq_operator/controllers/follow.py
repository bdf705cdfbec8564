"""Open flows are looked at together: one call for at most 500 of a namespace, every 5 s at first, then every 30 s."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from anvilmq import errors
from anvilmq_operator import model
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.registry import Entry, Followed
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import run
from anvilmq_operator.plan.view import BrokerState
from anvilmq_proto.v1 import flow_service_pb2

YOUNG_MS: Final = 60_000
"""So old a flow is looked at every turn."""
OLD_EVERY_MS: Final = 30_000
BATCH: Final = 500


class Follower:
    """Looks at the flows of open runs, and has those reconciled of which there is news."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._looked_ms: dict[model.Key, float] = {}
        self._told_ms: dict[model.Key, float] = {}

    async def run(self) -> None:
        """Turns for ever."""
        while True:
            await asyncio.sleep(self._ctx.settings.poll_seconds)
            await self.turn()

    async def turn(self) -> None:
        """One look at all that is due."""
        due: dict[str, list[Entry]] = defaultdict(list)
        runs = [entry for entry in self._ctx.registry.entries.values() if _is_open(entry)]
        self._forget(runs)
        now = self._ctx.clock.monotonic_ms()
        for entry in runs:
            if self._is_due(entry, now):
                due[entry.key.namespace].append(entry)
        for namespace, entries in due.items():
            broker = self._ctx.registry.brokers.get(namespace)
            if broker is not None and broker.state is BrokerState.READY:
                await self._look(namespace, entries, now)

    async def _look(self, namespace: str, entries: list[Entry], now: float) -> None:
        for start in range(0, len(entries), BATCH):
            batch = entries[start : start + BATCH]
            try:
                found = await self._ask(namespace, [entry.flow_id for entry in batch])
            except (errors.AnvilError, KubeError) as error:
                # A KubeError too: an unknown endpoint is read from the API server first.
                self._ctx.log.info("follow_failed", namespace=namespace, error=str(error))
                return
            for entry in batch:
                self._looked_ms[entry.key] = now
                self._news(entry, found.get(entry.flow_id), now)

    async def _ask(self, namespace: str, ids: list[str]) -> dict[str, flow_service_pb2.FlowSummary]:
        request = flow_service_pb2.BatchGetFlowsRequest(flow_ids=ids)
        answer = await self._ctx.brokers.call(namespace, "BatchGetFlows", lambda admin: admin.batch_get_flows(request))
        return {flow.flow_id: flow for flow in answer.flows}

    def _news(self, entry: Entry, found: flow_service_pb2.FlowSummary | None, now: float) -> None:
        over = found is None or run.is_over(found.state)
        if not over and found is not None:
            told = self._told_ms.get(entry.key)
            soon = told is not None and now - told < run.PROGRESS_EVERY_MS
            if soon or run.progress(found.counts) == entry.progress:
                return
        self._told_ms[entry.key] = now
        self._ctx.registry.flows[entry.key] = Followed(entry.flow_id, found)
        self._ctx.queue.add(entry.key)

    def _is_due(self, entry: Entry, now: float) -> bool:
        age = self._ctx.clock.wall_ms() - entry.submitted_ms
        looked = self._looked_ms.get(entry.key)
        return looked is None or age < YOUNG_MS or now - looked >= OLD_EVERY_MS

    def _forget(self, runs: Iterable[Entry]) -> None:
        there = {entry.key for entry in runs}
        for memory in (self._looked_ms, self._told_ms):
            for key in memory.keys() - there:
                del memory[key]


def _is_open(entry: Entry) -> bool:
    return entry.key.kind == model.FLOW_RUN and entry.is_open and bool(entry.flow_id) and not entry.deleting
