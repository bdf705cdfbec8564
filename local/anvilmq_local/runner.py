"""Runs the jobs of pod and HTTP handlers in a container engine or as real requests."""

import asyncio
import contextlib
import functools
import uuid
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, Protocol

from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq.outcomes import HandlerFailed
from anvilmq.rpc.connection import Clock
from anvilmq_handlers.output import LogWriter
from anvilmq_local import http_steps, kubelet, step_names
from anvilmq_local.attempts import Attempt, Listener, fetch_lineage, report_fatal
from anvilmq_local.bundle import Bundle
from anvilmq_local.pod_output import PodOutput
from anvilmq_local.simulation import Simulator
from anvilmq_local.steps import DefinedHandler
from anvilmq_local.stopping import RunningPods
from anvilmq_local.stubs import Stubs
from anvilmq_manifests import pod_references
from anvilmq_manifests.resources import FLOW_TEMPLATE, Malformed
from anvilmq_pods import delivery, workspace, workspace_records, workspace_scope
from anvilmq_pods.attempt import JOB_NAME, AttemptId
from anvilmq_pods.deadline import Deadline, pod_ran_out_of_time
from anvilmq_pods.handlers import MANAGED_POOL, Handler, Http, Pool
from anvilmq_pods.notes import Notes
from anvilmq_pods.workspace_records import Recording
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest, GetJobResponse

_POD_SUFFIX: Final = "local"
"""Takes the place of the five random characters at the end of a pod's name."""

AddedValues = Mapping[str, Mapping[str, object]]
"""Values for references that the broker has not resolved, by job name and then by reference."""


class Workspace(NamedTuple):
    """The volume of a flow or of a private nested run.

    Attributes:
        recording: The records to store for the step that needs the volume.
        started_at_ms: When that step started.
    """

    flow_id: str
    scope_id: str
    keep_failed_s: int
    recording: Recording
    started_at_ms: int


class Containers(Protocol):
    """Runs pods."""

    async def run(
        self, output: PodOutput, workspace: Workspace | None, timeout_s: int | None
    ) -> None:
        """Run the pod manifest `output.pod` to its end, and record its containers' logs and exits
        in `output`.

        Raises Unresolved if it cannot run locally, HandlerFailed if the attempt fails, or
        TimeoutError.
        """


class _EchoingJob(Job):
    """A job that also passes each line of its log to a function."""

    __slots__ = ("_echo",)

    def __init__(self, job: Job, echo: Callable[[str, str], None]) -> None:
        """Act on the same attempt as `job`, and call `echo` with the text and the level of each log
        line.
        """
        super().__init__(job._attempt)  # noqa: SLF001
        self._echo = echo

    def log(self, line: str, *, level: str = "info") -> None:
        super().log(line, level=level)
        self._echo(line, level)


