"""Cancels the jobs of a removed pod or HTTP handler, and fails the flows that needed it."""

import contextlib
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

import structlog

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.rpc.paging import all_pages
from anvilmq_manifests import inline
from anvilmq_operator import model
from anvilmq_operator.clients import runs
from anvilmq_operator.clients.events import Events
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.clients.rpc import PAGE, Brokers
from anvilmq_operator.controllers import database_claims
from anvilmq_operator.controllers.registry import Registry
from anvilmq_operator.plan.view import BrokerState
from anvilmq_pods import attempt
from anvilmq_proto.v1 import flow_service_pb2, job_service_pb2, system_service_pb2, types_pb2

_UNFINISHED: Final = [
    f"JOB_STATE_{state}" for state in ("WAITING", "DELAYED", "ACTIVE", "WAITING_CHILDREN")
]
_KINDS_THAT_RUN_JOBS: Final = (flow_service_pb2.STEP_KIND_JOB, flow_service_pb2.STEP_KIND_FOR_EACH)

_log = structlog.get_logger("anvilmq.operator")


class RemovedHandlers:
    """Cancels the jobs of removed handlers. No runner serves them any more, so they would otherwise
    wait forever.
    """

    def __init__(self, kube: Kube, brokers: Brokers, registry: Registry, events: Events) -> None:
        self._kube = kube
        self._brokers = brokers
        self._registry = registry
        self._events = events

    async def clean_up(self, namespace: str, handler: Mapping[str, Any]) -> bool:
        """Cancel the jobs of a scheduler or template whose handlers have all been removed.

        `handler` is any one of them, since they share a queue and an owner. Return True if the
        clean-up is complete, or False if it must be repeated. Raises KubeError.
        """
        (queue,) = handler["queues"]
        owner = handler["owner"]
        broker = self._registry.brokers.get(namespace)
        # There is nothing to cancel if a user's WorkerPool now serves the queue, or if there is no
        # broker.
        if queue in self._registry.pooled_queues(namespace):
            return True
        if broker and broker.state is BrokerState.MISSING:
            return True
        try:
            # A deleted resource can still start runs until the broker drops its definition, so the
            # clean-up may have to be repeated. Check that before cancelling. In the other order, a
            # run could start after the cancellation, just before the definition is dropped, and
            # never be cancelled.
            remaining = await self._remaining_definitions(namespace, owner)
            if any(definition.owner.restored for definition in remaining):
                return False  # The resource may yet arrive, and its jobs wait for it.
            may_start_more_runs = any(item.owner.uid == owner["uid"] for item in remaining)
            if owner["kind"] == model.FLOW_TEMPLATE:
                # An empty name selects every step.
                await self._cancel_template_jobs(namespace, owner, job_name="")
            else:
                await self._cancel_scheduled(namespace, queue, owner)
        except errors.AnvilError as error:
            _log.info("removal_failed", queue=queue, error=str(error))
            return False
        return not may_start_more_runs  # Any later run would need another clean-up.

    async def fail_runs_of_step(self, namespace: str, handler: Mapping[str, Any]) -> bool:
        """Fail the runs that need a removed step, by cancelling its jobs.

        Return True if that is complete, or False if it must be repeated. Raises KubeError.
        """
        (queue,) = handler["queues"]
        if queue in self._registry.pooled_queues(namespace):
            return True  # A user's WorkerPool serves the queue, and may run the jobs.
        try:
            await self._cancel_template_jobs(namespace, handler["owner"], handler["name"])
        except errors.AnvilError as error:
            _log.info("removal_failed", queue=queue, error=str(error))
            return False
        return True

    async def _remaining_definitions(
        self, namespace: str, owner: Mapping[str, str]
    ) -> list[system_service_pb2.Definition]:
        """Return the broker's copy of a resource that is missing, if it still has one."""
        if model.Key(owner["kind"], namespace, owner["name"]) in self._registry.entries:
            return []
        await database_claims.claim(self._brokers, self._registry, namespace)
        stored = await self._brokers.definitions(
            namespace, owner_namespace=namespace, owner_kind=owner["kind"]
        )
        return [definition for definition in stored if definition.owner.name == owner["name"]]

    async def _cancel_scheduled(self, namespace: str, queue: str, owner: Mapping[str, str]) -> None:
        """Cancel all of a JobScheduler's jobs in its queue, one page at a time."""
        request = job_service_pb2.CancelJobsRequest(
            filter={"queue": queue, "name": owner["name"]}, reason=_reason(owner)
        )
        while True:
            page = await self._brokers.call(namespace, Admin.cancel_jobs, request)
            if not page.more:
                return
            request.page_token = page.next_page_token

    async def _cancel_template_jobs(
        self, namespace: str, owner: Mapping[str, str], job_name: str
    ) -> None:
        """Cancel the unfinished jobs that need a removed handler of the template `owner`.

        That fails their runs. `job_name` selects one handler. If it is empty, all of the
        template's handlers have been removed.
        """
        template = owner["name"]
        # A step's job is named prefix + step.
        queue, prefix = inline.step_target(template, step="")
        reason = _reason(owner)
        specs = {
            item["metadata"]["name"]: item["spec"]
            async for item in self._kube.list(model.FLOW_TEMPLATE, namespace)
        }
        is_deleted = template not in specs
        affected_templates = _with_outer_templates(template, specs)

        def needs_handler(node: flow_service_pb2.FlowTree) -> bool:
            """Return whether a step can never run, because it needs a removed handler or a deleted
            template.
            """
            if node.step.template:
                # The step runs a nested template, and has no children until it starts. It cannot
                # start if that template is the deleted one, or nests it.
                return is_deleted and node.step.template in affected_templates and not node.children
            if node.step.kind not in _KINDS_THAT_RUN_JOBS or node.step.queue != queue:
                return False
            are_all_handlers_removed = not job_name
            return are_all_handlers_removed or job_name == prefix + node.job.node_key

        # Search the flows first. A loop or a nested template adds no jobs to the handler's queue
        # until it starts, so listing that queue would miss it.
        async for root in self._unfinished_flows(namespace, affected_templates):
            await self._cancel_unrunnable_steps(
                namespace, owner, root, needs_handler, is_template_deleted=is_deleted
            )
        await self._cancel_remaining_jobs(namespace, queue, job_name, prefix, reason)

    async def _cancel_unrunnable_steps(
        self,
        namespace: str,
        owner: Mapping[str, str],
        root: flow_service_pb2.FlowTree,
        is_unrunnable: Callable[[flow_service_pb2.FlowTree], bool],
        *,
        is_template_deleted: bool,
    ) -> None:
        """Cancel one flow's unrunnable steps, and warn if any of them is a clean-up step.

        `owner` is the template whose handler was removed.
        """
        reason = _reason(owner)
        unrunnable = [
            (node, is_cleanup)
            for node, is_cleanup in _unfinished_nodes(root)
            if is_unrunnable(node)
        ]
        if is_template_deleted:
            # Also cancel the run's other steps if they would keep its concurrency slot occupied.
            # Cancel them first, because the search for them starts from the unfinished unrunnable
            # steps. In the other order, a retry after a crash would no longer find them.
            for node in await self._find_steps_keeping_slots(namespace, root, is_unrunnable):
                await self._cancel_step(namespace, node.job.job_id, reason)
        # Cancel in reverse order, so that the clean-up steps, which are listed last, go first.
        # Otherwise, cancelling the ordinary steps would start the clean-up steps.
        for node, _ in reversed(unrunnable):
            await self._cancel_step(namespace, node.job.job_id, reason)
        cleanup_names = [node.job.node_key for node, is_cleanup in unrunnable if is_cleanup]
        if cleanup_names:
            await self._warn_of_lost_cleanup(namespace, owner, root.job.job_id, cleanup_names)

    async def _cancel_remaining_jobs(
        self, namespace: str, queue: str, job_name: str, prefix: str, reason: str
    ) -> None:
        """Cancel a queue's unfinished jobs whose names start with a template's `prefix`.

        The caller has already searched the template's own flows. This catches the template's steps
        that run as part of other flows, as when a durable handler has called the template. If
        `job_name` is not empty, only the jobs with that name are cancelled.
        """
        wanted = job_service_pb2.JobFilter(
            queue=queue, name=job_name, search=prefix, states=_UNFINISHED
        )
        request = job_service_pb2.ListJobsRequest(filter=wanted, page_size=PAGE, skip_total=True)
        fetch = partial(self._brokers.call, namespace, Admin.list_jobs, request)
        async for page in all_pages(request, fetch):
            for job in (job for job in page.jobs if job.name.startswith(prefix)):
                await self._cancel_step(namespace, job.job_id, reason)

    async def _warn_of_lost_cleanup(
        self, namespace: str, owner: Mapping[str, str], flow_id: str, step_names: list[str]
    ) -> None:
        """Post an Event on the template `owner`, saying that these clean-up steps of a flow will
        not run.
        """
        key = model.Key(model.FLOW_TEMPLATE, namespace, owner["name"])
        message = f"flow {flow_id} lost its clean-up ({', '.join(step_names)}); clean up after it yourself"
        # The template may be gone, so build a stand-in with only the identity that an Event needs.
        subject = model.Resource(
            key,
            owner["uid"],
            generation=0,
            deleting=True,
            annotations={},
            labels={},
            spec={},
            status={},
        )
        await self._events.post(subject, "CleanupPrevented", message, warning=True)

    async def _find_steps_keeping_slots(
        self,
        namespace: str,
        root: flow_service_pb2.FlowTree,
        is_unrunnable: Callable[[flow_service_pb2.FlowTree], bool],
    ) -> list[flow_service_pb2.FlowTree]:
        """Return the steps to cancel so that runs which cannot succeed free their slots.

        A run with an unrunnable step cannot succeed. Its other steps, such as a pending approval,
        could still keep its concurrency slot forever. Clean-up steps are not returned. The runs of
        nested templates are checked too.
        """
        to_cancel: list[flow_service_pb2.FlowTree] = []
        descendants = [node for node, _ in _unfinished_nodes(root)]
        for parent in (root, *descendants):
            steps = [step for step in parent.children if not step.job.finished_at_ms]
            runnable = [step for step in steps if not is_unrunnable(step) and not step.step.cleanup]
            # Leave out the steps that run a nested template. This loop visits each of those as a
            # `parent` later.
            unrunnable = [step for step in steps if is_unrunnable(step) and not step.step.template]
            if not runnable or not unrunnable:
                continue
            # Every step's job records whether its run has a concurrency limit, so check only one.
            if await self._needs_slot(namespace, unrunnable[0].job.job_id):
                # Go backwards, because cancelling a step can start one that follows it.
                to_cancel += reversed(runnable)
        return to_cancel

    async def _needs_slot(self, namespace: str, job_id: str) -> bool:
        """Return whether a step's job headers record a run with a concurrency limit."""
        request = job_service_pb2.GetJobRequest(job_id=job_id, view=types_pb2.JOB_VIEW_FULL)
        try:
            response = await self._brokers.call(namespace, Admin.get_job, request)
        except errors.NotFound:
            return False
        return bool(attempt.slot_labels(response.job.headers))

    async def _unfinished_flows(
        self, namespace: str, templates: set[str]
    ) -> AsyncIterator[flow_service_pb2.FlowTree]:
        request = flow_service_pb2.ListFlowsRequest(root_states=_UNFINISHED)
        fetch = partial(self._brokers.call, namespace, Admin.list_flows, request)
        for template in sorted(templates):
            request.template = template
            async for page in all_pages(request, fetch):
                for job in page.roots:
                    root = await runs.unfinished_flow(
                        self._brokers, namespace, job.job_id, runs.MAX_CHILDREN
                    )
                    if root:
                        yield root

    async def _cancel_step(self, namespace: str, job_id: str, reason: str) -> None:
        request = job_service_pb2.CancelJobRequest(
            job_id=job_id, reason=reason, handler_removed=True
        )
        with contextlib.suppress(errors.NotFound):
            await self._brokers.call(namespace, Admin.cancel_job, request)


def _reason(owner: Mapping[str, str]) -> str:
    return f"{owner['kind']} {owner['name']} no longer defines the job's handler"


def _with_outer_templates(template: str, specs: Mapping[str, Mapping[str, Any]]) -> set[str]:
    """Return a template's name, and the names of those that run it at any depth."""
    names = [template]
    for inner in names:
        for name, spec in specs.items():
            steps = (*spec.get("steps", ()), *spec.get("finally", ()))
            if name in names:
                continue
            if any(step.get("template", {}).get("name") == inner for step in steps):
                names.append(name)
    return set(names)


def _unfinished_nodes(
    parent: flow_service_pb2.FlowTree, *, is_cleanup: bool = False
) -> Iterator[tuple[flow_service_pb2.FlowTree, bool]]:
    """Yield the unfinished descendants of a node, and whether each belongs to a clean-up."""
    for node in (node for node in parent.children if not node.job.finished_at_ms):
        yield node, is_cleanup or node.step.cleanup
        yield from _unfinished_nodes(node, is_cleanup=is_cleanup or node.step.cleanup)
