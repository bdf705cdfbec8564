"""Batched polling of the flows that belong to unfinished FlowRuns, and to finished ones that may be
retried.

Successful runs accumulate, so one is checked only when it is first seen, when an event says that
it was retried, and after a restore.
"""

import asyncio
import contextlib
import math
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import Final

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_manifests import inline
from anvilmq_operator import model
from anvilmq_operator.clients import runs
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.registry import PollResult, ResourceSummary
from anvilmq_operator.controllers.runs.flow_events import FlowEvents
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import blockers, deadlines, view
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.plan.runs import run, steps
from anvilmq_operator.reasons import WAITING, Reason
from anvilmq_proto.v1 import flow_service_pb2, types_pb2

RECENT_FLOW_MS: Final = 60_000
"""Flows younger than this are checked on every poll. Older flows are checked less often."""
SLOW_POLL_INTERVAL_MS: Final = 30_000
BATCH: Final = 500
MAX_INSPECTIONS: Final = 100
"""Number of a namespace's flows that one poll checks for blockers, which takes a few calls each."""


@dataclass
class _Graph:
    """The steps of a flow, and the flow's counts and the time when they were fetched."""

    counts: types_pb2.JobCounts
    fetched_ms: float
    steps: steps.Statuses
    warnings: list[str]
    slot_wait: str
    is_reported: bool = False


