"""Tells the poller which flows have ended or been retried, from the brokers' event streams.

A stream that fails is opened again after the next poll. It then reports all of its flows, because
it may have missed events.
"""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Callable
from typing import Final

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_operator import model
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.registry import ResourceSummary
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.view import BrokerState
from anvilmq_operator.reasons import Reason
from anvilmq_proto.v1.event_service_pb2 import WatchEventsRequest

MAX_WATCHED: Final = 1_000
"""The broker's limit for one stream. Open runs come first, and then the newest."""
_KINDS: Final = [f"EVENT_KIND_{kind}" for kind in ("COMPLETED", "FAILED", "CANCELLED", "RETRIED")]


class FlowEvents:
    """Watches the roots of open and failed flows by ID, so that a busy broker sends nothing about
    its other jobs.

    There can be too many successful flows to list, so a second stream has every manual retry in the
    namespace.
    """

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._streams: dict[str, tuple[set[str], asyncio.Task[None]]] = {}
        self._retry_streams: dict[str, asyncio.Task[None]] = {}
        self._changed: set[str] = set()
        self._has_changes = asyncio.Event()

    async def changed_flows(self, deadline: float) -> set[str]:
        """Wait for flows to change, and return their IDs. Return none once the event loop's time is
        past `deadline`.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                await self._has_changes.wait()
        if asyncio.get_running_loop().time() >= deadline:
            return set()
        self._has_changes.clear()
        changed, self._changed = self._changed, set()
        return changed

    async def watch(self, runs: list[ResourceSummary]) -> None:
        """Open, replace and close streams so that they cover these runs."""
        wanted: dict[str, set[str]] = defaultdict(set)
        with_successes = set[str]()
        for entry in sorted(runs, key=lambda entry: (entry.is_open, entry.flow_id), reverse=True):
            broker = self._ctx.registry.brokers.get(entry.key.namespace)
            is_available = broker and broker.state is BrokerState.READY
            if is_available and entry.reason == Reason.SUCCEEDED:
                with_successes.add(entry.key.namespace)
            elif is_available and len(wanted[entry.key.namespace]) < MAX_WATCHED:
                wanted[entry.key.namespace].add(entry.flow_id)
        await self._watch_retries(with_successes)
        covered = {
            namespace: flow_ids
            for namespace, (flow_ids, task) in self._streams.items()
            if not task.done()
        }
        for namespace, (flow_ids, task) in list(self._streams.items()):
            if task.done() or namespace not in wanted or not wanted[namespace] <= flow_ids:
                del self._streams[namespace]
                task.cancel()
                await asyncio.wait([task])
        for namespace in wanted.keys() - self._streams.keys():
            flow_ids = wanted[namespace]
            added = flow_ids - covered.get(namespace, set())
            self._streams[namespace] = (
                flow_ids,
                asyncio.create_task(self._follow(namespace, flow_ids, added)),
            )

    async def aclose(self) -> None:
        """Close every stream."""
        await self.watch([])

    async def _watch_retries(self, namespaces: set[str]) -> None:
        for namespace, task in list(self._retry_streams.items()):
            if task.done() or namespace not in namespaces:
                del self._retry_streams[namespace]
                task.cancel()
                await asyncio.wait([task])
        for namespace in namespaces - self._retry_streams.keys():
            self._retry_streams[namespace] = asyncio.create_task(self._follow_retries(namespace))

    async def _follow_retries(self, namespace: str) -> None:
        def successes(_is_gap: bool) -> set[str]:
            entries = self._ctx.registry.of(namespace, model.FLOW_RUN)
            return {entry.flow_id for entry in entries if entry.reason == Reason.SUCCEEDED}

        await self._read(namespace, WatchEventsRequest(kinds=["EVENT_KIND_RETRIED"]), successes)

    async def _follow(self, namespace: str, flow_ids: set[str], added: set[str]) -> None:
        # An added flow may have changed before the stream started. If another one changed while the
        # stream was being replaced, the periodic poll finds it.
        request = WatchEventsRequest(job_ids=sorted(flow_ids), kinds=_KINDS)
        await self._read(namespace, request, lambda is_gap: flow_ids if is_gap else added)

    async def _read(
        self, namespace: str, request: WatchEventsRequest, missed: Callable[[bool], set[str]]
    ) -> None:
        """Report the flows in a stream's events, and the `missed` ones when it starts and after a
        gap.
        """

        async def read(admin: Admin) -> None:
            is_first = True
            async with contextlib.aclosing(admin.watch_events(request)) as responses:
                async for response in responses:
                    if is_first or response.gap:
                        self._changed |= missed(response.gap)
                    self._changed.update(event.job_id for event in response.events)
                    is_first = False
                    if self._changed:
                        self._has_changes.set()

        try:
            await self._ctx.brokers.run(namespace, "WatchEvents", read)
        except (errors.AnvilError, KubeError) as error:
            self._ctx.log.info("follow_failed", namespace=namespace, error=str(error))
