"""Runs the jobs of pod and HTTP handlers with a stub, a container engine or a real request."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import uuid
from collections.abc import Awaitable, Callable, Hashable, Mapping
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq.local import http_steps, kubelet
from anvilmq.local.bundle import Bundle
from anvilmq.local.pod_output import PodOutput
from anvilmq.local.steps import DefinedHandler
from anvilmq.local.stubs import Stub, StubCall, StubFailed, Stubs
from anvilmq.manifests import pod_references
from anvilmq.manifests.resources import FLOW_TEMPLATE, Malformed
from anvilmq.outcomes import CannotRunLocally, HandlerFailed
from anvilmq.pods import delivery, lineage, workspace, workspace_scope
from anvilmq.pods.attempt import JOB_NAME, AttemptId
from anvilmq.pods.deadline import Deadline, pod_ran_out_of_time
from anvilmq.pods.handlers import MANAGED_POOL, Handler, Http, Pool
from anvilmq.pods.lineage import Lineage
from anvilmq.pods.notes import Notes
from anvilmq.runner.output import ResultBuffer
from anvilmq.tooling.connection import Clock
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.flow_service_pb2 import STEP_KIND_FOR_EACH, GetFlowResponse
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest, GetJobResponse

_POD_SUFFIX: Final = "local"
"""Takes the place of the five random characters at the end of a pod's name."""


class Workspace(NamedTuple):
    """The volume of a flow or of a private nested run."""

    flow_id: str
    scope_id: str
    keep_failed_s: int


class Containers(Protocol):
    """Runs pods."""

    async def run(
        self, output: PodOutput, workspace: Workspace | None, timeout_s: int | None
    ) -> None:
        """Run the pod manifest `output.pod` to its end, and record its containers' logs and exits in `output`.

        Raises Unresolved if it cannot run locally, HandlerFailed if the attempt fails, or
        TimeoutError.
        """


class Listener:
    """Hooks that the runner calls during a run.

    The CLI uses them to print progress. The test environment collects errors through `cannot_run`.
    The default methods do nothing. A `step` argument is the step's path, such as `load.3.parse`.
    """

    def started(self, job: Job) -> None:
        """Called when the runner receives an attempt of a job, before its pod, HTTP request or stub runs."""

    def logged(self, step: str, line: str, level: str) -> None:
        """Called with each line that a step writes to its job's log, and with a warning if its attempt is stopped."""

    def rendered(self, step: str, pod: Mapping[str, Any]) -> None:
        """Called with a step's final pod manifest, just before the pod or its stub runs."""

    def failed(self, step: str, job: Job, error: HandlerFailed) -> None:
        """Called when an attempt fails, just before the runner raises `error`. The job may still be retried."""

    def cannot_run(self, error: Exception) -> None:
        """Called when the run's setup is wrong, as with a missing stub or Secret, or when a stub's assertion fails."""


class _EchoingJob(Job):
    """A job that also passes each line of its log to a function."""

    __slots__ = ("_echo",)

    def __init__(self, job: Job, echo: Callable[[str, str], None]) -> None:
        """Act on the same attempt as `job`, and call `echo` with the text and the level of each log line."""
        super().__init__(job._attempt)  # noqa: SLF001
        self._echo = echo

    def log(self, line: str, *, level: str = "info") -> None:
        super().log(line, level=level)
        self._echo(line, level)


class _Attempt(NamedTuple):
    job: Job
    payload: bytes
    path: str
    nodes: Lineage
    stub: Stub | None