class FlowPoller:
    """Polls running flows and queues their FlowRuns when they progress or finish."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._checked_ms: dict[model.Key, float] = {}
        self._reported_ms: dict[model.Key, float] = {}
        self._inspected_ms: dict[model.Key, float] = {}
        self._blockers: dict[model.Key, str] = {}
        self._graphs: dict[model.Key, _Graph] = {}
        self._lost_flows: dict[model.Key, str] = {}
        """The flows of finished runs that no longer exist, and therefore cannot be retried."""
        self._database_ids: dict[str, str] = {}
        self._events = FlowEvents(ctx)

    async def run(self) -> None:
        """Poll periodically, and whenever the broker reports that a flow has ended or been retried,
        until cancelled.
        """
        loop = asyncio.get_running_loop()
        async with contextlib.aclosing(self._events):
            while True:
                deadline = loop.time() + self._ctx.settings.poll_seconds
                while flow_ids := await self._events.changed_flows(deadline):
                    changed = [entry for entry in self._followed() if entry.flow_id in flow_ids]
                    for entry in changed:
                        # The run stays due if this check fails.
                        self._checked_ms.pop(entry.key, None)
                    await self._check(changed)
                await self.poll()
                await self._events.watch(self._followed())

    async def poll(self) -> None:
        """Check every flow that is due."""
        self._forget_replaced_databases()
        followed, now = self._followed(), self._ctx.clock.monotonic_ms()
        self._forget(followed)
        await self._check([entry for entry in followed if self._is_due(entry, now)])

    def _forget_replaced_databases(self) -> None:
        """Make every run of a restored broker due, because its flow may be unfinished there."""
        previous_ids = self._database_ids
        self._database_ids = {
            namespace: broker.database_id
            for namespace, broker in self._ctx.registry.brokers.items()
        }
        restored = {namespace for namespace, _ in self._database_ids.items() - previous_ids.items()}
        if not restored:
            return
        for records in (self._checked_ms, self._lost_flows):
            for key in [key for key in records if key.namespace in restored]:
                del records[key]

    def _followed(self) -> list[ResourceSummary]:
        entries = self._ctx.registry.entries
        # A recreated FlowRun can take over a lost flow, and is open until a poll says so.
        self._lost_flows = {
            key: flow_id
            for key, flow_id in self._lost_flows.items()
            if key in entries and not entries[key].is_open
        }
        return [
            entry
            for entry in entries.values()
            if _is_followed(entry) and self._lost_flows.get(entry.key) != entry.flow_id
        ]

    async def _check(self, runs_to_check: list[ResourceSummary]) -> None:
        due: dict[str, list[ResourceSummary]] = defaultdict(list)
        now = self._ctx.clock.monotonic_ms()
        for entry in runs_to_check:
            due[entry.key.namespace].append(entry)
        for namespace, entries in due.items():
            broker = self._ctx.registry.brokers.get(namespace)
            if broker is None:
                continue
            if obstacle := view.broker_obstacle(broker):
                self._report_outage(entries, Diagnosis(*obstacle))
            else:
                await self._poll_namespace(namespace, entries, now)

    async def _poll_namespace(
        self, namespace: str, entries: list[ResourceSummary], now: float
    ) -> None:
        """Fetch the state of a namespace's flows in batches, and queue the FlowRuns that changed.

        Each entry is a FlowRun, which is "open" until it finishes. If the broker is unreachable,
        the runs that have not been fetched yet report an outage.
        """
        # Inspecting a flow to find what blocks it takes several calls. Each poll therefore inspects
        # only a few open runs, starting with those that were inspected longest ago.
        entries.sort(key=lambda entry: self._inspected_ms.get(entry.key, -math.inf))
        open_keys = [entry.key for entry in entries if entry.is_open]
        keys_to_inspect = set(open_keys[:MAX_INSPECTIONS])
        for start in range(0, len(entries), BATCH):
            batch = entries[start : start + BATCH]
            try:
                summaries = await runs.summaries(
                    self._ctx.brokers, namespace, [entry.flow_id for entry in batch]
                )
                open_or_retried = [
                    entry
                    for entry in batch
                    if self._is_active(entry, summaries.get(entry.flow_id), now)
                ]
                for entry in open_or_retried:
                    summary = summaries.get(entry.flow_id)
                    is_selected = entry.key in keys_to_inspect
                    await self._fetch_steps(entry, summary, now, is_selected=is_selected)
                messages = {
                    entry.key: await self._blocker(entry, summaries.get(entry.flow_id), now)
                    for entry in open_or_retried
                    if entry.key in keys_to_inspect
                }
            except (errors.AnvilError, KubeError) as error:
                # Looking up the broker's address in the Kubernetes API can raise KubeError.
                self._ctx.log.info("follow_failed", namespace=namespace, error=str(error))
                message = f"cannot reach the broker, so the flow's progress is unknown: {error}"
                self._report_outage(entries[start:], Diagnosis(Reason.BROKER_NOT_READY, message))
                return
            for entry in open_or_retried:
                if entry.is_open:
                    self._checked_ms[entry.key] = now
                blocker = messages.get(entry.key, self._last_blocker(entry))
                self._queue_if_changed(entry, summaries.get(entry.flow_id), blocker, now)

    def _is_active(
        self, entry: ResourceSummary, summary: flow_service_pb2.FlowSummary | None, now: float
    ) -> bool:
        """Return whether a run is open or has been retried. Otherwise, only note that it has been
        checked.
        """
        if entry.is_open:
            return True
        self._graphs.pop(entry.key, None)
        if run.is_outdated(entry.reason, entry.completion_time, summary):
            return True
        self._checked_ms[entry.key] = now
        if summary is None:
            self._lost_flows[entry.key] = entry.flow_id
        return False

    async def _fetch_steps(
        self,
        entry: ResourceSummary,
        summary: flow_service_pb2.FlowSummary | None,
        now: float,
        *,
        is_selected: bool,
    ) -> None:
        """Refresh a flow's cached steps if they are old or its job counts have changed.

        Only a graph has steps, so a plain tree of jobs is skipped. To limit the load on the broker,
        an unfinished flow is refreshed only if the current poll has chosen it (`is_selected`). A
        finished flow is refreshed whether or not it was chosen.
        """
        if summary is None or not summary.is_graph:
            return
        known = self._graphs.get(entry.key)
        is_current = (
            known
            and known.counts == summary.counts
            and now - known.fetched_ms < SLOW_POLL_INTERVAL_MS
        )
        if is_current:
            return
        if not is_selected and not run.is_terminal(summary.state):
            return
        request = flow_service_pb2.GetFlowRequest(
            job_id=entry.flow_id, depth=2, max_children=steps.MAX_STEPS
        )
        try:
            flow = await self._ctx.brokers.call(entry.key.namespace, Admin.get_flow, request)
            warnings = await runs.flow_warnings(self._ctx.brokers, entry.key.namespace, flow.root)
        except errors.NotFound:
            return
        latest = steps.statuses(flow.root)
        # Steps that are unchanged, and already in the FlowRun's status, need no new status update.
        is_reported = bool(known and known.is_reported and known.steps == latest)
        # Describe the concurrency slot that the flow is waiting for, if any.
        slot_wait_message = steps.awaited_slot(
            flow.root, partial(self._name_of_run, entry.key.namespace)
        )
        self._graphs[entry.key] = _Graph(
            flow.counts, now, latest, warnings, slot_wait_message, is_reported
        )

    def _name_of_run(self, namespace: str, flow_id: str) -> str:
        """Return "FlowRun NAME" for the FlowRun that started a flow, or "" if there is none."""
        for entry in self._ctx.registry.of(namespace, model.FLOW_RUN):
            if flow_id and entry.flow_id == flow_id:
                return f"FlowRun {entry.key.name}"
        return ""

    async def _blocker(
        self, entry: ResourceSummary, summary: flow_service_pb2.FlowSummary | None, now: float
    ) -> str:
        """Describe what blocks an unfinished flow. It is looked up twice per resync, and when a
        blocked flow progresses.
        """
        if summary is None or run.is_terminal(summary.state):
            self._blockers.pop(entry.key, None)
            return ""
        reported = self._last_blocker(entry)
        is_recent = (
            now - self._inspected_ms.get(entry.key, -math.inf)
            < self._ctx.settings.resync_seconds * 500
        )
        if is_recent and not (reported and run.progress(summary) != entry.progress):
            return reported
        self._inspected_ms[entry.key] = now
        try:
            pooled = self._ctx.registry.pooled_queues(entry.key.namespace)
            inspection = await runs.inspect_flow(
                self._ctx.brokers, entry.key.namespace, entry.flow_id, pooled
            )
        except errors.Unavailable, errors.DeadlineExceeded:
            raise
        except errors.AnvilError as error:
            # One flow that cannot be inspected must not hide the progress of the others.
            self._ctx.log.info("follow_failed", namespace=entry.key.namespace, error=str(error))
            return reported
        self._blockers[entry.key] = self._describe_blocker(entry, inspection)
        return self._blockers[entry.key]

    def _describe_blocker(self, entry: ResourceSummary, inspection: runs.Inspection) -> str:
        """Return the blocker's message, or name the run's template if its absence is the cause."""
        if inspection.blocker is None:
            return ""
        # The runner serves a template's own queue only while the template exists.
        template_queue, _ = inline.step_target(entry.template, step="")
        lacks_runner = (
            inspection.blocker.reason is Reason.NO_WORKER and inspection.queue == template_queue
        )
        has_template = (entry.key.namespace, entry.template) in self._ctx.registry.templates
        if lacks_runner and not has_template:
            return blockers.no_template(entry.template).message
        return inspection.blocker.message

    def _last_blocker(self, entry: ResourceSummary) -> str:
        """Return the result of the last lookup. Until then, the status keeps its message."""
        return self._blockers.get(
            entry.key, entry.message if entry.reason == Reason.RUNNING else ""
        )

    def _report_outage(self, entries: list[ResourceSummary], diagnosis: Diagnosis) -> None:
        for entry in entries:
            broker = self._ctx.registry.brokers.get(entry.key.namespace)
            outage_ms = broker.outage_ms(self._ctx.clock.wall_ms()) if broker else 0
            is_newly_late = outage_ms >= deadlines.DEADLINE_MS and entry.can_exceed_deadline
            # The message is not compared, because it can vary during one outage.
            is_outdated = entry.reason != diagnosis.reason or is_newly_late
            if entry.is_open and is_outdated and not entry.paused:
                self._ctx.registry.flows[entry.key] = PollResult(entry.flow_id, None, diagnosis)
                self._ctx.queue.add(entry.key)

    def _queue_if_changed(
        self,
        entry: ResourceSummary,
        summary: flow_service_pb2.FlowSummary | None,
        blocker: str,
        now: float,
    ) -> None:
        finished = summary is None or run.is_terminal(summary.state)
        graph = self._graphs.get(entry.key)
        if graph is not None and not blocker:
            blocker = steps.awaited_signal(graph.steps, entry.flow_id) or graph.slot_wait
        is_running = entry.is_open and entry.reason not in WAITING
        if not finished and summary is not None and is_running and blocker == entry.message:
            reported = self._reported_ms.get(entry.key)
            throttled = reported is not None and now - reported < run.PROGRESS_EVERY_MS
            if throttled or (
                run.progress(summary) == entry.progress and (graph is None or graph.is_reported)
            ):
                return
        self._reported_ms[entry.key] = now
        self._ctx.registry.flows[entry.key] = PollResult(
            entry.flow_id,
            summary,
            blocker=blocker,
            steps=graph.steps if graph else None,
            warnings=graph.warnings if graph else None,
        )
        if graph is not None:
            graph.is_reported = True
        self._ctx.queue.add(entry.key)

    def _is_due(self, entry: ResourceSummary, now: float) -> bool:
        is_recent = (
            entry.is_open and self._ctx.clock.wall_ms() - entry.submitted_ms < RECENT_FLOW_MS
        )
        checked_ms = self._checked_ms.get(entry.key)
        if checked_ms is None or is_recent:
            return True
        return entry.reason != Reason.SUCCEEDED and now - checked_ms >= SLOW_POLL_INTERVAL_MS

    def _forget(self, followed: Iterable[ResourceSummary]) -> None:
        keys = {entry.key for entry in followed}
        for timestamps in (self._checked_ms, self._reported_ms, self._inspected_ms):
            for key in timestamps.keys() - keys:
                del timestamps[key]
        self._blockers = {key: blocker for key, blocker in self._blockers.items() if key in keys}
        self._graphs = {key: graph for key, graph in self._graphs.items() if key in keys}


def _is_followed(entry: ResourceSummary) -> bool:
    return (
        (entry.is_open or (entry.can_be_retried and not entry.paused))
        and bool(entry.flow_id)
        and not entry.deleting
    )
