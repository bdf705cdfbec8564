"""Flow methods of `Anvil`."""

from collections.abc import Iterable, Mapping
from datetime import date
from itertools import islice
from typing import Any, Literal, cast, overload

from anvilmq import durations
from anvilmq._app import flow_plans
from anvilmq._app.connection import AppConnection
from anvilmq._app.flow_plans import Flow
from anvilmq._jobs import flow_calls, flow_templates
from anvilmq._jobs.specs import enqueuing, require_children
from anvilmq._producer.protocols import App
from anvilmq._transport.iothread import forbid_on_loop
from anvilmq._transport.routines import Routine, blocking, drive, drive_sync
from anvilmq.approvals import Approval
from anvilmq.approvals import fetch as fetch_approvals
from anvilmq.durations import Duration
from anvilmq.flows import FlowHandle, Merged
from anvilmq.graphs import Concurrency, Graph, Pipeline
from anvilmq.handles import Handle, state_of
from anvilmq.jobs import JobRef, Spec
from anvilmq_proto.v1 import flow_service_pb2, types_pb2


class FlowCalls(AppConnection):
    @overload
    async def add_flow[R](
        self, spec: Spec[R], *, timeout: Duration | None = None
    ) -> FlowHandle[R]: ...
    @overload
    async def add_flow(
        self, spec: Graph | Pipeline, *, timeout: Duration | None = None
    ) -> FlowHandle[Any]: ...
    async def add_flow(self, spec: Flow, *, timeout: Duration | None = None) -> FlowHandle[Any]:
        """Add a graph of steps or a tree of jobs in one transaction.

        A step starts when the steps that it depends on have finished. A job in a tree starts when
        its children have finished, so the root runs last. A lost connection never adds the flow
        twice. To repeat the call safely from another process, give the graph or the root an
        `idempotency_key`.

        Args:
            spec: A `Graph`, the result of `chain` or `parallel`, or the root job of a tree, such as
                `album.spec(args, children={"cover": resize.spec(image)})`.
            timeout: Time limit, including retries. Defaults to 30 seconds.

        Returns:
            A handle to the flow. Its `existing` attribute is true if the same key and tree were
            added before.

        Raises:
            FlowTooDeep: The tree has too many levels.
            FlowTooLarge: The tree has too many jobs.
            IdempotencyKeyReused: The key was used with a different tree.
            PayloadTooLarge: A payload exceeds the broker's limit.
            InvalidArgument: A job or step is invalid. The error gives its path, such as
                `root.children[2].job.priority`.
            PermissionDenied: The token is not authorized for one of the queues.
            Unavailable: The broker could not be reached in time.
        """
        return await drive(self._add_flow(spec, timeout))

    @overload
    def add_flow_sync[R](
        self, spec: Spec[R], *, timeout: Duration | None = None
    ) -> FlowHandle[R]: ...
    @overload
    def add_flow_sync(
        self, spec: Graph | Pipeline, *, timeout: Duration | None = None
    ) -> FlowHandle[Any]: ...
    def add_flow_sync(self, spec: Flow, *, timeout: Duration | None = None) -> FlowHandle[Any]:
        """Blocking version of `add_flow`, for code that is not running in an event loop."""
        forbid_on_loop("add_flow")
        return drive_sync(self._add_flow(spec, timeout))

    async def add_flow_bulk[R](
        self, specs: Iterable[Spec[R] | Graph | Pipeline], *, timeout: Duration | None = None
    ) -> list[FlowHandle[R]]:
        """Add several flows atomically.

        This method raises the same errors as `add_flow`. The error's `index` identifies the
        rejected flow.

        Args:
            specs: The flows.
            timeout: Time limit, including retries. Defaults to 30 seconds.

        Returns:
            One handle per flow, in input order.

        Raises:
            BatchTooLarge: The request exceeds 100 flows or 16 MiB.
        """
        flows = list(specs)
        if not flows:
            return []
        plans, request = (
            [flow_plans.plan(flow) for flow in flows],
            flow_service_pb2.AddFlowBulkRequest(),
        )
        originals = [spec for plan in plans for spec in plan.specs]
        with enqueuing(self.middleware, "add_flow_bulk", originals) as (call, prepared):
            remaining = iter(prepared)
            for plan in plans:
                plan.put_new(request.roots.add(), list(islice(remaining, len(plan.specs))))
            results = await self.client.run(
                flow_calls.add_bulk,
                request,
                _timeout_s(timeout),
                has_own_timeout=timeout is not None,
            )
            call.job_ids = [
                added.flow_id
                for plan, added in zip(plans, results, strict=True)
                for _ in plan.specs
            ]
        return [
            plan.handle(self._ref_of, *added) for plan, added in zip(plans, results, strict=True)
        ]

    add_flow_bulk_sync = blocking(add_flow_bulk)

    async def add_flow_merge(
        self,
        under: JobRef[Any, Any],
        idempotency_key: str,
        children: Mapping[str, Spec[Any]],
        *,
        timeout: Duration | None = None,
    ) -> Merged:
        """Add children to an existing job that is waiting to run.

        The parent then waits for the new children too. Repeating the call with the same child keys
        adds nothing. Inside the parent's handler, use `Job.add_children` instead. The errors of
        `add_flow` also apply.

        Args:
            under: The parent's job definition.
            idempotency_key: The key that the parent was added with.
            children: The jobs or subtrees to add, by child key.
            timeout: Time limit, including retries. Defaults to 30 seconds.

        Returns:
            Handles to the parent and the children.

        Raises:
            FlowTargetNotFound: No job matches the definition and key.
            FlowTargetTerminal: The parent has already finished.
            FlowTargetActive: The parent is running.
            FlowChildExists: Some, but not all, of the child keys already exist.
        """
        require_children(children)
        with enqueuing(self.middleware, "add_flow_merge", list(children.values())) as (call, specs):
            request = flow_calls.merge_by_key(
                under, idempotency_key, dict(zip(children, specs, strict=True))
            )
            response = await self.client.run(
                flow_calls.merge, request, _timeout_s(timeout), has_own_timeout=timeout is not None
            )
            call.job_ids = [child.job_id for child in response.children]
        return self._merge_result(under, children, response)

    add_flow_merge_sync = blocking(add_flow_merge)

    async def store_template(
        self,
        name: str,
        flow: Flow,
        *,
        parameters: Mapping[str, Any] | None = None,
        description: str = "",
        update_policy: Literal["all_runs", "new_runs"] = "new_runs",
        concurrency: Concurrency | None = None,
    ) -> bool:
        """Create or update a template, which `run_template` and schedulers can run.

        Running flows keep their steps.

        Args:
            name: The template name, 1 to 128 characters from `A-Z a-z 0-9 _ . : -`.
            flow: The flow, as for `add_flow`. The steps of a graph can use `anvilmq.graphs.param`
                and `run_date`.
            parameters: The type of each required parameter and the default value of each optional
                one, such as `{"day": str, "parts": 2}`. The types are str, int, float, bool, dict
                and list.
            description: A description for people.
            update_policy: By default, each run also keeps the nested templates that existed when
                it started. With "all_runs", a step uses the one that is current when it starts.
            concurrency: Limits how many runs of a graph can be in progress, such as
                `Concurrency(limit=1)`.

        Returns:
            Whether the template was created or changed.

        Raises:
            TemplateInvalid: A step, a job or a reference is invalid.
            OwnedByCrd: A Kubernetes resource manages this template.
        """
        root = flow_plans.to_root(flow)
        template = flow_templates.build(
            name, root, parameters or {}, description, update_policy, concurrency
        )
        return await self.client.run(flow_templates.store, template)

    store_template_sync = blocking(store_template)

    async def run_template(
        self,
        name: str,
        parameters: Mapping[str, Any] | None = None,
        *,
        run_key: str | None = None,
        headers: Mapping[str, str] | None = None,
        at: date | None = None,
        time_zone: str = "",
    ) -> FlowHandle[Any]:
        """Start a flow from a stored template.

        The errors of `add_flow` also apply.

        Args:
            name: The template name.
            parameters: Values for the template's parameters.
            run_key: An idempotency key of up to 120 bytes. Repeating the call with the same key and
                parameters returns the existing flow.
            headers: Headers to set on every job in the flow.
            at: The date or datetime to use for `$(run.time)` and `$(run.date)`, instead of the
                current time. The run still starts at once. A date, or a datetime without an offset,
                is in `time_zone`.
            time_zone: The IANA name of the time zone of `$(run.date)`. Defaults to UTC.

        Returns:
            A handle to the flow.

        Raises:
            TemplateNotFound: The template does not exist.
            ParameterInvalid: A parameter is missing, unknown or of the wrong type.
            IdempotencyKeyReused: The run key was used with different parameters, or for another
                time.
        """
        # The broker builds the jobs, so there are no specs to show to the middleware. Through
        # `call`, the middleware can add headers and read the ID of the flow's root job.
        with enqueuing(self.middleware, "run_template", specs=()) as (call, _):
            headers = {**call.headers, **(headers or {})}
            root, existing = await self.client.run(
                flow_calls.run_template, name, parameters, run_key, headers, at, time_zone
            )
            call.job_ids = [root.job_id]
        return FlowHandle(self._ref_of(root), root.job_id, existing=existing)

    run_template_sync = blocking(run_template)

    @overload
    def flow[R](self, root: JobRef[Any, R], flow_id: str) -> FlowHandle[R]: ...
    @overload
    def flow(self, flow_id: str, /) -> FlowHandle[Any]: ...
    def flow(self, root: JobRef[Any, Any] | str, flow_id: str | None = None) -> FlowHandle[Any]:
        """Return a handle to an existing flow without contacting the broker.

        Args:
            root: The flow ID. To get a typed result from a tree, pass the root job's definition
                here instead, as in `app.flow(album, flow_id)`.
            flow_id: The flow ID, if `root` is a job definition.
        """
        if isinstance(root, str) and flow_id is None:
            # The root job is unknown, so use a stand-in whose result has no type.
            stand_in = types_pb2.Job(queue="flows", name="flow", jobless=True)
            return FlowHandle(self._ref_of(stand_in), root)
        if not isinstance(root, str) and flow_id is not None:
            return FlowHandle(root, flow_id)
        raise TypeError("pass a flow ID, or the root job's definition and then the flow ID")

    async def approvals(
        self, *, queue: str = "", flow_id: str = "", limit: int = 100
    ) -> list[Approval]:
        """Return the steps that are waiting for a decision, newest flow first.

        Only the queues that the token can read are searched.

        Args:
            queue: List only the steps that belong to this queue.
            flow_id: List only the steps of this flow.
            limit: Maximum number of approvals to return.
        """
        return await self.client.run(fetch_approvals, cast("App", self), queue, flow_id, limit)

    approvals_sync = blocking(approvals)

    def _add_flow(self, flow: Flow, timeout: Duration | None) -> Routine[FlowHandle[Any]]:
        plan, request = flow_plans.plan(flow), flow_service_pb2.AddFlowRequest()
        with enqueuing(self.middleware, "add_flow", plan.specs) as (call, specs):
            plan.put_new(request.root, specs)
            added = yield self.client.run(
                flow_calls.add, request, _timeout_s(timeout), has_own_timeout=timeout is not None
            )
            call.job_ids = [added.flow_id] * len(specs)
        return plan.handle(self._ref_of, *added)

    def _merge_result(
        self,
        under: JobRef[Any, Any],
        children: Mapping[str, Spec[Any]],
        response: flow_service_pb2.AddFlowMergeResponse,
    ) -> Merged:
        return Merged(
            flow_id=response.flow_id,
            target=Handle(under, response.target_job_id),
            state=state_of(response.target_state),
            children={
                child.key: Handle(children[child.key].ref, child.job_id)
                for child in response.children
            },
            existing=response.existing,
        )


def _timeout_s(timeout: Duration | None) -> float:
    return flow_calls.FLOW_TIMEOUT_S if timeout is None else durations.parse_s(timeout)