class Runner:
    """Runs attempts of jobs as local pods, HTTP requests or stubs. A stub is a fake that replaces a step.

    Args:
        app: An app that is connected to the broker.
        containers: The container engine, if there is one.
        is_test: Whether this runs in a test, which sends no real HTTP requests and so needs a stub
            for each.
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
    ) -> None:
        self._app = app
        self._bundle = bundle
        self._stubs = stubs
        self._clock = clock
        self._listener = listener
        self._containers = containers
        self._is_test = is_test

    async def run(self, defined: DefinedHandler | None, job: Job, payload: bytes) -> object:
        """Run one attempt of a job, and return its result.

        `defined` is the job's pod or HTTP handler. If it is None, a stub must run the job.

        A failure is reported to the listener and raised as HandlerFailed. A problem with the local
        setup, such as a missing Secret (Unresolved), fails the whole run.
        """
        self._listener.started(job)
        nodes: Lineage = ()  # The path from the flow's root down to this job.
        if job.flow_id:
            nodes = await lineage.fetch(self._app, _read_uncached, job.flow_id, job.id)
        path, path_without_indexes = _paths(job, nodes)
        # From here on, each line of the job's log also goes to the listener.
        job = _EchoingJob(job, functools.partial(self._listener.logged, path))
        stub = self._stubs.find(path, path_without_indexes, job.name)
        attempt = _Attempt(job, payload, path, nodes, stub)
        try:
            if defined is None:
                return await self._run_stub(
                    attempt, self._require_stub(attempt), _build_stub_call(attempt)
                )
            if defined.handler.http is not None:
                return await self._send(attempt, defined.handler.http)
            return await self._run_pod(attempt, defined)
        except kubelet.Unresolved as error:
            failure = self._report_fatal(RuntimeError(f"step {path} cannot run: {error}"))
        except HandlerFailed as error:
            failure = error
        except asyncio.CancelledError:
            self._listener.logged(
                path, f"attempt {job.attempt} was stopped ({job.cause})", "warning"
            )
            raise
        self._listener.failed(path, job, failure)
        raise failure

    def _report_fatal(self, error: Exception) -> HandlerFailed:
        """Tell the listener of a mistake in the stubs or the manifests, and return the error for the caller to raise.

        Such a mistake must fail the whole run. The returned error is therefore a CannotRunLocally,
        which fails a flow even if the step is optional.
        """
        self._listener.cannot_run(error)
        return CannotRunLocally(str(error), permanent=True)

    def _require_stub(self, attempt: _Attempt) -> Stub:
        """Return the attempt's stub, or fail the whole run if it has none."""
        if attempt.stub is None:
            remedy = (
                f"call env.stub({attempt.path!r}) before it starts"
                if self._is_test
                else "add one with --stub"
            )
            raise self._report_fatal(RuntimeError(f"step {attempt.path} has no stub; {remedy}"))
        return attempt.stub

    async def _call_stub(self, stub: Stub, call: StubCall, timeout_s: int | None = None) -> object:
        """Record a call, wait for the stub's simulated duration, and return its result.

        Raises StubFailed, or TimeoutError if the duration exceeds the timeout. A failed assertion
        in the stub's function fails the whole run.
        """
        stub.calls.append(call)
        if timeout_s is not None and stub.duration_s > timeout_s:
            await self._clock.sleep(timeout_s)
            raise TimeoutError
        await self._clock.sleep(stub.duration_s)
        try:
            return await stub._run(call)  # noqa: SLF001 - users only read a stub
        except AssertionError as error:
            raise self._report_fatal(error) from None

    async def _run_stub(self, attempt: _Attempt, stub: Stub, call: StubCall) -> object:
        """Return a stub's result. If the stub fails, raise HandlerFailed, so that the job is retried as usual."""
        try:
            return await self._call_stub(stub, call)
        except StubFailed as error:
            raise HandlerFailed(f"the stub of step {attempt.path} failed: {error}") from None

    async def _send(self, attempt: _Attempt, request: Http) -> object:
        """Send an HTTP step's request and return its result, or its stub's. In a test, a stub is required."""
        if attempt.stub is not None or self._is_test:
            return await self._send_to_stub(attempt, request)
        return await self._send_over_network(attempt, request)

    async def _send_to_stub(self, attempt: _Attempt, request: Http) -> object:
        """Pass an HTTP step's request to its stub, and return the step's result."""
        described = http_steps.describe(request, attempt.job, attempt.payload, self._bundle)
        stub = self._require_stub(attempt)
        call = _build_stub_call(attempt, request=described)
        result = await self._run_stub(attempt, stub, call)
        # Treat the stub's result as a response body, so that the same limits and decoding apply.
        body = ResultBuffer()
        body.feed(b"" if result is None else msgspec.json.encode(result))
        return body.result(attempt.job)

    async def _send_over_network(self, attempt: _Attempt, request: Http) -> object:
        """Send an HTTP step's real request, and return the step's result."""
        from anvilmq.runner.request import HttpHandler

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

    async def _run_pod(self, attempt: _Attempt, defined: DefinedHandler) -> object:
        """Render the attempt's pod, run it in containers or as a stub, and return its result.

        The handler's activeDeadlineSeconds limits all the attempts together, counted from the first
        pod. A failure becomes permanent if the retry's backoff would end after that deadline.
        """
        job = attempt.job
        notes = Notes(job)  # Reports the attempt's progress and warnings to the broker.
        request = GetJobRequest(job_id=job.id, view=types_pb2.JOB_VIEW_FULL)
        stored = (await self._app.client.call(GetJobResponse, request)).job
        deadline = Deadline(defined.handler.active_deadline_seconds, job, notes, self._clock.now_ms)
        deadline.resume(stored)  # An earlier attempt may already have started the countdown.
        try:
            timeout_s = deadline.pod_timeout_s()
            output = PodOutput(_render(attempt, defined, stored, notes, timeout_s), job, notes)
            volume = await self._attach_workspace(attempt, defined.handler, output.pod)
            self._listener.rendered(attempt.path, output.pod)
            deadline.start()  # This does nothing if the countdown was resumed.
            try:
                if attempt.stub is not None or self._containers is None:
                    await self._simulate_pod(attempt, output, timeout_s)
                else:
                    await self._containers.run(output, volume, timeout_s)
            except TimeoutError:
                raise pod_ran_out_of_time(cause="") from None
            return output.result(defined.handler)
        except HandlerFailed as error:
            if deadline.can_prevent_retry(error):
                # `final_error` makes the error permanent if no retry can start before the deadline.
                raise deadline.final_error(error, stored.policy.backoff) from None
            raise

    async def _attach_workspace(
        self, attempt: _Attempt, handler: Handler, pod: dict[str, Any]
    ) -> Workspace | None:
        """Add the run's workspace to the pod's spec in place and return it, or return None if the handler uses none."""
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
        return Workspace(attempt.job.flow_id, scope.id, settings.keep_failed_seconds)

    async def _find_template(self, name: str) -> dict[str, Any] | None:
        """Return a FlowTemplate from the manifests in the shape of a Kubernetes object, or None if it is missing."""
        template = self._bundle.find(FLOW_TEMPLATE, name)
        return None if template is None else {"metadata": {"name": name}, "spec": template.spec}

    async def _simulate_pod(
        self, attempt: _Attempt, output: PodOutput, timeout_s: int | None
    ) -> None:
        """Call the step's stub with the main container's variables and command, and record its outcome in `output`."""
        stub = self._require_stub(attempt)
        container = output.pod["spec"]["containers"][0]
        variables = kubelet.variables(output.pod, container, self._bundle, is_stubbed=True)
        words = [*container.get("command", ()), *container.get("args", ())]
        command = [kubelet.expand(word, variables) for word in words]
        call = _build_stub_call(attempt, env=variables, command=command, pod=output.pod)
        try:
            output.simulate_success(await self._call_stub(stub, call, timeout_s))
        except StubFailed as error:
            output.simulate_failure(str(error), stub.exit_code)
        except TypeError as error:  # The stub's result does not fit the step's resultFrom format.
            raise self._report_fatal(
                TypeError(f"the stub of step {attempt.path} has an unusable result: {error}")
            ) from None