class Runner:
    """Runs attempts of jobs as local pods, HTTP requests or stubs. A stub is a fake that replaces a
    step.

    Args:
        app: An app that is connected to the broker.
        containers: The container engine, if there is one.
        is_test: Whether this runs in a test, which sends no real HTTP requests and so needs a stub
            for each.
        allows_retries: If false, every failure is final, even if the job has attempts left.
        added_values: The values of the references that were added to the pods of a resumed run.
    """

    def __init__(
        self,
        app: Anvil,
        bundle: Bundle,
        stubs: Stubs,
        clock: Clock,
        listener: Listener,
        containers: Containers | None = None,
        *,
        is_test: bool = False,
        allows_retries: bool = True,
        added_values: AddedValues | None = None,
    ) -> None:
        self._app = app
        self._bundle = bundle
        self._stubs = stubs
        self._clock = clock
        self._listener = listener
        self._containers = containers
        self._is_test = is_test
        self._allows_retries = allows_retries
        self._added_values = added_values or {}
        self._running_pods = RunningPods(app, bundle)
        self._simulator = Simulator(bundle, clock, listener, is_test=is_test)

    async def run(self, defined: DefinedHandler | None, job: Job, payload: bytes) -> object:
        """Run one attempt of a job, and return its result.

        `defined` is the job's pod or HTTP handler. If it is None, a stub must run the job.

        A failure is reported to the listener and raised as HandlerFailed. A problem with the local
        setup, such as a missing Secret (Unresolved), fails the whole run.
        """
        nodes = await fetch_lineage(self._app, job)
        names = step_names.of_job(job, nodes, self._bundle)
        path = names.path
        stub = self._stubs.find(names)
        self._listener.started(names, job, stub)
        echoing_job = _EchoingJob(job, functools.partial(self._listener.logged, path))
        attempt = Attempt(echoing_job, payload, path, nodes, stub)
        try:
            if defined is None:
                return await self._simulator.run_handler(attempt)
            request = defined.handler.http
            if request is None:
                return await self._run_pod(attempt, defined, silent_job=job)
            if stub is not None or self._is_test:
                return await self._simulator.send(attempt, request)
            return await self._send(attempt, request)
        except kubelet.Unresolved as error:
            failure = report_fatal(self._listener, RuntimeError(f"step {path} cannot run: {error}"))
        except HandlerFailed as error:
            failure = error
        except asyncio.CancelledError:
            self._listener.stopped(path, job)
            raise
        if not self._allows_retries:
            failure.permanent = True
        self._listener.failed(path, job, failure)
        raise failure

    async def _send(self, attempt: Attempt, request: Http) -> object:
        """Send an HTTP step's real request, and return the step's result."""
        from anvilmq_handlers.request import HttpHandler

        secret_url = http_steps.secret_url(request, self._bundle)
        headers = http_steps.headers(request, self._bundle)
        # A secret URL is passed as a function, which HttpHandler keeps out of its error messages.
        sender = HttpHandler(
            request.url if secret_url is None else (lambda: secret_url),
            lambda: headers,
            # After a 429 response, keep the job's queue from starting more jobs for a while.
            hold=lambda queue, duration: self._app.queue(queue).rate_limit_for(duration),
            method=request.method,
            retry_statuses=request.retry_statuses,
        )
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(sender.close)
            return await sender.run(attempt.job, attempt.payload)

    async def _run_pod(self, attempt: Attempt, defined: DefinedHandler, silent_job: Job) -> object:
        """Render the attempt's pod, run it in containers or as a stub, and return its result.

        The handler's activeDeadlineSeconds limits all the attempts together, counted from the first
        pod. A failure becomes permanent if the retry's backoff would end after that deadline.

        `silent_job` writes to the job's log without telling the listener. The log drops lines from
        a burst of output, so the listener gets the containers' lines directly.
        """
        job = attempt.job
        notes = Notes(job)  # Reports the attempt's progress and warnings to the broker.
        await self._running_pods.wait_for_predecessors(attempt, notes)
        request = GetJobRequest(job_id=job.id, view=types_pb2.JOB_VIEW_FULL)
        stored = (await self._app.client.call(GetJobResponse, request)).job
        deadline = Deadline(defined.handler.active_deadline_seconds, job, notes, self._clock.now_ms)
        deadline.resume(stored)  # An earlier attempt may already have started the countdown.
        try:
            timeout_s = deadline.pod_timeout_s()
            pod = _render(self._with_added_values(attempt), defined, stored, notes, timeout_s)
            echo = functools.partial(self._listener.logged, attempt.path, level="info")
            output = PodOutput(pod, job, notes, LogWriter(silent_job), echo)
            volume = await self._attach_workspace(attempt, defined.handler, output.pod)
            self._listener.rendered(attempt.path, output.pod)
            deadline.start()  # This does nothing if the countdown was resumed.
            try:
                if attempt.stub is not None or self._containers is None:
                    await self._simulator.run_pod(attempt, output, timeout_s)
                else:
                    running = self._containers.run(output, volume, timeout_s)
                    await self._running_pods.run(attempt, pod["metadata"]["labels"], running)
            except TimeoutError:
                raise pod_ran_out_of_time(cause="") from None
            return output.result(defined.handler)
        except HandlerFailed as error:
            if deadline.can_prevent_retry(error):
                # `final_error` makes the error permanent if no retry can start before the deadline.
                raise deadline.final_error(error, stored.policy.backoff) from None
            raise

    def _with_added_values(self, attempt: Attempt) -> Attempt:
        """Return the attempt with the values of its pod's new references in its payload."""
        added = self._added_values.get(attempt.job.name)
        if added is None:
            return attempt
        data, resolved = pod_references.detach(attempt.payload.decode())
        payload = pod_references.attach(data.encode(), {**(resolved or {}), **added})
        return attempt._replace(payload=payload)

    async def _attach_workspace(
        self, attempt: Attempt, handler: Handler, pod: dict[str, Any]
    ) -> Workspace | None:
        """Add the run's workspace to the pod's spec in place and return it, or return None if the
        handler uses none.
        """
        if handler.workspace is None:
            return None
        if not attempt.job.flow_id:
            raise HandlerFailed(
                "a pod with a workspace runs only in a flow; run its template", permanent=True
            )
        # The scope is the run that owns the volume: the whole flow, or a nested run with a private
        # workspace.
        scope = await workspace_scope.find(self._find_template, self._app, handler, attempt.nodes)
        # If nested templates each declare the workspace, the outermost one that gives it a size
        # applies.
        settings = scope.outermost_with_size.workspace
        try:
            is_shared = settings.access_mode == workspace.SHARED
            workspace.mount(pod, scope.id, handler.workspace.mount_path, is_shared=is_shared)
        except Malformed as error:
            raise HandlerFailed(str(error), permanent=True) from None
        return Workspace(
            attempt.job.flow_id,
            scope.id,
            settings.keep_failed_seconds,
            workspace_records.for_step(scope, attempt.nodes),
            self._clock.now_ms(),
        )

    async def _find_template(self, name: str) -> dict[str, Any] | None:
        """Return a FlowTemplate from the manifests in the shape of a Kubernetes object, or None if
        it is missing.
        """
        template = self._bundle.find(FLOW_TEMPLATE, name)
        return None if template is None else {"metadata": {"name": name}, "spec": template.spec}


