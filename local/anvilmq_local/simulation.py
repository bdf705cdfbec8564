"""Runs an attempt with a stub in place of its pod, its request or its handler."""

from typing import Any

import msgspec

from anvilmq.outcomes import HandlerFailed
from anvilmq.rpc.connection import Clock
from anvilmq_handlers.output import ResultBuffer
from anvilmq_local import http_steps, kubelet
from anvilmq_local.attempts import Attempt, Listener, report_fatal
from anvilmq_local.bundle import Bundle
from anvilmq_local.pod_output import PodOutput
from anvilmq_local.stubs import Stub, StubCall, StubFailed
from anvilmq_manifests import pod_references
from anvilmq_pods.handlers import Http


class Simulator:
    """Calls the stubs of attempts. An attempt without a stub fails the whole run.

    Args:
        is_test: Whether the stubs come from a test, instead of from the command line.
    """

    def __init__(self, bundle: Bundle, clock: Clock, listener: Listener, *, is_test: bool) -> None:
        self._bundle = bundle
        self._clock = clock
        self._listener = listener
        self._is_test = is_test

    async def run_handler(self, attempt: Attempt) -> object:
        """Return the stub's result in place of a handler's. Raises HandlerFailed."""
        return await self._run(attempt, _build_call(attempt))

    async def send(self, attempt: Attempt, request: Http) -> object:
        """Pass an HTTP step's request to its stub, and return the result. Raises HandlerFailed."""
        described = http_steps.describe(request, attempt.job, attempt.payload, self._bundle)
        result = await self._run(attempt, _build_call(attempt, request=described))
        # Treat the stub's result as a response body, so that the same limits and decoding apply.
        body = ResultBuffer()
        body.feed(b"" if result is None else msgspec.json.encode(result))
        return body.result(attempt.job)

    async def run_pod(self, attempt: Attempt, output: PodOutput, timeout_s: int | None) -> None:
        """Call the stub in place of the main container, and record its outcome in `output`."""
        stub = self._require_stub(attempt)
        container = output.pod["spec"]["containers"][0]
        variables = kubelet.variables(output.pod, container, self._bundle, is_stubbed=True)
        words = [*container.get("command", ()), *container.get("args", ())]
        command = [kubelet.expand(word, variables) for word in words]
        call = _build_call(attempt, env=variables, command=command, pod=output.pod)
        try:
            output.simulate_success(await self._call(stub, call, timeout_s))
        except StubFailed as error:
            output.simulate_failure(str(error), stub.exit_code)
        except TypeError as error:  # The stub's result does not fit the step's resultFrom format.
            mistake = TypeError(f"the stub of step {attempt.path} has an unusable result: {error}")
            raise report_fatal(self._listener, mistake) from None

    def _require_stub(self, attempt: Attempt) -> Stub:
        """Return the attempt's stub, or fail the whole run if it has none."""
        if attempt.stub is not None:
            return attempt.stub
        remedy = "add one with --stub"
        if self._is_test:
            remedy = f"call env.stub({attempt.path!r}) before it starts"
        mistake = RuntimeError(f"step {attempt.path} has no stub; {remedy}")
        raise report_fatal(self._listener, mistake)

    async def _run(self, attempt: Attempt, call: StubCall) -> object:
        """Return the stub's result. Its failure is a HandlerFailed, so that the job is retried."""
        try:
            return await self._call(self._require_stub(attempt), call)
        except StubFailed as error:
            raise HandlerFailed(f"the stub of step {attempt.path} failed: {error}") from None

    async def _call(self, stub: Stub, call: StubCall, timeout_s: int | None = None) -> object:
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
            raise report_fatal(self._listener, error) from None


def _build_call(attempt: Attempt, **fields: Any) -> StubCall:
    """Return the StubCall for an attempt. Its data is the decoded JSON payload, or else bytes."""
    # The payload can have an extra key with the values of the pod's `$(...)` references. A stub
    # must not see it.
    text, _ = pod_references.detach(attempt.payload.decode(errors="replace"))
    try:
        data = msgspec.json.decode(text or "null")
    except msgspec.DecodeError:
        data = attempt.payload
    return StubCall(attempt.path, attempt.job.attempt, data, **fields)