async def _read_uncached(
    key: Hashable,  # noqa: ARG001 - local attempts do not share their reads
    call: Callable[[], Awaitable[GetFlowResponse]],
    *,
    since: float | None,  # noqa: ARG001
) -> GetFlowResponse:
    """Make the call directly. `lineage.fetch` also passes `key` and `since`, which only a caching reader needs."""
    return await call()


def _paths(job: Job, nodes: Lineage) -> tuple[str, str]:
    """Return the path of a job's step with and without loop indexes, such as `load.3.parse` and `load.parse`.

    `nodes` leads from the flow's root down to the job. A root, or a job outside a flow, has its
    name as both paths.
    """
    with_indexes = []
    without_indexes = []
    for parent, node in itertools.pairwise(nodes):
        key = node.root.job.node_key
        with_indexes.append(key)
        is_loop_index = parent.root.step.kind == STEP_KIND_FOR_EACH
        if not is_loop_index:
            without_indexes.append(key)
    return ".".join(with_indexes) or job.name, ".".join(without_indexes) or job.name


def _build_stub_call(attempt: _Attempt, **fields: Any) -> StubCall:
    """Return the StubCall for an attempt. Its data is the payload decoded from JSON, or else the raw bytes."""
    # The payload can have an extra key with the values of the pod's `$(...)` references. A stub
    # must not see it.
    text, _ = pod_references.detach(attempt.payload.decode(errors="replace"))
    try:
        data = msgspec.json.decode(text or "null")
    except msgspec.DecodeError:
        data = attempt.payload
    return StubCall(attempt.path, attempt.job.attempt, data, **fields)


def _render(
    attempt: _Attempt,
    defined: DefinedHandler,
    stored: types_pb2.Job,
    notes: Notes,
    timeout_s: int | None,
) -> dict[str, Any]:
    """Render the attempt's Kubernetes Job, and return the pod that the Job controller would create from it."""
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