def _render(
    attempt: Attempt,
    defined: DefinedHandler,
    stored: types_pb2.Job,
    notes: Notes,
    timeout_s: int | None,
) -> dict[str, Any]:
    """Render the attempt's Kubernetes Job, and return the pod that the Job controller would create
    from it.
    """
    # As in a cluster, a handler that a template or a scheduler owns runs in the operator's managed
    # pool. Any other handler was defined by a WorkerPool, and runs in that pool.
    pool_name = MANAGED_POOL if defined.handler.owner else defined.resource.name
    pool = Pool(namespace=defined.resource.namespace or "default", name=pool_name, uid="local")
    rendered = delivery.render(
        pool,
        defined.handler,
        attempt.job,
        attempt.payload,
        attempt_id=AttemptId(attempt.job.id, attempt.job.attempt, stored.starts_before_retry),
        nodes=attempt.nodes,
        notes=notes,
        timeout_s=timeout_s,
        store_labels={},  # Only a cluster needs these, to recognize Jobs from before a restore.
    )
    job_name = rendered["metadata"]["name"]
    template = rendered["spec"]["template"]
    # Kubernetes shortens the prefix so that a generated name has at most 63 characters.
    name_prefix = f"{job_name}-"[: 63 - len(_POD_SUFFIX)]
    metadata = template["metadata"] | {
        "name": name_prefix + _POD_SUFFIX,
        "namespace": pool.namespace,
        "uid": str(uuid.uuid5(uuid.NAMESPACE_OID, job_name)),
    }
    metadata["labels"] |= {JOB_NAME: job_name, "job-name": job_name}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"]}
